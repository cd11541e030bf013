//! The lines of a preview that name data: those that would be copied, put aside or left, with their size and age.

use quorate_model::data::{DataFolder, DataSource, find_generation};
use quorate_model::ids::{NodeId, SlotId, Token};
use quorate_model::observation::Observed;
use quorate_model::units::WallMs;
use quorate_state::command::{Command, DataChange, OperationStep};
use quorate_state::plan_report::{StepKind, describe_contents};
use quorate_state::{DataHome, MigrationRecord, OperationKind, State, describe_lost_writes};

use crate::data::room::{RoomLedger, describe_shortages};
use crate::preview::command_lines::ForeseenLine;

const WITHOUT_NEWEST_DATA: &str = "WITHOUT its newest data";

/// The migration whose target this command chooses, and that target.
pub(crate) fn find_chosen_target<'a>(
    state: &'a State,
    command: &'a Command,
) -> Option<(&'a MigrationRecord, &'a NodeId)> {
    let Command::Advance { operation, step: OperationStep::Prepare { target, .. }, .. } = command else {
        return None;
    };
    let OperationKind::Migration(migration) = &state.operations.get(operation)?.kind else { return None };
    Some((migration, target))
}

/// For a command that chooses the target of a migration: the nodes that were passed over for lack of room. `pass` is all
/// commands of the same pass.
pub(crate) fn explain_passed_over_nodes(
    state: &State,
    observed: &Observed,
    pass: &[Command],
    command: &Command,
) -> Option<String> {
    let (migration, _) = find_chosen_target(state, command)?;
    if migration.wanted_target.is_some() {
        return None;
    }
    let mut ledger = RoomLedger::new(state, observed);
    let earlier = pass.iter().take_while(|other| *other != command);
    for (other, target) in earlier.filter_map(|other| find_chosen_target(state, other)) {
        ledger.book_move(&other.slot, target);
    }
    describe_shortages(&ledger.list_shortages(&ledger.find_cargo(&migration.slot)))
}

fn name_left_data(state: &State, slot: &SlotId) -> &'static str {
    if state.find_reverted_home(slot).is_some() {
        "in place of its reverted data"
    } else {
        WITHOUT_NEWEST_DATA
    }
}

/// The folders as the nodes report them now. A forecast changes its own copy of the reports, and measures nothing.
#[derive(Clone, Copy)]
pub(crate) struct ReportedFolders<'a> {
    pub observed: &'a Observed,
    pub at: WallMs,
}

impl<'a> ReportedFolders<'a> {
    fn list(self, node: &NodeId, slot: &SlotId) -> &'a [DataFolder] {
        let report = self.observed.deleted_data.get(node).and_then(|stored| stored.state_folders.as_ref());
        report.map_or(&[], |report| report.folders_of(slot))
    }

    /// The folder that an instance would find on the node.
    pub fn find_in_place(self, node: &NodeId, slot: &SlotId) -> Option<&'a DataFolder> {
        self.list(node, slot).iter().find(|folder| !folder.is_aside)
    }

    fn find(self, node: &NodeId, slot: &SlotId, generation: Token) -> Option<&'a DataFolder> {
        let folders = self.list(node, slot);
        find_generation(folders, generation).map(|index| &folders[index])
    }

    fn find_home(self, slot: &SlotId, home: &DataHome) -> Option<&'a DataFolder> {
        self.find(&home.node, slot, home.marked_generation())
    }

    fn describe(self, folder: Option<&DataFolder>) -> String {
        folder.map(|it| describe_contents(it.bytes, it.written_at, self.at)).unwrap_or_default()
    }

    /// The size and age of the slot's newest data, to follow a noun.
    pub fn describe_newest(self, state: &State, slot: &SlotId) -> String {
        // Without the folders of the host and the database, the volumes would understate what is at stake.
        if !state.list_backed_up_folders(slot).is_empty() || state.find_stack_database(slot).is_some() {
            return String::new();
        }
        self.describe(state.data_home(slot).and_then(|home| self.find_home(slot, home)))
    }

    /// What happens to data when the planner confirms a folder. `now` is the real State, `state` the forecast one.
    pub fn describe_confirmation(self, now: &State, state: &State, command: &Command) -> Vec<ForeseenLine> {
        let Command::ChangeData(slot, DataChange::Confirm { base, .. }) = command else { return Vec::new() };
        let Some(data) = state.data.get(slot) else { return Vec::new() };
        let Some((home, pending)) = data.home.as_ref().zip(data.pending.as_ref()) else { return Vec::new() };
        let from = &home.node;
        let to = &pending.node;
        let newest = now.data_home(slot).and_then(|home| self.find_home(slot, home));
        let is_copied = matches!(pending.source, DataSource::Copied { .. });
        if from == to && *base == Some(home.marked_generation()) {
            return Vec::new();
        }
        let used = base.filter(|_| !is_copied).and_then(|base| self.find(to, slot, base));
        let has_files = |folder: &DataFolder| folder.bytes != Some(0);
        let mut lines = Vec::new();
        if !is_copied {
            let takeover =
                state.open_takeover(slot).filter(|it| it.node == *to && pending.chosen_by.is_none());
            let start = match (takeover, base) {
                (Some(takeover), _) => {
                    format!("the standby copy on {to}, which lacks {}", describe_lost_writes(takeover.loss))
                }
                (None, Some(_)) => format!("the copy on {to}{}", self.describe(used)),
                (None, None) => match pending.source {
                    DataSource::Backup(wanted) => format!("{} on {to}", wanted.describe()),
                    _ => format!("an empty folder on {to}"),
                },
            };
            let contents = self.describe_newest(now, slot);
            let fate = if from == to { "are put aside" } else { "stay" };
            let without = name_left_data(now, slot);
            let words = format!("gets {start}, {without}{contents}, which {fate} on {from}");
            lines.push(ForeseenLine::of_slot(StepKind::WithoutNewestData, slot, words));
        } else if newest.is_none_or(has_files) {
            let words = format!("takes its data{} from {from} to {to}", self.describe(newest));
            lines.push(ForeseenLine::of_slot(StepKind::Other, slot, words));
        }
        let in_place = self.find_in_place(to, slot);
        let is_among = |folder: &DataFolder, other: Option<&DataFolder>| {
            other.is_some_and(|it| std::ptr::eq(folder, it))
        };
        if let Some(folder) =
            in_place.filter(|it| has_files(it) && !is_among(it, used) && !is_among(it, newest))
        {
            let mut left = data.displaced.iter().filter(|it| it.home.node == *to);
            let is_left = left.any(|it| is_among(folder, self.find_home(slot, &it.home)));
            let what = if is_left { "the data that it left behind" } else { "an older copy" };
            let words = format!("has {what} on {to}{}; that folder is put aside", self.describe(in_place));
            lines.push(ForeseenLine::of_slot(StepKind::PutsDataAside, slot, words));
        }
        lines
    }

    /// What an operator's command means for data that no forecast start touches. `end` is the State after all follows.
    pub fn describe_untouched(self, now: &State, end: &State, command: &Command) -> Vec<ForeseenLine> {
        match command {
            Command::Drain { node, .. } | Command::Leave { node } => {
                let left = end.list_needed_data(node).into_iter().filter(|slot| !end.is_data_in_use(slot));
                let ledger = RoomLedger::new(now, self.observed);
                left.map(|slot| {
                    let cargo = ledger.find_cargo(slot);
                    let why = cargo
                        .explain_obstacles()
                        .or_else(|| describe_shortages(&ledger.list_shortages(&cargo)));
                    let words = format!("leaves its data{} on {node}", self.describe_newest(now, slot));
                    ForeseenLine { why, ..ForeseenLine::of_slot(StepKind::LeavesData, slot, words) }
                })
                .collect()
            }
            Command::ChangeData(slot, DataChange::KeepCurrent) => {
                let Some(data) = now.data.get(slot) else { return Vec::new() };
                if data.choice.is_some() {
                    let words = "keeps its newest data; the choice of other data is withdrawn".to_owned();
                    return vec![ForeseenLine::of_slot(StepKind::Other, slot, words)];
                }
                if let Some(home) = now.find_reverted_home(slot) {
                    let words = format!(
                        "keeps its reverted data on {}, and loses every write since the snapshot",
                        home.node
                    );
                    return vec![ForeseenLine::of_slot(StepKind::GivesUpData, slot, words)];
                }
                let lines = data.displaced.iter().map(|it| {
                    let node = &it.home.node;
                    let contents = self.describe(self.find_home(slot, &it.home));
                    let words = format!(
                        "gives up the data that it left on {node}{contents}; they become an older copy"
                    );
                    ForeseenLine::of_slot(StepKind::GivesUpData, slot, words)
                });
                lines.collect()
            }
            Command::ChangeData(slot, _) => {
                let Some(choice) = end.data.get(slot).and_then(|data| data.choice.as_ref()) else {
                    return Vec::new();
                };
                let start = choice.copy.as_ref().map_or_else(
                    || end.find_chosen_backup(slot).map_or("an empty folder".to_owned(), |it| it.describe()),
                    |(node, generation)| {
                        format!("the copy on {node}{}", self.describe(self.find(node, slot, *generation)))
                    },
                );
                let contents = self.describe_newest(now, slot);
                let words =
                    format!("gets {start} at its next start, {}{contents}", name_left_data(now, slot));
                vec![ForeseenLine::of_slot(StepKind::WithoutNewestData, slot, words)]
            }
            _ => Vec::new(),
        }
    }
}
