//! What will happen by itself, soonest first: from the leader's waiting report and, without quorum, from the viewer's
//! own lease.

use super::model::{Countdown, QuorumStatus};
use crate::plan_report::{Subject, WaitCause, Waiting};
use crate::state::Claim;
use crate::view::context::ViewContext;
use crate::view::isolation_stops;
use crate::view::messages;
use crate::view::messages::format_count;

/// No screen shows more.
const MAX_COUNTDOWNS: usize = 200;

pub(super) fn list_countdowns(sight: &ViewContext<'_>, standing: &QuorumStatus) -> Vec<Countdown> {
    let mut all: Vec<Countdown> = Vec::new();
    // While enough voters are heard, this is an election, and the leader's report stays valid until it is over.
    let electing = standing.voters_heard >= standing.voters_needed && standing.lease_left_ms > 0;
    if standing.quorum || electing {
        for (subject, waiting) in sight.input.waiting {
            // Evidence frees no instance that waits for its data, so it is not counted down.
            let is_tied = messages::waits_for_data(waiting);
            all.extend(
                waiting
                    .iter()
                    .filter(|waiting| !(is_tied && matches!(waiting.cause, WaitCause::Evidence { .. })))
                    .filter_map(|waiting| build_countdown(sight, subject, &sight.age_wait(waiting))),
            );
        }
    } else {
        // What waited for a decision waits in vain on a side that takes none.
        all.extend(isolation_stops::isolation_countdowns(sight));
    }
    all.sort_by(|one, two| {
        let time = |countdown: &Countdown| (countdown.done, countdown.in_ms.is_none(), countdown.in_ms);
        time(one).cmp(&time(two)).then(two.priority.cmp(&one.priority)).then(one.subject.cmp(&two.subject))
    });
    all.truncate(MAX_COUNTDOWNS);
    all
}

fn build_countdown(sight: &ViewContext<'_>, subject: &Subject, waiting: &Waiting) -> Option<Countdown> {
    let (action, why, then) = describe_wait(sight, subject, waiting)?;
    let (subject, priority) = match subject {
        Subject::Node(node) => (format!("node {node}"), None),
        Subject::Slot(slot) => {
            (slot.to_string(), sight.service_of(slot).map(|service| service.spec.priority))
        }
        Subject::Operation(operation) => (format!("operation {operation}"), None),
    };
    let here = match &waiting.cause {
        WaitCause::Evidence { node, .. } => format!("1? ({node})"),
        _ => String::new(),
    };
    Some(Countdown {
        in_ms: waiting.left.map(|left| left.0),
        done: false,
        subject,
        here,
        priority,
        action,
        why,
        then,
        then_ms: None,
        observed: sight.is_leader_report_fresh(),
    })
}

/// Action, trigger and what follows, for causes that end by themselves or never will.
fn describe_wait(
    sight: &ViewContext<'_>,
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
                Some(item) => line(action, item.detail.clone(), "the old one is proven stopped".to_owned()),
                None if timed => line(
                    action,
                    format!("{node} is silent; its deadline there is guarded"),
                    format!("sooner if {node} is fenced"),
                ),
                None => line(
                    "stays blocked".to_owned(),
                    format!("it may still run on {node}"),
                    format!("{action} once {node} is back, fenced or attested dead"),
                ),
            }
        }
        WaitCause::Suspect { node, because } => {
            let held = sight.granted_to(node).claims as usize;
            match subject {
                Subject::Node(_) => line(
                    "is committed lost".to_owned(),
                    because.join("; "),
                    format!(
                        "its {} replaced, exclusive ones by proof only",
                        format_count(held, "instance is", "instances are")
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
            line(format!("is started anew on {node}"), detail.clone(), String::new())
        }
        WaitCause::Fencing { operation: None, detail, .. } => line(
            "is fenced".to_owned(),
            detail.clone(),
            "what it held can start elsewhere once it is off".to_owned(),
        ),
        WaitCause::Fencing { detail, .. } => line(
            "is being fenced".to_owned(),
            detail.clone(),
            "what it held can start elsewhere once it is off".to_owned(),
        ),
        WaitCause::Data { detail, .. } => {
            line("waits for its data".to_owned(), detail.clone(), String::new())
        }
        WaitCause::Operator { detail } => line("waits for you".to_owned(), detail.clone(), String::new()),
        WaitCause::NoNodeFits { .. } => {
            let why = messages::describe_cause(&waiting.cause);
            let runs_on = match subject {
                Subject::Slot(slot) => {
                    // Where it was lost it does not stay: there it is to be replaced.
                    let is_there = |claim: &&Claim| {
                        claim.stop.is_none()
                            && sight.state.nodes.get(&claim.node).is_some_and(|node| !node.is_lost())
                    };
                    sight.state.slots.get(slot).and_then(|record| record.claims.iter().find(is_there))
                }
                Subject::Node(_) => None,
                // The instance that it is about has a line of its own.
                Subject::Operation(_) => return None,
            };
            let pausing = match subject {
                Subject::Slot(slot) => super::drains::find_pausing_node(sight, slot),
                Subject::Node(_) | Subject::Operation(_) => None,
            };
            if let Some(node) = pausing {
                return line("stays stopped".to_owned(), why, format!("starts when {node} is uncordoned"));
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
            messages::describe_cause(&waiting.cause),
            format!("starts once {} heard, fenced or attested dead", messages::format_all_are(unheard.len())),
        ),
        cause if timed => line("goes on".to_owned(), messages::describe_cause(cause), String::new()),
        WaitCause::Stopping { .. }
        | WaitCause::Starting { .. }
        | WaitCause::Ended { .. }
        | WaitCause::Operation { .. }
        | WaitCause::Throttled { .. }
        | WaitCause::Health { .. }
        | WaitCause::Copying { .. }
        | WaitCause::Other { .. } => None,
    }
}
