//! Names the suspects in an answer to `why`: the last exits of a service, and the largest users of a full disk or a busy
//! node. They take a walk over other rows, so they are found when somebody asks, and not for each view.

use std::cell::LazyCell;
use std::cmp::Reverse;

use quorate_model::disk::DiskCondition;
use quorate_model::event_kinds::{EventKind, EventSubject};
use quorate_model::ids::SlotId;
use quorate_model::units::{CpuMillis, MemoryMib, Millis};
use quorate_state::event::Severity;
use quorate_state::plan_report::format_bytes;

use crate::model::cluster::{ClusterView, InstanceState, NodeState, NodeView};
use crate::model::data::DataCopyKind;
use crate::trouble::problem::ProblemKind;
use crate::wording::phrases::{MAX_NAMED, format_clock, join_with_and};

const EXITS_WITHIN: Millis = Millis(86_400_000);
/// A node is busy from this share of its processors or memory on.
const BUSY_PERCENT: u64 = 85;

/// Describes the last failures of these slots, newest first, whichever nodes they were on.
pub(crate) fn list_last_exits(view: &ClusterView, is_own: impl Fn(&SlotId) -> bool) -> Vec<String> {
    let exits = view.events.iter().rev().filter(|event| {
        event.level >= Severity::Warning
            && matches!(&event.subject, EventSubject::Slot(slot) if is_own(slot))
            && event.kind() == EventKind::RunEnded
            && view.at.duration_since(event.at) < EXITS_WITHIN
    });
    exits.take(MAX_NAMED).map(|event| format!("at {}, {}", format_clock(event.at), event.text)).collect()
}

pub(crate) fn list_largest_users(view: &ClusterView, node: &NodeView) -> Vec<String> {
    let mut lines = Vec::new();
    if !node.observed || node.state != NodeState::Alive {
        return lines;
    }
    let usage = node.resources.usage;
    let rows = view
        .instances
        .values()
        .filter(|it| it.node.as_ref() == Some(&node.name) && it.state == InstanceState::Running);
    // The cockpit asks in each frame, and only a strained node needs this walk.
    let rows = LazyCell::new(|| rows.collect::<Vec<_>>());
    let has_problem = |kind: ProblemKind| node.problems.iter().any(|problem| problem.kind == kind);
    let condition = node.disk.as_ref().map(|trouble| trouble.condition);
    if condition.is_some_and(|condition| condition != DiskCondition::Slow) {
        let largest = name_largest(list_folders(view, node), format_bytes);
        lines.extend(largest.map(|largest| format!("the largest state folders there: {largest}")));
    }
    if condition == Some(DiskCondition::Slow) || has_problem(ProblemKind::SlowDisk) {
        let rates = rows
            .iter()
            .map(|it| (it.slot.clone(), it.usage.io_read_bps.saturating_add(it.usage.io_write_bps)));
        let largest = name_largest(rates, |rate| format!("{}/s", format_bytes(rate)));
        lines.extend(largest.map(|largest| format!("the instances that read and write most: {largest}")));
    }
    let describe = |largest: Option<String>| match largest {
        Some(largest) => format!("of its instances, these use most: {largest}"),
        None => "no instance is known to use any of that".to_owned(),
    };
    if is_busy(usage.cpu_used.0.into(), usage.cpu_total.0.into()) || has_problem(ProblemKind::Overload) {
        let largest = name_largest(rows.iter().map(|it| (it.slot.clone(), it.usage.cpu.0)), |cpu| {
            CpuMillis(cpu).to_string()
        });
        lines.push(format!(
            "{} of its {} cores are busy; {}",
            usage.cpu_used,
            usage.cpu_total,
            describe(largest)
        ));
    }
    if is_busy(usage.memory_used.0, usage.memory_total.0) || has_problem(ProblemKind::LowMemory) {
        let largest = name_largest(rows.iter().map(|it| (it.slot.clone(), it.usage.memory.0)), |mib| {
            MemoryMib(mib).to_string()
        });
        lines.push(format!(
            "{} of its {} of memory are in use; {}",
            usage.memory_used,
            usage.memory_total,
            describe(largest)
        ));
    }
    lines
}

fn is_busy(used: u64, total: u64) -> bool {
    total > 0 && used.saturating_mul(100) / total >= BUSY_PERCENT
}

fn list_folders(view: &ClusterView, node: &NodeView) -> impl Iterator<Item = (String, u64)> {
    let copies =
        view.data.values().flat_map(|data| data.copies.iter().map(move |copy| (&data.instance, copy)));
    copies.filter(|(_, copy)| copy.node == node.name).filter_map(|(instance, copy)| {
        let name = match copy.kind {
            DataCopyKind::Newest => instance.clone(),
            DataCopyKind::Standby => format!("the standby copy of {instance}"),
            _ => format!("an earlier copy of {instance}"),
        };
        Some((name, copy.bytes?))
    })
}

fn name_largest<T: Copy + Default + Ord>(
    users: impl Iterator<Item = (String, T)>,
    format: fn(T) -> String,
) -> Option<String> {
    let mut users: Vec<_> = users.filter(|(_, amount)| *amount > T::default()).collect();
    users.sort_by_key(|(_, amount)| Reverse(*amount));
    let named = users.iter().take(MAX_NAMED).map(|(name, amount)| format!("{name} ({})", format(*amount)));
    (!users.is_empty()).then(|| join_with_and(named))
}
