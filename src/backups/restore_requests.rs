//! Looks for the backup that an operator wants, while the instance still runs. A wrong password or a storage that is down
//! then costs no downtime.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, ensure};
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::text::clean_line;
use quorate_state::RestoreRequest;
use quorate_state::command::DataChange;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::BackupNode;
use crate::catalog::BackupPurpose;
use crate::choosing::{check_volumes, choose_backups};
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::restoring::read_catalog;
use crate::saving::MAX_FAILURE_CHARS;

/// The checks in progress. One whose answer gets lost is repeated, because its request stays open.
#[derive(Default)]
pub(crate) struct RestoreChecks(BTreeMap<SlotId, JoinHandle<()>>);

impl RestoreChecks {
    pub(crate) fn start_due(&mut self, node: &Arc<dyn BackupNode>) {
        self.0.retain(|_, check| !check.is_finished());
        let state = node.state();
        for slot in state.restore_requests.keys() {
            if let Some(request) = state.find_open_restore(slot).cloned()
                && let Some(home) = state.data_home(slot).filter(|home| home.node == *node.name())
                && node.is_current(&state)
                && !self.0.contains_key(slot)
            {
                let id = InstanceId { slot: slot.clone(), token: home.generation };
                let node = node.clone();
                self.0.insert(slot.clone(), spawn_blocking(move || answer_request(&*node, &id, &request)));
            }
        }
    }
}

fn answer_request(node: &dyn BackupNode, id: &InstanceId, request: &RestoreRequest) {
    let found = find_backup(node, id, request)
        .map_err(|error| clean_line(&format!("{error:#}")).chars().take(MAX_FAILURE_CHARS).collect());
    if !node.is_stopping() {
        node.record_change(&id.slot, DataChange::AnswerRestore { request: request.token, found });
    }
}

fn find_backup(node: &dyn BackupNode, id: &InstanceId, request: &RestoreRequest) -> anyhow::Result<BackupId> {
    let slot = &id.slot;
    let state = node.state();
    let policy = state.backup_policy(slot).context("the service no longer has state.backup")?;
    let is_wanted = || !node.is_stopping() && node.state().find_open_restore(slot) == Some(request);
    let caller = ResticCaller { is_wanted: &is_wanted, report_delay: &drop };
    let restic = Restic::open(node, &state, (slot, &policy), caller)?;
    let catalog = read_catalog(node, &state, id, &restic)?;
    // The operator still gets the backup that was shown, because a newer one may hold the damage that is to be undone.
    if request.if_latest {
        catalog.choose(slot, BackupPurpose::Restore(WantedBackup::Latest))?;
        // Backups that have failed their check were not shown, and may be whole and much newer.
        let failing = state.find_backups(slot).filter(|record| record.failure.is_some());
        ensure!(
            failing.is_none_or(|record| catalog.list_unrecorded(&record.backups).next().is_none()),
            "the repository has newer backups that have not passed their check, so choose one by its id from \
             `quorate state {slot}`"
        );
    }
    let chosen = choose_backups(&state, slot, Some(request.wanted), &restic, catalog)?;
    check_volumes(&state, slot, true, &chosen)?;
    Ok(chosen.first().context("the repository has no complete backup")?.entry.backup.id)
}
