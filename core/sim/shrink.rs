//! Shrinks a failing world to a minimal scenario that reproduces the failure.
//!
//! The search removes faults (first in halves, then one by one), turns off random events and operators, and shortens
//! the remaining faults. A change is kept only if the same invariant is still violated.

use crate::faults::SimFault;
use crate::scenario::{Scenario, WorldSource};
use crate::script::{ScriptStep, StepAction};
use crate::world::SimWorld;
use crate::{SimOptions, Violation, run};

/// The limit on worlds that are tried.
const MAX_RUNS: u32 = 400;
/// How much later than the original violation a smaller world may fail.
const EXTRA_TIME_MS: u64 = 4_000;
/// Durations below this, in milliseconds, are not halved any more.
const MIN_DURATION_MS: u64 = 60;

/// The smallest world found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShrunkWorld {
    pub scenario: Scenario,
    /// The violation that the scenario reproduces.
    pub violation: Violation,
    /// The number of faults in the original world.
    pub drawn: usize,
    pub runs: u32,
}

struct ShrinkSearch<'a> {
    seed: u64,
    base: &'a SimOptions,
    /// A world without a violation by this time counts as passing.
    until_us: u64,
    violation: Violation,
    runs: u32,
    steps: Vec<ScriptStep>,
    random_causes: RandomCauses,
}

/// What happens in a drawn world besides its steps.
#[derive(Clone, Copy, PartialEq)]
struct RandomCauses {
    operators: bool,
    chance: bool,
    upgrades: bool,
}

/// Shrinks the drawn world of a seed. Returns `None` if the world violates no invariant.
pub fn shrink_world(seed: u64, options: &SimOptions) -> Option<ShrunkWorld> {
    let base =
        SimOptions { keep_transcript: false, script: None, replacement_steps: None, ..options.clone() };
    let violation = run(seed, &base).violations.into_iter().next()?;
    let steps = SimWorld::new(seed, &base).steps().to_vec();
    let causes = RandomCauses { operators: base.operators, chance: base.chance, upgrades: base.upgrades };
    let count = steps.len();
    let until_us = (violation.at_ms + EXTRA_TIME_MS) * 1_000;
    let mut search =
        ShrinkSearch { seed, base: &base, until_us, violation, runs: 1, steps, random_causes: causes };
    // What comes after the violation cannot have caused it.
    let end_us = (search.violation.at_ms + 1) * 1_000;
    let early: Vec<ScriptStep> = search.steps.iter().filter(|step| step.at_us <= end_us).cloned().collect();
    search.try_steps(early);
    loop {
        let before = (search.steps.clone(), search.random_causes);
        search.remove_steps();
        search.remove_random_causes();
        search.shorten_faults();
        search.round_times();
        if (search.steps.clone(), search.random_causes) == before {
            break;
        }
    }
    let ShrinkSearch {
        violation,
        runs,
        mut steps,
        random_causes: RandomCauses { operators, chance, upgrades },
        ..
    } = search;
    steps.sort_by_key(|step| step.at_us);
    let about = format!("breaks: {}", violation.invariant.to_words());
    let world = WorldSource::Drawn { site: base.site, faults: base.faults, operators, chance, upgrades };
    let scenario = Scenario { about, seed, world, lasts_ms: base.faults_ms, steps, expect: Vec::new() };
    Some(ShrunkWorld { scenario, violation, drawn: count, runs })
}

/// The first violation of a world before this moment.
fn find_violation(seed: u64, options: &SimOptions, until_us: u64) -> Option<Violation> {
    let mut world = SimWorld::new(seed, options);
    while world.is_running() && world.next_event_us().is_some_and(|next| next <= until_us) {
        world.run_next_event();
    }
    world.into_outcome().violations.into_iter().next()
}

impl ShrinkSearch<'_> {
    /// True if the same invariant is still violated with these steps and random causes.
    fn does_break(&mut self, steps: &[ScriptStep], causes: RandomCauses) -> bool {
        if self.runs >= MAX_RUNS {
            return false;
        }
        self.runs += 1;
        let RandomCauses { operators, chance, upgrades } = causes;
        let replacement = Some(steps.into());
        let options =
            SimOptions { replacement_steps: replacement, operators, chance, upgrades, ..self.base.clone() };
        let found = find_violation(self.seed, &options, self.until_us);
        match found.filter(|found| found.invariant == self.violation.invariant) {
            Some(found) => {
                self.violation = found;
                true
            }
            None => false,
        }
    }

    /// Keeps these faults if the same invariant still breaks.
    fn try_steps(&mut self, steps: Vec<ScriptStep>) -> bool {
        let smaller = steps != self.steps && self.does_break(&steps, self.random_causes);
        if smaller {
            self.steps = steps;
        }
        smaller
    }

    /// Removes halves, quarters, and so on down to single faults.
    fn remove_steps(&mut self) {
        if !self.steps.is_empty() && self.try_steps(Vec::new()) {
            return;
        }
        let mut size = self.steps.len().div_ceil(2);
        while size > 0 && !self.steps.is_empty() {
            let mut from = 0;
            while from < self.steps.len() {
                let to = (from + size).min(self.steps.len());
                let rest = [&self.steps[..from], &self.steps[to..]].concat();
                // If the chunk was removed, the next chunk now starts at `from`.
                if !self.try_steps(rest) {
                    from = to;
                }
            }
            size = if size == 1 { 0 } else { size.div_ceil(2) };
        }
    }

    /// Removes upgrades, operators and random events.
    fn remove_random_causes(&mut self) {
        let steps = self.steps.clone();
        let less: [fn(&mut RandomCauses); 3] =
            [|all| all.upgrades = false, |all| all.operators = false, |all| all.chance = false];
        for less in less {
            let mut quieter = self.random_causes;
            less(&mut quieter);
            if quieter != self.random_causes && self.does_break(&steps, quieter) {
                self.random_causes = quieter;
            }
        }
    }

    /// Shortens every fault as far as possible, by halves.
    fn shorten_faults(&mut self) {
        for at in 0..self.steps.len() {
            while let Some(shorter) = halve_duration(&self.steps[at]) {
                let mut steps = self.steps.clone();
                steps[at] = shorter;
                if !self.try_steps(steps) {
                    break;
                }
            }
        }
    }

    /// Makes times and durations easier to read.
    fn round_times(&mut self) {
        for at in 0..self.steps.len() {
            for grain_us in [500_000, 100_000, 10_000] {
                let mut steps = self.steps.clone();
                let step = &mut steps[at];
                step.at_us = (step.at_us + grain_us / 2) / grain_us * grain_us;
                if let StepAction::Fault(fault) = &mut step.deed
                    && let Some(ms) = fault.duration_mut()
                {
                    *ms = ms.div_ceil(10) * 10;
                }
                if steps == self.steps || self.try_steps(steps) {
                    break;
                }
            }
        }
    }
}

fn halve_duration(step: &ScriptStep) -> Option<ScriptStep> {
    let mut step = step.clone();
    let StepAction::Fault(fault) = &mut step.deed else { return None };
    let ms = fault.duration_mut().filter(|ms| **ms > MIN_DURATION_MS)?;
    *ms /= 2;
    Some(step)
}

impl SimFault {
    fn duration_mut(&mut self) -> Option<&mut u64> {
        match self {
            SimFault::Restart { .. }
            | SimFault::RestartOld { .. }
            | SimFault::WallJump { .. }
            | SimFault::Transfer { .. }
            | SimFault::MissWrite { .. }
            | SimFault::WipeRunning { .. } => None,
            SimFault::Crash { ms, .. }
            | SimFault::KillGuard { ms, .. }
            | SimFault::KillTwin { ms, .. }
            | SimFault::Reboot { ms, .. }
            | SimFault::ShutDown { ms, .. }
            | SimFault::SignalAll { ms, .. }
            | SimFault::PowerLoss { ms }
            | SimFault::FreezeNode { ms, .. }
            | SimFault::FreezeGuard { ms, .. }
            | SimFault::FreezeTwin { ms, .. }
            | SimFault::FreezeBoth { ms, .. }
            | SimFault::FreezeAll { ms, .. }
            | SimFault::Pause { ms, .. }
            | SimFault::Suspend { ms, .. }
            | SimFault::Isolate { ms, .. }
            | SimFault::OneWay { ms, .. }
            | SimFault::Pair { ms, .. }
            | SimFault::Split { ms, .. }
            | SimFault::Mute { ms, .. }
            | SimFault::Deaf { ms, .. }
            | SimFault::LoseSegment { ms, .. }
            | SimFault::Slow { ms, .. }
            | SimFault::Lossy { ms, .. }
            | SimFault::CrashLeader { ms }
            | SimFault::FreezeLeader { ms }
            | SimFault::IsolateLeader { ms }
            | SimFault::IsolateAndCrash { ms, .. }
            | SimFault::IsolateAndFreeze { ms, .. }
            | SimFault::Wipe { ms, .. }
            | SimFault::CopyDisk { ms, .. }
            | SimFault::CloneHost { ms, .. }
            | SimFault::RevertData { ms, .. }
            | SimFault::RevertLog { ms, .. }
            | SimFault::LoseTail { ms, .. }
            | SimFault::DiskFull { ms, .. }
            | SimFault::EngineFails { ms, .. }
            | SimFault::EngineHangs { ms, .. }
            | SimFault::Sicken { ms, .. }
            | SimFault::ForcedQuorum { ms, .. }
            | SimFault::Restore { ms, .. }
            | SimFault::Upgrade { ms, .. }
            | SimFault::Downgrade { ms, .. } => Some(ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PlantedBugs;
    use crate::planted_bugs::BugKind;

    /// The first world that a planted bug breaks, shrunk, and played again from the file it is written to.
    #[track_caller]
    fn shrinks(plant: BugKind, seeds: u64, most_left: usize) {
        let broken = PlantedBugs::with_bug(plant);
        let options = SimOptions { planted_bugs: broken.clone(), ..SimOptions::default() };
        let breaks = |seed: &u64| !run(*seed, &options).violations.is_empty();
        let Some(seed) = (0..seeds).find(breaks) else { panic!("{plant:?} breaks none of {seeds} worlds") };
        let first = run(seed, &options).violations.remove(0);
        let Some(shrunk) = shrink_world(seed, &options) else { panic!("seed {seed} breaks no more") };
        assert_eq!(shrunk.violation.invariant, first.invariant);
        assert!(shrunk.drawn >= 12, "{}", shrunk.drawn);
        let steps = &shrunk.scenario.steps;
        assert!(
            steps.len() <= most_left,
            "{plant:?} in seed {seed}: {} faults are left: {steps:?}",
            steps.len()
        );
        let file = shrunk.scenario.to_yaml();
        let read = Scenario::parse(&file).unwrap_or_else(|errors| panic!("{file}\n{errors}"));
        assert_eq!(read, shrunk.scenario);
        let again = run(read.seed, &SimOptions { planted_bugs: broken, ..read.to_options() });
        assert_eq!(again.violations.first(), Some(&shrunk.violation), "{file}");
        println!("{plant:?}: seed {seed}, {} worlds tried\n{file}", shrunk.runs);
    }

    #[test]
    fn deadlines_that_nobody_enforces_shrink_to_what_ends_a_lease() {
        shrinks(BugKind::ForgetDeadlines, 5, 2);
    }

    #[test]
    fn claims_forgotten_without_evidence_shrink_to_what_loses_a_node() {
        shrinks(BugKind::ForgetClaimsOfLost, 30, 3);
    }

    #[test]
    fn a_bug_that_needs_no_fault_shrinks_to_none_and_to_a_quiet_world() {
        let options =
            SimOptions { planted_bugs: PlantedBugs::with_bug(BugKind::SilentPlan), ..SimOptions::default() };
        let Some(shrunk) = shrink_world(1, &options) else { panic!("seed 1 is whole") };
        assert_eq!(shrunk.scenario.steps, []);
        let quiet =
            WorldSource::Drawn { site: false, faults: 12, operators: false, chance: false, upgrades: false };
        assert_eq!(shrunk.scenario.world, quiet);
    }

    #[test]
    fn a_world_that_is_whole_is_not_shrunk() {
        assert_eq!(
            shrink_world(3, &SimOptions { faults_ms: 4_000, faults: 1, ..SimOptions::default() }),
            None
        );
    }
}
