//! An agent that is only played, for benchmarks: it has a real link, a real lease and real decisions, but its instances are
//! entries in its report.

use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::anyhow;
use quorate_core::command::NodeAdmission;
use quorate_core::effect::Effect;
use quorate_core::ids::ClusterId;
use quorate_core::lease::{LeaseAnswer, LeaseHolder, LeaseTerms};
use quorate_core::observation::{
    ExitKind, ExitReason, InstancePhase, InstanceReport, NodeReport, SlotReport,
};
use quorate_core::reconcile::reconcile;
use quorate_core::state::{NodeRecord, State};
use quorate_core::units::{BootMs, Millis};
use tokio::sync::Notify;

use super::link::{LinkEnd, LinkEvent, LinkRoute, run_link};
use crate::host;
use crate::node::context::lock;
use crate::node::identity::join::request_admission;
use crate::node::peers::protocol::{AdmissionRequest, HeartbeatHello};
use crate::node::played_node::{HeartbeatTraffic, play_instance};
use crate::transport::ClusterSecret;

/// What all played agents have seen.
#[derive(Debug, Default)]
pub struct AgentTally {
    /// The bytes of their messages.
    pub traffic: HeartbeatTraffic,
    /// Leases that ran out before they were renewed.
    pub expired_leases: AtomicU64,
}

/// An agent that a cluster has admitted.
pub struct PlayedAgent {
    route: LinkRoute,
    hello: HeartbeatHello,
    terms: LeaseTerms,
    host: Mutex<PlayedHost>,
    early_heartbeat: Notify,
    tally: Arc<AgentTally>,
}

struct PlayedHost {
    part: State,
    lease_holder: LeaseHolder,
    report: NodeReport,
}

impl PlayedAgent {
    /// Joins the cluster by the first of these node-to-node addresses. `report` is that of the host while nothing runs.
    pub async fn join(
        (cluster, secret, addresses): (ClusterId, ClusterSecret, Vec<String>),
        mut admission: NodeAdmission,
        report: NodeReport,
        tally: Arc<AgentTally>,
    ) -> anyhow::Result<Self> {
        admission.facts.mark_agent();
        let route = LinkRoute::new(cluster.clone(), secret, addresses, Default::default());
        let request = AdmissionRequest { cluster, admission };
        let first = route.addresses.first().ok_or_else(|| anyhow!("there is no address to join"))?;
        let reply = request_admission(&route.open_clients(), first, &request).await;
        let reply = reply.map_err(|(_, why)| anyhow!("not admitted: {why}"))?;
        let AdmissionRequest { cluster, admission: NodeAdmission { machine, disk, boot, facts, .. } } =
            request;
        let lease_holder = LeaseHolder::new(boot.clone(), None, None, host::boot_now());
        Ok(Self {
            route,
            hello: HeartbeatHello {
                cluster,
                node: facts.node,
                raft_id: reply.raft_id,
                disk,
                machine,
                boot,
                process_nonce: 1,
            },
            terms: reply.settings.terms,
            host: Mutex::new(PlayedHost { part: State::empty(), lease_holder, report }),
            early_heartbeat: Notify::new(),
            tally,
        })
    }

    /// Plays its part for ever. To drop this is to kill it.
    pub async fn run(&self) -> Infallible {
        run_link(&self.route, self, self.terms).await
    }

    /// How many instances run here.
    pub fn count_instances(&self) -> usize {
        let host = lock(&self.host);
        host.report
            .slots
            .values()
            .filter_map(|slot| slot.instance.as_ref())
            .filter(|it| it.is_healthy())
            .count()
    }

    /// When its lease ends, if it ever had one.
    pub fn lease_end(&self) -> Option<BootMs> {
        lock(&self.host).lease_holder.lease().map(|lease| lease.valid_until)
    }

    fn note_expiry(&self, host: &mut PlayedHost) {
        let is_expired = |holder: &LeaseHolder| holder.lease().is_some_and(|lease| lease.expired);
        let was_expired = is_expired(&host.lease_holder);
        host.lease_holder.note_expiry(host::boot_now());
        if !was_expired && is_expired(&host.lease_holder) {
            self.tally.expired_leases.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn run_effects(&self, host: &mut PlayedHost) {
        host.report.revision = host.part.revision;
        let effects = reconcile(&host.part, &host.report, host.lease_holder.lease(), host::boot_now());
        for effect in effects {
            let slots = &mut host.report.slots;
            match effect {
                Effect::Start(start) => {
                    let running = play_instance(start.id.clone(), start.spec.run_digest(), host::wall_now());
                    let instance = InstanceReport { restarts: start.restart, ..running };
                    slots.insert(
                        start.id.slot,
                        SlotReport { highest_token: start.id.token, instance: Some(instance) },
                    );
                }
                Effect::Stop(stop) => {
                    let mut instance = slots.get(&stop.slot).and_then(|slot| slot.instance.clone());
                    let end = InstancePhase::Exited(ExitReason {
                        kind: ExitKind::Stopped,
                        code: None,
                        signal: None,
                    });
                    instance.iter_mut().for_each(|instance| instance.phase = end.clone());
                    slots.insert(stop.slot, SlotReport { highest_token: stop.token, instance });
                }
                Effect::DeleteFolder { slot } => drop(slots.remove(&slot)),
                _ => continue,
            }
            self.early_heartbeat.notify_one();
        }
    }
}

impl LinkEnd for PlayedAgent {
    fn build_hello(&self) -> Option<HeartbeatHello> {
        Some(self.hello.clone())
    }

    fn next_heartbeat(&self) -> Option<NodeReport> {
        let (host, now) = (&mut *lock(&self.host), host::boot_now());
        self.note_expiry(host);
        let own = host.part.nodes.get(&self.hello.node).map(NodeRecord::lease_standing);
        let beat = host.lease_holder.next_heartbeat(own, now);
        // Loads move all the time on a real host.
        for instance in host.report.slots.values_mut().filter_map(|slot| slot.instance.as_mut()) {
            instance.phase_age = Millis(host::wall_now().0.abs_diff(instance.started_at.0));
            instance.usage.cpu.0 = (now.0 % 97) as u32;
        }
        Some(NodeReport {
            heartbeat: beat.heartbeat,
            last_answered: beat.last_answered,
            lease_epoch: own.map_or_else(Default::default, |own| own.lease_epoch),
            wants_rejoin: host.lease_holder.needs_rejoin(own),
            ..host.report.clone()
        })
    }

    fn early_heartbeat(&self) -> &Notify {
        &self.early_heartbeat
    }

    fn accept_part(&self, part: &State) {
        let host = &mut *lock(&self.host);
        if part.is_as_new_as(&host.part) {
            host.part = part.clone();
            self.run_effects(host);
        }
    }

    fn accept_answer(&self, answer: &LeaseAnswer) {
        let host = &mut *lock(&self.host);
        self.note_expiry(host);
        let own = host.part.nodes.get(&self.hello.node).map(NodeRecord::lease_standing);
        host.lease_holder.accept_answer(answer, own, host::boot_now());
        self.run_effects(host);
    }

    fn note_event(&self, event: LinkEvent<'_>) {
        if let LinkEvent::Traffic { sent, received } = event {
            self.tally.traffic.to_leader.fetch_add(sent as u64, Ordering::Relaxed);
            self.tally.traffic.from_leader.fetch_add(received as u64, Ordering::Relaxed);
        }
    }
}
