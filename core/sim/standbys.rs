//! Gives the services of some worlds standby copies, drawn from a separate random stream.

use std::sync::Arc;

use quorate_model::spec::{ServiceSpec, StandbyPolicy};
use quorate_model::units::Millis;

use crate::random::SimRandom;

const STREAM: u64 = 0x7374_616e_6462_7973;
/// Lower seeds have no copies, so that the seeds which tests name keep their worlds.
const FIRST_SEED: u64 = 300_000;

fn draw_stream(seed: u64) -> Option<SimRandom> {
    let mut random = SimRandom::new(seed.rotate_left(12) ^ STREAM);
    (seed >= FIRST_SEED && random.has_chance(50)).then_some(random)
}

pub(super) fn has_copies(seed: u64) -> bool {
    draw_stream(seed).is_some()
}

pub(super) fn draw_copies(seed: u64, services: &mut [Arc<ServiceSpec>]) {
    let Some(mut random) = draw_stream(seed) else { return };
    for spec in services.iter_mut().filter(|spec| spec.state.dir.is_some()).map(Arc::make_mut) {
        spec.state.standby = Some(StandbyPolicy {
            copies: if random.has_chance(30) { 2 } else { 1 },
            every: Millis(random.draw_between(200, 1_200)),
            pause: Millis(200),
            snapshot: None,
            // From less than a failover takes to much more.
            max_loss: random.has_chance(85).then(|| Millis(random.draw_between(1_500, 8_000))),
        });
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};
    use quorate_state::command::Command;

    use super::*;
    use crate::faults::SimFault;
    use crate::planted_bugs::BugKind;
    use crate::script::{ClusterShape, Script};
    use crate::tests::finds_in;
    use crate::{CoverageEvent, PlantedBugs, SimOptions, run};

    /// A world in which the host with the data is down for a while.
    fn lose_home(keys: &str, planted_bugs: PlantedBugs) -> SimOptions {
        let text = format!(
            "{{name: store, state: {{dir: data, copies: 2, {keys}}}, stop: {{grace: 1s}}, spec: {{command: [run]}}}}"
        );
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        let script = Script::new(ClusterShape::default(), &[])
            .with_request(1_000, Command::Deploy { spec })
            .with_fault(4_000, SimFault::Reboot { host: 0, ms: 6_000 });
        SimOptions {
            script: Some(Arc::new(script)),
            planted_bugs,
            faults_ms: 14_000,
            ..SimOptions::default()
        }
    }

    #[test]
    fn a_failover_takes_a_copy_only_within_max_loss() {
        for (max_loss, is_taken) in [("10s", true), ("all", true), ("1s", false), ("0s", false)] {
            let report =
                run(1, &lose_home(&format!("every: 500ms, max_loss: {max_loss}"), PlantedBugs::default()));
            assert_eq!(report.violations, [], "{max_loss}");
            assert!(report.counts.contains_key(&CoverageEvent::StandbyCopies), "{max_loss}");
            assert_eq!(report.counts.contains_key(&CoverageEvent::StandbysTaken), is_taken, "{max_loss}");
        }
    }

    #[test]
    fn each_planted_bug_of_standby_copies_is_found() {
        for (bug, keys, invariant) in [
            (BugKind::HalfCopyCounts, "every: 500ms, max_loss: 10s", "a_standby_copy_is_of_one_moment"),
            (BugKind::OldSourceOverwrites, "every: 500ms, max_loss: 10s", "a_standby_copy_never_gets_older"),
            (BugKind::CopyNeverAges, "every: 5s, max_loss: 10s", "a_failover_stays_within_max_loss"),
        ] {
            finds_in(&lose_home(keys, PlantedBugs::with_bug(bug)), 1, &[invariant]);
        }
    }

    #[test]
    fn drawn_worlds_with_standby_copies_break_no_invariant() {
        let mut has_failed_over = false;
        for seed in (FIRST_SEED..).filter(|seed| draw_stream(*seed).is_some()).take(20) {
            let report = run(seed, &SimOptions::default());
            assert_eq!(report.violations, [], "seed {seed}");
            has_failed_over |= report.counts.contains_key(&CoverageEvent::StandbysTaken);
        }
        assert!(has_failed_over);
    }
}
