//! Adds data problems to verdicts and to `why`: waits for data, displaced data, and the operator's options.

use std::sync::Arc;

use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{NodeId, ServiceName, SlotId};
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use quorate_state::plan_report::format_data_age;
use quorate_state::{Act, Advice, State, advise};

use crate::context::ViewContext;
use crate::data::copy_limits::describe_copy_limits;
use crate::model::cluster::{ClusterView, Explanation, Headline, NextStepView};
use crate::model::data::{DataCopyKind, DataView};
use crate::wording::messages::await_return;
use crate::wording::phrases::{MAX_NAMED, operator_name};
use crate::wording::words::VerdictWord;

/// One thing that an operator can do about the data of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WayOut {
    /// The consequence, such as `it starts with an empty folder`.
    pub outcome: String,
    pub command: Act,
}

/// Lists the operator's options, safest first. Waiting needs no command, so it is not listed.
pub fn list_ways_out(data: &DataView, now: WallMs) -> Vec<WayOut> {
    let Ok(slot) = data.instance.parse::<SlotId>() else { return Vec::new() };
    let way = |outcome: String, command: Act| WayOut { outcome, command };
    let mut ways = Vec::new();
    // Nothing takes this choice back.
    if data.has_replaced_data() {
        return ways;
    }
    let has_replaced_database = data.database_versions.as_ref().is_some_and(|it| !it.replaced.is_empty());
    if data.choice.is_some() {
        let has_data = data.backups.as_ref().is_none_or(|backups| !backups.has_erased_data);
        ways.extend(has_data.then(|| way("the choice is withdrawn".to_owned(), Act::KeepData(slot.clone()))));
    } else if (!data.displaced.is_empty() || has_replaced_database) && !data.is_reverted() {
        let outcome = match data.find_unaccepted_loss() {
            Some(_) if has_replaced_database => {
                "it keeps its current data, the replaced database is erased, and the alert is cleared"
            }
            Some(_) => "it keeps its current data, and the alert is cleared",
            None if has_replaced_database => "it keeps its current data, and the replaced database is erased",
            None => "it keeps its current data, and those that it left behind may be erased",
        };
        ways.push(way(outcome.to_owned(), Act::KeepData(slot.clone())));
    }
    let may_return_alone = data.waits || !data.displaced.iter().any(|left| left.is_from_database_restore());
    // Single volumes are of no use while the others are missing.
    let usable = data.other_copies().filter(|copy| copy.emptied_volumes.is_empty() || !data.waits);
    let usable = usable.filter(|copy| !data.lacks_database_for(copy));
    ways.extend(usable.filter(|copy| may_return_alone && !data.would_wait_in_vain(copy)).map(|copy| {
        let loss = if data.is_reverted() { ", and loses what was written after that" } else { "" };
        let database = if data.returns_database_with(copy) { ", and on the replaced database" } else { "" };
        way(
            format!("it starts on {}{database}{loss}", copy.describe(now)),
            Act::UseCopy(slot.clone(), copy.node.clone(), copy.generation.parse().ok()),
        )
    }));
    if let Some(reverted) = data.newest_copy().filter(|copy| copy.reverted && data.choice.is_none()) {
        let outcome =
            format!("it starts on {}, and loses every write since the snapshot", reverted.describe(now));
        // Second, so that a list which is cut short still has both ways.
        ways.insert(ways.len().min(1), way(outcome, Act::KeepData(slot.clone())));
    }
    match data.list_backups().first() {
        _ if data.backups.as_ref().is_some_and(|backups| backups.is_of_clone) => {}
        Some(newest) if data.suggests_latest_backup() => {
            ways.push(way(
                format!("it starts on {} or a newer one", newest.describe()),
                Act::Restore(slot.clone(), WantedBackup::Latest),
            ));
        }
        Some(_) => ways.extend(data.list_newest_backups().iter().map(|newest| {
            way(
                format!("it starts on {}", newest.describe()),
                Act::Restore(slot.clone(), WantedBackup::Id(newest.id)),
            )
        })),
        None if data.waits && data.backups.is_some() => {
            ways.push(way(
                "it starts on the newest backup, if there is one".to_owned(),
                Act::Restore(slot.clone(), WantedBackup::Latest),
            ));
        }
        None => {}
    }
    if let Some(older) = data.find_fallback_backup() {
        let command = Act::Restore(slot.clone(), WantedBackup::Id(older.id));
        if ways.iter().all(|listed| listed.command != command) {
            ways.push(way(format!("it starts on {}", older.describe()), command));
        }
    }
    ways.push(way("it starts with an empty folder".to_owned(), Act::StartEmpty(slot)));
    ways
}

fn describe_wait(data: &DataView) -> Option<String> {
    Some(describe_data_wait(&data.instance, data.wait_reason.as_ref()?))
}

pub fn describe_data_wait(instance: &str, reason: &str) -> String {
    format!("{instance} waits for its data: {reason}")
}

fn describe_mark(data: &DataView) -> Option<String> {
    let instance = &data.instance;
    Some(format!(
        "{instance} {}; to choose which data to use: quorate state {instance}",
        data.find_unaccepted_loss()?.describe()
    ))
}

impl ClusterView {
    /// The choices that return a stopped database to its data from before the latest restore. There are none while a restore
    /// runs, or if no such data are in reach. A member that has yet to put its data aside takes no choice, and starts empty.
    pub fn list_undoing_choices(&self, name: &ServiceName) -> Vec<Act> {
        let is_restoring = |data: &DataView| data.choice.as_ref().is_some_and(|it| it.backup.is_some());
        let can_return = |data: &DataView| data.find_copy_before_restore().is_some_and(|copy| copy.reachable);
        if self.data_of(name).any(is_restoring) || !self.data_of(name).any(can_return) {
            return Vec::new();
        }
        let choices = self.data_of(name).filter(|data| !data.has_replaced_data()).filter_map(|data| {
            let slot = data.instance.parse().ok()?;
            Some(match data.find_copy_before_restore().filter(|copy| self.nodes.contains_key(&copy.node)) {
                Some(copy) => Act::UseCopy(slot, copy.node.clone(), copy.generation.parse().ok()),
                // A member that kept the restored data would win the election.
                None => Act::StartEmpty(slot),
            })
        });
        choices.collect()
    }

    /// A note on the data that accepted losses have left behind, since no alert points to them. Those on a removed node
    /// are beyond reach, so they leave nothing to decide.
    pub fn describe_kept_data(&self) -> Option<String> {
        let mut kept = self.data.values().filter(|data| {
            data.find_unaccepted_loss().is_none()
                && data
                    .other_copies()
                    .any(|copy| copy.kind == DataCopyKind::LeftBehind && self.nodes.contains_key(&copy.node))
        });
        let first = &kept.next()?.instance;
        Some(match kept.count() {
            0 => format!("{first} has left earlier data behind. To see them: quorate state {first}"),
            more => {
                format!("{} instances have left earlier data behind. To see them: quorate state", more + 1)
            }
        })
    }
}

/// The reasons that `why` gives about the data of an instance.
pub fn describe_data(data: &DataView, now: WallMs) -> Vec<String> {
    let instance = &data.instance;
    let mut lines = Vec::from_iter(
        data.choice.iter().map(|it| format!("{} for the next start of {instance}", it.describe())),
    );
    for displaced in data.displaced.iter().rev().take(MAX_NAMED) {
        let copy = data.copies.iter().find(|copy| {
            copy.kind == DataCopyKind::LeftBehind
                && (&copy.node, &copy.generation) == (&displaced.node, &displaced.generation)
        });
        let contents = copy.map(|copy| copy.describe_contents(now)).unwrap_or_default();
        let allowed = match &displaced.chosen_by {
            Some(_) if displaced.ahead => "the copy was found".to_owned(),
            Some(_) if displaced.is_from_recovery() => "a recovery found that".to_owned(),
            Some(by) => format!("{} chose that", operator_name(by)),
            None => "state.max_loss allowed that".to_owned(),
        };
        let ago = format_data_age(displaced.at, now);
        lines.push(format!("{instance} {}{contents}; {allowed} {ago}", displaced.describe()));
    }
    // Omit the size and age of data in use: both change constantly, and would fill the recorded history.
    lines.extend(data.newest_copy().map(|copy| match data.waits && !copy.reverted {
        true => format!("{instance} needs {}", copy.describe(now)),
        false => format!("the data of {instance} are on {}", copy.node),
    }));
    lines.extend(data.standbys.iter().map(|standby| standby.describe(instance)));
    lines.extend(data.standby_trouble.clone().filter(|trouble| !lines.contains(trouble)));
    lines.extend(describe_copy_limits(data));
    lines.extend(data.database_versions.iter().flat_map(|versions| versions.describe(instance)));
    lines.extend(data.backups.iter().flat_map(|backups| backups.describe(instance)));
    lines
}

fn find_way_back(state: &State, node: &NodeId) -> Option<Advice> {
    state
        .nodes
        .get(node)
        .map(|_| await_return(node, state.awaits_rejoin(node), state.is_rejoin_in_doubt(node)))
}

/// `way_back` is `None` for a node that was removed.
fn list_steps(
    data: &DataView,
    now: WallMs,
    way_back: impl Fn(&NodeId) -> Option<Advice>,
) -> Vec<NextStepView> {
    let step =
        |what: String, condition: Advice| NextStepView { what, when_ms: None, condition: Some(condition) };
    let lost = data
        .newest_copy()
        .filter(|copy| data.waits && !copy.reachable && !copy.reverted && data.choice.is_none());
    // A node that was removed does not return with its data, and booting it after a recovery is dangerous.
    let wait =
        lost.and_then(|copy| Some(step("it starts with all its data".to_owned(), way_back(&copy.node)?)));
    let mut ways = if data.is_unsettled() { list_ways_out(data, now) } else { Vec::new() };
    ways.retain(|way| !matches!(&way.command, Act::UseCopy(_, node, _) if way_back(node).is_none()));
    // The empty folder is the last option, and is offered only for an instance that cannot start.
    let empty = ways.pop().filter(|_| data.waits);
    ways.truncate(if data.choice.is_some() { 1 } else { MAX_NAMED });
    let ways = ways
        .into_iter()
        .chain(empty)
        .map(|way| step(way.outcome, advise!("you type: {command}", command = way.command)));
    wait.into_iter().chain(ways).collect()
}

/// The answer to `why` for data whose instance does not run.
pub(crate) fn explain_idle_data(view: &ClusterView, data: &DataView) -> Explanation {
    Explanation {
        subject: data.instance.clone(),
        verdict: format!("{} does not run", data.instance),
        because: describe_data(data, view.at),
        evidence: Vec::new(),
        next: list_steps(data, view.at, |node| {
            view.nodes
                .get(node)
                .map(|_| await_return(node, view.awaits_rejoin(node), view.is_rejoin_in_doubt(node)))
        }),
    }
}

pub(crate) fn add_to_instance(
    ctx: &ViewContext<'_>,
    why: &mut Explanation,
    data: &DataView,
    is_healthy: bool,
) {
    why.because.extend(describe_data(data, ctx.input.at));
    // The verdict of any other instance is quoted by its service's, which names the displaced data itself.
    if let Some(displaced) = data.find_unaccepted_loss().filter(|_| is_healthy) {
        why.verdict = format!("{}; it {}", why.verdict, displaced.describe());
    }
    if ctx.quorum_advice.is_none() {
        why.next.extend(list_steps(data, ctx.input.at, |node| find_way_back(ctx.state, node)));
    }
}

/// Adds the data of a service's or job's instances to its explanation, skipping steps that are already listed.
pub(crate) fn add_to_service(ctx: &ViewContext<'_>, why: &mut Explanation, rows: &[Arc<DataView>]) {
    let (unsettled, settled): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.is_unsettled());
    for data in unsettled.into_iter().chain(settled).take(MAX_NAMED) {
        why.because.extend(describe_data(data, ctx.input.at));
        for step in list_steps(data, ctx.input.at, |node| find_way_back(ctx.state, node))
            .into_iter()
            .filter(|_| ctx.quorum_advice.is_none())
        {
            let named = NextStepView { what: format!("{}: {}", data.instance, step.what), ..step.clone() };
            if !why.next.contains(&step) && !why.next.contains(&named) {
                why.next.push(named);
            }
        }
    }
}

/// Raises the verdict of a service or job: to critical while an instance waits for its data, and to a warning while an
/// instance has a loss that nobody has accepted, or lacks a standby copy.
/// `is_planned` selects the waits that are part of planned work.
pub(crate) fn judge_data(
    verdict: &mut Headline,
    rows: &[Arc<DataView>],
    is_planned: impl Fn(&DataView) -> bool,
) {
    let and_others = |mut sentences: Vec<String>| match sentences.len() {
        0 | 1 => sentences.pop(),
        count => Some(format!("{} (and {} more)", sentences.swap_remove(0), count - 1)),
    };
    let waits = rows.iter().filter(|row| !is_planned(row)).filter_map(|row| describe_wait(row));
    if let Some(sentence) = and_others(waits.collect()) {
        // Keep that word: the operator needs to know that an instance may still run on the lost node.
        let word = if verdict.word == VerdictWord::Unconfirmed {
            VerdictWord::Unconfirmed
        } else {
            VerdictWord::Waiting
        };
        *verdict = Headline { level: Severity::Critical, word, sentence };
    } else if let Some(sentence) = and_others(rows.iter().filter_map(|row| describe_mark(row)).collect()) {
        // That every instance is healthy would only push the trouble out of sight.
        let is_only_trouble = verdict.word == VerdictWord::Healthy;
        verdict.sentence =
            if is_only_trouble { sentence } else { format!("{}; {sentence}", verdict.sentence) };
        if verdict.level < Severity::Warning {
            (verdict.level, verdict.word) = (Severity::Warning, VerdictWord::Displaced);
        }
    }
    if let Some(sentence) = and_others(rows.iter().filter_map(|row| row.standby_trouble.clone()).collect()) {
        if verdict.level < Severity::Warning {
            (verdict.level, verdict.word) = (Severity::Warning, VerdictWord::Exposed);
        }
        verdict.sentence = format!("{}; {sentence}", verdict.sentence);
    }
}
