//! Looks up versions of configurations and artifacts, the services that use them, and the nodes that hold a package.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_model::asset::{AssetVersion, Package};
use quorate_model::ids::{AssetName, NodeId, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::ServiceAssets;
use serde::Serialize;

use super::{NodeRecord, RecordTable, Rejection, State, slot_range};

/// The number of nodes that keep a version that is not in use.
const KEEPERS: usize = 3;

impl<T: Clone + Serialize> RecordTable<(AssetName, u64), AssetVersion<T>> {
    /// The versions of an asset with their numbers, newest first.
    pub fn versions_of<'a>(
        &'a self,
        name: &AssetName,
    ) -> impl Iterator<Item = (u64, &'a AssetVersion<T>)> + use<'a, T> {
        self.range((name.clone(), 0)..=(name.clone(), u64::MAX))
            .rev()
            .map(|((_, number), version)| (*number, version))
    }

    /// The version of this number; 0 stands for the newest.
    pub fn find_version(&self, name: &AssetName, wanted: u64) -> Option<(u64, &AssetVersion<T>)> {
        self.versions_of(name).find(|(number, _)| wanted == 0 || *number == wanted)
    }
}

impl State {
    /// The package of this version; an empty version means the newest.
    pub fn find_package(&self, name: &AssetName, version: &str) -> Option<&Arc<Package>> {
        self.artifacts
            .versions_of(name)
            .map(|(_, known)| &known.content)
            .find(|package| version.is_empty() || package.version == version)
    }

    /// Resolves every asset to an exact version, or explains why that is not possible.
    pub fn pin_assets(
        &self,
        service: &ServiceName,
        assets: &ServiceAssets,
    ) -> Result<ServiceAssets, Rejection> {
        let refuse = |what: String, remedy: String| {
            Rejection::Refused { because: format!("{service} {what}"), remedy: remedy.into() }
                .about(service, "configs")
        };
        let mut pinned = assets.clone();
        if let Some((name, version)) = &mut pinned.artifact {
            let package =
                self.find_package(name, version).ok_or_else(|| match self.find_package(name, "") {
                    Some(_) => refuse(
                        format!("needs version {version} of the artifact {name}, and there is none"),
                        format!("see `quorate artifacts {name}`"),
                    ),
                    None => refuse(
                        format!("needs the artifact {name}, and there is none"),
                        format!("quorate publish FOLDER --name {name}"),
                    ),
                })?;
            version.clone_from(&package.version);
        }
        for config in pinned.configs.iter_mut().filter(|config| config.is_stored()) {
            let name = &config.name;
            let wanted = config.version;
            let (number, found) = self.configs.find_version(name, wanted).ok_or_else(|| {
                match self.configs.find_version(name, 0) {
                    Some(_) => refuse(
                        format!("needs version {wanted} of the configuration {name}, and there is none"),
                        format!("see `quorate configs {name}`"),
                    ),
                    None => refuse(
                        format!("needs the configuration {name}, and there is none"),
                        // Answers are stored, so the advice of earlier levels has to stay as it is.
                        match self.level >= FeatureLevel::V0_11 {
                            true => format!(
                                "run `quorate config put {name} -f FILE`, with --secret if it holds a password or a key"
                            ),
                            false => format!("quorate config put {name} -f FILE"),
                        },
                    ),
                }
            })?;
            if let Some(error) = found.content.env_syntax.error().filter(|_| config.path.is_none()) {
                return Err(refuse(
                    format!("takes {name} as variables, and {error}"),
                    "write one NAME=value on each line".to_owned(),
                ));
            }
            config.version = number;
        }
        Ok(pinned)
    }

    /// The assets of each service's current version, and of the older versions that still have claims or that a
    /// job is held at.
    pub fn assets_in_use(&self) -> impl Iterator<Item = (&ServiceName, &ServiceAssets)> {
        let users = self
            .services
            .iter()
            .filter(|(_, service)| service.versions.iter().any(|known| !known.spec.assets.is_empty()));
        users.flat_map(|(name, service)| {
            let claims = self.slots.range(slot_range(name)).flat_map(|(_, slot)| &slot.claims);
            let versions: BTreeSet<_> = claims
                .map(|claim| claim.version)
                .chain([service.version])
                .chain(self.held_job_version(name))
                .collect();
            versions.into_iter().map(move |version| (name, &service.spec_of(version).assets))
        })
    }

    /// The nodes that others copy assets from: those with a log. Witnesses count only in a cluster with agents, where
    /// all voters may be witnesses and agents keep only the assets that they run.
    pub fn list_asset_holders(&self) -> impl Iterator<Item = (&NodeId, &NodeRecord)> {
        let has_agents = self.nodes.values().any(|record| !record.keeps_log());
        self.log_keepers().filter(move |(_, record)| has_agents || !record.witness)
    }

    /// True if this node fetches the artifacts and keys that its State refers to.
    pub fn holds_assets(&self, node: &NodeId) -> bool {
        self.nodes.get(node).is_some_and(|record| !record.witness)
            || self.list_asset_holders().any(|(holder, _)| holder == node)
    }

    /// The nodes that keep a package even when it is unused. Adding or removing a node changes at most one of them.
    pub fn choose_keepers(&self, package: &Package) -> Vec<&NodeId> {
        let usable = self.list_asset_holders().filter(|(_, node)| !node.leaving && !node.is_lost());
        let mut nodes: Vec<&NodeId> = usable.map(|(id, _)| id).collect();
        nodes.sort_by_cached_key(|node| super::table::hash_of(&(package.digest, node)));
        nodes.truncate(KEEPERS);
        nodes
    }

    /// Every package, and whether this node must hold it. All holders keep the packages in use and the newest ones, so
    /// that neither a failover nor a rollout waits for a copy.
    pub fn assign_packages(&self, node: &NodeId) -> Vec<(Arc<Package>, bool)> {
        let used: BTreeSet<_> =
            self.assets_in_use().filter_map(|(_, assets)| assets.artifact.as_ref()).collect();
        let is_host = self.holds_assets(node);
        let all =
            self.artifacts.iter().rev().map(|((name, number), AssetVersion { content: package, .. })| {
                let is_current =
                    self.artifacts.find_version(name, 0).is_some_and(|(newest, _)| newest == *number)
                        || used.contains(&(name.clone(), package.version.clone()));
                (package.clone(), is_host && (is_current || self.choose_keepers(package).contains(&node)))
            });
        all.collect()
    }
}
