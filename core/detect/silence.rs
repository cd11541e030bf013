//! Judges each node by two durations: the time since it was last heard, and the time since an answer last reached it.
//! Both are measured on the observer's clock.
//!
//! A broken link never makes a node lost. Only silence between the node and the leader does, counted from that leader's
//! own election. Links decide only which network segment traffic takes, and which voter should lead.

use quorate_model::ids::NodeId;
use quorate_model::observation::{NodeVerdict, Observed, ReceivedReport};
use quorate_model::units::{BootMs, Millis};
use quorate_state::State;

use super::accusers;
use crate::messages;

/// The silence after which a node is suspect, extended by the delay of the observer's own timers.
pub(super) fn suspect_timeout(observed: &Observed, state: &State) -> Millis {
    state.cluster.settings.terms.suspect_after() + observed.reach.timer_delay
}

/// The silence after which a node is lost: one lease, extended by the delay of the observer's own timers.
fn lost_timeout(observed: &Observed, state: &State) -> Millis {
    state.cluster.settings.terms.lease + observed.reach.timer_delay
}

/// True if the node was heard, and received an answer, so recently that no further check is needed.
pub(super) fn is_in_touch(observed: &Observed, state: &State, received: &ReceivedReport) -> bool {
    observed.now.duration_since(received.received_at.min(received.answer_advanced_at))
        < suspect_timeout(observed, state)
}

/// The verdict on a node that State does not record as lost.
pub(super) fn judge_silence(
    observed: &Observed,
    state: &State,
    node: &NodeId,
    doubt: Option<&str>,
) -> NodeVerdict {
    let terms = &state.cluster.settings.terms;
    let suspect_after = suspect_timeout(observed, state);
    let lost_after = lost_timeout(observed, state);
    let (unheard, unanswered) = silence_lengths(observed, node);
    let silence = unheard.max(unanswered);
    if silence < suspect_after {
        return NodeVerdict::Alive;
    }
    let mut because = explain_silence(observed, node, (suspect_after, lost_after), unheard, unanswered);
    because.extend(accusers::describe_reachability(observed, node, suspect_after));
    if observed.reach.timer_delay > terms.heartbeat {
        let me = &observed.me;
        because.push(format!(
            "{me} itself ran {} late and waits so much longer",
            messages::format_seconds(observed.reach.timer_delay)
        ));
    }
    if let Some(doubt) = doubt {
        because.push(doubt.to_owned());
        // An observer that doubts itself declares no node lost. The node is judged again once the doubt has cleared.
        return NodeVerdict::Suspect { because, lost_in: (lost_after - silence).max(terms.heartbeat) };
    }
    if silence < lost_after {
        return NodeVerdict::Suspect { because, lost_in: lost_after - silence };
    }
    NodeVerdict::Lost { because }
}

/// The time since the node was last heard, and the time since one of its reports showed a newly received answer.
fn silence_lengths(observed: &Observed, node: &NodeId) -> (Millis, Millis) {
    let counts_from = silence_counts_from(observed, node);
    let Some(received) = observed.nodes.get(node) else {
        let age = observed.now.duration_since(counts_from);
        return (age, age);
    };
    let unheard = observed.now.duration_since(received.received_at.max(counts_from));
    let unanswered = observed.now.duration_since(received.answer_advanced_at.max(counts_from));
    // Only the leader answers heartbeats, so only the leader knows whether answers arrive.
    (unheard, if observed.raft.leading { unanswered } else { Millis(0) })
}

/// Silence before this time does not count against the node: the observer was not yet leader, or did not know the node.
fn silence_counts_from(observed: &Observed, node: &NodeId) -> BootMs {
    let leading = observed.raft.leading_since.unwrap_or_default();
    leading.max(observed.known_since.get(node).copied().unwrap_or_default())
}

fn explain_silence(
    observed: &Observed,
    node: &NodeId,
    (suspect_after, limit): (Millis, Millis),
    unheard: Millis,
    unanswered: Millis,
) -> Vec<String> {
    let me = &observed.me;
    let mut because = Vec::new();
    if unheard >= suspect_after {
        let never = if observed.nodes.contains_key(node) { "has not heard" } else { "has never heard" };
        // The last reports may have confirmed no new answer. That silence is then longer, and reaches the limit first.
        let (verb, silence) = if unheard < limit && unanswered >= limit {
            ("has had no two-way contact with", unanswered)
        } else {
            (never, unheard)
        };
        because.push(format!(
            "{me} {verb} {node} for {} (lost after {limit})",
            messages::format_seconds(silence)
        ));
    }
    if unanswered >= suspect_after && unheard < suspect_after {
        because.push(format!(
            "{me} hears {node}, but no answer of {me} reached it for {} (lost after {limit})",
            messages::format_seconds(unanswered)
        ));
    }
    because
}

/// Why the observer should suspect itself instead of other nodes; `None` if it has no reason to.
pub(super) fn explain_self_doubt(observed: &Observed, state: &State) -> Option<String> {
    let me = &observed.me;
    let suspect_after = suspect_timeout(observed, state);
    if let Some(own_report) = observed.nodes.get(me) {
        let age = observed.now.duration_since(own_report.received_at);
        if age >= suspect_after {
            return Some(format!(
                "{me} has not heard itself for {} either, so it may be {me} that was not running",
                messages::format_seconds(age)
            ));
        }
    }
    let stale = observed.raft.quorum_ack_age.filter(|age| observed.raft.leading && *age >= suspect_after);
    stale.map(|age| {
        format!(
            "no quorum answered {me} for {}, so it may be {me} that is cut off",
            messages::format_seconds(age)
        )
    })
}
