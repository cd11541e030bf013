//! Gives the specs that a rollback restores the secrets of today, because the earlier ones may have been revoked.
//!
//! State cannot decrypt a secret. So a file of variables is not merged but listed twice: the earlier version supplies
//! the variables that were removed since, and today's version overrides all others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{AssetName, GroupName, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ConfigUse, OnChange, ServiceSpec};
use quorate_model::units::WallMs;

use crate::{Rejection, Release, State};

/// Which secrets a rollback runs with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RollbackValues {
    Today,
    Earlier,
}

impl State {
    /// Like [`Self::spec_for_rollback`], for a rollback that an operator asks for.
    pub fn spec_for_asked_rollback(
        &self,
        name: &ServiceName,
        to: Option<Version>,
        values: RollbackValues,
    ) -> Result<Arc<ServiceSpec>, Rejection> {
        let earlier = self.spec_for_rollback(name, to)?;
        let (Some(project), Some(service)) = (self.project_of(name), self.services.get(name)) else {
            return Ok(earlier);
        };
        // An unfinished rollout returns to exactly what ran before it.
        let is_given_up = self
            .last_good_version(name)
            .is_some_and(|good| good != service.version && to.is_none_or(|to| to == good));
        if is_given_up || values == RollbackValues::Earlier {
            return Ok(earlier);
        }
        let deployed = service.versions.iter().rfind(|known| known.spec.assets == earlier.assets);
        Ok(self.keep_secrets(project, &earlier, deployed.map_or(WallMs(0), |known| known.at)))
    }

    /// `earlier` with the secrets that the project runs with now. `since` is when `earlier` was deployed.
    pub(crate) fn keep_secrets(
        &self,
        project: &GroupName,
        earlier: &Arc<ServiceSpec>,
        since: WallMs,
    ) -> Arc<ServiceSpec> {
        if self.level < FeatureLevel::V0_14 {
            return earlier.clone();
        }
        let mut spec = ServiceSpec::clone(earlier);
        if let Some(now) = self.services.get(&earlier.name).map(|service| &service.spec) {
            spec.assets.configs.clone_from(&now.assets.configs);
            if spec.has_same_instance_spec(now)
                && self.list_wanted_configs(earlier) == self.list_wanted_configs(now)
            {
                return Arc::new(spec);
            }
        }
        let members =
            self.services.values().filter(|it| !it.deleting && it.spec.group.as_ref() == Some(project));
        let deployed = Vec::from_iter(members.flat_map(|service| service.spec.assets.stored_configs()));
        let secrets = ProjectSecrets { state: self, deployed, env_copy: format!("{project}-env"), since };
        let configs = &earlier.assets.configs;
        spec.assets.configs = (0..configs.len()).flat_map(|at| secrets.renew(configs, at)).collect();
        Arc::new(spec)
    }

    /// True if any version is sealed, which makes all versions of the configuration secret.
    pub fn is_secret_config(&self, name: &AssetName) -> bool {
        self.configs.versions_of(name).any(|(_, it)| it.content.sealed_by.is_some())
    }

    /// A mounted folder is always encrypted, but it holds the code and the pages that a rollback is meant to bring back.
    pub fn is_kept_by_rollback(&self, config: &ConfigUse) -> bool {
        config.is_stored() && !config.is_folder && self.is_secret_config(&config.name)
    }

    /// True if `later` runs with an older version of a secret than `earlier` did.
    pub fn reverts_secrets(&self, earlier: &Release, later: &Release) -> bool {
        let list_versions = |release: &Release| {
            let mut versions = BTreeMap::new();
            let used = release.members.values().flat_map(|member| &member.spec.assets.configs);
            for config in used.filter(|config| self.is_kept_by_rollback(config)) {
                let newest = versions.entry(config.name.clone()).or_insert(config.version);
                *newest = config.version.max(*newest);
            }
            versions
        };
        let before = list_versions(earlier);
        list_versions(later)
            .iter()
            .any(|(name, version)| before.get(name).is_some_and(|known| version < known))
    }

    /// The configurations of a spec without the versions of its secrets, and without what a rollback has added.
    fn list_wanted_configs(&self, spec: &ServiceSpec) -> Vec<ConfigUse> {
        let mut wanted = Vec::new();
        for config in &spec.assets.configs {
            if !self.is_kept_by_rollback(config) {
                wanted.push(config.clone());
            } else if config.path.is_some() || config.on_change != OnChange::Nothing {
                wanted.push(ConfigUse { version: 0, ..config.clone() });
            }
        }
        wanted
    }
}

struct ProjectSecrets<'a> {
    state: &'a State,
    deployed: Vec<&'a ConfigUse>,
    /// The name under which a deploy stores `.env` for `env_file`.
    env_copy: String,
    since: WallMs,
}

impl ProjectSecrets<'_> {
    /// The newest stored version may be that of a failed release, so it counts only if none is deployed.
    fn find_todays_version(&self, name: &AssetName) -> Option<u64> {
        let versions = self.deployed.iter().filter(|used| used.name == *name).map(|used| used.version);
        versions.max().or_else(|| Some(self.state.configs.find_version(name, 0)?.0))
    }

    /// True if this secret holds variables of the project's `.env`.
    fn has_project_variables(&self, config: &ConfigUse) -> bool {
        config.is_inserted || (config.path.is_none() && config.name.as_str() == self.env_copy)
    }

    /// The configurations that take the place of one of an earlier spec.
    fn renew(&self, configs: &[ConfigUse], at: usize) -> Vec<ConfigUse> {
        let config = &configs[at];
        let is_same_use =
            |other: &ConfigUse| other.name == config.name && other.is_inserted == config.is_inserted;
        let is_overridden = config.path.is_none()
            && configs[at + 1..].iter().any(|other| other.path.is_none() && is_same_use(other));
        let today = self
            .find_todays_version(&config.name)
            .filter(|_| !is_overridden && self.state.is_kept_by_rollback(config));
        let Some(version) = today else { return vec![config.clone()] };
        let renewed = ConfigUse { version, ..config.clone() };
        let is_deployed = self.deployed.iter().any(|used| used.name == config.name);
        if config.path.is_some() || (version == config.version && is_deployed) {
            return vec![renewed];
        }
        let fix = |name: &AssetName, version: u64| ConfigUse {
            name: name.clone(),
            version,
            on_change: OnChange::Nothing,
            ..config.clone()
        };
        let mut layers =
            Vec::from_iter((version != config.version).then(|| fix(&config.name, config.version)));
        // A variable may have moved to another service, or between `env_file` and a reference.
        let is_whole_file = is_deployed && !config.is_inserted;
        let others = self.deployed.iter().filter(|used| {
            self.has_project_variables(config)
                && self.has_project_variables(used)
                && used.name != config.name
                && !is_whole_file
        });
        let others = BTreeSet::from_iter(others.map(|used| &used.name)).into_iter().filter_map(|name| {
            let (version, stored) = self.state.configs.find_version(name, self.find_todays_version(name)?)?;
            (stored.at > self.since).then(|| fix(name, version))
        });
        // A secret that nothing uses any more is older than the others.
        if is_deployed {
            layers.extend(others.chain([renewed]));
        } else {
            layers.extend([renewed].into_iter().chain(others));
        }
        layers
    }
}
