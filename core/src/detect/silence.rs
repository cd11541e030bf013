//! Judges each node by two times: since it was last heard, and since an answer last reached it. Both count on the
//! observer's own clock.

use super::accusers;
use crate::detect::messages;
use crate::ids::NodeId;
use crate::observation::{NodeVerdict, Observed, ReceivedReport};
use crate::state::State;
use crate::units::{BootMs, Millis};

/// The silence from which a node is suspect, with the delay of the observer's own timers.
pub(super) fn suspect_timeout(observed: &Observed, state: &State) -> Millis {
    state.cluster.settings.terms.suspect_after() + observed.reach.timer_delay
}

/// The silence from which a node is lost: a lease, and the delay of the observer's own timers.
fn lost_timeout(observed: &Observed, state: &State) -> Millis {
    state.cluster.settings.terms.lease + observed.reach.timer_delay
}

/// Was it heard, and did an answer reach it, so recently that nothing else has to be looked at?
pub(super) fn is_in_touch(observed: &Observed, state: &State, heard: &ReceivedReport) -> bool {
    observed.now.duration_since(heard.received_at.min(heard.answer_advanced_at))
        < suspect_timeout(observed, state)
}

/// The verdict on a node that is not committed lost.
pub(super) fn judge_silence(
    observed: &Observed,
    state: &State,
    node: &NodeId,
    doubt: Option<&str>,
) -> NodeVerdict {
    let terms = &state.cluster.settings.terms;
    let (patience, limit) = (suspect_timeout(observed, state), lost_timeout(observed, state));
    let (unheard, unanswered) = silence_lengths(observed, node);
    let worst = unheard.max(unanswered);
    if worst < patience {
        return NodeVerdict::Alive;
    }
    let mut because = explain_silence(observed, node, (patience, limit), unheard, unanswered);
    because.extend(accusers::describe_reachability(observed, node, patience));
    if observed.reach.timer_delay > terms.heartbeat {
        let me = &observed.me;
        because.push(format!(
            "{me} itself ran {} late and waits so much longer",
            messages::format_seconds(observed.reach.timer_delay)
        ));
    }
    if let Some(doubt) = doubt {
        because.push(doubt.to_owned());
        // Judged again when the observer's timers are on time; until then nobody is lost by its verdict.
        return NodeVerdict::Suspect { because, lost_in: (limit - worst).max(terms.heartbeat) };
    }
    if worst < limit {
        return NodeVerdict::Suspect { because, lost_in: limit - worst };
    }
    NodeVerdict::Lost { because }
}

/// How long the node was not heard, and how long none of its reports showed a newly received answer.
fn silence_lengths(observed: &Observed, node: &NodeId) -> (Millis, Millis) {
    let floor = silence_counts_from(observed, node);
    let Some(heard) = observed.nodes.get(node) else {
        let age = observed.now.duration_since(floor);
        return (age, age);
    };
    let unheard = observed.now.duration_since(heard.received_at.max(floor));
    let unanswered = observed.now.duration_since(heard.answer_advanced_at.max(floor));
    // Only the leader answers heartbeats, so only it can tell whether answers arrive.
    (unheard, if observed.raft.leading { unanswered } else { Millis(0) })
}

/// Nothing before this moment counts against the node.
fn silence_counts_from(observed: &Observed, node: &NodeId) -> BootMs {
    let leading = observed.raft.leading_since.unwrap_or_default();
    leading.max(observed.known_since.get(node).copied().unwrap_or_default())
}

fn explain_silence(
    observed: &Observed,
    node: &NodeId,
    (patience, limit): (Millis, Millis),
    unheard: Millis,
    unanswered: Millis,
) -> Vec<String> {
    let me = &observed.me;
    let mut because = Vec::new();
    if unheard >= patience {
        let never = if observed.nodes.contains_key(node) { "has not heard" } else { "has never heard" };
        because.push(format!(
            "{me} {never} {node} for {} (lost after {limit})",
            messages::format_seconds(unheard)
        ));
    }
    if unanswered >= patience && unheard < patience {
        because.push(format!(
            "{me} hears {node}, but no answer of {me} reached it for {} (lost after {limit})",
            messages::format_seconds(unanswered)
        ));
    }
    because
}

/// Why the observer should rather suspect itself, if it should.
pub(super) fn explain_self_doubt(observed: &Observed, state: &State) -> Option<String> {
    let me = &observed.me;
    let patience = suspect_timeout(observed, state);
    if let Some(own) = observed.nodes.get(me) {
        let age = observed.now.duration_since(own.received_at);
        if age >= patience {
            return Some(format!(
                "{me} has not heard itself for {} either, so it may be {me} that was not running",
                messages::format_seconds(age)
            ));
        }
    }
    let stale = observed.raft.quorum_ack_age.filter(|age| observed.raft.leading && *age >= patience);
    stale.map(|age| {
        format!(
            "no quorum answered {me} for {}, so it may be {me} that is cut off",
            messages::format_seconds(age)
        )
    })
}
