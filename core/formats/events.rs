//! The words that `apply` stores in events and operations, each writer beside its reader. Snapshots and hashes contain
//! them, and the views of earlier releases have nothing else to go by, so they never change.

use std::fmt::Display;

use quorate_model::event_kinds::{DeployCause, EventKind, EventSubject, OperationOutcome, OperationWork};
use quorate_model::ids::{NodeId, ServiceName};

use crate::stored::stored_through;

/// The reason for the choice of a primary that may lack acknowledged writes.
pub const LOSS_ACCEPTED: &str = "an operator has accepted a loss";
/// Ends the note on the choice of a primary that may lack acknowledged writes.
pub const WRITES_LOST: &str = "; the writes that it lacks are lost";
/// The only reason for the loss of a node whose host was shut down in order. State has no other mark for that.
pub const SHUT_DOWN: &str = "its host has shut down";
/// Ends the reason for the grant of a spare instance.
pub const SPARE_INSTANCE: &str = "; it is the spare instance of a rollout";
/// Ends the reason for the stop of an instance that has failed too often on its node.
pub const TRIED_ELSEWHERE: &str = ": another node tries it";

const ALARM: &str = "IMPOSSIBLE STATE: ";
const DECLINED: &str = "is not switched over";
const SKIPPED: &str = "is not rebalanced";
const BEST_OF: &str = " is the best of ";
const COPIED: &str = "copied ";
const IN_PASS: &str = " bytes in pass ";

const OUTCOMES: &[(OperationOutcome, &str)] = &[
    (OperationOutcome::Done, "done"),
    (OperationOutcome::RolledBack, "rolled back"),
    (OperationOutcome::Failed, "failed"),
    (OperationOutcome::Cancelled, "cancelled"),
    (OperationOutcome::Released, "not needed any more"),
];

/// The reader takes the first match, so the longer of two similar beginnings comes first.
const WORKS: &[(OperationWork, &str)] = &[
    (OperationWork::Drain, "drain of "),
    (OperationWork::DataMove, "move of the data of "),
    (OperationWork::Move, "move of "),
    (OperationWork::Rollout, "rollout of "),
    (OperationWork::Fencing, "fencing of "),
];

fn find_words<T: Copy + PartialEq>(table: &[(T, &'static str)], value: T) -> &'static str {
    table.iter().find(|(known, _)| *known == value).map_or("", |(_, words)| *words)
}

fn read_beginning<T: Copy>(table: &[(T, &str)], text: &str) -> Option<T> {
    table.iter().find(|(_, words)| text.starts_with(*words)).map(|(value, _)| *value)
}

/// Names an operation, such as `drain of n2`. The sentences of its events begin with this.
pub fn describe_work(work: OperationWork, target: &dyn Display) -> String {
    format!("{}{target}", find_words(WORKS, work))
}

pub fn read_work(sentence: &str) -> Option<OperationWork> {
    read_beginning(WORKS, sentence)
}

pub fn describe_result(outcome: OperationOutcome, why: Option<&str>) -> String {
    let words = find_words(OUTCOMES, outcome);
    why.map_or_else(|| words.to_owned(), |why| format!("{words}: {why}"))
}

/// The outcome in an operation's result, and the reason if it has one.
pub fn read_result(result: &str) -> (OperationOutcome, Option<&str>) {
    let outcome = read_beginning(OUTCOMES, result).unwrap_or(OperationOutcome::Other);
    (outcome, result.split_once(": ").map(|(_, why)| why))
}

pub fn describe_copied(bytes: u64, pass: impl Display) -> String {
    format!("{COPIED}{bytes}{IN_PASS}{pass}")
}

/// The words before the step, the bytes and the pass, if this sentence ends with a step that copied data.
pub fn read_copied(sentence: &str) -> Option<(&str, u64, &str)> {
    let (start, pass) = sentence.rsplit_once(IN_PASS)?;
    let (start, bytes) = start.rsplit_once(COPIED)?;
    Some((start, bytes.parse().ok()?, pass))
}

pub fn describe_alarm(text: &str) -> String {
    format!("{ALARM}{text}")
}

pub fn describe_declined_switchover(service: &ServiceName, because: &str) -> String {
    format!("{service} {DECLINED}: {because}")
}

pub fn describe_skipped_rebalance(service: &ServiceName, because: &str) -> String {
    format!("{service} {SKIPPED}: {because}")
}

/// The kind of an event of which only the sentence is known. Tells only the kinds on which a program decides.
pub fn read_event_kind(sentence: &str) -> Option<EventKind> {
    if sentence.starts_with(ALARM) {
        return Some(EventKind::Alarm);
    }
    let (_service, rest) = sentence.split_once(' ')?;
    read_beginning(&[(EventKind::SwitchoverDeclined, DECLINED), (EventKind::RebalanceSkipped, SKIPPED)], rest)
        .or_else(|| rest.contains(LOSS_ACCEPTED).then_some(EventKind::LossAccepted))
}

pub fn is_lossy_promotion(sentence: &str) -> bool {
    sentence.ends_with(WRITES_LOST)
}

/// True if a name is one of the words of a sentence. Only its sentence records all the nodes that an event involves.
pub fn mentions(sentence: &str, name: &str) -> bool {
    sentence.split(|c: char| c.is_whitespace() || "/@,:;()".contains(c)).any(|word| word == name)
}

/// Begins the reason for a placement that the scores of the fitting nodes have decided.
pub fn describe_best_node(node: &NodeId, fitting: usize) -> String {
    format!("{node}{BEST_OF}{fitting}")
}

/// Shortens a placement reason for operators. State keeps the full sentence with the scores.
pub fn describe_placement(because: &str) -> String {
    match because.split_once(BEST_OF) {
        Some((node, numbers)) => {
            let left = numbers.split_once("; ").map(|(_, left)| format!("; {left}")).unwrap_or_default();
            format!("{node} has the most room{left}")
        }
        None => because.to_owned(),
    }
}

pub fn describe_subject(subject: &EventSubject) -> String {
    let noun = match subject {
        EventSubject::Cluster | EventSubject::Links | EventSubject::Slot(_) => "",
        EventSubject::Node(_) => "node",
        EventSubject::Service(_) => "service",
        EventSubject::Operation(_) => "operation",
        EventSubject::Other { noun, .. } => noun.as_str(),
    };
    if noun.is_empty() { subject.name() } else { format!("{noun} {}", subject.name()) }
}

pub fn read_subject(text: &str) -> EventSubject {
    let (noun, name) = text.rsplit_once(' ').unwrap_or(("", text));
    let known = match (noun, name) {
        ("", "cluster") => Some(EventSubject::Cluster),
        ("", "links") => Some(EventSubject::Links),
        ("", _) => name.parse().ok().map(EventSubject::Slot),
        ("node", _) => name.parse().ok().map(EventSubject::Node),
        ("service", _) => name.parse().ok().map(EventSubject::Service),
        ("operation", _) => name.parse().ok().map(EventSubject::Operation),
        _ => None,
    };
    known.unwrap_or_else(|| EventSubject::Other { noun: noun.to_owned(), name: name.to_owned() })
}

stored_through!(EventSubject, describe_subject, |text: String| read_subject(&text));
stored_through!(DeployCause, ToString::to_string, |word: String| word.parse().unwrap_or(DeployCause::Other));

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::Stored;

    #[test]
    fn results_and_works_are_read_back() {
        let result = describe_result(OperationOutcome::RolledBack, Some("web/0: status 500"));
        assert_eq!(result, "rolled back: web/0: status 500");
        assert_eq!(read_result(&result), (OperationOutcome::RolledBack, Some("web/0: status 500")));
        for (outcome, words) in OUTCOMES {
            assert_eq!(read_result(words), (*outcome, None));
        }
        for (work, _) in WORKS {
            assert_eq!(read_work(&describe_work(*work, &"db/0")), Some(*work));
        }
        assert_eq!(read_copied(&format!("move: {}", describe_copied(300, 1))), Some(("move: ", 300, "1")));
    }

    #[test]
    fn the_sentences_of_earlier_releases_tell_their_kind() {
        for (sentence, kind) in [
            ("IMPOSSIBLE STATE: two claims", Some(EventKind::Alarm)),
            ("db is not switched over: n2 is behind", Some(EventKind::SwitchoverDeclined)),
            ("web is not rebalanced: it is held", Some(EventKind::RebalanceSkipped)),
            ("n2 was attested dead: db is not switched over", None),
        ] {
            assert_eq!(read_event_kind(sentence), kind, "{sentence}");
        }
    }

    #[test]
    fn subjects_and_causes_are_stored_as_text() {
        for text in
            ["cluster", "links", "node n2", "service web", "web/0", "operation 7", "job backup", "web"]
        {
            assert_eq!(describe_subject(&read_subject(text)), text);
        }
        assert_eq!(read_subject("web/0"), EventSubject::Slot("web/0".parse().unwrap()));
        assert_eq!(serde_json::to_string(&Stored(&DeployCause::Config)).unwrap(), r#""config""#);
        assert_eq!(serde_json::from_str::<Stored<DeployCause>>(r#""scale""#).unwrap().0, DeployCause::Scale);
    }

    #[test]
    fn the_wording_of_a_placement_leaves_out_the_scores() {
        let stored = "n2 is the best of 3: copies of db there 0, promised 5 % with it";
        assert_eq!(describe_placement(stored), "n2 has the most room");
        assert_eq!(describe_placement("only n2 fits"), "only n2 fits");
    }
}
