//! Previews what commands would lead to: they are applied to a copy of State, and the planner is asked again and again,
//! as if every healthy node did its part. When nothing is left to do, time jumps to the next moment that something
//! waits for. What would happen anyway, and as soon, is left out.

use std::collections::BTreeMap;

use super::consequences::{describe_tolerance_change, digest_changes, list_changed_slots, max_step_time};
use super::preview_data::ReportedFolders;
use super::preview_lines::describe_command;
use super::{Planner, check_attestation, check_leaving};
use crate::command::{Actor, Command, Proposal};
use crate::event::describe_placement;
use crate::ids::{NodeId, Revision, SlotId};
use crate::observation::{Observed, Verdicts};
use crate::plan::forecast::{
    advance_time, age_watched_instances, as_leader, complete_all_work, forecast_verdicts, hear_alive_nodes,
    with_leader,
};
use crate::plan_report::{
    DisplacedInstance, ForecastItem, MembershipStep, Plan, Preview, Subject, WITHOUT_NEWEST_DATA, WaitCause,
};
use crate::state::{Claim, Rejection, State};
use crate::units::{Millis, WallMs};

/// Calls of the planner that every preview may make, and more for each slot.
const BASE_ROUNDS: usize = 300;
const ROUNDS_PER_SLOT: usize = 10;
/// The limit on further rounds, each counted by the records that it may look at: a few seconds.
const MAX_RECORD_VISITS: usize = 2_000_000;
/// The limit on jumps in time.
const MAX_TIME_JUMPS: u32 = 32;
const HORIZON: Millis = Millis(15 * 60_000);
/// A leader that has to go hands over; without this limit that could repeat for ever.
const MAX_LEADER_CHANGES: u32 = 3;
/// What is shown if the planner was not followed to the end.
pub const NOT_FORESEEN: &str = "not foreseen: more follows than a preview looks at";
/// Lines shown at most, of each kind.
const MAX_LINES: usize = 2_000;

/// How a preview is made.
#[derive(Debug, Clone, Copy, Default)]
pub struct PreviewOptions {
    /// The time of day, for maintenance windows.
    pub at: WallMs,
    /// Is it to say whether any one node may still die afterwards? That takes a forecast for each node.
    pub checks_losses: bool,
}

/// What these commands would lead to, at the revision of `state`. The first one that is refused ends it.
pub fn preview_commands(
    state: &State,
    observed: &Observed,
    verdicts: &Verdicts,
    commands: &[Command],
    options: PreviewOptions,
) -> Preview {
    let mut after = state.clone();
    let operator = Actor::Operator { name: "preview".to_owned(), from: String::new() };
    for command in commands {
        // As the leader checks them before the log.
        let checked = match command {
            Command::Leave { node } => check_leaving(&after, node),
            Command::AttestDead { node, .. } => check_attestation(observed, &after, node),
            _ => Ok(()),
        };
        let apply =
            |()| apply_commands(&mut after, &operator, options.at, std::slice::from_ref(command)).remove(0);
        if let Err(rejection) = checked.and_then(apply) {
            return Preview { revision: state.revision, rejected: Some(rejection), ..Preview::default() };
        }
    }
    let observed = &hear_alive_nodes(as_leader(observed), verdicts);
    let anyway = Forecast::from_state(state.clone(), observed, verdicts, options.at);
    let then = Forecast::from_state(after, observed, verdicts, options.at);
    let known: BTreeMap<&String, Millis> =
        anyway.actions.iter().rev().map(|action| (&action.what, action.after)).collect();
    let sooner = |action: &&ForecastAction| known.get(&action.what).is_none_or(|after| action.after < *after);
    // What is in trouble anyway fares a little differently after any change, which says nothing about that change.
    let is_beside_the_point = |line: &str| {
        line.split(' ').next().and_then(|word| word.parse::<SlotId>().ok()).is_some_and(|slot| {
            let (waits, starts) = (
                |it: &Forecast| it.wait_reasons.contains_key(&slot),
                |it: &Forecast| it.starts.contains_key(&slot),
            );
            let fares_alike = (waits(&anyway), starts(&anyway)) == (waits(&then), starts(&then))
                && (waits(&then) || starts(&then));
            fares_alike && !commands.iter().any(|command| is_about(state, command, &slot))
        })
    };
    let waiting =
        then.waiting.iter().filter(|line| !anyway.waiting.contains(line) && !is_beside_the_point(line));
    let mut preview = Preview {
        revision: state.revision,
        actions: truncate_lines(
            then.actions
                .iter()
                .filter(sooner)
                .filter(|action| !is_beside_the_point(&action.what))
                .map(|action| action.to_forecast_item().to_string()),
        ),
        waiting: truncate_lines(waiting.cloned()),
        otherwise: anyway.forecast_items(),
        ..Preview::default()
    };
    preview.worst_case = (!then.cut_short && !preview.actions.is_empty()).then_some(then.worst_case);
    if let (Some(without), Some(with)) = (&anyway.end, &then.end) {
        let folders = ReportedFolders { observed, at: options.at };
        let untouched = commands
            .iter()
            .filter(|_| !then.cut_short)
            .flat_map(|it| folders.describe_untouched(state, with, it));
        preview.actions.extend(truncate_lines(untouched));
        preview.slots = list_changed_slots(state, without, with);
        preview.digest = digest_changes(commands, &preview.slots);
        let is_known = options.checks_losses && !then.cut_short;
        preview.tolerance =
            is_known.then(|| describe_tolerance_change(state, without, with, observed, verdicts)).flatten();
    }
    for command in commands {
        if let Command::Fence { node, .. } = command {
            preview.loses.extend(displaced_instances(state, node, &then).take(MAX_LINES));
            preview.quorum = Some(describe_quorum_without(state, observed, node));
        }
    }
    preview
}

/// Does the command name the slot's service or its node? One of another kind may be about anything.
fn is_about(state: &State, command: &Command, slot: &SlotId) -> bool {
    match command {
        Command::Deploy { spec } => spec.name == slot.service,
        Command::Scale { service, .. }
        | Command::Restart { service }
        | Command::StopService { service }
        | Command::DeleteService { service }
        | Command::RollBack { service, .. }
        | Command::ChangeData(SlotId { service, .. }, _)
        | Command::Migrate { slot: SlotId { service, .. }, .. } => *service == slot.service,
        Command::Drain { node, .. } | Command::Fence { node, .. } => {
            state.slots.get(slot).is_some_and(|record| record.claims.iter().any(|claim| claim.node == *node))
        }
        _ => true,
    }
}

/// The instances that lose this node, the most important first, each with where it goes.
fn displaced_instances(
    state: &State,
    node: &NodeId,
    then: &Forecast,
) -> impl Iterator<Item = DisplacedInstance> {
    let known = |(slot, claim): (&SlotId, &Claim)| {
        let service = state.services.get(&slot.service)?;
        let spec = service.spec_of(claim.version);
        let (to, because) = match (then.starts.get(slot), then.wait_reasons.get(slot)) {
            (Some((to, because)), _) => {
                let prefix = format!("{slot} ");
                let mut lines = then.actions.iter().filter_map(|action| action.what.strip_prefix(&prefix));
                let loss = lines.find(|line| line.contains(WITHOUT_NEWEST_DATA));
                (
                    Some(to.clone()),
                    loss.map_or_else(|| describe_placement(because), |loss| format!("it {loss}")),
                )
            }
            (None, Some(because)) => (None, because.clone()),
            (None, None) if then.cut_short => (None, NOT_FORESEEN.to_owned()),
            (None, None) => match then.end.as_ref().map(|end| find_other_instance(end, slot, node)) {
                Some(Some(other)) => (Some(other), "it runs there too".to_owned()),
                Some(None) if !then.end.as_ref().is_some_and(|end| end.is_slot_wanted(slot)) => {
                    (None, "it is not wanted any more".to_owned())
                }
                Some(None) | None => (None, "not foreseen: the next leader decides".to_owned()),
            },
        };
        Some(DisplacedInstance {
            to,
            because,
            slot: slot.clone(),
            priority: spec.priority,
            exclusive: service.exclusive,
            state: spec.state_dir.is_some(),
        })
    };
    let mut lost: Vec<DisplacedInstance> = state.claims_on_node(node).filter_map(known).collect();
    lost.sort_by(|one, two| two.priority.cmp(&one.priority).then_with(|| one.slot.cmp(&two.slot)));
    lost.into_iter()
}

/// Another node that is to run the slot.
fn find_other_instance(state: &State, slot: &SlotId, node: &NodeId) -> Option<NodeId> {
    let mut claims = state.slots.get(slot)?.claims.iter();
    claims.find(|claim| claim.node != *node && claim.stop.is_none()).map(|claim| claim.node.clone())
}

fn describe_quorum_without(state: &State, observed: &Observed, node: &NodeId) -> String {
    let voters = &observed.raft.voters;
    let left = voters.iter().filter_map(|id| state.node_by_raft_id(*id));
    let left = left.filter(|(voter, record)| *voter != node && !record.is_lost()).count();
    let needed = voters.len() / 2 + 1;
    let total = voters.len();
    match left.checked_sub(needed) {
        Some(spare) => format!("{left} of {total} voters are left: quorum, {spare} spare"),
        None => format!("{left} of {total} voters are left: NO QUORUM, {needed} are needed"),
    }
}

pub(super) fn apply_commands(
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

fn truncate_lines(lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<String> = lines.collect();
    let more = lines.len().saturating_sub(MAX_LINES);
    lines.truncate(MAX_LINES);
    if more > 0 {
        lines.push(format!("and {more} more"));
    }
    lines
}

/// One thing that happens. Two are equal whatever caused them.
struct ForecastAction {
    what: String,
    why: Option<String>,
    after: Millis,
}

impl ForecastAction {
    fn to_forecast_item(&self) -> ForecastItem {
        let what = match &self.why {
            Some(why) => format!("{}: {why}", self.what),
            None => self.what.clone(),
        };
        ForecastItem { after: Some(self.after), what }
    }
}

/// How things go on from a State until nothing is left to do.
#[derive(Default)]
struct Forecast {
    actions: Vec<ForecastAction>,
    /// What still waits at the end.
    waiting: Vec<String>,
    /// Where each slot starts first, and why there.
    starts: BTreeMap<SlotId, (NodeId, String)>,
    /// Why a slot still waits at the end.
    wait_reasons: BTreeMap<SlotId, String>,
    /// Was something left to do when it ended?
    cut_short: bool,
    /// How long it takes if every stop and start takes as long as it may.
    worst_case: Millis,
    /// What all of it leads to.
    end: Option<State>,
}

impl Forecast {
    fn from_state(mut state: State, observed: &Observed, verdicts: &Verdicts, at: WallMs) -> Self {
        let before = state.clone();
        let (mut course, folders) = (Forecast::default(), ReportedFolders { observed, at });
        let (mut seen, mut planner) = (observed.clone(), Planner::default());
        let (mut after, mut jumps, mut leaders) = (Millis(0), 0, 0);
        let (last_round, mut obeyed) = (count_rounds(&state), None);
        for round in 0..=last_round {
            if round == last_round {
                course.cut_short = true;
                course.waiting.push(NOT_FORESEEN.to_owned());
                break;
            }
            let next = planner.next_plan(&state, &seen, &forecast_verdicts(&before, &state, verdicts, after));
            if next.commands.is_empty() {
                // A leader does not carry out what concerns itself: the next one continues.
                let heir = next_leader(&state, &next).filter(|_| leaders < MAX_LEADER_CHANGES);
                if let Some(heir) = heir {
                    leaders += 1;
                    seen = hear_alive_nodes(with_leader(&seen, heir), verdicts);
                    continue;
                }
                // What is being started or copied right now comes to its end too.
                if obeyed.is_none() {
                    complete_all_work(&state, None, &mut seen);
                    obeyed = Some(state.clone());
                    continue;
                }
                let watch = next
                    .waiting
                    .values()
                    .flatten()
                    .filter(|line| matches!(line.cause, WaitCause::Throttled { .. }));
                let other =
                    next_moment(&next).filter(|left| jumps < MAX_TIME_JUMPS && after + *left <= HORIZON);
                let left = watch.filter_map(|line| line.left).chain(other).min();
                let Some(left) = left else {
                    course.record_waiting(&next, |slot| folders.describe_newest(&before, slot));
                    break;
                };
                (after, jumps) = (after + left, jumps + u32::from(other == Some(left)));
                course.worst_case = course.worst_case + left;
                age_watched_instances(&state, &mut seen, left);
                seen = advance_time(&seen, verdicts, left);
                continue;
            }
            course.worst_case = course.worst_case + max_step_time(&state, &next.commands);
            let describe = |command| {
                let data = folders.describe_confirmation(&before, &state, command).into_iter();
                describe_command(&state, command).into_iter().chain(data.map(|line| (line, None))).collect()
            };
            let descriptions: Vec<Vec<_>> = next.commands.iter().map(describe).collect();
            let taken = apply_commands(&mut state, &Actor::Planner, at, &next.commands);
            for ((command, description), taken) in next.commands.iter().zip(descriptions).zip(&taken) {
                if taken.is_err() {
                    continue;
                }
                if let Command::Grant { slot, node, because, .. } = command {
                    course.starts.entry(slot.clone()).or_insert_with(|| (node.clone(), because.clone()));
                }
                course.actions.extend(description.into_iter().map(|(what, why)| ForecastAction {
                    what,
                    why,
                    after,
                }));
            }
            // If the whole plan was refused, it would only be made again.
            if taken.iter().all(Result::is_err) {
                break;
            }
            complete_all_work(&state, obeyed.replace(state.clone()).as_ref(), &mut seen);
        }
        course.end = Some(state);
        course
    }

    fn record_waiting(&mut self, plan: &Plan, describe_newest: impl Fn(&SlotId) -> String) {
        // An operation waits for what its node or its instance waits for: that is said once.
        let is_operation = |subject: &Subject| matches!(subject, Subject::Operation(_));
        let is_said =
            |line| plan.waiting.iter().any(|(other, lines)| !is_operation(other) && lines.contains(line));
        for (subject, lines) in &plan.waiting {
            for line in lines.iter().filter(|line| !(is_operation(subject) && is_said(line))) {
                let what = match (subject, &line.cause) {
                    (Subject::Slot(slot), WaitCause::Data { .. }) => {
                        format!(" for its data{}", describe_newest(slot))
                    }
                    _ => String::new(),
                };
                self.waiting.push(format!("{subject} waits{what}: {}", line.cause));
                if let Subject::Slot(slot) = subject {
                    self.wait_reasons.entry(slot.clone()).or_insert_with(|| line.cause.to_string());
                }
            }
        }
    }

    fn forecast_items(&self) -> Vec<ForecastItem> {
        let waiting = self.waiting.iter().map(|what| ForecastItem { after: None, what: what.clone() });
        self.actions.iter().map(ForecastAction::to_forecast_item).chain(waiting).take(MAX_LINES).collect()
    }
}

fn count_rounds(state: &State) -> usize {
    let largest_service = state.services.values().map(|service| service.wanted_count() as usize).max();
    let fullest_node = state.nodes.keys().map(|node| state.slots.claimed_by(node).count()).max();
    let visits = state.nodes.len() + largest_service.unwrap_or(0) + fullest_node.unwrap_or(0);
    BASE_ROUNDS + (state.slots.len() * ROUNDS_PER_SLOT).min(MAX_RECORD_VISITS / visits.max(1))
}

/// The node to which the planner hands leadership over, if it does.
fn next_leader(state: &State, plan: &Plan) -> Option<NodeId> {
    let Some(MembershipStep::TransferTo(id)) = plan.membership else { return None };
    state.node_by_raft_id(id).map(|(node, _)| node.clone())
}

/// The time until the planner continues by itself. Restarts in place are the host's own and change no plan.
fn next_moment(plan: &Plan) -> Option<Millis> {
    let timed = plan.waiting.values().flatten().filter(|line| {
        matches!(
            line.cause,
            WaitCause::Evidence { .. } | WaitCause::Fencing { .. } | WaitCause::Suspect { .. }
        )
    });
    timed.filter_map(|line| line.left).filter(|left| *left > Millis(0)).min()
}
