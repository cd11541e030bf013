//! Describes what happens to the data of services that are being deleted or were deleted.

use std::cmp::Reverse;
use std::sync::Arc;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::spec::ExecutorKind;
use quorate_model::units::Millis;

use crate::KeptFolder;
use crate::model::cluster::{ClusterView, NodeView};

/// Describes what happens to a service's stored data on deletion, according to its nodes' reports. Returns `None` if
/// the service stores nothing.
pub fn describe_deletion(view: &ClusterView, service: &ServiceName) -> Option<String> {
    let row = view.services.get(service)?;
    // A native process can store data without a `state_dir`, in its working directory.
    let native = matches!(row.executor, ExecutorKind::Process | ExecutorKind::Systemd);
    if !native && row.spec.state.dir.is_none() {
        return None;
    }
    let holds = |node: &&Arc<NodeView>| row.nodes.is_empty() || row.nodes.contains(&node.name);
    let retention_ms = view.nodes.values().filter(holds).map(|node| node.keeps_deleted_ms.unwrap_or(0)).min();
    let place = match row.nodes.as_slice() {
        [] => "where it ran".to_owned(),
        on => format!("on {}", on.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")),
    };
    Some(match retention_ms {
        None | Some(0) => format!("what {service} stored {place} is erased at once"),
        Some(retention_ms) => format!(
            "whatever {service} stored stays {place} for {}: a service deployed with the same name will reuse the data. Its logs \
             are erased",
            format_days(Millis(retention_ms))
        ),
    })
}

/// Lists the folders that nodes retain of a deleted service, by instance and then newest first.
pub fn left_data<'a>(view: &'a ClusterView, service: &ServiceName) -> Vec<(&'a NodeId, &'a KeptFolder)> {
    let all =
        view.nodes.values().flat_map(|node| node.deleted_data.iter().map(move |folder| (&node.name, folder)));
    let mut found: Vec<_> = all.filter(|(_, folder)| folder.slot.service == *service).collect();
    found.sort_by_key(|(node, folder)| (folder.slot.ordinal, Reverse(folder.token), *node));
    found
}

/// Formats a duration in days if it is a whole number of days, and in the usual units otherwise.
pub fn format_days(length: Millis) -> String {
    const DAY: u64 = 86_400_000;
    match length.0 / DAY {
        1 if length.0 == DAY => "1 day".to_owned(),
        days if days > 0 && length.0.is_multiple_of(DAY) => format!("{days} days"),
        _ => length.format_rounded(),
    }
}
