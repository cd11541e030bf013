//! Tells the cluster which moment each backup shows, and which have a database. The list of backups has only their starts.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::data_backup::{BackupNews, CaptureMethod};
use quorate_model::ids::{InstanceId, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::units::WallMs;
use tokio::task::spawn_blocking;

use crate::BackupNode;
use crate::catalog::BackupCatalog;
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::saving::is_source;
use crate::step_tags::record_backup_steps;

/// Records a list of backups, after their moments. Returns false if the cluster has not recorded both.
pub(crate) fn record_list(
    node: &dyn BackupNode,
    id: &InstanceId,
    (restic, catalog): (&Restic<'_>, &BackupCatalog),
    news: BackupNews,
) -> bool {
    record_backup_steps(node, &id.slot, catalog);
    record_moments(node, id, restic, catalog) && node.record_news(id, &restic.repository, news)
}

/// Until an upgrade is finished, the cluster bounds the moments by itself, so that its nodes can still go back.
pub(crate) fn record_moments(
    node: &dyn BackupNode,
    id: &InstanceId,
    restic: &Restic<'_>,
    catalog: &BackupCatalog,
) -> bool {
    let state = node.state();
    let moments = catalog.list_moments(state.find_capture_method(&id.slot));
    let databases = catalog.list_databases();
    let knows_moments = state.backup_moments.get(&id.slot) == Some(&moments);
    let knows_databases =
        state.backup_databases.get(&id.slot).map_or(databases.is_empty(), |it| *it == databases);
    let record = |news| node.record_news(id, &restic.repository, news);
    state.level < FeatureLevel::V0_14
        || ((knows_moments || record(BackupNews::Moments(moments)))
            && (knows_databases || record(BackupNews::Databases(databases))))
}

impl Restic<'_> {
    /// When a repository in a folder got this snapshot. restic writes that file last.
    pub(crate) fn find_stored_time(&self, snapshot: &str) -> Option<WallMs> {
        let stat = self.open_folder()?.open_folder("snapshots").ok()?.stat_entry(snapshot).ok()?;
        Some(WallMs(u64::try_from(stat.st_mtime).ok()?.checked_add(1)?.checked_mul(1_000)?))
    }
}

/// Reads a repository once if an earlier release has listed its backups. The next backup may be far off, and until then
/// a restore to a time would have to assume that each has lasted as long as it was allowed to.
#[derive(Default)]
pub(crate) struct MomentSurvey {
    visited: BTreeSet<SlotId>,
}

impl MomentSurvey {
    pub(crate) fn start_due(&mut self, node: &Arc<dyn BackupNode>) {
        let state = node.state();
        if state.level < FeatureLevel::V0_14 || !node.is_current(&state) {
            return;
        }
        let mut due = Vec::new();
        for (slot, record) in state.data_backups.iter() {
            let own = || {
                state.data_home(slot).map(|home| InstanceId { slot: slot.clone(), token: home.generation })
            };
            if !record.backups.is_empty()
                && !state.backup_moments.contains_key(slot)
                && state.find_capture_method(slot) != CaptureMethod::Freeze
                && let Some(id) = state.name_database_round(&slot.service).or_else(own)
                && is_source(&**node, &state, &id)
                && self.visited.insert(slot.clone())
            {
                due.push(id);
            }
        }
        if due.is_empty() {
            return;
        }
        let node = node.clone();
        spawn_blocking(move || {
            for id in due {
                if let Err(error) = survey(&*node, &id) {
                    tracing::warn!(slot = %id.slot, "cannot read when its backups ended: {error:#}");
                }
            }
        });
    }
}

fn survey(node: &dyn BackupNode, id: &InstanceId) -> anyhow::Result<()> {
    let state = node.state();
    let Some(policy) = state.backup_policy(&id.slot) else { return Ok(()) };
    let caller = ResticCaller { is_wanted: &|| !node.is_stopping(), report_delay: &|_| {} };
    let restic = Restic::open(node, &state, (&id.slot, &policy), caller)?;
    // A backup that has ended meanwhile has reported newer moments.
    if let Some(catalog) = restic.list()?
        && !node.state().backup_moments.contains_key(&id.slot)
    {
        record_moments(node, id, &restic, &catalog);
    }
    Ok(())
}
