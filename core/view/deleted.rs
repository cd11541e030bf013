//! What people are told of the data of services that are deleted or were.

use std::cmp::Reverse;
use std::sync::Arc;

use crate::ids::{NodeId, ServiceName};
use crate::spec::ExecutorKind;
use crate::units::Millis;
use crate::view::KeptFolder;
use crate::view::model::{ClusterView, NodeView};

/// What becomes of what a service stored once it is deleted, as far as its nodes say. `None` where it stores nothing.
pub fn describe_deletion(view: &ClusterView, service: &ServiceName) -> Option<String> {
    let row = view.services.get(service)?;
    // The folder of a native process is its working folder too.
    let native = matches!(row.executor, ExecutorKind::Process | ExecutorKind::Systemd);
    if !native && row.spec.state_dir.is_none() {
        return None;
    }
    let holds = |node: &&Arc<NodeView>| row.nodes.is_empty() || row.nodes.contains(&node.name);
    let kept = view.nodes.values().filter(holds).map(|node| node.keeps_deleted_ms.unwrap_or(0)).min();
    let place = match row.nodes.as_slice() {
        [] => "where it ran".to_owned(),
        on => format!("on {}", on.iter().map(NodeId::as_str).collect::<Vec<_>>().join(", ")),
    };
    Some(match kept {
        None | Some(0) => format!("what {service} stored {place} is erased at once"),
        Some(kept) => format!(
            "whatever {service} stored stays {place} for {}: a service deployed by that name goes on with it. Its logs \
             are erased",
            format_days(Millis(kept))
        ),
    })
}

/// What nodes keep of a service that was deleted, the newest first.
pub fn left_data<'a>(view: &'a ClusterView, service: &ServiceName) -> Vec<(&'a NodeId, &'a KeptFolder)> {
    let all =
        view.nodes.values().flat_map(|node| node.deleted_data.iter().map(move |kept| (&node.name, kept)));
    let mut found: Vec<_> = all.filter(|(_, kept)| kept.slot.service == *service).collect();
    found.sort_by_key(|(node, kept)| (kept.slot.ordinal, Reverse(kept.token), *node));
    found
}

/// A length of time in whole days, if it is one.
pub fn format_days(length: Millis) -> String {
    const DAY: u64 = 86_400_000;
    match length.0 / DAY {
        1 if length.0 == DAY => "1 day".to_owned(),
        days if days > 0 && length.0.is_multiple_of(DAY) => format!("{days} days"),
        _ => length.format_rounded(),
    }
}
