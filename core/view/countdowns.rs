//! Lists what will happen automatically, soonest first. The source is the leader's waiting report or, without a quorum,
//! the viewer's own lease.

use quorate_state::Claim;
use quorate_state::plan_report::{Subject, WaitCause, Waiting};

use crate::context::ViewContext;
use crate::model::cluster::{Countdown, QuorumStatus};
use crate::nodes::fencing;
use crate::nodes::isolation_stops;
use crate::wording::messages;
use crate::wording::phrases::format_count;

/// No screen shows more countdowns than this.
const MAX_COUNTDOWNS: usize = 200;

pub(super) fn list_countdowns(ctx: &ViewContext<'_>, quorum_status: &QuorumStatus) -> Vec<Countdown> {
    let mut all: Vec<Countdown> = Vec::new();
    // If enough voters are heard, an election is in progress, and the last leader's report stays valid meanwhile.
    let electing =
        quorum_status.voters_heard >= quorum_status.voters_needed && quorum_status.lease_left_ms > 0;
    if quorum_status.quorum || electing {
        for subject in ctx.input.waiting.keys() {
            let waits = match subject {
                Subject::Node(node) => fencing::list_node_waits(ctx, node),
                Subject::Slot(_) | Subject::Operation(_) => ctx.current_waits(subject),
            };
            // Evidence does not unblock an instance that also waits for its data, so show no countdown for it.
            let waits_for_data = messages::waits_for_data(&waits);
            all.extend(
                waits
                    .iter()
                    .filter(|waiting| {
                        !(waits_for_data && matches!(waiting.cause, WaitCause::Evidence { .. }))
                    })
                    .filter_map(|waiting| build_countdown(ctx, subject, waiting)),
            );
        }
    } else {
        // The leader's report no longer applies: a side without a quorum makes no decisions.
        all.extend(isolation_stops::isolation_countdowns(ctx));
    }
    all.sort_by(|one, two| {
        let time = |countdown: &Countdown| (countdown.done, countdown.in_ms.is_none(), countdown.in_ms);
        time(one).cmp(&time(two)).then(two.priority.cmp(&one.priority)).then(one.subject.cmp(&two.subject))
    });
    all.truncate(MAX_COUNTDOWNS);
    all
}

fn build_countdown(ctx: &ViewContext<'_>, subject: &Subject, waiting: &Waiting) -> Option<Countdown> {
    let expected = match subject {
        Subject::Slot(slot) => messages::find_restart_after_wait(ctx, slot, waiting),
        Subject::Node(_) | Subject::Operation(_) => None,
    };
    let (action, why, then) = match &expected {
        Some((lost, restart)) => {
            let proof = if restart.follows_fence { "have been fenced" } else { "have stopped it" };
            (
                format!("starts on {}", restart.node),
                format!("{lost} will {proof} by then"),
                format!("sooner if {lost} is fenced now"),
            )
        }
        None => describe_wait(ctx, subject, waiting)?,
    };
    let left = expected.map(|(_, restart)| restart.left).or(waiting.left);
    let (subject, priority) = match subject {
        Subject::Node(node) => (format!("node {node}"), None),
        Subject::Slot(slot) => (slot.to_string(), ctx.service_of(slot).map(|service| service.spec.priority)),
        Subject::Operation(operation) => (format!("operation {operation}"), None),
    };
    let here = match &waiting.cause {
        WaitCause::Evidence { node, .. } => format!("maybe on {node}"),
        _ => String::new(),
    };
    Some(Countdown {
        in_ms: left.map(|left| left.0),
        done: false,
        subject,
        here,
        priority,
        action,
        why,
        then,
        then_ms: None,
        observed: ctx.is_leader_report_fresh(),
    })
}

/// Returns the action, trigger and consequence of a countdown, or `None` if the cause gets no countdown.
fn describe_wait(
    ctx: &ViewContext<'_>,
    subject: &Subject,
    waiting: &Waiting,
) -> Option<(String, String, String)> {
    let line = |action: String, why: String, then: String| Some((action, why, then));
    let timed = waiting.left.is_some();
    match &waiting.cause {
        WaitCause::Evidence { node, then, items, .. } => {
            let proven = items.iter().find(|item| item.holds);
            let action = match then {
                Some(then) => format!("starts on {then}"),
                None => "is free to start elsewhere".to_owned(),
            };
            match proven {
                Some(item) => {
                    line(action, item.detail.to_string(), "the old instance has stopped".to_owned())
                }
                None if timed => line(
                    action,
                    format!("{node} will have stopped it by then"),
                    format!("sooner if {node} is fenced"),
                ),
                None => line(
                    "stays blocked".to_owned(),
                    format!("it may still run on {node}"),
                    format!("{action} once {node} is fenced or attested dead"),
                ),
            }
        }
        WaitCause::Suspect { node, because } => {
            let claim_count = ctx.granted_to(node).claims as usize;
            match subject {
                Subject::Node(_) => line(
                    "will be declared lost".to_owned(),
                    because.join("; "),
                    format!(
                        "its {} will be replaced; exclusive ones only once {node} is proven off",
                        format_count(claim_count, "instance", "instances")
                    ),
                ),
                Subject::Slot(_) | Subject::Operation(_) => None,
            }
        }
        WaitCause::Backoff { node, detail } => line(
            format!("starts again on {node}"),
            detail.clone(),
            "the wait doubles with each exit".to_owned(),
        ),
        WaitCause::Health { node, detail } if timed => {
            line(format!("will be restarted on {node}"), detail.clone(), String::new())
        }
        WaitCause::Fencing { operation: None, .. } => line(
            "will be fenced".to_owned(),
            format!("lost; fencing.delay {}", ctx.state.cluster.settings.fencing_delay),
            "its instances can then fail over".to_owned(),
        ),
        WaitCause::Fencing { detail, .. } => line(
            "is being fenced".to_owned(),
            detail.to_string(),
            "its instances can then fail over".to_owned(),
        ),
        WaitCause::Data { detail, .. } => {
            line("waits for its data".to_owned(), detail.to_string(), String::new())
        }
        WaitCause::Operator(reason) => line("waits for you".to_owned(), reason.to_string(), String::new()),
        WaitCause::NoNodeFits { .. } => {
            let why = waiting.cause.to_string();
            let runs_on = match subject {
                Subject::Slot(slot) => {
                    // An instance on a lost node is not shown as staying there, because it has to be replaced.
                    let is_there = |claim: &&Claim| {
                        claim.stop.is_none()
                            && ctx.state.nodes.get(&claim.node).is_some_and(|node| !node.is_lost())
                    };
                    ctx.state.slots.get(slot).and_then(|record| record.claims.iter().find(is_there))
                }
                Subject::Node(_) => None,
                // The affected instance has its own countdown.
                Subject::Operation(_) => return None,
            };
            let pausing = match subject {
                Subject::Slot(slot) => crate::nodes::drains::find_pausing_node(ctx, slot),
                Subject::Node(_) | Subject::Operation(_) => None,
            };
            if let Some(node) = pausing {
                let end = crate::nodes::drains::describe_end_of_pause(ctx, node);
                return line("stays stopped".to_owned(), why, format!("starts when {end}"));
            }
            match runs_on {
                Some(claim) => {
                    line(format!("stays on {}", claim.node), why, "moves as soon as a node fits".to_owned())
                }
                None => line("stays unplaced".to_owned(), why, "starts as soon as a node fits".to_owned()),
            }
        }
        WaitCause::Recovery { unheard, .. } => line(
            "stays unplaced".to_owned(),
            waiting.cause.to_string(),
            format!(
                "starts once {} has rejoined, or is fenced or attested dead",
                if unheard.len() == 1 { "that node" } else { "each of them" }
            ),
        ),
        cause if timed => line("continues".to_owned(), cause.to_string(), String::new()),
        WaitCause::Stopping { .. }
        | WaitCause::Starting { .. }
        | WaitCause::Ended { .. }
        | WaitCause::Operation { .. }
        | WaitCause::Throttled(_)
        | WaitCause::Health { .. }
        | WaitCause::Copying { .. }
        | WaitCause::Relation { .. }
        | WaitCause::Other(_) => None,
    }
}
