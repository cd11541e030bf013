//! Queries about the versions of containers that releases before 0.14 stored with the values of their variables.
//!
//! State can neither translate a project's files nor encrypt, so a node does that and proposes the result. A version
//! that runs keeps its plain texts, because a changed spec would replace its instances. Its form waits in State.

use std::sync::Arc;

use quorate_model::ids::{AssetName, ServiceName};
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;

use crate::table::hash_of;
use crate::{ReferringForm, State};

/// The secret for the earlier contents of another one. It has a name of its own, so that the newest version of the
/// other stays today's.
pub fn name_earlier_secret(stem: &str) -> Option<AssetName> {
    let shortened = || format!("{stem:.38}-{:016x}.earlier", hash_of(&stem)).parse().ok();
    format!("{stem}.earlier").parse().ok().or_else(shortened)
}

impl State {
    /// The key of a spec in `plain_texts`.
    pub fn key_plain_texts(spec: &ServiceSpec) -> (ServiceName, u64) {
        let contents = Vec::from_iter(spec.assets.configs.iter().filter_map(|config| config.text.as_ref()));
        (spec.name.clone(), hash_of(&(spec.read_texts(), contents)))
    }

    fn list_forms(&self, spec: &ServiceSpec) -> Option<&Vec<ReferringForm<u64>>> {
        if self.plain_texts.is_empty() || spec.has_inserted_values() {
            return None;
        }
        self.plain_texts.get(&Self::key_plain_texts(spec))
    }

    pub(crate) fn find_referring_form(&self, spec: &ServiceSpec) -> Option<&ReferringForm<u64>> {
        let is_stored = |form: &ReferringForm<u64>| {
            form.secrets
                .iter()
                .all(|secret| self.configs.find_version(&secret.name, secret.content).is_some())
        };
        let forms = self.list_forms(spec)?.iter().filter(|form| form.fits(spec) && is_stored(form));
        forms.max_by_key(|form| form.sources.len())
    }

    /// The spec with references in place of its plain values, as far as those are known.
    pub fn to_referring_spec(&self, spec: &Arc<ServiceSpec>) -> Arc<ServiceSpec> {
        self.find_referring_form(spec).map_or_else(|| spec.clone(), |form| Arc::new(form.apply_to(spec)))
    }

    /// True if the spec has texts from before level 16 that are not known to be free of values.
    pub fn may_have_plain_values(&self, spec: &ServiceSpec) -> bool {
        self.list_forms(spec).is_some()
    }

    /// True if the spec is known to have the values of variables as plain text.
    pub fn has_plain_values(&self, spec: &ServiceSpec) -> bool {
        self.find_referring_form(spec).is_some()
    }

    /// True if nothing has shown yet which texts of the spec came from variables.
    pub fn has_unknown_origins(&self, spec: &ServiceSpec) -> bool {
        self.may_have_plain_values(spec) && !self.has_plain_values(spec)
    }

    /// Every remembered spec of a service, with the time of its deploy, oldest first.
    pub fn list_remembered_specs(&self, name: &ServiceName) -> Vec<(WallMs, &Arc<ServiceSpec>)> {
        let versions = self.services.get(name).into_iter().flat_map(|service| service.versions.iter().rev());
        let released = self.releases.values().filter_map(|it| Some((it.at, &it.members.get(name)?.spec)));
        let mut specs = Vec::from_iter(versions.map(|known| (known.at, &known.spec)).chain(released));
        specs.sort_by_key(|(at, _)| *at);
        specs
    }

    /// The specs of a service that run, or that a failure would return to.
    pub(crate) fn list_specs_in_use(&self, name: &ServiceName) -> Vec<&Arc<ServiceSpec>> {
        let ways_back = self.candidates.values().filter_map(|it| Some(&it.earlier.get(name)?.spec));
        let mut specs = Vec::from_iter(ways_back);
        if let Some(service) = self.services.get(name) {
            let claims = self.claims_of(name).filter(|(_, claim)| claim.stop.is_none());
            let good = self.running_rollout(name).and_then(|_| self.last_good_version(name));
            let versions =
                claims.map(|(_, claim)| claim.version).chain(good).chain(self.held_job_version(name));
            specs.extend(versions.map(|version| service.spec_of(version)).chain([&service.spec]));
        }
        specs
    }
}
