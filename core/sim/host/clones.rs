//! Clones of hosts, as a simulated leader hears them. A clone has its node's identity, a boot and an address of its
//! own, and no instances. It is no host of the world, because it runs nothing unless the leader lets it in, and letting
//! it in already ends claims whose instances run.

use quorate_model::ids::{BootId, HardwareId};
use quorate_model::level::FeatureLevel;
use quorate_model::observation::{NodeReport, ReceivedReport};
use quorate_model::units::BootMs;
use quorate_plan::BootVerdict;
use quorate_state::command::{Actor, Command, Proposal};
use quorate_state::{HostMarks, NodeProof, State};

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::clone_record::SimClone;
use crate::host::context::SimContext;
use crate::host::messages::{ProposalOrigin, SimMessage};
use crate::host::node_memory::{LeaderMemory, SimNode};
use crate::planted_bugs::SafetyRule;

pub(crate) fn boot_clone(host: &SimHost, ctx: &mut SimContext, ms: u64, other_hardware: bool) {
    ctx.count_event(CoverageEvent::Clones);
    let number = ctx.clones.len() + 1;
    let hardware = other_hardware.then(|| HardwareId(format!("hardware-of-clone-{number}")));
    ctx.clones.push(SimClone {
        node: host.name.clone(),
        raft_id: host.disk.raft_id,
        boot: BootId(format!("boot-of-clone-{number}")),
        marks: HostMarks { address: Some(format!("clone-{number}:7000")), hardware },
        until_us: ctx.now_us + ms * 1_000,
    });
}

/// True if the leader has a way to recognise the clone. A clone that shows no sign is a risk that the manual names, and
/// no simulated clone speaks at such a moment.
fn is_recognisable(clone: &SimClone, state: &State, memory: &LeaderMemory, now: BootMs) -> bool {
    let node = &clone.node;
    let Some(record) = state.nodes.get(node) else { return false };
    if state.nodes.len() == 1 || matches!(record.proof(), Some(NodeProof::Attested { .. })) {
        return false;
    }
    let heartbeat = state.cluster.settings.terms.heartbeat;
    let is_original_heard = memory.sessions.contains_key(node)
        && memory.heard.get(node).is_some_and(|heard| {
            heard.report.boot == record.boot && now.duration_since(heard.received_at) < heartbeat + heartbeat
        });
    let has_other_hardware = clone.marks.hardware.is_some()
        && record.facts.hardware.is_some()
        && state.check_level(FeatureLevel::V0_9).is_ok();
    is_original_heard || has_other_hardware || state.is_doubted_boot(node, &clone.boot)
}

impl SimNode {
    /// Lets the running clones call this leader.
    pub(super) fn hear_clones(&mut self, ctx: &SimContext, now: BootMs) {
        let Some(memory) = self.leader_memory.as_mut() else { return };
        if ctx.healed || !self.replica.has_committed_in_term() {
            return;
        }
        for clone in ctx.clones.iter().filter(|clone| ctx.now_us < clone.until_us) {
            let has_node_disk =
                self.state.nodes.get(&clone.node).map(|record| record.raft_id) == clone.raft_id;
            if !has_node_disk || !is_recognisable(clone, &self.state, memory, now) {
                continue;
            }
            let is_accepted = ctx.is_rule_off(SafetyRule::CloneIsNoReboot)
                || memory.boot_watch.judge_boot(&self.state, &clone.node, &clone.boot, &clone.marks, now)
                    == BootVerdict::Accept;
            let Some(original) = memory.heard.get(&clone.node).filter(|_| is_accepted) else { continue };
            let report = NodeReport {
                boot: clone.boot.clone(),
                heartbeat: 0,
                revision: self.state.revision,
                slots: Default::default(),
                ..original.report.clone()
            };
            let heard =
                ReceivedReport { received_at: now, answered_at: None, answer_advanced_at: now, report };
            memory.heard.insert(clone.node.clone(), heard);
            memory.has_news = true;
        }
    }

    /// Returns false if the heartbeat of a real host is refused, because its new boot may be that of a clone.
    pub(super) fn check_boot(&mut self, report: &NodeReport, now: BootMs) -> bool {
        let node = &report.node;
        let (Some(memory), Some(record)) = (self.leader_memory.as_mut(), self.state.nodes.get(node)) else {
            return true;
        };
        let marks = HostMarks::of_facts(&record.facts);
        // Simulated hosts keep their address. Such a boot only waits where a real leader refuses a second process, which
        // the simulated one does by the order of sessions.
        if memory.boot_watch.judge_boot(&self.state, node, &report.boot, &marks, now) == BootVerdict::Refuse {
            return false;
        }
        memory.boot_watch.note_heartbeat(&self.state, report, now);
        true
    }
}

/// True if the host runs in a new boot, which the cluster cannot tell from that of its clone.
pub(crate) fn has_rebooted_beside_clone(host: &SimHost, newest: &State) -> bool {
    host.is_running()
        && newest.second_host(&host.name).is_some()
        && newest.nodes.get(&host.name).is_some_and(|record| record.boot != host.boot_id())
}

/// Does what the alert says for a host that has rebooted while its clone ran. The command is typed on the host `from`,
/// and goes to the host `to`.
pub(crate) fn attest_rebooted_host(
    host: &SimHost,
    ctx: &mut SimContext,
    newest: &State,
    from: usize,
    to: usize,
) {
    let node = &host.name;
    let proposal = Proposal {
        request_id: None,
        actor: Actor::Operator { name: "operator".to_owned(), from: String::new() },
        proposed_at: host.wall_clock_at(ctx.now_us),
        expected_revision: newest.nodes.get(node).map(|record| record.changed),
        command: Command::AttestDead { node: node.clone(), reason: "it has rebooted".to_owned() },
    };
    let origin = ProposalOrigin::Nobody;
    ctx.send_message(from, to, SimMessage::Propose { proposal: Box::new(proposal), origin, hops: 0 });
}
