//! Faults that set standby copies and their source apart: the source goes back to a snapshot, or the copies miss a write.

use quorate_model::ids::{SlotId, Token};

use crate::CoverageEvent;
use crate::faults::SimFault;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::random::SimRandom;
use crate::recovery::is_current_member;
use crate::script::{ScriptStep, StepAction};

const STREAM: u64 = 0x7265_7665_7274_7321;
/// Lower seeds have none of these faults, so that the seeds which tests name keep their worlds.
pub(super) const FIRST_SEED: u64 = 300_000_000;

/// Draws from a separate stream. A revert of a host without copied data does nothing, so there are several.
pub(super) fn draw_copy_faults(seed: u64, hosts: usize, until_us: u64) -> Vec<ScriptStep> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    let mut steps = Vec::new();
    for _ in 0..random.draw_between(0, 6) {
        let at_us = random.draw_between(3_000_000.min(until_us), until_us);
        let host = random.draw_index(hosts);
        let ms = random.draw_between(100, 6_000);
        let fault = if random.has_chance(60) {
            SimFault::RevertData { host, ms }
        } else {
            SimFault::MissWrite { host }
        };
        steps.push(ScriptStep { at_us, deed: StepAction::Fault(fault) });
    }
    steps
}

pub(super) fn is_copy_fault(step: &ScriptStep) -> bool {
    matches!(step.deed, StepAction::Fault(SimFault::RevertData { .. } | SimFault::MissWrite { .. }))
}

/// The slots whose data on this host have been copied, with their generations. Nothing could notice a revert of others.
pub(super) fn list_counted_slots(host: &SimHost, ctx: &SimContext) -> Vec<(SlotId, Token)> {
    let Some(node) = host.node.as_ref().filter(|_| is_current_member(host, ctx)) else { return Vec::new() };
    let is_counted = |(slot, generation): &(SlotId, Token)| {
        node.state.find_copy_source(slot, *generation).is_some() && node.state.copy_count(slot).expected > 0
    };
    let in_place = host.disk.folders.in_place.iter();
    in_place.map(|(slot, folder)| (slot.clone(), folder.mark.generation)).filter(is_counted).collect()
}

/// Remembers the newest copy of each slot that is about to be reverted. The host must be off by now, because the writes
/// of a process reach its folder when it ends.
pub(super) fn note_undone_writes(
    hosts: &[SimHost],
    ctx: &mut SimContext,
    source: usize,
    slots: &[(SlotId, Token)],
) {
    // A folder that is reverted again, before anything was written to it, loses nothing more.
    let has_writes = |slot: &SlotId| hosts[source].disk.folders.writes_in_place(slot).last > 1;
    for (slot, generation) in slots.iter().filter(|(slot, _)| has_writes(slot)) {
        let copies = hosts.iter().filter_map(|host| host.disk.folders.standbys.get(slot));
        let copies =
            copies.filter(|copy| copy.record.generation == *generation).filter_map(|copy| copy.halves[0]);
        let newest =
            copies.map(|copy| copy.writes).filter(|writes| writes.last > 1).max_by_key(|writes| writes.last);
        ctx.copy_truth.undone.extend(newest.map(|writes| (slot.clone(), writes)));
    }
}

/// Leaves each folder with its mark, one write, and no counted copy.
pub(super) fn revert_folders(host: &mut SimHost, ctx: &mut SimContext, slots: Vec<(SlotId, Token)>) {
    for (slot, generation) in slots {
        let Some(folder) = host.disk.folders.in_place.get_mut(&slot).filter(|folder| folder.writes.last > 1)
        else {
            continue;
        };
        folder.writes.last = 1;
        host.disk.folders.copy_numbers.insert(slot.clone(), (generation, 0));
        ctx.count_event(CoverageEvent::FoldersReverted);
        ctx.log_event(&host.name, format_args!("has the data of {slot} reverted"));
        ctx.copy_truth.reverted.insert((slot.clone(), generation), folder.writes);
        ctx.copy_truth.undecided.insert(slot, folder.writes);
    }
}

pub(super) fn miss_write(hosts: &mut [SimHost], ctx: &mut SimContext, source: usize) {
    let serial = ctx.next_serial();
    for (slot, generation) in list_counted_slots(&hosts[source], ctx) {
        hosts[source].disk.folders.missed_write = Some(serial);
        let copies = hosts.iter_mut().filter_map(|host| host.disk.folders.standbys.get_mut(&slot));
        for copy in copies.filter(|copy| copy.record.generation == generation) {
            copy.damage = Some(serial);
            ctx.count_event(CoverageEvent::CopiesDamaged);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use quorate_model::spec::{SpecDefaults, parse_service};
    use quorate_state::command::Command;

    use super::*;
    use crate::planted_bugs::BugKind;
    use crate::script::{ClusterShape, Script};
    use crate::tests::finds_in;
    use crate::{PlantedBugs, SimOptions, run};

    fn build_deploy(every: &str, max_loss: &str) -> Command {
        let text = format!(
            "{{name: store, state: {{dir: data, copies: 1, every: {every}, max_loss: {max_loss}}}, stop: {{grace: 1s}}, \
             spec: {{command: [run]}}}}"
        );
        Command::Deploy { spec: Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap()) }
    }

    /// The service starts on the first host, and has its standby on the second.
    fn deploy_store(max_loss: &str) -> Script {
        Script::new(ClusterShape::default(), &[]).with_request(1_000, build_deploy("500ms", max_loss))
    }

    fn to_options(script: Script) -> SimOptions {
        SimOptions { script: Some(Arc::new(script)), faults_ms: 14_000, ..SimOptions::default() }
    }

    #[track_caller]
    fn assert_broken_only_by(bug: BugKind, script: Script, invariant: &str) {
        let options = to_options(script);
        assert_eq!(run(0, &options).violations, []);
        finds_in(&SimOptions { planted_bugs: PlantedBugs::with_bug(bug), ..options }, 1, &[invariant]);
    }

    #[test]
    fn an_unnoticed_revert_is_found_also_while_the_standby_is_down() {
        let revert = || deploy_store("0s").with_fault(4_000, SimFault::RevertData { host: 0, ms: 500 });
        let stopped =
            revert().with_request(3_500, Command::StopService { service: "store".parse().unwrap() });
        assert_broken_only_by(BugKind::RevertGoesUnnoticed, stopped, "a_standby_copy_never_gets_older");
        let alone = revert().with_fault(4_000, SimFault::Reboot { host: 1, ms: 8_000 });
        assert_broken_only_by(BugKind::RevertGoesUnnoticed, alone, "nothing_starts_on_reverted_data_unasked");
    }

    #[test]
    fn a_revert_that_a_recovery_hides_is_found() {
        // The third host is cut off before the first copy is counted, and goes on alone.
        let script = deploy_store("0s")
            .with_fault(1_160, SimFault::ForcedQuorum { first: 2, ms: 2_500, crash: false })
            .with_fault(3_500, SimFault::RevertData { host: 0, ms: 2_600 });
        let options = SimOptions { faults_ms: 18_000, ..to_options(script) };
        assert_eq!(run(1, &options).violations, []);
        let planted_bugs = PlantedBugs::with_bug(BugKind::CopyCarriesNoNumber);
        finds_in(&SimOptions { planted_bugs, ..options }, 4, &["no_newest_data_are_erased"]);
    }

    #[test]
    fn reverts_around_a_recovery_break_no_invariant() {
        let mut reverts = 0;
        for seed in 0..12 {
            let mut random = SimRandom::new(seed);
            let at_ms = if random.has_chance(40) { 1_160 } else { random.draw_between(3_000, 6_000) };
            let host = random.draw_index(3);
            let ms = random.draw_between(2_500, 5_000);
            let crash = random.has_chance(30);
            let recovery = SimFault::ForcedQuorum { first: host, ms, crash };
            let restart = Command::Restart { service: "store".parse().unwrap() };
            let script = deploy_store(["0s", "30s", "all"][random.draw_index(3)])
                .with_fault(at_ms, recovery)
                .with_request(at_ms + random.draw_between(100, 4_000), restart)
                .with_fault(at_ms + random.draw_between(1_500, 2_450), SimFault::RevertData { host: 0, ms });
            let report = run(seed, &SimOptions { faults_ms: 18_000, ..to_options(script) });
            assert_eq!(report.violations, [], "seed {seed}");
            reverts += u32::from(report.counts.contains_key(&CoverageEvent::FoldersReverted));
        }
        assert!(reverts >= 4, "only {reverts} reverts");
    }

    #[test]
    fn a_source_that_counts_a_copy_with_the_state_of_its_reverted_disk_is_found() {
        // The entries before the deploy put a snapshot between the first start and the first copy.
        let mut script = Script::new(ClusterShape::default(), &[]);
        for step in 1..=33 {
            script = script.with_request(
                1_000 + step * 50,
                Command::Cordon { node: "n3".parse().unwrap(), on: step % 2 == 0 },
            );
        }
        let script = script
            .with_request(3_000, build_deploy("200ms", "0s"))
            .with_fault(3_360, SimFault::RevertData { host: 0, ms: 10 });
        let options = to_options(script);
        assert_eq!(run(1, &options).violations, []);
        let planted_bugs = PlantedBugs::with_bug(BugKind::StaleSourceCounts);
        finds_in(&SimOptions { planted_bugs, ..options }, 8, &["a_standby_copy_never_gets_older"]);
    }

    #[test]
    fn a_power_cut_that_is_taken_for_a_revert_is_found() {
        let script = deploy_store("0s")
            .with_fault(4_000, SimFault::Reboot { host: 0, ms: 500 })
            .with_fault(12_000, SimFault::RevertData { host: 0, ms: 500 });
        assert_broken_only_by(BugKind::CopyNumberIsNotSynced, script, "only_a_revert_is_taken_for_one");
    }

    #[test]
    fn a_failover_to_a_suspect_copy_is_found() {
        let script = |death_ms| {
            deploy_store("30s")
                .with_fault(3_500, SimFault::MissWrite { host: 0 })
                .with_fault(death_ms, SimFault::Reboot { host: 0, ms: 8_000 })
        };
        assert_broken_only_by(
            BugKind::SuspectCopyIsPatched,
            script(5_000),
            "no_failover_uses_a_suspect_copy",
        );
        // The standby's node is down until the source has died, so the copy stays suspect.
        let report =
            run(0, &to_options(script(4_200).with_fault(3_400, SimFault::Crash { host: 1, ms: 900 })));
        assert_eq!(report.violations, []);
        assert!(report.counts.contains_key(&CoverageEvent::CopiesDamaged));
        assert!(!report.counts.contains_key(&CoverageEvent::StandbysTaken));
    }

    #[test]
    fn drawn_worlds_with_reverts_and_missed_writes_break_no_invariant() {
        let mut unseen = vec![CoverageEvent::FoldersReverted, CoverageEvent::CopiesDamaged];
        for seed in [FIRST_SEED + 70, FIRST_SEED + 143] {
            let report = run(seed, &SimOptions::default());
            assert_eq!(report.violations, [], "seed {seed}");
            unseen.retain(|event| !report.counts.contains_key(event));
        }
        assert_eq!(unseen, []);
    }
}
