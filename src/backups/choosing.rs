//! Chooses the backups that make up a state folder. That is one backup, except for a stack that goes back to a time when
//! each of its services had a repository of its own.

use std::collections::BTreeSet;

use anyhow::{Context, anyhow, ensure};
use quorate_host::cluster_time::cluster_now;
use quorate_model::data_backup::WantedBackup;
use quorate_model::ids::{ServiceName, SlotId};
use quorate_model::job::format_utc;
use quorate_model::stack_volumes::{RestoreScope, find_volume_of_folder};
use quorate_state::{RestoreRequest, StackRecord, State};

use crate::catalog::{BackupCatalog, BackupPurpose, CatalogEntry};
use crate::restic::Restic;

pub(crate) struct ChosenBackup<'a> {
    /// The instance that it was made of.
    pub(crate) slot: SlotId,
    pub(crate) restic: Restic<'a>,
    pub(crate) entry: CatalogEntry,
}

/// The backups for a restore that an operator has requested while the slot has its data.
pub(crate) fn choose_requested<'a>(
    state: &State,
    slot: &SlotId,
    request: &RestoreRequest,
    restic: &Restic<'a>,
    catalog: BackupCatalog,
) -> anyhow::Result<Vec<ChosenBackup<'a>>> {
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
    choose_backups(state, slot, Some(request.wanted), restic, catalog)
}

/// `wanted` is `None` for a first start, which is on an empty folder if nothing is returned.
pub(crate) fn choose_backups<'a>(
    state: &State,
    slot: &SlotId,
    wanted: Option<WantedBackup>,
    restic: &Restic<'a>,
    catalog: BackupCatalog,
) -> anyhow::Result<Vec<ChosenBackup<'a>>> {
    let Some(stack) = state.stacks.get(&slot.service) else {
        return choose_one(state, slot, wanted, restic, catalog).map(Vec::from_iter);
    };
    let asked = wanted.and(stack.restore.as_ref());
    let until = asked.and_then(|(_, scope)| scope.until);
    let (method, now) = (state.find_capture_method(slot), cluster_now());
    let catalog = catalog.until(until.filter(|_| wanted == Some(WantedBackup::Latest)), method, now);
    if may_have(slot, &catalog, wanted) {
        return choose_one(state, slot, wanted, restic, catalog).map(Vec::from_iter);
    }
    let policy = state.backup_policy(slot).context("the stack no longer has state.backup")?;
    let mut chosen = Vec::new();
    let mut lacking = Vec::new();
    // A copy under another name reads only the backups of the whole stack.
    for former in list_former_slots(state, &slot.service, stack).iter().filter(|_| policy.from.is_none()) {
        let restic = restic.with_repository(policy.repository_of(former));
        let catalog = restic.list()?.unwrap_or_else(|| restic.empty_catalog()).until(until, method, now);
        let wanted = asked.map(|(it, _)| *it).or(wanted);
        if may_have(former, &catalog, wanted) {
            chosen.extend(choose_one(state, former, wanted, &restic, catalog)?);
        } else {
            lacking.push(policy.repository_of(former));
        }
    }
    // A cluster that has converted the stack knows its volumes, and `check_volumes` names any that is missing.
    if !chosen.is_empty() && stack.former_folders.is_empty() {
        check_lacking_backups(&slot.service, &lacking, asked.map(|(_, scope)| scope))?;
    }
    let missing = match (until, wanted) {
        (Some(time), _) => format!("no backup from {} or earlier", format_utc(time)),
        (None, Some(WantedBackup::Id(id))) => format!("no backup {id}"),
        (None, _) => "no complete backup".to_owned(),
    };
    ensure!(wanted.is_none() || !chosen.is_empty(), "the repository has {missing}");
    Ok(chosen)
}

/// Refuses to restore only some services. Even one that mounts nothing may have had data in a `VOLUME` of its image, so
/// only the operator can tell a lost repository from one that never existed.
fn check_lacking_backups(
    owner: &ServiceName,
    repositories: &[String],
    scope: Option<&RestoreScope>,
) -> anyhow::Result<()> {
    let is_accepted = scope.is_some_and(|scope| scope.allows_empty || !scope.volumes.is_empty());
    let point = scope.and_then(|scope| scope.until).map_or_else(|| "latest".to_owned(), format_utc);
    ensure!(
        repositories.is_empty() || is_accepted,
        "only some of its services have a backup. Bring the other repositories back, or start those services empty \
         with `quorate state {} --restore {point} --allow-empty`. No backup was found in {}",
        owner.stack_name(),
        repositories.join(", ")
    );
    Ok(())
}

/// Refuses backups that would leave a path of a stack without its data.
pub(crate) fn check_volumes(
    state: &State,
    slot: &SlotId,
    is_chosen: bool,
    backups: &[ChosenBackup<'_>],
) -> anyhow::Result<()> {
    if !state.stacks.contains_key(&slot.service) {
        return Ok(());
    }
    let mut folders = BTreeSet::new();
    for backup in backups {
        for name in backup
            .restic
            .list_top_names(&backup.entry)?
            .iter()
            .filter(|it| find_volume_of_folder(it).is_some())
        {
            state
                .name_gathered_folder(&slot.service, &backup.slot, name, &mut folders)
                .map_err(anyhow::Error::msg)?;
        }
    }
    let volumes = folders.iter().filter_map(|name| find_volume_of_folder(name)).map(str::to_owned).collect();
    let scope = is_chosen.then(|| state.find_restore_scope(slot).cloned().unwrap_or_default());
    state.check_restored_volumes(&slot.service, scope.as_ref(), &volumes).map_err(anyhow::Error::msg)
}

/// A new cluster knows of no conversion, so it looks under the name of every service.
fn list_former_slots(state: &State, owner: &ServiceName, stack: &StackRecord) -> BTreeSet<SlotId> {
    let members = state.list_stack_members(owner).into_iter().flat_map(|member| state.replica_slots(member));
    stack.former_folders.iter().map(|folder| folder.slot.clone()).chain(members).collect()
}

/// False only if the repository certainly has no such backup.
fn may_have(slot: &SlotId, catalog: &BackupCatalog, wanted: Option<WantedBackup>) -> bool {
    match wanted {
        Some(WantedBackup::Id(id)) => catalog.require_whole().is_err() || catalog.has_id(id),
        _ => !matches!(catalog.choose(slot, BackupPurpose::FirstStart(&|_| false)), Ok(None)),
    }
}

fn choose_one<'a>(
    state: &State,
    slot: &SlotId,
    wanted: Option<WantedBackup>,
    restic: &Restic<'a>,
    catalog: BackupCatalog,
) -> anyhow::Result<Option<ChosenBackup<'a>>> {
    // To erase a staging copy says nothing about the backups that it was made from.
    let is_own = state.backup_policy(slot).is_none_or(|policy| policy.from.is_none());
    let is_purged = |generation| is_own && state.is_purged(slot, generation);
    let purpose = wanted.map_or(BackupPurpose::FirstStart(&is_purged), BackupPurpose::Restore);
    let entry = choose_complete_backup(slot, purpose, restic, catalog)?;
    Ok(entry.map(|entry| ChosenBackup { slot: slot.clone(), restic: restic.clone(), entry }))
}

/// Returns the backup for this purpose, or `None` if the instance starts empty. Passes over snapshots that lack files.
fn choose_complete_backup(
    slot: &SlotId,
    purpose: BackupPurpose<'_>,
    restic: &Restic<'_>,
    mut catalog: BackupCatalog,
) -> anyhow::Result<Option<CatalogEntry>> {
    let mut passed_over = None;
    loop {
        let Some(entry) = catalog.choose(slot, purpose)?.cloned() else {
            // The instance has had data, even if no backup has all of them.
            return passed_over.map_or(Ok(None), |id| {
                Err(anyhow!("the snapshot {id} lacks files, and there is no older one"))
            });
        };
        if restic.is_complete(&entry)? {
            return Ok(Some(entry));
        }
        let id = entry.backup.id;
        ensure!(
            !matches!(purpose, BackupPurpose::Restore(WantedBackup::Id(_))),
            "that snapshot lacks files, so choose another from `quorate state {slot}`"
        );
        tracing::warn!(%slot, "the snapshot {id} lacks files, so it is not restored");
        catalog.remove(&[entry.snapshot]);
        passed_over = Some(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stack_is_restored_without_one_of_its_repositories_only_if_the_operator_says_so() {
        let owner = ServiceName::of_stack("shop").unwrap();
        let lacking = ["/backups/shop-db.0".to_owned()];
        let scopes = [
            None,
            Some(RestoreScope::default()),
            Some(RestoreScope { allows_empty: true, ..RestoreScope::default() }),
            Some(RestoreScope { volumes: ["files".to_owned()].into(), ..RestoreScope::default() }),
        ];
        let allowed = scopes.map(|scope| check_lacking_backups(&owner, &lacking, scope.as_ref()).is_ok());
        assert_eq!(allowed, [false, false, true, true]);
        check_lacking_backups(&owner, &[], None).unwrap();
    }
}
