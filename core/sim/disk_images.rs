//! Faults that come from images of a host's disk: a clone boots beside the host, or the host's log is reverted.

use quorate_model::ids::HardwareId;

use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::random::SimRandom;
use crate::recovery::is_current_member;
use crate::script::{ScriptStep, StepAction};

/// Draws clones and reverts for one world in three. Uses a separate random stream, so that the other worlds stay the
/// same.
pub(super) fn draw_image_faults(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed ^ 0x696d_6167_6573);
    let count = if random.has_chance(33) { random.draw_between(2, 4) } else { 0 };
    let one = |_| {
        let at_us = random.draw_between(3_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let fault = if random.has_chance(50) {
            let ms = random.draw_between(500, 15_000);
            SimFault::CloneHost { host, ms, other_hardware: random.has_chance(40) }
        } else {
            SimFault::RevertLog { host, ms: random.draw_between(30, 2_000) }
        };
        ScriptStep { at_us, deed: StepAction::Fault(fault) }
    };
    (0..count).map(one).collect()
}

/// Gives each host a hardware identity, if a step needs that to tell a clone from it.
pub(super) fn identify_hardware(hosts: &mut [SimHost], steps: &[ScriptStep]) {
    let needs_identity = |step: &ScriptStep| {
        matches!(step.deed, StepAction::Fault(SimFault::CloneHost { other_hardware: true, .. }))
    };
    if steps.iter().any(needs_identity) {
        for host in hosts {
            host.facts.hardware = Some(HardwareId(format!("hardware-{}", host.index)));
        }
    }
}

/// Ends the node process, and starts it after `ms` with the log and the State of its older snapshot.
///
/// No protocol can save an entry or a vote that a majority has forgotten before anybody notices. So the host keeps its
/// vote, and its log is reverted only while a majority of the other voters has all of it.
pub(super) fn revert_log(hosts: &mut [SimHost], ctx: &mut SimContext, host: usize, ms: u64) {
    let disk = &hosts[host].disk;
    let log = &disk.log;
    let last = log.last_index();
    let last_membership = log.memberships.last().map_or(0, |(index, _)| *index);
    let kept = disk.older_snapshot.revision.0.max(last_membership).max(log.recovery_index);
    let has_whole_log = |id| {
        hosts.iter().any(|other| {
            let is_other_member = other.index != host && other.is_member(id) && is_current_member(other, ctx);
            is_other_member
                && other.disk.log.synced_index >= last
                && other.disk.log.term_at(last) == log.last_term()
        })
    };
    let is_running_member = hosts[host].node.is_some() && is_current_member(&hosts[host], ctx);
    if kept >= last || !is_running_member || !log.newest_membership().has_quorum(has_whole_log) {
        return ctx.tell_story(
            hosts[host].name.as_str(),
            format_args!("keeps its log: no majority could restore it"),
        );
    }
    ctx.count_event(CoverageEvent::LogsReverted);
    let host = &mut hosts[host];
    host.kill_node(ctx);
    host.disk.log.truncate(kept);
    host.disk.snapshot = host.disk.older_snapshot.clone();
    ctx.log_event(&host.name, format_args!("has its log reverted from entry {last} to entry {kept}"));
    ctx.schedule_after(ms * 1_000, SimEvent::StartNode { host: host.index });
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Invariant;
    use crate::planted_bugs::SafetyRule;
    use crate::safety_rule_tests::{assert_breaks, assert_whole};
    use crate::script::{ClusterShape, Script};

    /// Clones every host, so that the one with the critical instance is among them. Then the leader changes and the
    /// node processes restart, each of which would let a forgotten clone in.
    fn cloned_hosts(other_hardware: bool) -> Script {
        let mut script = Script::new(ClusterShape::default(), &["vital"]);
        for host in 0..3 {
            script = script
                .with_fault(3_000, SimFault::CloneHost { host, ms: 18_000, other_hardware })
                .with_fault(9_000 + host as u64 * 4_000, SimFault::Crash { host, ms: 3_000 });
        }
        script
    }

    #[test]
    fn a_clone_that_is_taken_for_a_reboot_is_found() {
        assert_whole(cloned_hosts(false), 2);
        assert_whole(cloned_hosts(true), 2);
        let found_by = [Invariant::NoClaimEndsWhileItsInstanceRuns];
        assert_breaks(&[SafetyRule::CloneIsNoReboot], Some(cloned_hosts(false)), 2, &found_by);
    }

    #[test]
    fn a_host_that_reboots_beside_its_clone_returns_by_an_attestation() {
        let script = Script::new(ClusterShape::default(), &["vital"])
            .with_fault(3_000, SimFault::CloneHost { host: 0, ms: 18_000, other_hardware: false })
            .with_fault(9_000, SimFault::Reboot { host: 0, ms: 500 });
        assert_whole(script, 2);
    }

    #[test]
    fn a_reverted_log_that_is_not_sent_again_is_found() {
        let script = || {
            Script::new(ClusterShape::default(), &["db", "cache"])
                .with_fault(4_000, SimFault::RevertLog { host: 2, ms: 100 })
        };
        assert_whole(script(), 2);
        let found_by = [Invariant::AfterTheHealAllPlaceableWorkRuns];
        assert_breaks(&[SafetyRule::RevertedLogIsSentAgain], Some(script()), 5, &found_by);
    }
}
