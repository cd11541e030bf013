//! One sentence for each cause of waiting, and what happens next, for an operator who was just woken up.

use crate::plan_report::{WaitCause, Waiting};
use crate::units::Millis;
use crate::view::context::ViewContext;
use crate::view::model::{EvidenceView, NextStepView, WaitingView};

/// One cause in a sentence.
pub(super) fn describe_cause(cause: &WaitCause) -> String {
    cause.to_string()
}

/// Does an instance wait for its data? Then no evidence lets it start elsewhere.
pub(super) fn waits_for_data(waiting: &[Waiting]) -> bool {
    waiting.iter().any(|waiting| matches!(waiting.cause, WaitCause::Data { .. }))
}

/// What follows for something that waits. Where nobody can decide, nothing does but what brings a quorum back.
pub(super) fn next_steps(sight: &ViewContext<'_>, waiting: &[Waiting]) -> Vec<NextStepView> {
    match &sight.quorum_advice {
        // Its steps are the ways out, which come with its data.
        None if waits_for_data(waiting) => Vec::new(),
        None => waiting.iter().filter_map(step_after_wait).collect(),
        Some(way) => vec![NextStepView {
            what: "changes are decided from here again".to_owned(),
            when_ms: None,
            condition: Some(format!("quorum is back: {way}")),
        }],
    }
}

/// What follows from a cause, when and on which condition.
fn step_after_wait(waiting: &Waiting) -> Option<NextStepView> {
    let step = |what: String, condition: Option<&str>| {
        Some(NextStepView {
            what,
            when_ms: waiting.left.map(|left| left.0),
            condition: condition.map(str::to_owned),
        })
    };
    match &waiting.cause {
        WaitCause::Evidence { node, then, items, .. } => {
            let what = match then {
                Some(then) => format!("it starts on {then}"),
                None => "it may start elsewhere, as soon as a node fits".to_owned(),
            };
            if items.iter().any(|item| item.holds) {
                step(what, None)
            } else if waiting.left.is_some() {
                step(what, Some(&format!("{node} stays silent")))
            } else {
                step(what, Some(&format!("{node} comes back, is fenced, or is attested dead")))
            }
        }
        WaitCause::NoNodeFits { .. } => step("it starts".to_owned(), Some("a node fits")),
        WaitCause::Suspect { node, .. } => step(format!("{node} is committed lost"), Some("it stays silent")),
        WaitCause::Stopping { node, .. } => {
            step(format!("it counts as stopped on {node}"), Some("the node confirms the stop"))
        }
        WaitCause::Starting { .. } => None,
        WaitCause::Backoff { node, .. } => step(format!("{node} starts it again"), None),
        WaitCause::Ended { .. } => Some(NextStepView {
            what: "it stays ended".to_owned(),
            when_ms: None,
            condition: Some("nobody restarts or deploys it".to_owned()),
        }),
        WaitCause::Operation { operation, .. } => step(format!("operation {operation} goes on"), None),
        WaitCause::Throttled { .. } => step("it is its turn".to_owned(), Some("another move ends")),
        WaitCause::Health { node, .. } if waiting.left.is_some() => {
            step(format!("{node} starts it anew"), Some("it stays unhealthy"))
        }
        WaitCause::Recovery { .. } => step(
            "it starts".to_owned(),
            Some("each of them is heard, or proven dead: quorate attest NODE --dead --reason WHY"),
        ),
        WaitCause::Health { .. }
        | WaitCause::Copying { .. }
        | WaitCause::Data { .. }
        | WaitCause::Other { .. } => None,
        WaitCause::Fencing { detail, .. } | WaitCause::Operator { detail } => step(detail.clone(), None),
    }
}

/// The evidence checklist of a cause that waits for evidence.
pub(super) fn evidence_checklist(waiting: &[Waiting]) -> Vec<EvidenceView> {
    let items = waiting.iter().find_map(|waiting| match &waiting.cause {
        WaitCause::Evidence { items, .. } => Some(items),
        WaitCause::NoNodeFits { .. }
        | WaitCause::Suspect { .. }
        | WaitCause::Stopping { .. }
        | WaitCause::Starting { .. }
        | WaitCause::Backoff { .. }
        | WaitCause::Ended { .. }
        | WaitCause::Operation { .. }
        | WaitCause::Throttled { .. }
        | WaitCause::Recovery { .. }
        | WaitCause::Health { .. }
        | WaitCause::Copying { .. }
        | WaitCause::Fencing { .. }
        | WaitCause::Operator { .. }
        | WaitCause::Data { .. }
        | WaitCause::Other { .. } => None,
    });
    items
        .into_iter()
        .flatten()
        .map(|item| EvidenceView {
            kind: item.kind.clone(),
            holds: item.holds,
            detail: item.detail.clone(),
            left_ms: item.left.filter(|_| !item.holds).map(|left| left.0),
        })
        .collect()
}

/// As rows have it.
pub(super) fn waiting_views(waiting: &[Waiting]) -> Vec<WaitingView> {
    let row = |waiting: &Waiting| WaitingView {
        reason: describe_cause(&waiting.cause),
        until_ms: waiting.left.map(|left| left.0),
    };
    waiting.iter().map(row).collect()
}

/// A length of time without its fractions, where they would only flicker.
pub(super) fn round_to_seconds(length: Millis) -> Millis {
    if length.0 < 1_000 { length } else { Millis(length.0 / 1_000 * 1_000) }
}

/// A length of time that changes once a second at most, and later once a minute.
pub(super) fn round_for_display(length: Millis) -> Millis {
    if length.0 < 60_000 { round_to_seconds(length) } else { Millis(length.0 / 60_000 * 60_000) }
}

/// How long ago something was, in words that seldom change.
pub(super) fn format_ago(age: Millis) -> String {
    match age {
        age if age.0 < 60_000 => "just now".to_owned(),
        age => format!("{} ago", round_for_display(age).format_rounded()),
    }
}

/// `1 instance`, `2 instances`.
pub fn format_count(number: usize, one: &str, many: &str) -> String {
    if number == 1 { format!("1 {one}") } else { format!("{number} {many}") }
}

/// `it is`, `all 3 are`.
pub(super) fn format_all_are(number: usize) -> String {
    if number == 1 { "it is".to_owned() } else { format!("all {number} are") }
}

/// `a, b or c`.
pub(super) fn join_with_or<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    join_words(items, "or")
}

/// `a, b and c`.
pub(super) fn join_with_and<T: ToString>(items: impl IntoIterator<Item = T>) -> String {
    join_words(items, "and")
}

fn join_words<T: ToString>(items: impl IntoIterator<Item = T>, word: &str) -> String {
    let mut items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    match items.pop() {
        None => String::new(),
        Some(last) if items.is_empty() => last,
        Some(last) => format!("{} {word} {last}", items.join(", ")),
    }
}
