//! Gives the specs that a rollback restores the secrets of today, because the earlier ones may have been revoked.
//!
//! State cannot decrypt a secret. So a file of variables is not merged but listed twice: the earlier version supplies
//! the variables that were removed since, and today's version overrides all others.

use std::collections::BTreeSet;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_model::ids::{AssetName, GroupName, ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ConfigUse, OnChange, ServiceSpec};
use quorate_model::units::WallMs;

use crate::{Rejection, State};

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
        let (Some(project), Some(service)) = (self.find_owning_project(name), self.services.get(name)) else {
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

    /// The project of a service, also if that is a stack from before there were releases.
    pub fn find_owning_project(&self, name: &ServiceName) -> Option<&GroupName> {
        let spec = &self.services.get(name)?.spec;
        self.project_of(name).or(spec.stack_owner().and(spec.group.as_ref()))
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
        let now = self.services.get(&earlier.name).map(|service| &service.spec);
        let referring = self.to_referring_spec(earlier);
        let mut spec = ServiceSpec::clone(&referring);
        // A service keeps its very definition if only values differ, so that its instances keep running.
        if let Some(now) = now {
            let today = self.to_referring_spec(now);
            if referring.read_texts() == today.read_texts()
                && referring.has_inserted_values() == today.has_inserted_values()
                && self.list_wanted_configs(&referring) == self.list_wanted_configs(&today)
            {
                let mut same = spec.clone();
                same.set_texts(now.read_texts());
                same.assets.configs.clone_from(&now.assets.configs);
                if same.has_same_instance_spec(now) {
                    return Arc::new(same);
                }
            }
        }
        let members =
            self.services.values().filter(|it| !it.deleting && it.spec.group.as_ref() == Some(project));
        let members = Vec::from_iter(members.map(|service| self.to_referring_spec(&service.spec)));
        let secrets = ProjectSecrets {
            state: self,
            deployed: members.iter().flat_map(|member| list_top_layers(&member.assets.configs)).collect(),
            own: members
                .iter()
                .find(|member| member.name == earlier.name)
                .map_or(&[], |it| &it.assets.configs),
            env_copy: format!("{project}-env"),
            since,
        };
        let configs = &referring.assets.configs;
        let layers = Vec::from_iter((0..configs.len()).flat_map(|at| secrets.renew(configs, at)));
        let is_repeated = |at: usize| layers[at].path.is_none() && layers[at + 1..].contains(&layers[at]);
        spec.assets.configs =
            (0..layers.len()).filter(|at| !is_repeated(*at)).map(|at| layers[at].clone()).collect();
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

    /// True if this release is a rollback that has brought the earlier values back, as all did before level 16.
    pub fn reverts_secrets(&self, project: &GroupName, number: u64) -> bool {
        self.find_release(project, number).is_some_and(|release| release.restores.is_some())
            && (self.level < FeatureLevel::V0_14
                || self.value_rollbacks.contains_key(&(project.clone(), number)))
    }

    /// The configurations of a spec without the values of its references, without the versions of its secrets, and
    /// without what a rollback has added. A secret file is known by its path.
    fn list_wanted_configs(&self, spec: &ServiceSpec) -> Vec<WantedConfig> {
        let describe = |config: &ConfigUse| match &config.path {
            _ if config.is_inserted => None,
            _ if !self.is_kept_by_rollback(config) => Some(WantedConfig::Exact(config.clone())),
            Some(path) => Some(WantedConfig::SecretFile(path.clone())),
            None => {
                (config.on_change != OnChange::Nothing).then(|| WantedConfig::Variables(config.name.clone()))
            }
        };
        spec.assets.configs.iter().filter_map(describe).collect()
    }
}

/// True if a later version of the same file of variables follows. That one need not have the higher number.
fn is_overridden(configs: &[ConfigUse], at: usize) -> bool {
    let config = &configs[at];
    let is_same_use = |other: &ConfigUse| {
        other.path.is_none() && other.name == config.name && other.is_inserted == config.is_inserted
    };
    config.path.is_none() && configs[at + 1..].iter().any(is_same_use)
}

fn list_top_layers(configs: &[ConfigUse]) -> impl Iterator<Item = &ConfigUse> {
    let top =
        configs.iter().enumerate().filter(|(at, config)| config.is_stored() && !is_overridden(configs, *at));
    top.map(|(_, config)| config)
}

#[derive(PartialEq, Eq)]
enum WantedConfig {
    Exact(ConfigUse),
    SecretFile(String),
    Variables(AssetName),
}

struct ProjectSecrets<'a> {
    state: &'a State,
    deployed: Vec<&'a ConfigUse>,
    /// The configurations that the service itself has today.
    own: &'a [ConfigUse],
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
        let is_secret = |config: &ConfigUse| self.state.is_kept_by_rollback(config);
        // The secret of a file may have another name today.
        let same_file =
            self.own.iter().find(|own| own.path.is_some() && own.path == config.path && is_secret(own));
        if let Some(own) = same_file.filter(|_| is_secret(config)) {
            return vec![ConfigUse { name: own.name.clone(), version: own.version, ..config.clone() }];
        }
        let today = self
            .find_todays_version(&config.name)
            .filter(|_| !is_overridden(configs, at) && is_secret(config));
        let Some(version) = today else { return vec![config.clone()] };
        let renewed = ConfigUse { version, ..config.clone() };
        let is_deployed = self.deployed.iter().any(|used| used.name == config.name);
        // After a rollback, the service may have this secret only for the variables that later ones lack.
        let find_rank = |layer: &ConfigUse| self.own.iter().rposition(|own| own.name == layer.name);
        let is_covered = find_rank(config).is_some_and(|rank| {
            self.own[rank + 1..]
                .iter()
                .any(|later| later.on_change == OnChange::Nothing && later.path.is_none())
        });
        if config.path.is_some() || (version == config.version && is_deployed && !is_covered) {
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
        let is_whole_file = is_deployed && !config.is_inserted && !is_covered;
        let others = self.deployed.iter().filter(|used| {
            self.has_project_variables(config)
                && self.has_project_variables(used)
                && used.name != config.name
                && !is_whole_file
        });
        let others = BTreeSet::from_iter(others.map(|used| &used.name)).into_iter().filter_map(|name| {
            let (version, stored) = self.state.configs.find_version(name, self.find_todays_version(name)?)?;
            let is_own =
                config.is_inserted && self.own.iter().any(|own| own.is_inserted && own.name == *name);
            (is_own || stored.at > self.since).then(|| fix(name, version))
        });
        // A secret that nothing uses any more is older than the others. Of those in use, the service's own come last,
        // in the order in which they give today's values.
        let mut todays = Vec::from_iter(others);
        todays.insert(if is_deployed { todays.len() } else { 0 }, renewed);
        todays.sort_by_key(find_rank);
        layers.extend(todays);
        layers
    }
}
