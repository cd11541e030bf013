//! Parses `replicas`, and the keys that relate a service to other services.

use super::MAX_REPLICAS;
use super::relations::{EVERY_NODE, Relations};
use crate::document::{Field, Fields};
use crate::ids::ServiceName;

/// The most names in one list.
const MAX_RELATED: usize = 16;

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
    let placement = map.get("placement").map(|field| field.entries()).unwrap_or_default();
    let of_placement = |key: &str| {
        placement
            .iter()
            .find(|(name, field)| *name == key && !field.is_null())
            .map(|(_, field)| field.clone())
    };
    let modes = [("by_hand", false), ("auto", true)];
    Relations {
        // For a job, `after` is a trigger.
        after: parse_names(map.get("after").filter(|_| !is_job), MAX_RELATED),
        needs: parse_names(map.get("needs"), MAX_RELATED),
        with: parse_names(of_placement("with"), 1).pop(),
        apart: parse_names(of_placement("apart"), MAX_RELATED),
        every_node: map.get("replicas").is_some_and(|field| read_word(&field) == EVERY_NODE),
        auto_rebalance: of_placement("rebalance").and_then(|field| field.parse_choice(&modes)) == Some(true),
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
