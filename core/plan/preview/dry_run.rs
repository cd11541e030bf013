//! Previews the effect of commands. They are applied to a copy of State, and the planner runs repeatedly as if every
//! healthy node carried out its orders. When nothing is left to do, time jumps to the next deadline. Actions that would
//! happen just as soon without the commands are omitted.

use std::collections::BTreeMap;

use quorate_formats::events::describe_placement;
use quorate_model::ids::{NodeId, Revision, SlotId};
use quorate_model::observation::{Observed, Verdicts};
use quorate_model::standby::CopyLag;
use quorate_model::units::{Millis, WallMs};
use quorate_state::command::{Actor, Command, DataChange, DataRollbackOrder, Proposal};
use quorate_state::plan_report::{
    DisplacedInstance, ForecastItem, MembershipStep, Plan, Preview, StepKind, Subject, WaitCause, WaitReason,
    describe_canary_choice,
};
use quorate_state::{Claim, RecordTable, Rejection, ReleaseTurn, State};

use crate::data::conversion_checks::check_conversion;
use crate::preview::command_lines::{
    ForeseenLine, describe_command, describe_rewritten_files, describe_unforeseen, note_release_backup,
};
use crate::preview::consequences::{
    ToleranceChange, digest_changes, find_tolerance_change, list_changed_slots, max_step_time,
};
use crate::preview::container_notes::{Arrival, TargetChoice, list_container_notes};
use crate::preview::data_lines::{ReportedFolders, explain_passed_over_nodes, find_chosen_target};
use crate::preview::database_duties::complete_database_duties;
use crate::preview::forecast::{
    advance_time, age_watched_instances, as_leader, change_growing_lags, complete_all_work,
    forecast_verdicts, hear_alive_nodes, with_leader,
};
use crate::preview::line_nodes::{list_command_nodes, list_wait_nodes};
use crate::{Planner, check_attestation, check_leaving};

/// The planner passes that every preview may use. Each slot adds `ROUNDS_PER_SLOT`.
const BASE_ROUNDS: usize = 300;
const ROUNDS_PER_SLOT: usize = 10;
/// Caps the additional passes by the number of records that they may visit. This amounts to a few seconds.
const MAX_RECORD_VISITS: usize = 2_000_000;
const MAX_TIME_JUMPS: u32 = 32;
const HORIZON: Millis = Millis(15 * 60_000);
/// Limits leadership transfers, which could otherwise repeat forever.
const MAX_LEADER_CHANGES: u32 = 3;
/// The maximum number of lines in each section.
const MAX_LINES: usize = 2_000;

#[derive(Debug, Clone, Copy, Default)]
pub struct PreviewOptions {
    /// The time of day, for maintenance windows.
    pub at: WallMs,
    /// True to check whether the cluster still tolerates the loss of any one node. Costs one forecast per node.
    pub checks_losses: bool,
}

/// Lets the deploy of a project be checked as if its running steps had ended, and says that it would wait for them.
fn skip_running_steps(state: &mut State, commands: &[Command]) -> Option<String> {
    let [Command::DeployRelease { order, .. }] = commands else { return None };
    let project = &order.project;
    let step = state.find_running_step(project)?.service.clone();
    state.candidates.update(project, |candidate| {
        for change in candidate.changes.values_mut().filter(|it| it.is_step && it.turn == ReleaseTurn::Begun)
        {
            change.turn = ReleaseTurn::Through;
        }
    });
    // A step that is repeated has no turn.
    while let Some(repeated) = state.find_running_step(project).map(|slot| slot.service.clone()) {
        state.services.update(&repeated, |service| service.stopped = true);
    }
    let (number, _) = state.releases_of(project).next()?;
    Some(format!("the whole deploy, because release {number} of {project} is running its step {step}"))
}

fn assume_backup(order: &DataRollbackOrder) -> Command {
    let mut order = order.clone();
    if let DataChange::RestoreStack { wanted, .. } | DataChange::RestoreErasing { wanted, .. } = order.change
    {
        order.change = DataChange::Restore(wanted);
    }
    Command::RollBackWithData(Box::new(order))
}

/// Previews these commands at the revision of `state`. If a command is refused, the preview holds only that rejection.
pub fn preview_commands(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    commands: &[Command],
    options: PreviewOptions,
) -> Preview {
    let mut after = state.clone();
    let operator = Actor::Operator { name: "preview".to_owned(), from: String::new() };
    let step_wait = skip_running_steps(&mut after, commands);
    for command in commands {
        // A preview cannot read a repository, so it assumes that the backup is there.
        let command = match command {
            Command::ChangeData(
                slot,
                DataChange::RequestRestore { wanted, .. }
                | DataChange::RestoreStack { wanted, .. }
                | DataChange::RestoreErasing { wanted, .. },
            ) => &Command::ChangeData(slot.clone(), DataChange::Restore(*wanted)),
            Command::RollBackWithData(order) => &assume_backup(order),
            other => other,
        };
        // The same checks that the leader makes before proposing.
        let checked = match command {
            Command::Leave { node } => check_leaving(&after, node),
            Command::DeployServices { specs } => check_conversion(observed, &after, specs),
            Command::AttestDead { node, .. } => check_attestation(observed, &after, node),
            _ => Ok(()),
        };
        let apply =
            |()| apply_commands(&mut after, &operator, options.at, std::slice::from_ref(command)).remove(0);
        if let Err(rejection) = checked.and_then(apply) {
            return Preview { revision: state.revision, rejected: Some(rejection), ..Preview::default() };
        }
    }
    // What starts and stops afterwards depends on how the step ends.
    if let Some(wait) = step_wait {
        return Preview { revision: state.revision, waiting: vec![wait], ..Preview::default() };
    }
    let backup_note = note_release_backup(&after, commands);
    let observed = &hear_alive_nodes(as_leader(observed), verdicts);
    let baseline = Forecast::from_state(state.clone(), observed, verdicts, options.at);
    let with_commands = Forecast::from_state(after, observed, verdicts, options.at);
    let baseline_times: BTreeMap<_, Millis> =
        baseline.actions.iter().rev().map(|action| (action.line.identity(), action.after)).collect();
    // A slot that waits or restarts anyway is described slightly differently after any change. Omit such lines, unless
    // a command concerns that slot.
    let is_unrelated = |line: &ForeseenLine| {
        line.slot.as_ref().is_some_and(|slot| {
            let waits = |it: &Forecast| it.wait_reasons.contains_key(slot);
            let starts = |it: &Forecast| it.starts.contains_key(slot);
            let has_same_outcome = (waits(&baseline), starts(&baseline))
                == (waits(&with_commands), starts(&with_commands))
                && (waits(&with_commands) || starts(&with_commands));
            has_same_outcome && !commands.iter().any(|command| is_about(state, command, slot))
        })
    };
    let is_new =
        |line: &ForeseenLine| baseline.waiting.iter().all(|other| other.identity() != line.identity());
    let waiting = with_commands.waiting.iter().filter(|line| is_new(line) && !is_unrelated(line));
    let concerns_fenced_node = |line: &ForeseenLine| {
        commands
            .iter()
            .any(|command| matches!(command, Command::Fence { node, .. } if line.concerns(state, node)))
    };
    let steps = with_commands
        .actions
        .iter()
        .filter(|action| {
            baseline_times.get(&action.line.identity()).is_none_or(|after| action.after < *after)
        })
        .filter(|action| !is_unrelated(&action.line))
        .map(|action| action.line.to_step(action.after));
    let closing_step = |words: String| ForeseenLine::new(StepKind::Other, words).to_step(Millis(0));
    let mut preview = Preview {
        revision: state.revision,
        steps: truncate_lines(steps, closing_step),
        waiting: truncate_lines(waiting.map(ForeseenLine::describe), std::convert::identity),
        otherwise: baseline.forecast_items(concerns_fenced_node),
        ..Preview::default()
    };
    preview.worst_case =
        (!with_commands.cut_short && !preview.steps.is_empty()).then_some(with_commands.worst_case);
    if let (Some(without), Some(with)) = (&baseline.end, &with_commands.end) {
        let folders = ReportedFolders { observed, at: options.at };
        let untouched = commands
            .iter()
            .filter(|_| !with_commands.cut_short)
            .flat_map(|it| folders.describe_untouched(state, with, it))
            .map(|line| line.to_step(Millis(0)));
        preview.steps.extend(truncate_lines(untouched, closing_step));
        preview.slots = list_changed_slots(state, without, with);
        preview.notes =
            list_container_notes(state, with, observed, &with_commands.list_arrivals(state, &baseline));
        preview
            .notes
            .extend(commands.iter().filter_map(|command| describe_rewritten_files(state, with, command)));
        if crate::releases::image_traits::has_open_ended_start(with, &preview.slots) {
            preview.worst_case = None;
        }
        preview.digest = digest_changes(commands, &preview.slots);
        if options.checks_losses && !with_commands.cut_short {
            let change = find_tolerance_change(state, without, with, observed, verdicts);
            preview.lowers_tolerance = matches!(change, Some(ToleranceChange::Lowered { .. }));
            if let Some(ToleranceChange::Lowered { services, .. }) = &change {
                preview.ended_failovers.clone_from(services);
            }
            preview.tolerance = change.as_ref().map(ToleranceChange::describe);
        }
    }
    preview.notes.extend(backup_note);
    preview.actions = preview.steps.iter().map(|step| step.text.clone()).collect();
    for command in commands {
        if let Command::Fence { node, .. } = command {
            preview.loses.extend(displaced_instances(state, node, &with_commands).take(MAX_LINES));
            let (quorum, is_lost) = describe_quorum_without(state, observed, node);
            preview.quorum = Some(quorum);
            preview.loses_quorum = is_lost;
        }
    }
    preview
}

/// True if the command names the slot's service or node. Commands of other kinds may affect any slot.
fn is_about(state: &State, command: &Command, slot: &SlotId) -> bool {
    match command {
        Command::Deploy { spec } => spec.name == slot.service,
        Command::Scale { service, .. }
        | Command::Restart { service }
        | Command::StopService { service }
        | Command::DeleteService { service }
        | Command::RollBack { service, .. }
        | Command::RollBackWithValues { service, .. }
        | Command::ChangeData(SlotId { service, .. }, _)
        | Command::Migrate { slot: SlotId { service, .. }, .. } => *service == slot.service,
        Command::Drain { node, .. } | Command::Fence { node, .. } => {
            state.slots.get(slot).is_some_and(|record| record.claims.iter().any(|claim| claim.node == *node))
        }
        _ => true,
    }
}

/// The instances on this node in priority order, each with the node it will move to.
fn displaced_instances(
    state: &State,
    node: &NodeId,
    forecast: &Forecast,
) -> impl Iterator<Item = DisplacedInstance> {
    let describe = |(slot, claim): (&SlotId, &Claim)| {
        let service = state.services.get(&slot.service)?;
        let spec = service.spec_of(claim.version);
        let mut without_newest_data = false;
        let mut is_unforeseen = false;
        let mut unforeseen = || {
            is_unforeseen = true;
            (None, describe_unforeseen(forecast.cut_short))
        };
        let (to, because) = match (forecast.starts.get(slot), forecast.wait_reasons.get(slot)) {
            (Some((to, because)), _) => {
                let mut lines = forecast.actions.iter().map(|action| &action.line);
                let loss = lines.find(|line| {
                    line.kind == StepKind::WithoutNewestData && line.slot.as_ref() == Some(slot)
                });
                without_newest_data = loss.is_some();
                (
                    Some(to.clone()),
                    loss.map_or_else(|| describe_placement(because), |loss| format!("it {}", loss.words)),
                )
            }
            (None, Some(because)) => (None, because.clone()),
            (None, None) if forecast.cut_short => unforeseen(),
            (None, None) => match forecast.end.as_ref().map(|end| find_other_instance(end, slot, node)) {
                Some(Some(other)) => (Some(other), "it runs there too".to_owned()),
                Some(None) if !forecast.end.as_ref().is_some_and(|end| end.is_slot_wanted(slot)) => {
                    (None, "it is not wanted any more".to_owned())
                }
                Some(None) | None => unforeseen(),
            },
        };
        Some(DisplacedInstance {
            to,
            because,
            without_newest_data,
            is_unforeseen,
            slot: slot.clone(),
            priority: spec.priority,
            exclusive: service.exclusive,
            state: spec.state.dir.is_some(),
        })
    };
    let mut lost: Vec<DisplacedInstance> = state.claims_on_node(node).filter_map(describe).collect();
    lost.sort_by(|one, two| two.priority.cmp(&one.priority).then_with(|| one.slot.cmp(&two.slot)));
    lost.into_iter()
}

/// Another node that is to run the slot.
fn find_other_instance(state: &State, slot: &SlotId, node: &NodeId) -> Option<NodeId> {
    let mut claims = state.slots.get(slot)?.claims.iter();
    claims.find(|claim| claim.node != *node && claim.stop.is_none()).map(|claim| claim.node.clone())
}

/// Says what is left of the quorum, and whether it is lost.
fn describe_quorum_without(state: &State, observed: &Observed, node: &NodeId) -> (String, bool) {
    let voters = &observed.raft.voters;
    let left = voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let left = left.filter(|(voter, record)| *voter != node && !record.is_lost()).count();
    let needed = voters.len() / 2 + 1;
    let total = voters.len();
    match left.checked_sub(needed) {
        Some(spare) => (format!("{left} of {total} voters are left: quorum, {spare} spare"), false),
        None => (format!("{left} of {total} voters are left: NO QUORUM, {needed} are needed"), true),
    }
}

pub(crate) fn apply_commands(
    state: &mut State,
    actor: &Actor,
    at: WallMs,
    commands: &[Command],
) -> Vec<Result<(), Rejection>> {
    let proposals: Vec<Proposal> = commands
        .iter()
        .map(|command| Proposal {
            request_id: None,
            actor: actor.clone(),
            proposed_at: at,
            expected_revision: None,
            command: command.clone(),
        })
        .collect();
    let answers = state.apply(Revision(state.revision.0 + 1), &proposals).answers;
    answers.into_iter().map(|answer| answer.result.map(drop)).collect()
}

/// Keeps the first lines. `closing_line` makes a line of the words that say how many are left out.
fn truncate_lines<T>(lines: impl Iterator<Item = T>, closing_line: impl FnOnce(String) -> T) -> Vec<T> {
    let mut lines: Vec<T> = lines.collect();
    let more = lines.len().saturating_sub(MAX_LINES);
    lines.truncate(MAX_LINES);
    if more > 0 {
        lines.push(closing_line(format!("and {more} more")));
    }
    lines
}

/// One forecast action, and the time until it is taken.
struct ForecastAction {
    line: ForeseenLine,
    after: Millis,
}

/// The course of events from a State until the planner has nothing left to do.
#[derive(Default)]
struct Forecast {
    actions: Vec<ForecastAction>,
    /// What still waits at the end.
    waiting: Vec<ForeseenLine>,
    /// Where each slot starts first, and why there.
    starts: BTreeMap<SlotId, (NodeId, String)>,
    /// The slots for which a migration chooses a target.
    migrations: BTreeMap<SlotId, TargetChoice>,
    /// Why a slot still waits at the end.
    wait_reasons: BTreeMap<SlotId, String>,
    /// True if the forecast ran out of passes before the work was done.
    cut_short: bool,
    /// The total time if every stop and start takes as long as allowed.
    worst_case: Millis,
    /// The final State.
    end: Option<State>,
}

impl Forecast {
    fn from_state(mut state: State, observed: &Observed, verdicts: &Verdicts, at: WallMs) -> Self {
        // A forecast cannot make a backup, so it assumes that each release gets its own.
        state.release_backups = RecordTable::default();
        let before = state.clone();
        let mut forecast = Forecast::default();
        let folders = ReportedFolders { observed, at };
        let mut simulated = observed.clone();
        let mut planner = Planner::default();
        let mut after = Millis(0);
        let mut jumps = 0;
        let mut leaders = 0;
        let last_round = count_rounds(&state);
        let mut applied = None;
        for round in 0..=last_round {
            if round == last_round {
                forecast.cut_short = true;
                forecast.waiting.push(ForeseenLine::new(StepKind::Other, describe_unforeseen(true)));
                break;
            }
            complete_database_duties(&mut state, at);
            let next =
                planner.next_plan(&state, &simulated, &forecast_verdicts(&before, &state, verdicts, after));
            if next.commands.is_empty() {
                // A leader does not carry out operations against itself, so continue with its successor.
                let successor = next_leader(&state, &next).filter(|_| leaders < MAX_LEADER_CHANGES);
                if let Some(successor) = successor {
                    leaders += 1;
                    simulated = hear_alive_nodes(with_leader(&simulated, successor), verdicts);
                    continue;
                }
                // Let the starts and copies that are already in progress complete.
                if applied.is_none() {
                    complete_all_work(&state, None, &mut simulated);
                    applied = Some(state.clone());
                    continue;
                }
                let watch = next
                    .waiting
                    .values()
                    .flatten()
                    .filter(|line| matches!(line.cause, WaitCause::Throttled(_)));
                let other =
                    next_moment(&next).filter(|left| jumps < MAX_TIME_JUMPS && after + *left <= HORIZON);
                let left = watch.filter_map(|line| line.left).chain(other).min();
                let Some(left) = left else {
                    forecast.record_waiting(&state, &next, |slot| folders.describe_newest(&before, slot));
                    break;
                };
                (after, jumps) = (after + left, jumps + u32::from(other == Some(left)));
                forecast.worst_case = forecast.worst_case + left;
                age_watched_instances(&state, &mut simulated, left);
                // An instance on a lost node may write all that time, and no standby gets a newer copy.
                for slot in state.standbys.keys().filter(|slot| state.is_data_home_lost(slot)) {
                    change_growing_lags(&state, &mut simulated, slot, |lag| CopyLag::Growing(lag + left));
                }
                simulated = advance_time(&simulated, verdicts, left);
                continue;
            }
            forecast.worst_case = forecast.worst_case + max_step_time(&state, &next.commands);
            let describe = |command| {
                let data = folders.describe_confirmation(&before, &state, command);
                let action = describe_command(&state, command).map(|mut line| {
                    if line.why.is_none() {
                        line.why = explain_passed_over_nodes(&state, &simulated, &next.commands, command);
                    }
                    line
                });
                let lines = action.into_iter().chain(data);
                lines
                    .map(|line| ForeseenLine { nodes: list_command_nodes(&state, command), ..line })
                    .collect()
            };
            let descriptions: Vec<Vec<ForeseenLine>> = next.commands.iter().map(describe).collect();
            for (migration, _) in next.commands.iter().filter_map(|it| find_chosen_target(&state, it)) {
                let choice = match migration.wanted_target {
                    Some(_) => TargetChoice::ByOperator,
                    None => TargetChoice::ByPlanner,
                };
                forecast.migrations.insert(migration.slot.clone(), choice);
            }
            let results = apply_commands(&mut state, &Actor::Planner, at, &next.commands);
            for ((command, description), results) in next.commands.iter().zip(descriptions).zip(&results) {
                if results.is_err() {
                    continue;
                }
                if let Command::Grant { slot, node, because, .. } = command {
                    forecast.starts.entry(slot.clone()).or_insert_with(|| (node.clone(), because.clone()));
                }
                forecast.actions.extend(description.into_iter().map(|line| ForecastAction { line, after }));
            }
            // If every command was refused, the next pass would only produce the same plan.
            if results.iter().all(Result::is_err) {
                break;
            }
            complete_all_work(&state, applied.replace(state.clone()).as_ref(), &mut simulated);
        }
        forecast.end = Some(state);
        forecast
    }

    /// The instances that leave their node of `now`, except those that go the same way in the `baseline`.
    fn list_arrivals(&self, now: &State, baseline: &Self) -> Vec<Arrival<'_>> {
        let mut arrivals = Vec::new();
        for (slot, (node, _)) in &self.starts {
            let is_elsewhere = now
                .slots
                .get(slot)
                .is_some_and(|record| record.claims.iter().any(|claim| claim.node != *node));
            if is_elsewhere && baseline.starts.get(slot).is_none_or(|(anyway, _)| anyway != node) {
                arrivals.push(Arrival { slot, node, migration: self.migrations.get(slot).copied() });
            }
        }
        arrivals
    }

    fn record_waiting(&mut self, state: &State, plan: &Plan, describe_newest: impl Fn(&SlotId) -> String) {
        // Omit an operation's line if its node or instance has the same line.
        let is_operation = |subject: &Subject| matches!(subject, Subject::Operation(_));
        let is_duplicate =
            |line| plan.waiting.iter().any(|(other, lines)| !is_operation(other) && lines.contains(line));
        for (subject, lines) in &plan.waiting {
            for line in lines.iter().filter(|line| !(is_operation(subject) && is_duplicate(line))) {
                let what = match (subject, &line.cause) {
                    (Subject::Slot(slot), WaitCause::Data { .. }) => {
                        format!(" for its data{}", describe_newest(slot))
                    }
                    _ => String::new(),
                };
                let cause = line.cause.to_string();
                // The canary is healthy only in the forecast, which assumes that every start succeeds.
                let foreseen = match (&line.cause, subject) {
                    (WaitCause::Operator(WaitReason::CanaryHealthy(name)), _) => {
                        let commands = describe_canary_choice(name);
                        let words =
                            format!("once the canary is healthy, the rollout will wait for you: {commands}");
                        ForeseenLine::new(StepKind::Other, words)
                    }
                    (_, Subject::Slot(slot)) => {
                        ForeseenLine::of_slot(StepKind::Other, slot, format!("waits{what}: {cause}"))
                    }
                    _ => ForeseenLine::new(StepKind::Other, format!("{subject} waits: {cause}")),
                };
                self.waiting
                    .push(ForeseenLine { nodes: list_wait_nodes(state, subject, &line.cause), ..foreseen });
                if let Subject::Slot(slot) = subject {
                    self.wait_reasons.entry(slot.clone()).or_insert(cause);
                }
            }
        }
    }

    fn forecast_items(&self, concerns_fenced_node: impl Fn(&ForeseenLine) -> bool) -> Vec<ForecastItem> {
        let begins_fencing = self.actions.iter().any(|action| action.line.kind == StepKind::FencingBegins);
        let is_implied = |line: &ForeseenLine| match line.kind {
            StepKind::ClaimEnds => line.slot.as_ref().is_some_and(|slot| self.starts.contains_key(slot)),
            StepKind::FenceAttempt => begins_fencing,
            _ => false,
        };
        let to_item = |line: &ForeseenLine, after: Option<Millis>| ForecastItem {
            is_implied: is_implied(line),
            concerns_fenced_node: concerns_fenced_node(line),
            ..line.to_item(after)
        };
        let actions = self.actions.iter().map(|action| to_item(&action.line, Some(action.after)));
        let waiting = self.waiting.iter().map(|line| to_item(line, None));
        actions.chain(waiting).take(MAX_LINES).collect()
    }
}

fn count_rounds(state: &State) -> usize {
    let largest_service = state.services.values().map(|service| state.count_replicas(service) as usize).max();
    let fullest_node = state.nodes.keys().map(|node| state.slots.claimed_by(node).count()).max();
    let visits = state.nodes.len() + largest_service.unwrap_or(0) + fullest_node.unwrap_or(0);
    BASE_ROUNDS + (state.slots.len() * ROUNDS_PER_SLOT).min(MAX_RECORD_VISITS / visits.max(1))
}

/// The node to which the planner hands leadership over, if it does.
fn next_leader(state: &State, plan: &Plan) -> Option<NodeId> {
    let Some(MembershipStep::TransferTo(id)) = plan.membership else { return None };
    state.node_by_raft_id(id).map(|(node, _)| node.clone())
}

/// The time until the planner's next deadline. Restarts in place are ignored, because they do not change the plan.
fn next_moment(plan: &Plan) -> Option<Millis> {
    let timed = plan.waiting.values().flatten().filter(|line| {
        matches!(
            line.cause,
            WaitCause::Evidence { .. } | WaitCause::Fencing { .. } | WaitCause::Suspect { .. }
        )
    });
    timed.filter_map(|line| line.left).filter(|left| *left > Millis(0)).min()
}
