//! Describes what would become of an instance if its node died now.

use std::fmt::Display;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::job::format_utc;
use quorate_model::spec::ExecutorKind;
use quorate_model::units::{Millis, WallMs};
use quorate_view::{
    ClusterView, DataFate, FailoverTrigger, LostInstance, MemberFate, NodeView, describe_lost_writes,
};

use crate::phrases::{format_span, format_time_taken, name_engine, service_of};

/// The length in bytes up to which a reason is kept in a short forecast.
const MAX_BRIEF_REASON: usize = 32;

/// Returns the instance with reasons of a few words. The planner's own reasons name every node or member.
pub fn shorten_reasons(instance: &LostInstance, dead: &NodeId, view: &ClusterView) -> LostInstance {
    let mut brief = instance.clone();
    if let Some(MemberFate::NoPrimary { because }) = &mut brief.member
        && because.len() > MAX_BRIEF_REASON
    {
        because.clear();
    }
    if brief.obstacle.len() > MAX_BRIEF_REASON {
        brief.obstacle = match find_missing_engine(instance, dead, view) {
            Some(engine) => format!("no other node has {}", name_engine(engine)),
            None => "no other node can start it".to_owned(),
        };
    }
    brief
}

/// Returns the engine of an instance if no other node has it.
fn find_missing_engine(instance: &LostInstance, dead: &NodeId, view: &ClusterView) -> Option<ExecutorKind> {
    let service: ServiceName = service_of(&instance.slot).parse().ok()?;
    let engine = view.services.get(&service)?.executor;
    let has_engine =
        |node: &NodeView| node.executors.iter().any(|fact| fact.kind == engine && fact.unavailable.is_none());
    let is_elsewhere = view.nodes.values().any(|node| node.name != *dead && has_engine(node));
    (engine != ExecutorKind::Process && !is_elsewhere).then_some(engine)
}

/// What becomes of one instance, without its name.
pub fn describe_fate(instance: &LostInstance, dead: impl Display) -> String {
    if let Some(fate) = &instance.member {
        return describe_member_fate(fate, &describe_trigger(instance, dead));
    }
    if instance.data == Some(DataFate::Waits) {
        return format!("waits for its data until {dead} is back");
    }
    let Some(to) = &instance.to else {
        let first = if instance.after == FailoverTrigger::Preemption { "gives up its room and " } else { "" };
        return format!("{first}stays down: {}", instance.obstacle);
    };
    let when = describe_trigger(instance, dead);
    let version = if instance.is_untried { ", in a new version that is healthy nowhere" } else { "" };
    let data = match instance.data {
        Some(DataFate::Empty) => ", without its data".to_owned(),
        Some(DataFate::OlderCopy { written_at }) => {
            let from = written_at.map(|at| format!(" from {}", format_date_time(at)));
            format!(", with an older copy of its data{}", from.unwrap_or_default())
        }
        Some(DataFate::Standby { loss_ms }) => {
            let more = match instance.after {
                FailoverTrigger::Operator => {
                    " plus the time that you take, if state.max_loss still allows that"
                }
                FailoverTrigger::Fencing => " plus the time that fencing takes",
                _ => "",
            };
            format!(", on its standby copy, and loses {}{more}", describe_lost_writes(loss_ms))
        }
        None if instance.leaves_data => ", without its newest data".to_owned(),
        Some(DataFate::Waits) | None => String::new(),
    };
    format!("starts on {to} {when}{data}{version}")
}

/// Says when an instance is back, and names the evidence that comes first.
fn describe_trigger(instance: &LostInstance, dead: impl Display) -> String {
    let time = instance.back_in_ms.map(|ms| {
        format!("in about {}", Millis(ms.0.div_ceil(1_000).max(1).saturating_mul(1_000)).format_rounded())
    });
    let condition = match instance.after {
        FailoverTrigger::Loss => return time.unwrap_or_else(|| "at once".to_owned()),
        FailoverTrigger::Operator => return format!("only after you fence {dead} or attest that it is dead"),
        FailoverTrigger::Relation => "after the services that it depends on".to_owned(),
        FailoverTrigger::Preemption => "after giving up its room".to_owned(),
        FailoverTrigger::Fencing => format!("once {dead} is fenced"),
        FailoverTrigger::Silence(_) if time.is_some() => format!("once {dead} has been silent long enough"),
        FailoverTrigger::Silence(ms) => format!("after {} of silence", format_time_taken(ms)),
    };
    match time {
        Some(time) => format!("{time}, {condition}"),
        None => condition,
    }
}

/// Says in full sentences what happens to an instance if its node dies.
pub fn forecast_instance(instance: &LostInstance, dead: &NodeId) -> String {
    match &instance.member {
        Some(MemberFate::Succeeded { by, may_lose, .. }) => {
            let loss = if *may_lose { "The newest writes may be lost" } else { "No confirmed write is lost" };
            format!("If {dead} dies, {by} takes over {}. {loss}.", describe_trigger(instance, dead))
        }
        _ => forecast_standby_start(instance, dead).unwrap_or_else(|| {
            format!("If {dead} dies, {} {}.", instance.slot, describe_fate(instance, dead))
        }),
    }
}

/// Words a start on a standby copy that needs no operator as two short sentences. The loss is only rounded up.
fn forecast_standby_start(instance: &LostInstance, dead: &NodeId) -> Option<String> {
    let Some(DataFate::Standby { loss_ms }) = instance.data else { return None };
    if instance.member.is_some() || instance.is_untried || instance.after == FailoverTrigger::Operator {
        return None;
    }
    let to = instance.to.as_ref()?;
    let time = format_span(match instance.back_in_ms?.0 {
        ms @ 0..100_000 => Millis(ms.max(1)),
        ms => Millis(ms.saturating_add(30_000) / 60_000 * 60_000),
    });
    let loss = match loss_ms {
        Some(span) if span.0 > 0 => format!("up to {} of writes", format_span(span)),
        _ => describe_lost_writes(loss_ms),
    };
    let more =
        if instance.after == FailoverTrigger::Fencing { ", plus the time that fencing takes" } else { "" };
    let slot = &instance.slot;
    Some(format!(
        "If {dead} dies, {slot} starts on {to} in about {time}, on its standby copy. It loses {loss}{more}."
    ))
}

fn describe_member_fate(fate: &MemberFate, when: &str) -> String {
    match fate {
        MemberFate::Spared => "stops, and the primary continues without this replica".to_owned(),
        MemberFate::Succeeded { by, node, may_lose } => {
            let loss = if *may_lose {
                "the newest writes may be lost"
            } else {
                "no write that a replica has confirmed is lost"
            };
            format!("passes the role of primary to {by} on {node} {when}; {loss}")
        }
        MemberFate::WritesWait => "stops, and too few replicas are left to confirm a write".to_owned(),
        MemberFate::NoPrimary { because } if because.is_empty() => {
            "stops, and there is no primary".to_owned()
        }
        MemberFate::NoPrimary { because } => format!("stops, and there is no primary: {because}"),
    }
}

/// `2026-05-09 14:02:07Z`.
fn format_date_time(at: WallMs) -> String {
    format_utc(WallMs(at.0 - at.0 % 1_000)).replace('T', " ")
}

/// What becomes of an instance whose node dies, as a sentence.
pub fn describe_lost_instance(instance: &LostInstance) -> String {
    format!("{} {}", instance.slot, describe_fate(instance, "its node"))
}
