//! Takes each offered choice in a fork, and has the invariants compare its forecast with what happens there.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::State;
use quorate_state::plan_report::{Choice, ChoiceAction, Comeback, Decision, NodeLoss, Question, WriteLoss};

use crate::choices::conditions::{check_decision, check_race, check_viewer, is_gain_hidden};
use crate::choices::forecast::{InstancePromise, JudgedForecast, PowerPromise, TrueOutcome};
use crate::choices::fork::WorldFork;
use crate::choices::report::{ChoicesReport, JudgedCase, JudgingResult, SkipReason};
use crate::ground_truth::CheckResult;
use crate::host::SimHost;
use crate::invariants::{
    choice_advice, choice_effect, choice_loss, choice_power, choice_target, choice_time, loss_trigger,
};
use crate::{Invariant, Violation};

/// How long a fork is watched, after a choice, for something that the forecast rules out. The world in which nobody acts
/// is watched until its last timer has ended.
const WATCH_US: u64 = 3_000_000;

type NamedCheck = (Invariant, CheckResult);

/// A moment at which some nodes were looked at.
pub(crate) struct DecisionMoment {
    pub(crate) fork: WorldFork,
    /// Each viewer's host, with its decisions.
    pub(crate) views: Vec<(usize, Vec<Decision>)>,
}

/// What a node of the calm cluster foretold for the death of another, just before that death.
pub(crate) struct DeathForecast {
    pub(crate) fork: WorldFork,
    pub(crate) viewer: usize,
    pub(crate) victim: usize,
    pub(crate) loss: NodeLoss,
}

/// A fork in which a choice was taken. All decisions of a moment that offer the choice share the fork.
struct TakenChoice {
    action: ChoiceAction,
    fork: WorldFork,
    answer: Result<(), String>,
}

/// One decision of one viewer, in the world as it was at that moment.
struct ShownDecision<'a> {
    start: &'a WorldFork,
    viewer: usize,
    decision: &'a Decision,
}

/// What a find is about.
struct FindSubject {
    at_us: u64,
    /// Names the viewer, the question and the choice.
    title: String,
    /// The forecast beside the truth.
    lines: Vec<String>,
}

pub(crate) struct ChoiceJudge {
    seed: u64,
    /// The world in which nobody acts. It is the fork for waiting at every moment.
    pub(crate) waiting: WorldFork,
    /// The time after which nothing happens in that world.
    pub(crate) watch_until_us: u64,
    /// True if a choice is taken again at a later moment. Most worlds save that time.
    pub(crate) repeats_choices: bool,
    taken_before: Vec<ChoiceAction>,
    /// The invariant and the title of each find, so that a second moment does not repeat it.
    found: BTreeSet<(Invariant, String)>,
    report: ChoicesReport,
}

impl ChoiceJudge {
    pub(crate) fn new(seed: u64, waiting: WorldFork) -> Self {
        Self {
            seed,
            waiting,
            watch_until_us: 0,
            repeats_choices: false,
            taken_before: Vec::new(),
            found: BTreeSet::new(),
            report: ChoicesReport { seeds: 1, ..ChoicesReport::default() },
        }
    }

    pub(crate) fn into_report(mut self) -> ChoicesReport {
        self.report.virtual_ms += self.waiting.now_us() / 1_000;
        self.report.violations.extend(find_safety_violation(&self.waiting));
        self.report
    }

    pub(crate) fn judge_death(&mut self, death: &DeathForecast) {
        let DeathForecast { fork: start, viewer, victim, loss } = death;
        let Some(state) = start.state_on(*viewer) else { return };
        let host = &start.world.hosts[*victim];
        let judged = loss.instances.iter().filter_map(|instance| {
            Some((instance.after, InstancePromise::of_lost_instance(state, instance)?))
        });
        let (triggers, promises): (Vec<_>, Vec<_>) = judged.unzip();
        let forecast = JudgedForecast {
            made_us: start.now_us(),
            viewer: start.find_horizon(*viewer),
            promises,
            power: None,
        };
        let truth = self.waiting.find_outcome(&forecast, None, self.watch_until_us);
        let off_in_ms = self.waiting.find_power_cut(&host.name, forecast.made_us);
        let mut checks = check_forecast(&forecast, &truth);
        checks.push((Invariant::WhatIsForetoldToRunRunsThere, choice_target::check_listed(loss, host)));
        checks.push((
            Invariant::AFailoverWaitsForTheForetoldEvidence,
            loss_trigger::check_triggers(&forecast, &triggers, &truth, off_in_ms, state),
        ));
        let title = format!("on {}, if {} dies", start.world.hosts[*viewer].name, host.name);
        let mut lines = forecast.describe_beside(&truth);
        lines.push(format!("the forecast: {loss:?}"));
        self.count_case(JudgedCase::NODE_DEATH);
        self.record_finds(&FindSubject { at_us: forecast.made_us, title, lines }, checks, None);
    }

    pub(crate) fn judge_moment(&mut self, moment: &DecisionMoment) {
        let start = &moment.fork;
        let mut taken = Vec::new();
        for (viewer, decisions) in &moment.views {
            if check_viewer(start, *viewer).is_ok() {
                self.judge_omissions(start, *viewer, decisions);
            }
            for decision in decisions {
                self.judge_decision(&ShownDecision { start, viewer: *viewer, decision }, &mut taken);
            }
        }
        for TakenChoice { action, fork, .. } in taken {
            self.report.virtual_ms += (fork.now_us() - start.now_us()) / 1_000;
            self.report.violations.extend(find_safety_violation(&fork));
            if !self.repeats_choices {
                self.taken_before.push(action);
            }
        }
    }

    /// Judges the nodes about which the viewer has no decision, and so announces no fence.
    fn judge_omissions(&mut self, start: &WorldFork, viewer: usize, decisions: &[Decision]) {
        let made_us = start.now_us();
        let horizon = start.find_horizon(viewer);
        // A follower may give up on a node before a new leader does. The decision comes with the entry that records it.
        let is_unrecorded = |host: &SimHost| {
            let record = start.state_on(viewer).and_then(|state| state.nodes.get(&host.name));
            start.is_reachable(viewer)
                && !start.is_reachable(host.index)
                && record.is_some_and(|it| !it.is_lost())
        };
        let hosts = start.world.hosts.iter().filter(|host| !is_unrecorded(host));
        for node in hosts.map(|host| &host.name).filter(|it| !is_asked_about(decisions, it)) {
            let power = Some(PowerPromise { node: node.clone(), off_in_ms: None });
            let forecast = JudgedForecast { made_us, viewer: horizon, promises: Vec::new(), power };
            let truth = self.waiting.find_outcome(&forecast, None, self.watch_until_us);
            let checked = choice_power::check_power(&forecast, &truth);
            if checked.is_err() {
                let title = format!("on {}, no decision about {node}", start.world.hosts[viewer].name);
                let lines = vec![format!("the decisions: {decisions:?}")];
                self.record_finds(
                    &FindSubject { at_us: made_us, title, lines },
                    vec![(Invariant::AHostIsPoweredOffAsForetold, checked)],
                    None,
                );
            }
        }
    }

    fn judge_decision(&mut self, shown: &ShownDecision<'_>, taken: &mut Vec<TakenChoice>) {
        let decision = shown.decision;
        if let Err(reason) = check_decision(shown.start, shown.viewer, decision) {
            for choice in &decision.choices {
                self.count_case(JudgedCase::new(decision, &choice.action, JudgingResult::Skipped(reason)));
            }
            return;
        }
        let offered = choice_advice::check_offered(decision);
        self.record_finds(
            &shown.describe(&decision.advised, Vec::new()),
            vec![(Invariant::AdviceHelps, offered)],
            None,
        );
        let Some(wait) = decision.find_choice(&ChoiceAction::Wait) else { return };
        let Some(forecast) = shown.read_forecast(wait) else { return };
        let waited = self.waiting.find_outcome(&forecast, Some(&decision.question), self.watch_until_us);
        let subject = shown.describe(&wait.action, forecast.describe_beside(&waited));
        self.record_finds(&subject, check_forecast(&forecast, &waited), None);
        self.count_case(JudgedCase::new(decision, &wait.action, JudgingResult::Judged));
        for choice in decision.choices.iter().filter(|choice| choice.action != ChoiceAction::Wait) {
            let result = match self.take_choice(shown.start, &choice.action, &waited, taken) {
                Ok(index) => self.judge_choice(shown, choice, &mut taken[index], (wait, &waited)),
                Err(reason) => JudgingResult::Skipped(reason),
            };
            self.count_case(JudgedCase::new(decision, &choice.action, result));
        }
    }

    /// Returns the index of the fork in which the choice was taken, and makes that fork if it is the first.
    fn take_choice(
        &self,
        start: &WorldFork,
        action: &ChoiceAction,
        waited: &TrueOutcome,
        taken: &mut Vec<TakenChoice>,
    ) -> Result<usize, SkipReason> {
        check_race(action, waited)?;
        if self.taken_before.contains(action) {
            return Err(SkipReason::TakenBefore);
        }
        if let Some(index) = taken.iter().position(|earlier| earlier.action == *action) {
            return Ok(index);
        }
        let mut fork = start.clone();
        fork.world.ctx.tell_story("FORK", format_args!("the operator chooses {action:?}"));
        let answer = fork.take_choice(action);
        taken.push(TakenChoice { action: action.clone(), fork, answer });
        Ok(taken.len() - 1)
    }

    fn judge_choice(
        &mut self,
        shown: &ShownDecision<'_>,
        choice: &Choice,
        taken: &mut TakenChoice,
        (wait, waited): (&Choice, &TrueOutcome),
    ) -> JudgingResult {
        let accepted = choice_effect::check_accepted(&taken.answer);
        let Some(forecast) = shown.read_forecast(choice).filter(|_| accepted.is_ok()) else {
            let subject = shown.describe(&choice.action, Vec::new());
            self.record_finds(
                &subject,
                vec![(Invariant::AnOfferedChoiceChangesSomething, accepted)],
                Some(&taken.fork),
            );
            return JudgingResult::Judged;
        };
        let question = Some(&shown.decision.question);
        let truth = taken.fork.find_outcome(&forecast, question, forecast.made_us + WATCH_US);
        let mut checks = check_forecast(&forecast, &truth);
        let is_measurable =
            !is_gain_hidden(choice, wait) && !forecast.promises.iter().any(|it| it.is_place_open);
        if is_measurable {
            checks.push((
                Invariant::AnOfferedChoiceChangesSomething,
                choice_effect::check_changed(&truth, waited),
            ));
        }
        if is_measurable && choice.action == shown.decision.advised {
            checks.push((Invariant::AdviceHelps, choice_advice::check_helped(&truth, waited)));
        }
        let mut lines = forecast.describe_beside(&truth);
        lines.push(format!("without the choice: {:?}", waited.returns));
        self.record_finds(&shown.describe(&choice.action, lines), checks, Some(&taken.fork));
        if is_measurable { JudgingResult::Judged } else { JudgingResult::JudgedExceptGain }
    }

    /// Records that the world could not be led into its incident.
    pub(crate) fn record_failed_setup(&mut self, why: String) {
        let subject =
            FindSubject { at_us: self.waiting.now_us(), title: "setup".to_owned(), lines: Vec::new() };
        self.record_finds(&subject, vec![(Invariant::TheDrawnIncidentHappens, Err(why))], None);
    }

    fn count_case(&mut self, case: JudgedCase) {
        *self.report.coverage.entry(case).or_insert(0) += 1;
    }

    /// Records the checks that failed. `fork` is `None` for the world in which nobody acts.
    fn record_finds(&mut self, subject: &FindSubject, checks: Vec<NamedCheck>, fork: Option<&WorldFork>) {
        let fork = fork.unwrap_or(&self.waiting);
        // A violation of safety ends a world, so nothing that was foretold can come true. It is reported by itself.
        if !fork.world.is_running() {
            return;
        }
        for (invariant, checked) in checks {
            let Err(problem) = checked else { continue };
            if self.found.insert((invariant, subject.title.clone())) {
                self.report.violations.push(Violation {
                    seed: self.seed,
                    invariant,
                    step: fork.world.ctx.step_count,
                    at_ms: subject.at_us / 1_000,
                    detail: format!("{}: {problem}\n  {}", subject.title, subject.lines.join("\n  ")),
                    last: format_log(fork),
                });
            }
        }
    }
}

impl ShownDecision<'_> {
    fn read_forecast(&self, choice: &Choice) -> Option<JudgedForecast> {
        let state = self.start.state_on(self.viewer)?;
        let mut forecast = JudgedForecast::of_choice(
            state,
            self.decision,
            choice,
            self.start.now_us(),
            self.start.find_horizon(self.viewer),
        );
        for promise in forecast.promises.iter_mut().filter(|it| it.loss == WriteLoss::Nothing) {
            promise.loss = self.find_decided_loss(state, &promise.slot).unwrap_or(promise.loss);
        }
        let hosts = &self.start.world.hosts;
        // No viewer can tell a dead host from one that is cut off. After a reboot, an instance without data is placed again.
        if let ChoiceAction::BringBack { node } = &choice.action
            && hosts.iter().any(|host| host.name == *node && !host.powered_on)
        {
            for promise in forecast.promises.iter_mut().filter(|it| state.data_home(&it.slot).is_none()) {
                promise.rivals = self.start.world.ctx.node_names();
            }
            // A cordoned node keeps its instances after a cut, but takes none back after a reboot.
            if state.nodes.get(node).is_some_and(|record| record.cordoned) {
                for promise in &mut forecast.promises {
                    promise.is_place_open = promise.comeback == Comeback::Stays { node: node.clone() };
                }
            }
        }
        Some(forecast)
    }

    /// The loss that the log has announced for data on which nothing has run yet. No choice is to blame for it.
    fn find_decided_loss(&self, state: &State, slot: &SlotId) -> Option<WriteLoss> {
        let data = state.data.get(slot)?;
        let generation = data.home.as_ref()?.generation;
        let mut runs = self.start.history.runs.values();
        let is_unused = !runs.any(|run| run.process.slot == *slot && run.process.token >= generation);
        let left = data.displaced.last().filter(|_| is_unused)?;
        let span = state.standbys.get(slot).and_then(|it| it.takeover.as_ref()?.loss);
        Some(match span {
            _ if left.started_empty => WriteLoss::Everything,
            Some(ms) => WriteLoss::UpTo { ms },
            None => WriteLoss::Unknown,
        })
    }

    fn describe(&self, action: &ChoiceAction, mut lines: Vec<String>) -> FindSubject {
        let Decision { question, choices, advised, is_inferred, .. } = self.decision;
        let viewer = &self.start.world.hosts[self.viewer].name;
        let side = if *is_inferred { " (inferred)" } else { "" };
        lines.push(format!("advised: {advised:?}"));
        lines.extend(choices.iter().map(|choice| format!("offered: {choice:?}")));
        let title = format!("on {viewer}{side}, {question:?}, {action:?}");
        FindSubject { at_us: self.start.now_us(), title, lines }
    }
}

fn check_forecast(forecast: &JudgedForecast, truth: &TrueOutcome) -> Vec<NamedCheck> {
    vec![
        (Invariant::WhatIsForetoldToRunRunsThere, choice_target::check_targets(forecast, truth)),
        (Invariant::ARestartComesWhenItIsForetold, choice_time::check_times(forecast, truth)),
        (Invariant::AHostIsPoweredOffAsForetold, choice_power::check_power(forecast, truth)),
        (Invariant::ALossNeverExceedsItsForecast, choice_loss::check_losses(forecast, truth)),
    ]
}

fn is_asked_about(decisions: &[Decision], node: &NodeId) -> bool {
    decisions.iter().any(|it| matches!(&it.question, Question::LostNode { node: lost } if lost == node))
}

/// The violation of an ordinary invariant that ended this fork, with the fork's log.
fn find_safety_violation(fork: &WorldFork) -> Option<Violation> {
    fork.world.violation().map(|violation| Violation { last: format_log(fork), ..violation.clone() })
}

fn format_log(fork: &WorldFork) -> Vec<String> {
    fork.world.ctx.story.iter().flatten().map(ToString::to_string).collect()
}
