//! The evidence checklist of a whole node: what would prove that nothing runs there any more. An item holds only if it
//! holds for every slot that waits for the node.

use quorate_model::ids::{NodeId, SlotId};
use quorate_state::plan_report::EvidenceItem;

use crate::context::ViewContext;
use crate::model::cluster::EvidenceView;

/// Merges the checklists of all slots that wait for evidence about a node. Empty if no slot is waiting.
pub(crate) fn node_evidence(ctx: &ViewContext<'_>, node: &NodeId) -> Vec<EvidenceView> {
    let lists = ctx.slots_blocked_by(node);
    let Some((_, first)) = lists.first() else { return Vec::new() };
    let kinds = first.iter().map(|item| item.kind.as_str());
    kinds.map(|kind| merge_evidence(ctx, kind, lists)).collect()
}

fn merge_evidence(ctx: &ViewContext<'_>, kind: &str, lists: &[(&SlotId, &[EvidenceItem])]) -> EvidenceView {
    let of_kind = |(slot, items): &(&SlotId, &'_ [EvidenceItem])| {
        items.iter().find(|item| item.kind == kind).map(|item| (slot.to_string(), item.clone()))
    };
    let items: Vec<(String, EvidenceItem)> = lists.iter().filter_map(of_kind).collect();
    let open = || items.iter().filter(|(_, item)| !item.holds);
    // Show the timed item that will hold last, followed by an item that time alone will never satisfy.
    let timed = open().filter(|(_, item)| item.left.is_some()).max_by_key(|(_, item)| item.left);
    let never = open().find(|(_, item)| item.left.is_none());
    let several = items.len() > 1;
    let named = |(slot, item): &(String, EvidenceItem)| {
        if several { format!("{slot}: {}", item.detail) } else { item.detail.to_string() }
    };
    let same = items.windows(2).all(|two| two[0].1.detail.to_string() == two[1].1.detail.to_string());
    let detail = match (timed, never) {
        _ if same => items.first().map(|(_, item)| item.detail.to_string()).unwrap_or_default(),
        (Some(timed), Some(never)) => format!("{}; {}", named(timed), named(never)),
        (Some(one), None) | (None, Some(one)) => named(one),
        (None, None) => items.first().map(named).unwrap_or_default(),
    };
    let left = timed.and_then(|(_, item)| item.left).map(|left| (left - ctx.input.waiting_age).0);
    EvidenceView { kind: kind.into(), holds: open().next().is_none(), detail, left_ms: left }
}
