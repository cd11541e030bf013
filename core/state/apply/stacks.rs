//! Keeps the record of each stack's volumes, and refuses a deploy or a rollback that would leave a path without its data.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::ids::{ServiceName, SlotId, Token, Version};
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::routes::HOST_LABEL;
use quorate_model::spec::{ServiceSpec, StackSpec, StackVolume, Workload};
use quorate_model::stack_volumes::{FoundVolumes, MAX_KEPT_VOLUMES, MountPoint, RestoreScope, VolumeLedger};

use super::services::limit_exceeded;
use super::{CommandResult, EntryApplier, limits, refused, truncate_text};
use crate::event::Severity;
use crate::{Act, Rejection, Reply, RollbackValues, StackRecord, State, advise};

impl EntryApplier<'_> {
    /// Runs `store`, which deploys these specs, together with what follows for volumes and routes.
    pub(super) fn with_volumes_and_routes(
        &mut self,
        specs: &[Arc<ServiceSpec>],
        store: impl FnOnce(&mut Self) -> CommandResult,
    ) -> CommandResult {
        let is_concerned = |spec: &Arc<ServiceSpec>| {
            spec.group.is_some()
                || spec.project_database.is_some()
                || spec.uses_database.is_some()
                || spec.labels.contains_key(HOST_LABEL)
                || self.state.stacks.contains_key(&spec.name)
        };
        if self.state.level < FeatureLevel::V0_12 || !specs.iter().any(is_concerned) {
            return store(self);
        }
        self.all_or_nothing(|entry, before| {
            for spec in specs {
                entry
                    .declare_stack(spec, specs)
                    .map_err(|refusal| refusal.about(&spec.name, "stack.volumes"))?;
            }
            entry.record_mounts(specs)?;
            entry.claim_routes(specs)?;
            let reply = store(entry)?;
            entry.follow_project_databases(specs)?;
            for spec in specs.iter().filter(|spec| spec.stack.is_some()) {
                entry.settle_members(&spec.name, before)?;
            }
            if entry.state.level >= FeatureLevel::V0_13 {
                let owners = specs.iter().map(|spec| spec.stack_owner().unwrap_or(&spec.name));
                for owner in BTreeSet::from_iter(owners) {
                    entry.stop_replaced_members(owner)?;
                }
            }
            Ok(reply)
        })
    }

    /// Undoes all of a change if it is refused. The change also gets the State from before it.
    pub(super) fn all_or_nothing(
        &mut self,
        change: impl FnOnce(&mut Self, &State) -> CommandResult,
    ) -> CommandResult {
        let before = self.state.clone();
        let events = self.events.len();
        let result = change(self, &before);
        if result.is_err() {
            *self.state = before;
            self.events.truncate(events);
        }
        result
    }

    fn declare_stack(&mut self, spec: &ServiceSpec, all: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        let owner = &spec.name;
        let known = self.state.stacks.get(owner).cloned();
        let Some(stack) = &spec.stack else {
            if known.is_some() {
                return Err(refused(format!("{owner} has the volumes of a stack"), "choose another name"));
            }
            return self.check_outside_stack(spec);
        };
        let mut record = match known {
            Some(record) => record,
            None if self.state.services.contains_key(owner) => {
                return Err(refused(
                    format!("{owner} is an ordinary service"),
                    "give the stack another name",
                ));
            }
            None => self.begin_stack(spec, stack, all)?,
        };
        declare_volumes(&mut record.ledger, owner, stack);
        self.state.stacks.insert(owner.clone(), record);
        Ok(())
    }

    /// A container that leaves its stack would start on volumes of its own, as after a deploy by an earlier release.
    fn check_outside_stack(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let owner = spec.group.as_ref().and_then(|group| ServiceName::of_stack(group.as_str()).ok());
        let Some(owner) = owner.filter(|_| spec.stack_owner().is_none()) else { return Ok(()) };
        for (name, kept) in self.state.stacks.get(&owner).into_iter().flat_map(|stack| &stack.ledger.volumes)
        {
            let had_it = kept
                .mounts
                .iter()
                .any(|at| at.service == spec.name.name_within(&owner) && spec.may_get_image_volume(&at.path));
            if had_it || spec.own_volumes().any(|own| own.name == *name) {
                return Err(refused(
                    format!(
                        "{} would start without its data, which are in the volume {name} of {owner}",
                        spec.name
                    ),
                    self.avoid_purge("mount that volume and deploy with release 0.12 or later", advise!(
                        "mount that volume and deploy with release 0.12 or later, or erase all data of the stack: \
                         {purge}",
                        purge = Act::Purge(owner.clone())
                    )),
                ));
            }
        }
        Ok(())
    }

    fn record_mounts(&mut self, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
        let members = Vec::from_iter(specs.iter().filter_map(|spec| Some((spec, spec.stack_owner()?))));
        if self.state.level >= FeatureLevel::V0_13 {
            for &(spec, owner) in &members {
                self.state.stacks.update(owner, |record| record.ledger.release_paths(spec));
            }
        }
        // All are judged before any is recorded, so that their order in the file does not matter.
        for &(spec, owner) in &members {
            let record = self.require_stack(owner)?;
            self.check_may_join(spec, owner, record).map_err(|refusal| refusal.about(&spec.name, ""))?;
            // A stack that has never had data can lose none, and its first start checks the backup that it gets.
            let slot = owner.first_slot();
            let has_started =
                self.state.data_home(&slot).is_some() || self.state.former_data.contains_key(&slot);
            if has_started || record.ledger.volumes.values().any(|kept| kept.has_data) {
                check_mounts(record, owner, spec, self.state.services.get(&spec.name).map(|old| &*old.spec))
                    .map_err(|refusal| refusal.about(&spec.name, "spec.volumes"))?;
            }
        }
        for (spec, owner) in members {
            self.state.stacks.update(owner, |record| record_member(record, owner, spec));
            check_size(&self.require_stack(owner)?.ledger)?;
        }
        Ok(())
    }

    /// Comes before a project returns to these specs. Their paths get back what they had, so the volumes that a later
    /// release has put there must not refuse that. Those volumes keep their data.
    pub(super) fn return_paths(&mut self, specs: &[Arc<ServiceSpec>], removed: &BTreeSet<ServiceName>) {
        for spec in specs {
            let Some(owner) = spec.stack_owner() else { continue };
            let named = spec.list_mount_points(owner);
            let outside = list_outside_mounts(owner, spec);
            let now = self.state.services.get(&spec.name).map(|service| service.spec.clone());
            let later = now.as_ref().map(|now| now.list_mount_points(owner)).unwrap_or_default();
            let is_undone = |at: &MountPoint, volume: &str| {
                let mount = (at.clone(), volume);
                outside.contains(at)
                    || (later.contains(&mount) && !named.contains(&mount))
                    || removed.iter().any(|name| name.name_within(owner) == at.service)
            };
            self.state.stacks.update(owner, |record| {
                for (volume, kept) in &mut record.ledger.volumes {
                    kept.mounts.retain(|at| !is_undone(at, volume));
                }
            });
        }
    }

    fn settle_members(&mut self, owner: &ServiceName, before: &State) -> Result<(), Rejection> {
        let members = Vec::from_iter(self.state.list_stack_members(owner).into_iter().cloned());
        let mut replaced = Vec::new();
        for member in &members {
            let name = &member.spec.name;
            let Some(old) = before.services.get(name) else { continue };
            if old.version != member.version {
                let is_rolling = before.rollouts.contains_key(name);
                let last_good = before.last_good_version(name).filter(|_| is_rolling);
                replaced.push((name.clone(), last_good.unwrap_or(old.version)));
            }
            if old.spec.stack_owner().is_none() {
                self.replace_at_once(name)?;
            }
            // From release 0.13 on, `stop_replaced_members` does this.
            let mut others = members.iter().filter(|other| !self.state.has_left_stack(&other.spec));
            let is_renamed = self.state.has_left_stack(&member.spec)
                && others.any(|other| other.spec.takes_volume_of(&member.spec));
            if is_renamed && !member.deleting && self.state.level < FeatureLevel::V0_13 {
                self.stop_service(name)?;
            }
        }
        if !replaced.is_empty() && self.state.project_of(owner).is_none() {
            self.state.stacks.update(owner, |record| record.replaced = replaced);
        }
        Ok(())
    }

    pub(super) fn require_stack(&self, owner: &ServiceName) -> Result<&StackRecord, Rejection> {
        let found = self.state.stacks.get(owner);
        found.ok_or_else(|| refused(format!("{owner} is not a stack"), "see `quorate services`"))
    }

    fn require_volume(&self, owner: &ServiceName, volume: &str) -> Result<(), Rejection> {
        if self.require_stack(owner)?.ledger.volumes.contains_key(volume) {
            return Ok(());
        }
        let stack = owner.stack_name();
        Err(refused(format!("{stack} has no volume {volume:.130?}"), format!("see `quorate state {stack}`")))
    }

    /// Takes back the services that the stack's latest deploy replaced, if the stack has no releases yet.
    pub(super) fn roll_back_stack(
        &mut self,
        owner: &ServiceName,
        to: Option<Version>,
        values: RollbackValues,
    ) -> CommandResult {
        let stack = owner.stack_name();
        let remedy = "roll one of its services back with --to, or deploy the earlier file";
        let mut replaced = self.require_stack(owner)?.replaced.clone();
        replaced.retain(|(name, _)| {
            self.state
                .services
                .get(name)
                .is_some_and(|it| !it.deleting && !self.state.has_left_stack(&it.spec))
        });
        if to.is_some() {
            return Err(refused(format!("each service of {stack} has versions of its own"), remedy));
        }
        if replaced.is_empty() {
            return Err(refused(format!("{stack} has no deploy left to take back"), remedy));
        }
        self.all_or_nothing(|entry, _| {
            for (name, version) in &replaced {
                entry.roll_back_on_request(name, Some(*version), values)?;
            }
            entry.state.stacks.update(owner, |record| record.replaced.clear());
            Ok(Reply::Accepted)
        })
    }

    pub(super) fn record_volumes(
        &mut self,
        slot: &SlotId,
        generation: Token,
        found: &FoundVolumes,
    ) -> CommandResult {
        let is_newest = self.state.data_home(slot).is_some_and(|home| home.generation == generation);
        let Some(ledger) = self.state.build_ledger_with(&slot.service, found).filter(|_| is_newest) else {
            return Err(refused(format!("this report on the volumes of {slot} is outdated"), "look again"));
        };
        let owner = &slot.service;
        let mut record = StackRecord { ledger, ..self.require_stack(owner)?.clone() };
        for at in list_image_mounts(&record.ledger) {
            let mut members = self.state.list_stack_members(owner).into_iter();
            if let Some(member) = members.find(|it| it.spec.name.name_within(owner) == at.service)
                && record.image_paths.len() < MAX_KEPT_VOLUMES
            {
                record.image_paths.entry(name_image(&member.spec)).or_default().insert(at.path);
            }
        }
        if self.state.is_first_image_volume(owner, found) {
            for at in found.keys().filter_map(|name| MountPoint::of_image_volume(name)).take(MAX_KEPT_VOLUMES)
            {
                let mut members = self.state.list_stack_members(owner).into_iter();
                let member = members.find(|it| it.spec.name.name_within(owner) == at.service);
                record
                    .image_paths
                    .entry(member.map(|it| name_image(&it.spec)).unwrap_or_default())
                    .or_default();
            }
            let text = format!(
                "an image of {} has a VOLUME, so the project has files now, and its failover needs a copy of them",
                owner.stack_name()
            );
            self.emit_data_note(slot, Severity::Notice, text);
        }
        self.state.stacks.insert(owner.clone(), record);
        Ok(Reply::Accepted)
    }

    pub(super) fn erase_volume(&mut self, slot: &SlotId, volume: &str) -> CommandResult {
        let owner = &slot.service;
        self.require_volume(owner, volume)?;
        if let Some(user) = self.state.list_volume_users(owner, volume).first() {
            return Err(refused(
                format!("{user} uses the volume {volume}"),
                "first deploy the stack without it, with --prune if a service has left the file",
            ));
        }
        let is_way_back =
            self.state.candidates.values().flat_map(|candidate| candidate.earlier.values()).any(|member| {
                member.spec.stack_owner() == Some(owner) && member.spec.uses_stack_volume(volume)
            });
        if is_way_back {
            return Err(refused(
                format!(
                    "{} needs the volume {volume} if its unfinished release is taken back",
                    owner.stack_name()
                ),
                "try again once a release is done",
            ));
        }
        self.state.stacks.update(owner, |record| {
            record.ledger.volumes.entry(volume.to_owned()).or_default().is_erasing = true;
        });
        let text = format!("the volume {volume} of {} will be erased", owner.stack_name());
        self.emit_data_note(slot, Severity::Notice, text);
        Ok(Reply::Accepted)
    }

    pub(super) fn restore_stack(
        &mut self,
        slot: &SlotId,
        wanted: WantedBackup,
        if_latest: bool,
        scope: &RestoreScope,
    ) -> CommandResult {
        let owner = &slot.service;
        self.require_stack(owner)?;
        self.require_backups(slot)?;
        let folders = self.state.list_folders_to_restore(slot, scope);
        if scope.names_database() && self.state.find_stack_database(slot).is_none() {
            return Err(refused(
                format!("{} has no database of its own", owner.stack_name()),
                "restore without --database",
            ));
        }
        let mut volumes = scope.volumes.iter().filter(|name| {
            *name != RestoreScope::DATABASE && !folders.iter().any(|folder| folder.is_called(name))
        });
        volumes.try_for_each(|volume| self.require_volume(owner, volume))?;
        let has_data = self.state.has_data_in_place(slot);
        let reply = if has_data && self.require_data(slot)?.choice.is_none() {
            self.request_restore(slot, wanted, if_latest)?
        } else if scope.volumes.is_empty() {
            let wanted = if if_latest && !has_data { WantedBackup::Latest } else { wanted };
            // A download of some volumes must not be installed as the whole folder, so its start is given up.
            if self.state.find_swapped_volumes(slot).is_some() && self.migration_of(slot).is_none() {
                self.withdraw_choice(slot);
            }
            self.choose_data(slot, None, Some(wanted))?
        } else {
            return Err(refused(
                format!("the other volumes of {} are not in place", owner.stack_name()),
                "restore the whole stack, or wait until it has its data",
            ));
        };
        self.state.stacks.update(owner, |record| record.restore = Some((wanted, scope.clone())));
        Ok(reply)
    }

    pub(super) fn note_left_folders(
        &mut self,
        slot: &SlotId,
        backup: BackupId,
        paths: &[String],
    ) -> CommandResult {
        self.require_stack(&slot.service)?;
        let text = format!(
            "the backup {backup} does not have these folders, so the restore leaves them as they are: {}",
            paths.join(", ")
        );
        self.emit_data_note(slot, Severity::Warning, truncate_text(&text, limits::TEXT_BYTES));
        Ok(Reply::Accepted)
    }

    /// Comes with each new generation. Other data than the newest may lack volumes, which `state.max_loss` or an
    /// operator has then allowed.
    pub(super) fn confirm_stack_data(&mut self, owner: &ServiceName, source: DataSource, is_continued: bool) {
        let Some(mut record) = self.state.stacks.get(owner).cloned() else { return };
        if !is_continued && source != DataSource::Gathered {
            record.ledger.expect_earlier_data(&record.image_paths.values().flatten().cloned().collect());
        }
        if matches!(source, DataSource::Backup(_))
            && let Some(text) = self.state.note_on_replaced_folders(&owner.first_slot())
        {
            self.emit_data_note(&owner.first_slot(), Severity::Notice, text);
        }
        if std::mem::take(&mut record.is_converting) {
            self.forget_former_folders(&record.former_folders);
            record.has_gathered = source == DataSource::Gathered;
            for former in record.former_folders.iter().filter(|_| !record.has_gathered) {
                let text = format!(
                    "{} starts without the data that {} had on {}",
                    owner.stack_name(),
                    former.slot,
                    former.home.node
                );
                self.emit_data_note(&owner.first_slot(), Severity::Warning, text);
            }
        }
        self.state.stacks.insert(owner.clone(), record);
    }

    /// Drops the records of the deleted stacks whose data will not return.
    pub(super) fn forget_stacks_without_data(&mut self) {
        let state = &*self.state;
        let is_over = |owner: &&ServiceName| {
            let slot = owner.first_slot();
            !state.services.contains_key(*owner)
                && state.former_data.get(&slot).is_none_or(|home| state.is_purged(&slot, home.generation))
        };
        for owner in Vec::from_iter(state.stacks.keys().filter(is_over).cloned()) {
            self.state.stacks.remove(&owner);
            self.state.database_versions.remove(&owner);
        }
    }
}

fn declare_volumes(ledger: &mut VolumeLedger, owner: &ServiceName, stack: &StackSpec) {
    let select = |has_flag: fn(&&StackVolume) -> bool| {
        stack.volumes.iter().filter(has_flag).map(|volume| volume.name.clone()).collect()
    };
    ledger.services = stack.services.iter().map(|name| name.name_within(owner).to_owned()).collect();
    ledger.may_start_empty = select(|volume| volume.may_start_empty);
    ledger.per_instance = select(|volume| volume.per_instance);
}

fn list_image_mounts(ledger: &VolumeLedger) -> Vec<MountPoint> {
    ledger.volumes.keys().filter_map(|name| MountPoint::of_image_volume(name)).collect()
}

/// Includes the `VOLUME`s that the service's image is known to have. The node would refuse such a start too, but only
/// after the old instance has stopped.
fn check_mounts(
    record: &StackRecord,
    owner: &ServiceName,
    spec: &ServiceSpec,
    old: Option<&ServiceSpec>,
) -> Result<(), Rejection> {
    let check = |at: &MountPoint, volume: &str| {
        let refusal =
            record.ledger.choose_data(at, volume, None).explain_refusal(owner.stack_name(), at, volume);
        refusal.map_or(Ok(()), |(because, remedy)| Err(refused(because, remedy)))
    };
    spec.list_mount_points(owner).iter().try_for_each(|(at, volume)| check(at, volume))?;
    let earlier = old.map(|old| list_outside_mounts(owner, old)).unwrap_or_default();
    for at in list_outside_mounts(owner, spec).iter().filter(|at| !earlier.contains(at)) {
        check_outside_mount(&record.ledger, owner, at)?;
    }
    let is_added = |path: &&String| {
        spec.may_get_image_volume(path) && !old.is_some_and(|old| old.may_get_image_volume(path))
    };
    for path in record.image_paths.get(&name_image(spec)).into_iter().flatten().filter(is_added) {
        let at = MountPoint { service: spec.name.name_within(owner).to_owned(), path: path.clone() };
        check(&at, &at.name_image_volume())?;
    }
    Ok(())
}

/// The paths at which a container gets a folder of its host, an external volume or a tmpfs.
fn list_outside_mounts(owner: &ServiceName, spec: &ServiceSpec) -> Vec<MountPoint> {
    let Workload::Container(container) = &spec.workload else { return Vec::new() };
    let in_memory = spec.container_options().tmpfs.iter().filter_map(|text| text.split(':').next());
    let paths = container.mounts.iter().map(|mount| mount.target.as_str()).chain(in_memory);
    let service = spec.name.name_within(owner);
    paths.map(|path| MountPoint { service: service.to_owned(), path: path.to_owned() }).collect()
}

/// The cluster cannot see whether such a mount has the path's data, so the operator has to release their volume.
fn check_outside_mount(ledger: &VolumeLedger, owner: &ServiceName, at: &MountPoint) -> Result<(), Rejection> {
    let left = ledger.volumes.iter().find(|(name, kept)| {
        kept.mounts.contains(at) && !kept.is_erasing && !ledger.may_start_empty.contains(*name)
    });
    let Some((volume, _)) = left else { return Ok(()) };
    let MountPoint { service, path } = at;
    Err(refused(
        format!(
            "{service} of {} would mount something else at {path}, whose data are in the volume {volume}",
            owner.stack_name()
        ),
        format!(
            "copy the data there if you need them; then declare the volume {volume} with x-quorate: {{empty: true}}"
        ),
    ))
}

fn name_image(spec: &ServiceSpec) -> String {
    WantedImage::of_service(spec).map(|image| image.repository().to_owned()).unwrap_or_default()
}

fn record_member(record: &mut StackRecord, owner: &ServiceName, spec: &ServiceSpec) {
    let ledger = &mut record.ledger;
    spec.list_mount_points(owner).iter().for_each(|(at, volume)| ledger.record_mount(at, volume));
    let outside = list_outside_mounts(owner, spec);
    ledger.volumes.values_mut().for_each(|kept| kept.mounts.retain(|at| !outside.contains(at)));
    // After a rollback, a path may have the volume of its image again.
    for at in list_image_mounts(ledger) {
        if at.service == spec.name.name_within(owner) && spec.may_get_image_volume(&at.path) {
            ledger.record_mount(&at, &at.name_image_volume());
        }
    }
}

fn check_size(ledger: &VolumeLedger) -> Result<(), Rejection> {
    let most_mounts = ledger.volumes.values().map(|kept| kept.mounts.len()).max().unwrap_or(0);
    if ledger.volumes.len().max(most_mounts) > MAX_KEPT_VOLUMES {
        let what = "volumes of a stack, or mounts of a volume";
        return Err(limit_exceeded(
            what,
            MAX_KEPT_VOLUMES as u64,
            "erase the volumes that are no longer used",
        ));
    }
    Ok(())
}
