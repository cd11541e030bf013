//! Forecasts what migrations do to the nodes' reports of folders and room, so that a preview of several moves sends no
//! more data to a node than it can hold.

use std::sync::Arc;

use quorate_model::ids::NodeId;
use quorate_model::observation::Observed;
use quorate_model::room::CopyRoom;
use quorate_model::survey::CopyReport;
use quorate_state::{MigrationPhase, State};

use crate::data::room::{RoomLedger, list_running_migrations};

/// Call this before the forecast reports the copies as complete.
pub(crate) fn complete_copies(state: &State, observed: &mut Observed) {
    for (id, migration) in list_running_migrations(state) {
        // The source walks its folders again, and finds them as they are now.
        if migration.phase == MigrationPhase::Planned
            && let Some(report) = find_report(observed, &migration.source)
        {
            report.surveys.iter_mut().for_each(|survey| survey.checked_for = Some(id));
        }
        let ledger = RoomLedger::new(state, observed);
        let Some(written) = ledger.find_unwritten(id, migration) else { continue };
        let Some(survey) = ledger.find_survey(&migration.slot).cloned() else { continue };
        let Some(report) = migration.target.as_ref().and_then(|target| find_report(observed, target)) else {
            continue;
        };
        for room in [&mut report.move_room, &mut report.standby_room] {
            if let CopyRoom::Measured { free, after_erasing } = room {
                *free = free.minus(written);
                *after_erasing = after_erasing.minus(written);
            }
        }
        report.surveys.retain(|other| other.slot != survey.slot);
        report.surveys.insert(report.surveys.partition_point(|other| other.slot < survey.slot), survey);
    }
}

fn find_report<'a>(observed: &'a mut Observed, node: &NodeId) -> Option<&'a mut CopyReport> {
    Arc::make_mut(observed.deleted_data.get_mut(node)?).state_folders.as_mut()?.copying.as_mut()
}
