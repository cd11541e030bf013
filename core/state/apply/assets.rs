//! Applies changes to configurations and artifacts. A new configuration version deploys each service that follows it.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::asset::{AssetVersion, ConfigBody, Package};
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{AssetName, Version};
use quorate_model::spec::{ConfigUse, OnChange, ServiceAssets, ServiceSpec};

use super::services::limit_exceeded;
use super::{CommandResult, EntryApplier, limits, not_found, refused};
use crate::command::AssetChange;
use crate::event::Severity;
use crate::{Rejection, Reply, ServiceRecord, slot_range};

/// The overhead that each version counts against the limit, in addition to its content.
const VERSION_BYTES: usize = 1_024;

impl EntryApplier<'_> {
    pub(super) fn change_asset(&mut self, name: &AssetName, change: &AssetChange) -> CommandResult {
        let before = self.state.clone();
        let events = self.events.len();
        let result = match change {
            AssetChange::PutConfig { body, replaces, is_held } => {
                self.put_config(name, body, *replaces, *is_held)
            }
            AssetChange::DeleteConfig => self.delete_config(name),
            AssetChange::Publish(package) => self.publish_artifact(name, package),
            AssetChange::DeleteArtifact(version) => self.delete_artifact(name, version.as_deref()),
        };
        if result.is_err() {
            *self.state = before;
            self.events.truncate(events);
        }
        result
    }

    pub(super) fn check_assets(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        if self.state.pin_assets(&spec.name, &spec.assets)? != spec.assets {
            return Err(refused(
                format!("{} leaves the version of an artifact or a configuration open", spec.name),
                "name it",
            ));
        }
        if let Some(name) =
            spec.list_attach_secrets().find(|name| self.state.configs.find_version(name, 0).is_none())
        {
            return Err(refused(
                format!("{} needs the secret {name} for its address, and there is none", spec.name),
                format!("store the provider's token: quorate config put {name} --secret -f FILE"),
            )
            .about(&spec.name, "address"));
        }
        if let Some(name) = &spec.route.basic_auth
            && self
                .state
                .configs
                .find_version(name, 0)
                .is_none_or(|(_, newest)| newest.content.sealed_by.is_none())
        {
            return Err(refused(
                format!("{} needs the secret {name} for basic_auth, and there is no such secret", spec.name),
                format!("store a line USER:HASH for each user: quorate config put {name} --secret -f FILE"),
            )
            .about(&spec.name, "route.basic_auth"));
        }
        let checked = self.check_backup_repository(spec).and_then(|()| self.check_backup_secret(spec));
        checked.map_err(|refusal| refusal.about(&spec.name, "state.backup"))
    }

    /// Replies with the version number, followed by the reply for each service that was deployed.
    fn put_config(
        &mut self,
        name: &AssetName,
        body: &Arc<ConfigBody>,
        replaces: Option<u64>,
        is_held: bool,
    ) -> CommandResult {
        let newest = self.state.configs.find_version(name, 0);
        let (mut number, is_new) =
            newest.map_or((0, true), |(number, version)| (number, version.content != *body));
        if let Some(expected) = replaces.filter(|expected| *expected != number) {
            return Err(refused(
                format!("{name} is at version {number}, not {expected}"),
                format!("see what changed: quorate config diff {name}"),
            ));
        }
        if is_new {
            number += 1;
            self.state.configs.insert(
                (name.clone(), number),
                AssetVersion { content: body.clone(), at: self.at, by: self.requester_name() },
            );
            self.emit_note("config", name, Severity::Ok, format!("version {number} was put"));
        }
        let is_behind = |config: &ConfigUse| {
            config.is_stored()
                && config.name == *name
                && config.on_change != OnChange::Nothing
                && config.version != number
        };
        let followers = self.state.services.values().filter(|service| {
            !is_held && !service.deleting && service.spec.assets.configs.iter().any(is_behind)
        });
        let before = self.state.clone();
        let mut specs = Vec::new();
        let mut replies = vec![Reply::Numbered(number)];
        for mut old in followers.cloned().collect::<Vec<_>>() {
            self.rewrite_older_versions(&mut old, name, number);
            let mut spec = ServiceSpec::clone(&old.spec);
            spec.assets
                .configs
                .iter_mut()
                .filter(|config| is_behind(config))
                .for_each(|config| config.version = number);
            self.check_assets(&spec)?;
            let version = Version(old.version.0 + u64::from(!old.spec.has_same_instance_spec(&spec)));
            let spec = Arc::new(spec);
            specs.push(spec.clone());
            replies.push(self.store_deployment(ServiceRecord { spec, version, ..old }, DeployCause::Config)?);
        }
        if !is_new && specs.is_empty() {
            return Ok(Reply::Unchanged);
        }
        self.queue_by_group(&specs, &replies[1..]);
        self.join_group_rollouts(&before, &specs);
        let named: BTreeSet<u64> = self
            .remembered_assets()
            .flat_map(|assets| &assets.configs)
            .filter(|config| config.name == *name)
            .map(|config| config.version)
            .collect();
        for (old, _) in self
            .state
            .configs
            .clone()
            .versions_of(name)
            .skip(limits::ASSET_VERSIONS)
            .filter(|(old, _)| !named.contains(old))
        {
            self.state.configs.remove(&(name.clone(), old));
        }
        self.check_room_for_configs()?;
        Ok(Reply::Each(replies))
    }

    pub(super) fn check_room_for_configs(&self) -> Result<(), Rejection> {
        check_room("configurations", self.state.configs.values().map(|version| version.content.bytes.len()))
    }

    pub(super) fn reserve_variables(&mut self, name: &AssetName) -> CommandResult {
        self.state.configs.find_version(name, 0).ok_or_else(|| not_found("configuration", name))?;
        self.state.reserved_variables.insert(name.clone(), self.state.revision);
        Ok(Reply::Accepted)
    }

    /// Updates the older versions in use too, so that during a rollout old instances also get the rewritten file, and a
    /// rollback does not revert it.
    fn rewrite_older_versions(&self, service: &mut ServiceRecord, name: &AssetName, number: u64) {
        let claims =
            self.state.slots.range(slot_range(&service.spec.name)).flat_map(|(_, slot)| &slot.claims);
        let rollback_version = self
            .state
            .running_rollout(&service.spec.name)
            .and_then(|_| self.state.last_good_version(&service.spec.name));
        let mut live: BTreeSet<Version> = claims.map(|claim| claim.version).chain(rollback_version).collect();
        for known in service
            .versions
            .iter_mut()
            .filter(|known| known.version != service.version && live.remove(&known.version))
        {
            let configs = Arc::make_mut(&mut known.spec).assets.configs.iter_mut();
            configs
                .filter(|it| {
                    it.is_stored() && it.name == *name && matches!(it.on_change, OnChange::Rewrite(_))
                })
                .for_each(|it| it.version = number);
        }
    }

    fn publish_artifact(&mut self, name: &AssetName, package: &Package) -> CommandResult {
        match self.state.find_package(name, &package.version) {
            Some(known) if known.digest == package.digest => return Ok(Reply::Unchanged),
            Some(_) if !package.version.is_empty() => {
                return Err(refused(
                    format!("version {} of {name} is there already, with other files", package.version),
                    "give this one a version of its own",
                ));
            }
            Some(_) | None => {}
        }
        let number = self.state.artifacts.find_version(name, 0).map_or(1, |(newest, _)| newest + 1);
        let mut package = package.clone();
        if package.version.is_empty() {
            let taken = self
                .state
                .artifacts
                .versions_of(name)
                .filter_map(|(_, known)| known.content.version.parse::<u128>().ok());
            package.version =
                taken.filter_map(|taken| taken.checked_add(1)).fold(number.into(), u128::max).to_string();
        }
        self.emit_note("artifact", name, Severity::Ok, format!("version {} was published", package.version));
        self.state.artifacts.insert(
            (name.clone(), number),
            AssetVersion { content: package.into(), at: self.at, by: self.requester_name() },
        );
        let named: BTreeSet<_> =
            self.remembered_assets().filter_map(|assets| assets.artifact.clone()).collect();
        for (old, version) in self.state.artifacts.clone().versions_of(name).skip(limits::ASSET_VERSIONS) {
            if !named.contains(&(name.clone(), version.content.version.clone())) {
                self.state.artifacts.remove(&(name.clone(), old));
            }
        }
        check_room(
            "artifacts",
            self.state.artifacts.values().map(|version| size_of_val(&version.content.chunks[..])),
        )?;
        Ok(Reply::Numbered(number))
    }

    fn delete_config(&mut self, name: &AssetName) -> CommandResult {
        self.state.configs.find_version(name, 0).ok_or_else(|| not_found("configuration", name))?;
        if self.state.is_cluster_backup_secret(name) {
            return Err(refused(
                format!("the cluster uses {name} for its backups"),
                "first set backup.repository to off",
            ));
        }
        if let Some(user) =
            self.state.services.values().find(|it| !it.deleting && it.spec.has_backup_secret(name))
        {
            let because = format!("{} uses {name} for its backups", user.spec.name);
            return Err(refused(because, "deploy it without state.backup, or delete it"));
        }
        let live =
            self.state.services.values().filter(|service| !service.deleting).map(|service| &service.spec);
        for spec in live {
            if spec.route.basic_auth.as_ref() == Some(name) {
                let because = format!("{} uses {name} for basic_auth", spec.name);
                return Err(refused(because, "deploy it without that key, or delete it"));
            }
            if spec.list_attach_secrets().any(|secret| secret == name) {
                let because = format!("{} uses {name} for its address", spec.name);
                return Err(refused(because, "deploy it without that address, or delete it"));
            }
        }
        for (number, _) in self.state.configs.clone().versions_of(name) {
            self.state.configs.remove(&(name.clone(), number));
        }
        self.state.reserved_variables.remove(name);
        self.emit_note("config", name, Severity::Ok, "deleted".to_owned());
        self.finish_deletion(name)
    }

    fn delete_artifact(&mut self, name: &AssetName, version: Option<&str>) -> CommandResult {
        let full_name = version.map_or_else(|| name.to_string(), |version| format!("{name}@{version}"));
        self.state
            .find_package(name, version.unwrap_or_default())
            .ok_or_else(|| not_found("artifact", &full_name))?;
        for (number, _) in self
            .state
            .artifacts
            .clone()
            .versions_of(name)
            .filter(|(_, known)| version.is_none_or(|it| it == known.content.version))
        {
            self.state.artifacts.remove(&(name.clone(), number));
        }
        self.emit_note("artifact", name, Severity::Ok, format!("{full_name} was unpublished"));
        self.finish_deletion(name)
    }

    /// Refuses the deletion if a service still needs the asset. Forgets past deployments that used the asset: the same
    /// name and version may later have other content, which a rollback must not mistake for the original.
    fn finish_deletion(&mut self, name: &AssetName) -> CommandResult {
        let state = self.state.clone();
        if let Some((service, _)) =
            state.assets_in_use().find(|(service, assets)| state.pin_assets(service, assets).is_err())
        {
            return Err(refused(
                format!("{service} uses {name}"),
                "deploy it without, or delete it, and let its old instances end",
            ));
        }
        for ((project, number), release) in state.releases.iter() {
            if release.members.iter().all(|(service, it)| state.pin_assets(service, &it.spec.assets).is_ok())
            {
                continue;
            }
            let is_current = state.current_release(project).is_some_and(|(current, _)| current == *number);
            if is_current && state.candidates.contains_key(project) {
                return Err(refused(
                    format!("the release of {project} needs {name} to go back"),
                    "let it end first",
                ));
            }
            self.change_release(project, *number, |release| release.members.clear());
        }
        for (service, record) in state.services.iter() {
            let is_whole = |spec: &ServiceSpec| state.pin_assets(service, &spec.assets).is_ok();
            if state.running_rollout(service).is_some()
                && state.last_good_version(service).is_some_and(|good| !is_whole(record.spec_of(good)))
            {
                return Err(refused(
                    format!("the rollout of {service} needs {name} to go back"),
                    "let it end first",
                ));
            }
            if !record.versions.iter().all(|known| is_whole(&known.spec)) {
                self.state
                    .services
                    .update(service, |record| record.versions.retain(|known| is_whole(&known.spec)));
            }
        }
        Ok(Reply::Accepted)
    }

    fn remembered_assets(&self) -> impl Iterator<Item = &ServiceAssets> {
        let versions = self.state.services.values().flat_map(|service| &service.versions);
        let members = self.state.releases.values().flat_map(|release| release.members.values());
        versions.map(|version| &version.spec.assets).chain(members.map(|member| &member.spec.assets))
    }
}

fn check_room(what: &str, sizes: impl Iterator<Item = usize>) -> Result<(), Rejection> {
    if sizes.map(|size| size + VERSION_BYTES).sum::<usize>() > limits::ASSET_BYTES {
        return Err(limit_exceeded(
            &format!("bytes of State for {what}"),
            limits::ASSET_BYTES as u64,
            "delete those that are not needed",
        ));
    }
    Ok(())
}
