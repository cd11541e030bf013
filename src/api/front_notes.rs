//! Notes on what the HTTPS fronts cannot do for a deploy, as far as that depends on their secrets and their processes.

use std::sync::Arc;
use std::time::Duration;

use quorate_host::certificate_validity::covers_name;
use quorate_model::routes::{choose_sample_name, list_wildcards};
use quorate_model::spec::ServiceSpec;
use quorate_state::State;
use tokio::time::timeout;

use crate::ports::NodeApi;

/// The key of a secret may have to come from another node.
const KEY_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn notes_on_deploy(
    node_api: &dyn NodeApi,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Vec<String> {
    let specs = Vec::from_iter(specs.iter().map(Arc::as_ref));
    if specs.iter().all(|spec| !spec.serves_visitors() && spec.describe_front_of_0_13().is_none()) {
        return Vec::new();
    }
    let mut notes = Vec::new();
    for front in node_api.list_old_fronts(state) {
        for spec in &specs {
            let has_proxies =
                spec.name == front && spec.front.as_ref().is_some_and(|it| !it.trusted_proxies.is_empty());
            let effect = if has_proxies {
                Some("ignores front.trusted_proxies")
            } else {
                spec.describe_front_of_0_13()
            };
            notes.extend(effect.map(|effect| {
                format!("{}: {front} still runs release 0.13, and {effect} until you run `quorate restart {front}`", spec.name)
            }));
        }
    }
    let is_deployed = |spec: &ServiceSpec| specs.iter().any(|new| new.name == spec.name);
    let all = state.list_specs_after(&specs);
    for front in all.iter().filter(|front| front.serves_visitors()) {
        let mut wildcards = Vec::new();
        for spec in all.iter().filter(|spec| is_deployed(front) || is_deployed(spec)) {
            wildcards.extend(list_wildcards(&spec.labels).into_iter().map(|host| (&spec.name, host)));
        }
        if wildcards.is_empty() {
            continue;
        }
        let Ok(Some(bundles)) = timeout(KEY_TIMEOUT, open_certificates(node_api, state, front)).await else {
            continue;
        };
        wildcards.retain(|(_, host)| !bundles.iter().any(|pem| covers_name(pem, &choose_sample_name(host))));
        notes.extend(wildcards.into_iter().map(|(name, host)| {
            format!(
                "{name}: visitors cannot connect to {host}, because {} has no certificate for it and cannot order one \
                 for a wildcard; store your own as a secret, and deploy `quorate recipe caddy --certificate SECRET`",
                front.name
            )
        }));
    }
    notes
}

/// `None` if one of them cannot be read now, so that it may cover any name.
async fn open_certificates(
    node_api: &dyn NodeApi,
    state: &State,
    front: &ServiceSpec,
) -> Option<Vec<Vec<u8>>> {
    let mut bundles = Vec::new();
    for name in &front.front.as_ref()?.certificates {
        let (_, newest) = state.configs.find_version(name, 0)?;
        bundles.push(node_api.assets().open_config(name.clone(), newest.content.clone()).await.ok()?);
    }
    Some(bundles)
}
