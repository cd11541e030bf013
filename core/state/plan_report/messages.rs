//! Formats each waiting cause as one sentence for operators.

use std::fmt;

use quorate_model::ids::NodeId;
use quorate_model::units::{Millis, format_bytes};

use crate::plan_report::{ForecastItem, Refusal, Subject, WaitCause};
use crate::{Act, Advises};

impl fmt::Display for ForecastItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.after {
            Some(after) if after > Millis(0) => write!(f, "in {}: {}", after.format_rounded(), self.what),
            Some(_) | None => f.write_str(&self.what),
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Node(node) => fmt::Display::fmt(node, f),
            Subject::Slot(slot) => fmt::Display::fmt(slot, f),
            Subject::Operation(operation) => f.pad(&format!("operation {operation}")),
        }
    }
}

impl fmt::Display for WaitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&describe_cause(self))
    }
}

impl Advises for WaitCause {
    fn list_acts(&self) -> Vec<Act> {
        match self {
            Self::Evidence { items, .. } => items.iter().flat_map(|item| item.detail.list_acts()).collect(),
            Self::Fencing { detail, .. } => detail.list_acts(),
            Self::Operator(reason) | Self::Other(reason) => reason.list_acts(),
            Self::Throttled(limit) => limit.list_acts(),
            Self::Relation { detail, .. } => detail.list_acts(),
            Self::Data { detail, .. } => detail.list_acts(),
            Self::NoNodeFits { .. }
            | Self::Suspect { .. }
            | Self::Stopping { .. }
            | Self::Starting { .. }
            | Self::Backoff { .. }
            | Self::Ended { .. }
            | Self::Operation { .. }
            | Self::Recovery { .. }
            | Self::Health { .. }
            | Self::Copying { .. } => Vec::new(),
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = match self {
            Refusal::NotAlive(why) => why.to_string(),
            Refusal::Relation(why) => why.to_string(),
            Refusal::Cordoned => "cordoned".to_owned(),
            Refusal::Witness => "a witness hosts nothing".to_owned(),
            Refusal::Executor(why) => why.to_string(),
            Refusal::Cpu(wanted, free) => format!("cpu: {wanted} wanted, {free} free"),
            Refusal::Disk(wanted) => format!("disk: its artifact needs {wanted}, and less is free"),
            Refusal::Memory(wanted, free) => format!("memory: {wanted} wanted, {free} free"),
            Refusal::Constraint(rule, value) => describe_constraint(rule, value.as_deref()),
            Refusal::Spread(slot) => format!("{slot} is there already"),
            Refusal::NotWanted(node) => format!("{node} was asked for"),
            Refusal::Taken(what, slot) => format!("{what} is taken there by {slot}"),
        };
        f.pad(&text)
    }
}

/// `rule` is a constraint as a service file writes it. One on the node's name reads the same for all nodes that it
/// excludes, so that a list names them together.
fn describe_constraint(rule: &str, value: Option<&str>) -> String {
    match (rule.splitn(3, ' ').collect::<Vec<_>>().as_slice(), value) {
        (["node", "==", wanted], _) => format!("it may only run on {wanted}"),
        (["node", "!=", excluded], _) => format!("it may not run on {excluded}"),
        (_, Some(value)) => format!("{rule} does not hold: it is {value}"),
        (_, None) => format!("{rule} does not hold: it has no such label"),
    }
}

fn describe_cause(cause: &WaitCause) -> String {
    match cause {
        WaitCause::NoNodeFits { refusals } if refusals.is_empty() => describe_refusals(refusals),
        WaitCause::NoNodeFits { refusals } => format!("no node fits: {}", describe_refusals(refusals)),
        WaitCause::Evidence { node, then, items, .. } => {
            describe_evidence(node, then.as_ref(), items.iter().any(|item| item.holds))
        }
        WaitCause::Suspect { node, because } => format!("{node} is suspect: {}", because.join("; ")),
        WaitCause::Stopping { node, because } if because.to_string().is_empty() => {
            format!("the instance on {node} is stopping")
        }
        WaitCause::Stopping { node, because } => format!("the instance on {node} is stopping: {because}"),
        WaitCause::Starting { node } => format!("{node} is starting it"),
        WaitCause::Backoff { node, detail } => format!("{detail}; {node} waits before it starts it again"),
        WaitCause::Ended { detail } => format!("{detail}, and its restart policy leaves it so"),
        WaitCause::Operation { operation, detail } => format!("operation {operation}: {detail}"),
        WaitCause::Health { node, detail } if detail.is_empty() => format!("not healthy yet on {node}"),
        WaitCause::Health { node, detail } => format!("not healthy yet on {node}: {detail}"),
        WaitCause::Copying { total: 0, .. } => "the copy is being prepared".to_owned(),
        WaitCause::Copying { done, total } => {
            format!("copied {} of {}", format_bytes(*done), format_bytes(*total))
        }
        WaitCause::Fencing { operation: Some(operation), detail, .. } => {
            format!("fencing, operation {operation}: {detail}")
        }
        WaitCause::Fencing { operation: None, detail, .. } => format!("fencing: {detail}"),
        WaitCause::Recovery { detail, unheard } => {
            let nodes: Vec<String> =
                unheard.iter().map(|(node, lacks)| format!("{node} ({lacks})")).collect();
            format!("{detail}: nothing exclusive starts before it is known what runs on {}", nodes.join(", "))
        }
        WaitCause::Operator(reason) | WaitCause::Other(reason) => reason.to_string(),
        WaitCause::Throttled(limit) => limit.to_string(),
        WaitCause::Relation { detail, .. } => detail.to_string(),
        WaitCause::Data { detail, .. } => detail.to_string(),
    }
}

fn describe_evidence(node: &NodeId, then: Option<&NodeId>, holds: bool) -> String {
    let proof = if holds {
        format!("it is proven stopped on {node}, and starts elsewhere next")
    } else {
        format!("nothing proves yet that it has stopped on {node}")
    };
    match then {
        Some(then) => format!("{proof}; then it starts on {then}"),
        None => proof,
    }
}

/// Lists the nodes' refusals, grouping nodes with the same reason, or says that there is no node.
pub fn describe_refusals(refusals: &[(NodeId, Refusal)]) -> String {
    if refusals.is_empty() {
        return "there is no node to run it".to_owned();
    }
    let mut groups: Vec<(String, Vec<&str>)> = Vec::new();
    for (node, refusal) in refusals {
        let reason = refusal.to_string();
        match groups.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, nodes)) => nodes.push(node.as_str()),
            None => groups.push((reason, vec![node.as_str()])),
        }
    }
    let groups: Vec<String> =
        groups.iter().map(|(reason, nodes)| format!("{} ({reason})", nodes.join(", "))).collect();
    groups.join("; ")
}
