//! Decides whether a deploy is a project's release, and lets callers that know nothing of turns wait for a step.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{AssetName, GroupName, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_proto::DeployServiceRequest;
use quorate_proto::error::ApiError;
use quorate_state::command::{ExistingData, ReleaseOrder};
use quorate_state::{Reply, State};
use tokio::time::Instant;

use crate::ports::NodeApi;

/// How long a request that names no project waits for the step of an earlier release.
pub(super) const STEP_PATIENCE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What the deploy of a file asks for, beside its specs.
#[derive(Default)]
pub(super) struct DeployTerms {
    pub pull: bool,
    pub data: Option<ExistingData>,
    pub(super) project: Option<GroupName>,
    pub(super) commit: Option<String>,
    rehearsed_in: Option<GroupName>,
    pruned: BTreeSet<ServiceName>,
    replaces: Option<u64>,
    config_versions: BTreeMap<AssetName, u64>,
}

fn parse_config_version(text: &str) -> Result<(AssetName, u64), ApiError> {
    let parsed = text.rsplit_once('@').and_then(|(name, number)| name.parse().ok().zip(number.parse().ok()));
    parsed.ok_or_else(|| {
        ApiError::usage(format!("{text:?} is not a version of a configuration"), "write NAME@VERSION")
    })
}

fn find_image(spec: &ServiceSpec) -> Option<&str> {
    if let Workload::Container(container) = &spec.workload { Some(&container.image) } else { None }
}

impl DeployTerms {
    pub(super) fn parse(request: &DeployServiceRequest) -> Result<Self, ApiError> {
        Ok(Self {
            pull: request.pull,
            data: crate::data::parse_existing_data(request)?,
            project: (!request.project.is_empty()).then(|| request.project.parse()).transpose()?,
            commit: (!request.commit.is_empty()).then(|| request.commit.clone()),
            rehearsed_in: (!request.rehearsed_in.is_empty())
                .then(|| request.rehearsed_in.parse())
                .transpose()?,
            pruned: request.prune.iter().map(|name| name.parse()).collect::<Result<_, _>>()?,
            replaces: (request.replaces > 0).then_some(request.replaces),
            config_versions: request
                .config_versions
                .iter()
                .map(|text| parse_config_version(text))
                .collect::<Result<_, _>>()?,
        })
    }

    /// Fills in the versions that the caller has stored, because the newest may be those of a simultaneous deploy. Unlike
    /// a version in the file, these let the service follow later ones.
    pub(super) fn choose_config_versions(&self, spec: &mut ServiceSpec) {
        for config in spec.assets.configs.iter_mut().filter(|it| it.is_stored() && it.version == 0) {
            config.version = self.config_versions.get(&config.name).copied().unwrap_or(0);
        }
    }

    /// Gives each service the image that the same tag stood for in the rehearsal.
    pub(super) fn take_rehearsed_images(
        &self,
        state: &State,
        mut specs: Vec<Arc<ServiceSpec>>,
    ) -> Vec<Arc<ServiceSpec>> {
        let of_clone = self.rehearsed_in.iter().flat_map(|clone| state.releases_of(clone));
        // The newest release of the clone is the way back that the rehearsal has tried.
        let rehearsed = of_clone.map(|(_, release)| release).find(|release| release.restores.is_none());
        for member in rehearsed.iter().flat_map(|release| release.members.values()) {
            let Some(image) = find_image(&member.spec).filter(|_| member.spec.image_pin.is_some()) else {
                continue;
            };
            let is_same = |spec: &ServiceSpec| {
                member.spec.origin.clone_of == spec.group && find_image(spec) == Some(image)
            };
            for spec in specs.iter_mut().filter(|spec| is_same(spec)) {
                // A service that keeps the image which it has is not restarted for a sibling's newer one.
                if state.services.get(&spec.name).is_none_or(|old| old.spec.image_pin != spec.image_pin) {
                    Arc::make_mut(spec).image_pin.clone_from(&member.spec.image_pin);
                }
            }
        }
        specs
    }

    pub(super) fn check_project(&self, specs: &[Arc<ServiceSpec>]) -> Result<(), ApiError> {
        match self.project.as_ref().zip(specs.iter().find(|spec| spec.group != self.project)) {
            Some((project, other)) => Err(ApiError::usage(
                format!("{} is not in the project {project}", other.name),
                format!("write group: {project} in its file, or name no project"),
            )),
            None => Ok(()),
        }
    }

    fn find_project<'a>(&self, state: &State, specs: &'a [Arc<ServiceSpec>]) -> Option<&'a GroupName> {
        let group = ServiceSpec::find_shared_project(specs)?;
        let is_release = self.project.is_some()
            || specs.iter().any(|spec| spec.stack.is_some())
            || (specs.len() > 1 && state.releases_of(group).next().is_some());
        (is_release && state.level >= FeatureLevel::V0_13).then_some(group)
    }

    /// The order for a plan, or `None` if the deploy is no release. A plan needs no turn, and its digest must not
    /// depend on the commit.
    pub(super) fn plan_order(&self, state: &State, specs: &[Arc<ServiceSpec>]) -> Option<ReleaseOrder> {
        let project = self.find_project(state, specs)?;
        Some(ReleaseOrder {
            data: self.data.clone(),
            pruned: self.pruned.clone(),
            replaces: state.candidates.get(project).map(|candidate| candidate.number),
            ..ReleaseOrder::new(project.clone())
        })
    }

    pub(super) fn build_order(&self, state: &State, specs: &[Arc<ServiceSpec>]) -> Option<ReleaseOrder> {
        let planned = self.plan_order(state, specs)?;
        let replaces = if self.project.is_some() { self.replaces } else { planned.replaces };
        Some(ReleaseOrder { commit: self.commit.clone(), replaces, ..planned })
    }

    /// The project for whose steps the node waits. A caller that names the project waits by itself.
    fn find_awaited_project<'a>(
        &self,
        state: &State,
        specs: &'a [Arc<ServiceSpec>],
    ) -> Option<&'a GroupName> {
        self.find_project(state, specs).filter(|_| self.project.is_none())
    }

    /// Returns true if it has waited, so that `state` is outdated.
    pub(super) async fn await_step(
        &self,
        node_api: &dyn NodeApi,
        state: &State,
        specs: &[Arc<ServiceSpec>],
        until: Instant,
    ) -> bool {
        let Some(project) = self.find_awaited_project(state, specs) else { return false };
        if specs.iter().all(|spec| state.services.get(&spec.name).is_some_and(|old| old.spec == *spec)) {
            return false;
        }
        let mut has_waited = false;
        while Instant::now() < until && node_api.applied_state().find_running_step(project).is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
            has_waited = true;
        }
        has_waited
    }

    /// True if a step or another release began while the deploy of a caller that takes no turns was on its way.
    pub(super) fn is_overtaken(&self, before: &State, after: &State, specs: &[Arc<ServiceSpec>]) -> bool {
        self.find_awaited_project(before, specs).is_some_and(|project| {
            let newest = |state: &State| state.releases_of(project).next().map(|(number, _)| number);
            newest(before) != newest(after)
                || before.find_running_step(project) != after.find_running_step(project)
        })
    }
}

/// Reads the number of a new release from the last reply to a deploy or a rollback.
pub(super) fn find_release_number(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Each(replies) => find_release_number(replies.last()?),
        Reply::Numbered(number) => Some(*number),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::spec::{SpecDefaults, parse_service};
    use quorate_state::CandidateRelease;

    use super::*;

    #[test]
    fn a_named_project_takes_turns_once_the_cluster_has_releases_but_its_plan_does_not() {
        let text = "name: web\ngroup: shop\nspec: {command: [a]}";
        let specs = [Arc::new(parse_service(text, &SpecDefaults::default()).unwrap())];
        let terms = DeployTerms {
            project: "shop".parse().ok(),
            commit: Some("abc".to_owned()),
            ..DeployTerms::default()
        };
        let mut state = State { level: FeatureLevel::V0_12, ..State::default() };
        assert_eq!(terms.build_order(&state, &specs), None);
        state.level = FeatureLevel::V0_13;
        assert_eq!(DeployTerms::default().build_order(&state, &specs), None);
        state
            .candidates
            .insert("shop".parse().unwrap(), CandidateRelease { number: 4, ..CandidateRelease::default() });
        let order = terms.build_order(&state, &specs).unwrap();
        assert_eq!((order.replaces, order.commit.as_deref()), (None, Some("abc")));
        let planned = terms.plan_order(&state, &specs).unwrap();
        assert_eq!((planned.replaces, planned.commit), (Some(4), None));
    }

    #[test]
    fn a_deploy_gets_the_versions_that_it_stored_unless_its_file_names_others() {
        let parse = |versions: &[&str]| {
            let config_versions = versions.iter().map(ToString::to_string).collect();
            DeployTerms::parse(&DeployServiceRequest { config_versions, ..Default::default() })
        };
        let text = "name: web\nspec: {command: [a]}\nconfigs: [own, other, {name: fixed, version: 1}]";
        let mut spec = parse_service(text, &SpecDefaults::default()).unwrap();
        parse(&["own@3", "fixed@2"]).unwrap().choose_config_versions(&mut spec);
        assert_eq!(Vec::from_iter(spec.assets.configs.iter().map(|it| it.version)), [3, 0, 1]);
        assert!(parse(&["own"]).is_err() && parse(&["own@new"]).is_err());
    }
}
