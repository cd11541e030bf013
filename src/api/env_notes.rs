//! Notes about configurations that services take as variables: lines that other tools read differently, and variables
//! that are overridden. No note contains a value.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_host::ports::Caller;
use quorate_model::env_file::Variables;
use quorate_model::ids::AssetName;
use quorate_model::spec::{ConfigUse, ServiceSpec};
use quorate_state::State;
use tokio::time::{Instant, timeout_at};

use crate::ports::NodeApi;

/// How long the notes may wait for the keys of secrets, which may have to come from another node.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_NAMED_VARIABLES: usize = 10;
/// The variables that a node sets for an instance whatever its configurations say, without their `QUORATE_`.
const NODE_VARIABLES: &str = "HOST PORT LOGS_DIR FENCING_TOKEN SERVICE SLOT INSTANCE NODE INSTANCE_DIR STATE_DIR ARTIFACT \
                              ARTIFACT_DIR JOB RUN TRIGGER SCHEDULED_AT ATTEMPT SHARD SHARDS";

type ConfigKey<'a> = (&'a AssetName, u64);

fn list_env_configs(spec: &ServiceSpec) -> impl Iterator<Item = ConfigKey<'_>> {
    let configs = spec.assets.configs.iter().filter(|it| it.path.is_none() && !it.is_inserted);
    configs.map(|it| (&it.name, it.version))
}

pub(super) async fn notes_on_deploy(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Vec<String> {
    collect_notes(node_api, state, specs, None).await
}

/// Returns the notes for the newest version of a configuration, unless services use it only as a file.
pub(super) async fn notes_on_put(node_api: &dyn NodeApi, state: &State, name: &AssetName) -> Vec<String> {
    if state.is_receivers_name(name) {
        return Vec::new();
    }
    let list_users = |is_file: bool| {
        let is_use = |config: &ConfigUse| config.name == *name && config.path.is_some() == is_file;
        let specs = state.services.values().map(|record| &record.spec);
        Vec::from_iter(specs.filter(|spec| spec.assets.configs.iter().any(is_use)).cloned())
    };
    let users = list_users(false);
    let newest = state.configs.find_version(name, 0).map(|(version, _)| (name, version));
    let newest = newest.filter(|_| !users.is_empty() || list_users(true).is_empty());
    // A deploy reads `PROJECT.env` by the rules of Compose, which only clients know.
    let newest = newest.filter(|_| !users.is_empty() || !name.as_str().ends_with(".env"));
    let mut notes = collect_notes(node_api, state, &users, newest).await;
    if users.is_empty() {
        notes.extend(notes_on_password(node_api, state, name).await.unwrap_or_default());
    }
    notes
}

/// Names the variables that a new version of `PROJECT.env` lacks, such as one of `set-var`. No command prints that file.
pub(super) async fn note_on_dropped(
    node_api: &dyn NodeApi,
    before: &State,
    after: &State,
    name: &AssetName,
) -> Option<String> {
    let may_read = Caller::current().is_none_or(|caller| caller.is_admin());
    let project = name.as_str().strip_suffix(".env").filter(|_| may_read && after.is_secret_config(name))?;
    after.current_release(&project.parse().ok()?)?;
    let deadline = Instant::now() + KEY_TIMEOUT;
    let mut files = Vec::new();
    for state in [before, after] {
        let body = state.configs.find_version(name, 0)?.1.content.clone();
        let text = timeout_at(deadline, node_api.assets().open_config(name.clone(), body.clone()))
            .await
            .ok()?
            .ok()?;
        files.push(body.env_syntax.parse(&text).ok()?);
    }
    let dropped =
        Vec::from_iter(files[0].keys().filter(|it| !files[1].contains_key(*it)).map(String::as_str));
    (!dropped.is_empty()).then(|| {
        format!(
            "the new version of {name} lacks {}, which the next deploy will remove; `quorate config rollback {name}` brings the earlier one back",
            dropped.join(", ")
        )
    })
}

async fn notes_on_password(node_api: &dyn NodeApi, state: &State, name: &AssetName) -> Option<Vec<String>> {
    let (version, found) = state.configs.find_version(name, 0)?;
    let opened = node_api.assets().open_config(name.clone(), found.content.clone());
    let text = timeout_at(Instant::now() + KEY_TIMEOUT, opened).await.ok()?.ok()?;
    let variables = found.content.env_syntax.parse(&text).unwrap_or_default();
    let notes = crate::password_notes::list_notes(&String::from_utf8_lossy(&text), &variables);
    Some(notes.iter().map(|note| format!("{name}@{version}: {note}")).collect())
}

async fn collect_notes(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
    also: Option<ConfigKey<'_>>,
) -> Vec<String> {
    let mut files: BTreeMap<ConfigKey<'_>, Variables> = specs
        .iter()
        .flat_map(|spec| list_env_configs(spec))
        .chain(also)
        .map(|key| (key, Variables::new()))
        .collect();
    let mut notes = Vec::new();
    let deadline = Instant::now() + KEY_TIMEOUT;
    for (&(name, version), variables) in &mut files {
        let Some((_, found)) = state.configs.find_version(name, version) else { continue };
        let opened = node_api.assets().open_config(name.clone(), found.content.clone());
        let Ok(Ok(text)) = timeout_at(deadline, opened).await else {
            notes.push(format!(
                "{name}@{version} was not checked, because its key is not available on this node"
            ));
            continue;
        };
        let syntax = &found.content.env_syntax;
        *variables = syntax.parse(&text).unwrap_or_default();
        notes.extend(
            syntax.list_notes(&text).iter().map(|note| format!("{name}@{version} as variables: {note}")),
        );
    }
    notes.extend(specs.iter().flat_map(|spec| describe_overrides(spec, &files)));
    for spec in specs {
        for (key, variables) in list_env_configs(spec).filter_map(|key| files.get_key_value(&key)) {
            for (name, value) in variables {
                let clash = describe_clash_with_node(spec, name, value);
                notes.extend(
                    clash.map(|it| format!("{}: {name} of the configuration {} {it}", spec.name, key.0)),
                );
            }
        }
    }
    notes
}

fn describe_clash_with_node(spec: &ServiceSpec, name: &str, value: &str) -> Option<&'static str> {
    if name.strip_prefix("QUORATE_").is_some_and(|rest| NODE_VARIABLES.split(' ').any(|it| it == rest)) {
        return Some("is overridden wherever the node sets that variable");
    }
    let port = spec.workload.listen_port()?;
    match name {
        _ if spec.workload.environment()?.contains_key(name) => None,
        "PORT" if value != port.to_string() => {
            Some("overrides the service's port, which clients and health checks still use")
        }
        "HOST" => Some("overrides the node's address, which clients and health checks still use"),
        _ => None,
    }
}

/// Values are not compared, because the presence of a note would then confirm a guessed password.
fn describe_overrides(spec: &ServiceSpec, files: &BTreeMap<ConfigKey<'_>, Variables>) -> Vec<String> {
    let configs = list_env_configs(spec).filter_map(|key| Some((key.0.as_str(), files.get(&key)?)));
    let mut sources = BTreeMap::new();
    let mut overridden: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for (source, variables) in configs.chain(spec.workload.environment().map(|it| ("spec.environment", it))) {
        for name in variables.keys() {
            if let Some(earlier) = sources.insert(name, source).filter(|earlier| *earlier != source) {
                overridden.entry((source, earlier)).or_default().push(name);
            }
        }
    }
    let notes = overridden.into_iter().map(|((later, earlier), names)| {
        let (named, others) = names.split_at(names.len().min(MAX_NAMED_VARIABLES));
        let more = if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        format!("{}: {later} overrides {}{more} of the configuration {earlier}", spec.name, named.join(", "))
    });
    notes.collect()
}
