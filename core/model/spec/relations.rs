//! The keys that relate a service to other services and to the set of nodes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::field_values::{MAX_REPLICAS, find_entry, is_default};
use crate::document::{Field, Fields, KeyDoc, YamlMapBuilder, key, yaml_choice, yaml_text};
use crate::ids::ServiceName;

pub(super) const EVERY_NODE: &str = "every_node";
/// The most names in one list.
const MAX_RELATED: usize = 16;
/// The proxy of a large Compose project waits for most of its services.
const MAX_AFTER: usize = 64;

/// How a service relates to others. Relations belong to the service and not to a version, so a rollback keeps them and
/// cannot bring back a cycle.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Relations {
    /// No instance is placed until these services are ready.
    #[serde(skip_serializing_if = "is_default")]
    pub after: Vec<ServiceName>,
    /// Like `after`; in addition, the instances stop before these services stop, and when one of them is lost.
    #[serde(skip_serializing_if = "is_default")]
    pub needs: Vec<ServiceName>,
    /// The instances run only on nodes that run this service.
    #[serde(skip_serializing_if = "is_default")]
    pub with: Option<ServiceName>,
    /// The instances share no node with these services.
    #[serde(skip_serializing_if = "is_default")]
    pub apart: Vec<ServiceName>,
    /// True if each suitable node runs one instance, whatever the replica count is.
    #[serde(skip_serializing_if = "is_default")]
    pub every_node: bool,
    /// True if instances move to better nodes without an operator's request.
    #[serde(skip_serializing_if = "is_default")]
    pub auto_rebalance: bool,
    /// When a step starts, relative to the keeper of the volumes that it mounts.
    #[serde(skip_serializing_if = "is_default")]
    pub starts: KeeperOrder,
}

/// When a service that mounts the volumes of a keeper starts. In each case it stops before the keeper.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum KeeperOrder {
    /// Once the keeper is healthy.
    #[default]
    After,
    /// Once the keeper's data are on the node.
    Beside,
    /// Once the keeper's data are on the node. The keeper starts when the step has finished.
    Before,
}

const KEEPER_ORDERS: [(&str, KeeperOrder); 3] = [
    ("after_keeper", KeeperOrder::After),
    ("with_keeper", KeeperOrder::Beside),
    ("before_keeper", KeeperOrder::Before),
];

impl Relations {
    /// True if none of the keys is used.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// The services that have to be ready before a start.
    pub fn prerequisites(&self) -> impl Iterator<Item = &ServiceName> {
        self.needs.iter().chain(&self.after)
    }

    /// The services without which no instance starts.
    pub fn required(&self) -> impl Iterator<Item = &ServiceName> {
        self.prerequisites().chain(&self.with)
    }

    /// Every service that a key names.
    pub fn named(&self) -> impl Iterator<Item = &ServiceName> {
        self.required().chain(&self.apart)
    }

    /// True if `placement.with` names this service.
    pub fn is_with(&self, other: &ServiceName) -> bool {
        self.with.as_ref() == Some(other)
    }

    /// The strongest relation to a service that a key names, such as `needs db`.
    pub fn describe(&self, other: &ServiceName) -> String {
        match (self.needs.contains(other), self.after.contains(other), self.is_with(other)) {
            (true, _, true) => format!("needs {other} on the same node"),
            (true, _, false) => format!("needs {other}"),
            (false, true, true) => format!("starts after {other} on the same node"),
            (false, true, false) => format!("starts after {other}"),
            (false, false, true) => format!("runs with {other}"),
            (false, false, false) => format!("stays apart from {other}"),
        }
    }
}

#[rustfmt::skip]
pub(super) const ORDER_KEYS: &[KeyDoc] = &[
    key("after", "name or list", "none", "after: db", "a service starts once these services are healthy or have finished; a job runs whenever this job has succeeded").rank(7),
    key("needs", "name or list", "none", "needs: [disk]", "like after; the service also stops before these services stop, and when one of them is lost").rank(8),
    key("starts", "after_keeper, with_keeper or before_keeper", "`after_keeper`", "starts: before_keeper", "When a step that mounts the volume of another service starts: once that keeper is healthy, at the same time, or first, so that the keeper waits until the step has finished").rank_last(),
];

#[rustfmt::skip]
pub(super) const PLACEMENT_KEYS: &[KeyDoc] = &[
    key("placement.with", "name", "none", "with: disk", "the instances run only on nodes that run this service, and follow it"),
    key("placement.apart", "name or list", "none", "apart: [batch]", "the instances never share a node with these services"),
    key("placement.rebalance", "by_hand or auto", "`by_hand`", "rebalance: auto", "auto: instances move to a better node once that node has been healthy for 5 minutes"),
];

/// Parses `replicas`. For `every_node` the count is 1: the number on each node.
pub(super) fn parse_replicas(field: &Field<'_>) -> Option<u32> {
    match read_word(field).as_str() {
        EVERY_NODE => Some(1),
        word if word.starts_with("every") || ["all", "global", "system"].contains(&word) => field
            .report_error(
                "this is not a number of instances",
                "write a number, or every_node for one on each node",
            ),
        _ => field.parse_whole(0..=MAX_REPLICAS),
    }
}

fn read_word(field: &Field<'_>) -> String {
    let text = if field.is_scalar() { field.to_yaml_value().to_inline_yaml() } else { String::new() };
    text.trim_matches('"').to_lowercase().replace('-', "_")
}

pub(super) fn parse_relations(map: &Fields<'_>, is_job: bool) -> Relations {
    let of_placement = |key: &str| find_entry(&map.get("placement")?, key);
    let modes = [("by_hand", false), ("auto", true)];
    Relations {
        // For a job, `after` is a trigger.
        after: parse_names(map.get("after").filter(|_| !is_job), MAX_AFTER),
        needs: parse_names(map.get("needs"), MAX_RELATED),
        with: parse_names(of_placement("with"), 1).pop(),
        apart: parse_names(of_placement("apart"), MAX_RELATED),
        every_node: map.get("replicas").is_some_and(|field| read_word(&field) == EVERY_NODE),
        auto_rebalance: of_placement("rebalance").and_then(|field| field.parse_choice(&modes)) == Some(true),
        starts: map.get("starts").and_then(|field| field.parse_choice(&KEEPER_ORDERS)).unwrap_or_default(),
    }
}

fn parse_names(field: Option<Field<'_>>, most: usize) -> Vec<ServiceName> {
    let items = field.and_then(|field| field.parse_list(most)).unwrap_or_default();
    let remedy = if most == 1 {
        "write the name of a service"
    } else {
        "write names of services, such as [db, cache]"
    };
    let mut names: Vec<ServiceName> =
        items.iter().filter_map(|item| item.parse_with(256, remedy, str::parse)).collect();
    names.sort();
    names.dedup();
    names
}

pub(super) fn insert_start_order(out: &mut YamlMapBuilder, relations: &Relations) {
    out.insert_texts("after", &relations.after);
    out.insert_texts("needs", &relations.needs);
    if relations.starts != KeeperOrder::After {
        out.insert("starts", yaml_choice(&KEEPER_ORDERS, &relations.starts));
    }
}

pub(super) fn insert_placement_relations(out: &mut YamlMapBuilder, relations: &Relations) {
    out.insert_if_some("with", relations.with.as_ref().map(yaml_text));
    out.insert_texts("apart", &relations.apart);
    out.insert_if_some("rebalance", relations.auto_rebalance.then(|| yaml_text("auto")));
}
