//! Tells the reboot of a node from a clone of its host.
//!
//! A clone has the node's disk, machine id and secret, and a new boot id. If it were taken for the rebooted node, the
//! node's claims would end while their instances run on the original host. So the leader asks here before it accepts
//! a heartbeat or an admission from a boot that State does not record. Two signs give a clone away:
//!
//! - Its hardware has another identity than the recorded one.
//! - The recorded boot was alive after the new one had been heard. A heartbeat that merely arrives later does not show
//!   that, because it may have been delayed. A heartbeat that confirms an answer which was sent later does.
//!
//! A clone without a hardware identity that boots while the original is silent shows neither sign.

use std::collections::BTreeMap;

use quorate_model::ids::{BootId, NodeId};
use quorate_model::lease::LeaseTerms;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::NodeReport;
use quorate_model::units::{BootMs, Millis};
use quorate_state::command::{CloneChange, Command};
use quorate_state::{CloneRecord, CloneSign, HostMarks, NodeProof, NodeRecord, SecondHost, State};

/// The shortest silence after which a clone counts as gone. A running clone calls every two seconds.
const MIN_GONE_AFTER: Millis = Millis(10_000);

/// Whether a boot may speak as its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BootVerdict {
    /// It is the recorded boot, or counts as a reboot.
    Accept,
    /// The recorded boot has not been silent for long enough.
    Wait,
    /// It is or may be a clone.
    Refuse,
}

/// What one leader has heard of each node's boots. Created again for each term.
#[derive(Debug, Clone, Default)]
pub struct BootWatch {
    /// When this leader began to listen.
    since: Option<BootMs>,
    /// When each node was last heard in its recorded boot.
    recorded_heard: BTreeMap<NodeId, BootMs>,
    new_boots: BTreeMap<NodeId, BTreeMap<BootId, NewBoot>>,
}

/// A boot that State does not record for its node.
#[derive(Debug, Clone)]
struct NewBoot {
    address: Option<String>,
    first_heard: BootMs,
    last_heard: BootMs,
    /// The process id and number of the first heartbeat that the recorded boot has sent since `first_heard`.
    next_recorded_heartbeat: Option<(u32, u64)>,
    /// The sign that State has yet to record.
    sign: Option<CloneSign>,
}

impl BootWatch {
    /// Notes a heartbeat of a node's recorded boot. Ignores any other.
    pub fn note_heartbeat(&mut self, state: &State, report: &NodeReport, now: BootMs) {
        if state.nodes.get(&report.node).is_none_or(|record| record.boot != report.boot) {
            return;
        }
        self.recorded_heard.insert(report.node.clone(), now);
        let Some(new_boots) = self.new_boots.get_mut(&report.node) else { return };
        new_boots.remove(&report.boot);
        for new_boot in new_boots.values_mut() {
            match new_boot.next_recorded_heartbeat {
                Some((pid, number)) if pid == report.pid => {
                    if report.last_answered >= number {
                        new_boot.sign.get_or_insert(CloneSign::HeardInTurn);
                    }
                }
                Some(_) | None => new_boot.next_recorded_heartbeat = Some((report.pid, report.heartbeat)),
            }
        }
    }

    /// Notes that a host speaks as `node` in this boot, and decides whether it may.
    pub fn judge_boot(
        &mut self,
        state: &State,
        node: &NodeId,
        boot: &BootId,
        marks: &HostMarks,
        now: BootMs,
    ) -> BootVerdict {
        let since = *self.since.get_or_insert(now);
        let Some(record) = state.nodes.get(node).filter(|record| record.boot != *boot) else {
            return BootVerdict::Accept;
        };
        // A cell has no host, and the only node of a cluster has nobody to conflict with.
        if record.facts.is_cell() || state.may_node_change_host() || is_attested(record) {
            return BootVerdict::Accept;
        }
        self.follow_rejoin(node, &record.boot);
        let new_boots = self.new_boots.entry(node.clone()).or_default();
        if new_boots.len() >= CloneRecord::MAX_BOOTS && !new_boots.contains_key(boot) {
            return BootVerdict::Wait;
        }
        let new_boot = new_boots.entry(boot.clone()).or_insert_with(|| NewBoot {
            address: marks.address.clone(),
            first_heard: now,
            last_heard: now,
            next_recorded_heartbeat: None,
            sign: None,
        });
        new_boot.last_heard = now;

        let is_same_hardware = record
            .facts
            .hardware
            .as_ref()
            .zip(marks.hardware.as_ref())
            .map(|(recorded, new)| recorded == new);
        // While an older release is a member, the doubt cannot be recorded. A host whose disk was merely moved would
        // then be refused without an alert.
        if is_same_hardware == Some(false) && state.check_level(FeatureLevel::V0_9).is_ok() {
            new_boot.sign = Some(CloneSign::OtherHardware);
        } else if let Some(known) = state.clones.get(node).filter(|known| known.boots.contains(boot)) {
            new_boot.sign = Some(known.second_host.sign);
        }
        let may_be_second_host = state.second_host(node).is_some() && is_same_hardware.is_none();
        if new_boot.sign.is_some() || may_be_second_host || state.is_doubted_boot(node, boot) {
            return BootVerdict::Refuse;
        }

        let terms = state.cluster.settings.terms;
        let heard = self.recorded_heard.get(node).copied();
        let has_moved = marks
            .address
            .as_ref()
            .is_some_and(|new| record.facts.endpoints.iter().all(|known| known.address() != *new));
        // Most clones have another address, and few rebooted hosts do. So only those wait for the recorded boot to
        // find a new leader, or to restart its node.
        let is_recorded_silent = if has_moved {
            now.duration_since(heard.unwrap_or(since)) >= listening_time(terms)
        } else {
            heard.is_none_or(|at| now.duration_since(at) >= terms.heartbeat + terms.heartbeat)
        };
        if is_recorded_silent { BootVerdict::Accept } else { BootVerdict::Wait }
    }

    /// Once a new boot has become the recorded one, the time at which it was heard counts for the node.
    fn follow_rejoin(&mut self, node: &NodeId, recorded: &BootId) {
        if let Some(rejoined) = self.new_boots.get_mut(node).and_then(|new_boots| new_boots.remove(recorded))
        {
            self.recorded_heard.insert(node.clone(), rejoined.last_heard);
        }
    }

    /// Returns the commands that record the clones that were heard, and those that have gone.
    pub fn plan_records(&mut self, state: &State, now: BootMs) -> Vec<Command> {
        let since = *self.since.get_or_insert(now);
        let terms = state.cluster.settings.terms;
        let gone_after = Millis(terms.lease.0 * 3).max(MIN_GONE_AFTER);
        if self.recorded_heard.len() > state.nodes.len() {
            self.recorded_heard.retain(|node, _| state.nodes.contains_key(node));
        }
        for node in self.new_boots.keys().cloned().collect::<Vec<_>>() {
            if let Some(record) = state.nodes.get(&node) {
                self.follow_rejoin(&node, &record.boot);
            }
        }
        let mut commands = Vec::new();
        self.new_boots.retain(|node, new_boots| {
            if state.nodes.get(node).is_none_or(is_attested) {
                return false;
            }
            new_boots.retain(|_, new_boot| now.duration_since(new_boot.last_heard) < gone_after);
            let open = state.clones.get(node).filter(|known| known.is_open);
            for (boot, new_boot) in new_boots.iter_mut() {
                if open.is_some_and(|known| {
                    known.boots.contains(boot) || known.boots.len() >= CloneRecord::MAX_BOOTS
                }) {
                    (new_boot.sign, new_boot.next_recorded_heartbeat) = (None, None);
                }
                let Some(sign) = new_boot.sign else { continue };
                // After a real reboot, a delayed heartbeat of the old boot looks like a new one. But no more follow.
                let has_lasted =
                    new_boot.last_heard.duration_since(new_boot.first_heard) >= listening_time(terms);
                if has_lasted || sign == CloneSign::OtherHardware {
                    let host = SecondHost { boot: boot.clone(), address: new_boot.address.clone(), sign };
                    commands.push(Command::ChangeClones(node.clone(), CloneChange::Heard(host)));
                }
            }
            !new_boots.is_empty()
        });
        if now.duration_since(since) < gone_after {
            return commands;
        }
        for (node, _) in state.clones.iter().filter(|(_, known)| known.is_open) {
            let is_heard = self
                .recorded_heard
                .get(node)
                .is_some_and(|at| now.duration_since(*at) < terms.suspect_after());
            if is_heard && !self.new_boots.contains_key(node) {
                commands.push(Command::ChangeClones(node.clone(), CloneChange::Gone));
            }
        }
        commands
    }
}

fn is_attested(record: &NodeRecord) -> bool {
    matches!(record.proof(), Some(NodeProof::Attested { .. }))
}

/// The time in which a running host is certain to be heard. It is shorter than a lease, so that a node which has
/// rebooted with a new address is not declared lost while it waits.
fn listening_time(terms: LeaseTerms) -> Millis {
    Millis((terms.lease.0 / 2).max(terms.heartbeat.0 * 5 / 2))
}
