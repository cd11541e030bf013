//! Says which variables and secrets a rollback keeps, and which it brings back. No note contains a value.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate_model::asset::ConfigBody;
use quorate_model::ids::{ServiceName, Version};
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ConfigUse, ServiceSpec};
use quorate_state::command::Command;
use quorate_state::{RollbackKind, RollbackValues, State};
use tokio::time::{Instant, timeout_at};

use crate::ports::NodeApi;
use crate::rollouts::{choose_values, plan_project_rollback, without_data};

/// How long the notes may wait for the keys of secrets, which may have to come from another node.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAMES: usize = 10;

type SpecsByName = BTreeMap<ServiceName, Arc<ServiceSpec>>;

/// The specs that a rollback changes, and its target as `--to` names it. A release that is given up has no choice.
fn list_restored(
    state: &State,
    command: &Command,
    values: RollbackValues,
) -> Option<(SpecsByName, Option<u64>)> {
    if let Some((_, rollback)) = plan_project_rollback(state, command, values) {
        let RollbackKind::Restore(number) = rollback.kind else { return None };
        return Some((
            rollback.members.into_iter().map(|(name, it)| (name, it.spec)).collect(),
            Some(number),
        ));
    }
    let (Command::RollBack { service, to } | Command::RollBackWithValues { service, to }) = command else {
        return None;
    };
    // Without releases, a stack takes back the services that its last deploy replaced.
    if let Some(stack) = state.stacks.get(service).filter(|_| to.is_none()) {
        let restore = |(name, version): &(ServiceName, Version)| {
            Some((name.clone(), state.spec_for_asked_rollback(name, Some(*version), values).ok()?))
        };
        return Some((stack.replaced.iter().filter_map(restore).collect(), None));
    }
    state.find_owning_project(service)?;
    let spec = state.spec_for_asked_rollback(service, *to, values).ok()?;
    let versions = &state.services.get(service)?.versions;
    let restored = versions.iter().find(|known| known.spec.assets == spec.assets).map(|known| known.version);
    Some(([(service.clone(), spec)].into(), to.or(restored).map(|version| version.0)))
}

struct SecretReader<'a> {
    node_api: &'a dyn NodeApi,
    state: &'a State,
    deadline: Instant,
}

impl SecretReader<'_> {
    async fn open(&self, config: &ConfigUse, body: &Arc<ConfigBody>) -> Option<Vec<u8>> {
        let opened = self.node_api.assets().open_config(config.name.clone(), body.clone());
        timeout_at(self.deadline, opened).await.ok()?.ok()
    }

    /// The secret variables of a service by their names. A file counts as one value, and so does what cannot be read.
    async fn read(&self, spec: &Arc<ServiceSpec>) -> BTreeMap<String, Vec<u8>> {
        let spec = self.state.to_referring_spec(spec);
        let mut secrets = BTreeMap::new();
        for config in spec.assets.stored_configs().filter(|it| self.state.is_kept_by_rollback(it)) {
            let Some((_, found)) = self.state.configs.find_version(&config.name, config.version) else {
                continue;
            };
            let text = self.open(config, &found.content).await;
            let variables = text.as_ref().filter(|_| config.path.is_none());
            if let Some(variables) = variables.and_then(|text| found.content.env_syntax.parse(text).ok()) {
                secrets.extend(variables.into_iter().map(|(name, value)| (name, value.into_bytes())));
            } else {
                let what = config
                    .path
                    .as_ref()
                    .map_or(format!("the secret {}", config.name), |path| format!("the file {path}"));
                secrets.insert(what, text.unwrap_or_else(|| found.content.bytes.clone()));
            }
        }
        secrets
    }
}

fn join_names(names: &BTreeSet<String>) -> String {
    let named = Vec::from_iter(names.iter().take(MAX_NAMES).map(String::as_str)).join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

pub(super) async fn note_on_values(node_api: &dyn NodeApi, state: &State, command: &Command) -> Vec<String> {
    let command = &*without_data(command);
    let Some((earlier, target)) = list_restored(state, command, RollbackValues::Earlier) else {
        return Vec::new();
    };
    let (chosen, _) = list_restored(state, command, choose_values(command)).unwrap_or_default();
    let reader = SecretReader { node_api, state, deadline: Instant::now() + KEY_TIMEOUT };
    let mut kept = BTreeSet::new();
    let mut returning = BTreeSet::new();
    let mut present = BTreeMap::new();
    let project = earlier.values().find_map(|spec| spec.group.as_ref());
    for service in state.services.values().filter(|service| service.spec.group.as_ref() == project) {
        present.extend(reader.read(&service.spec).await);
    }
    for (name, spec) in &earlier {
        let now = state.services.get(name).map(|service| &service.spec);
        let Some(next) = chosen.get(name).or(now) else { continue };
        let own = reader.read(now.unwrap_or(next)).await;
        let next = reader.read(next).await;
        for (key, value) in reader.read(spec).await {
            let today = now.and(own.get(&key)).or(present.get(&key));
            if next.get(&key) != Some(&value) {
                kept.insert(key);
            } else if today != Some(&value) {
                returning.insert(key);
            }
        }
    }
    let mut notes = Vec::new();
    if !kept.is_empty() {
        let to = target.map(|number| format!(" --to {number}")).unwrap_or_default();
        let is_same =
            chosen.values().all(|spec| state.services.get(&spec.name).is_some_and(|it| it.spec == *spec));
        let outcome = if is_same { "only values differ, and a rollback keeps" } else { "the rollback keeps" };
        notes.push(format!(
            "{outcome} today's value of {}; to bring the earlier values back, roll back with{to} --with-values",
            join_names(&kept)
        ));
    }
    if !returning.is_empty() {
        let advice = if state.level < FeatureLevel::V0_14 {
            "; after `quorate version --finish-upgrade`, a rollback keeps today's secrets"
        } else {
            ""
        };
        notes.push(format!(
            "the rollback brings back the earlier value of {}{advice}",
            join_names(&returning)
        ));
    }
    notes.extend(chosen.values().filter_map(|spec| note_on_unknown_origins(state, spec)));
    notes
}

fn note_on_unknown_origins(state: &State, earlier: &ServiceSpec) -> Option<String> {
    let now = &state.services.get(&earlier.name).filter(|_| state.has_unknown_origins(earlier))?.spec;
    let paths = BTreeSet::from_iter(earlier.read_texts().list_changed_paths(&now.read_texts()));
    (!paths.is_empty()).then(|| {
        format!(
            "that version of {} is from before release 0.14, and nothing shows which of its texts came from variables; \
             the rollback brings back {} as written then, with any earlier password",
            earlier.name,
            join_names(&paths)
        )
    })
}
