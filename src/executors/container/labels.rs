//! The labels of a run's container, by which a later node process finds the container again.

use std::collections::HashMap;

use quorate_host::ports::RunId;
use quorate_model::effect::StartInstance;
use quorate_model::ids::InstanceId;

use crate::container::networks::name_group_network;
use crate::container::raw_api::escape_query;

pub(super) const OWNER_LABEL: &str = "quorate.owner";
pub(super) const SLOT_LABEL: &str = "quorate.slot";
const TOKEN_LABEL: &str = "quorate.token";
const RESTART_LABEL: &str = "quorate.restart";
/// The keys of the limits in the spec that the engine does not enforce.
pub(super) const UNENFORCED_LABEL: &str = "quorate.unenforced";
/// The slot's OOM kill count before the run started.
pub(super) const MEMORY_KILLS_LABEL: &str = "quorate.memory_kills";
/// The network of the run's group, if the run has joined it.
pub(super) const NETWORK_LABEL: &str = "quorate.network";
/// The `state.dir` of a run that has volumes of its own.
pub(super) const VOLUMES_LABEL: &str = "quorate.volumes";
/// Marks a run whose service has a health check, which takes the place of the image's.
pub(super) const OWN_CHECK_LABEL: &str = "quorate.own_check";
/// Marks a container that only serves to fill a volume.
pub(super) const FILLER_LABEL: &str = "quorate.filler";

/// The query that limits a listing to what this owner has made.
pub(super) fn filter_by_owner(owner: &str) -> String {
    let filters = serde_json::json!({"label": [format!("{OWNER_LABEL}={owner}")]});
    format!("filters={}", escape_query(&filters.to_string()))
}

pub(super) fn run_labels(owner: &str, start: &StartInstance) -> HashMap<String, String> {
    [
        (OWNER_LABEL, owner.to_owned()),
        ("quorate.service", start.id.slot.service.to_string()),
        (SLOT_LABEL, start.id.slot.to_string()),
        ("quorate.instance", start.id.to_string()),
        (TOKEN_LABEL, start.id.token.to_string()),
        (RESTART_LABEL, start.restart.to_string()),
        // These are set even when empty, because a container would otherwise inherit them from its image.
        (NETWORK_LABEL, name_group_network(owner, &start.spec).unwrap_or_default()),
        (
            VOLUMES_LABEL,
            start.spec.own_volumes().next().and(start.spec.state.dir.clone()).unwrap_or_default(),
        ),
        (OWN_CHECK_LABEL, if start.spec.health.check.is_some() { "true" } else { "" }.to_owned()),
        (FILLER_LABEL, String::new()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
    .into()
}

pub(super) fn parse_run_labels(labels: &HashMap<String, String>) -> Option<RunId> {
    let id = InstanceId {
        slot: labels.get(SLOT_LABEL)?.parse().ok()?,
        token: labels.get(TOKEN_LABEL)?.parse().ok()?,
    };
    Some(RunId { instance: id, restart: labels.get(RESTART_LABEL)?.parse().ok()? })
}
