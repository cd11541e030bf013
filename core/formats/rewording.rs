//! Rewords stored sentences where they are shown. Events and rejections are part of State, whose hashes must be the
//! same on every release, so their stored text cannot be improved.

/// Phrases of events, each with its replacement.
#[rustfmt::skip]
const EVENT_PHRASES: &[(&str, &str)] = &[
    ("past its guarded deadline", "so its guard must have stopped it"),
    ("is told to stop", "was asked to stop"),
    ("its host is back in a new boot and runs nothing of it", "its host has rebooted"),
    ("is healthy, and has to stay so", "is healthy, and is being monitored"),
    ("are healthy, and have to stay so", "are healthy, and are being monitored"),
    ("the machine goes on there", "the machine resumed there"),
    ("the machine runs on while it is copied", "the machine will move with its memory, without a reboot"),
    ("the attempt proved nothing", "the attempt did not confirm that the node is off"),
    (" (lost after ", " (the limit is "),
    (" do not reach it", " cannot reach it"),
    (" does not reach it", " cannot reach it"),
];

/// Phrases of notes, each with its replacement. A note may quote an operator, so a phrase is long enough to be ours.
const NOTE_PHRASES: &[(&str, &str)] = &[(
    "will be promoted: no member that answered is further",
    "will be promoted: it has the newest data of the members that answered",
)];

/// Phrases of rejections and their remedies, each with its replacement.
#[rustfmt::skip]
const REJECTION_PHRASES: &[(&str, &str)] = &[
    ("is there already, with other files", "already exists with different files"),
    ("give this one a version of its own", "publish the files under a new version"),
    ("deploy it without, or delete it, and let its old instances end", "remove the reference from the service or delete the service, then wait for its old instances to stop"),
    ("let it end first", "wait until the rollout has finished"),
    ("lift those of another", "remove the rules of another group"),
    ("lift that of another", "remove max_running from another group"),
    ("take another name, or delete that first", "choose another name, or delete the existing one first"),
    ("would follow itself, and never stop", "would trigger itself in an endless loop"),
    ("a time to live of 0 would never be seen", "a key with a time to live of 0 would expire immediately"),
    ("store less a key", "store a smaller value"),
    ("its runs end where they are", "runs of a job cannot be moved"),
    ("say why you are sure, for those who read it later", "say how you know, for the audit trail"),
    ("on an operator's word", "at an operator's request"),
    ("wait for its end", "wait until it has finished"),
    ("let it go, and admit it again", "wait until it has left, then join it again"),
    ("deploy the spec that is wanted", "deploy the file that you want to run"),
    ("is under way", "is in progress"),
    ("whose rollout is not through", "whose rollout has not finished"),
    ("`quorate job pause` ends its ticks, `quorate job cancel` its runs", "`quorate job pause` pauses its schedule, and `quorate job cancel` stops its runs"),
    ("the last change of the secret is not over", "the previous rotation of the secret has not finished"),
    ("the secret is changed no more, or further", "the rotation of the secret is no longer in this phase"),
    ("is for calls", "is an access token, not a join token"),
    ("has served for all the nodes it was made for", "has reached its limit of nodes"),
];

/// Rewords a stored part of an event: a reason, evidence or the step of an operation.
pub fn reword_event(text: &str) -> String {
    replace_phrases(text, EVENT_PHRASES)
}

/// Rewords the stored sentence of an event that has no other content.
pub fn reword_note(text: &str) -> String {
    replace_phrases(text, NOTE_PHRASES)
}

/// Rewords the reason or the remedy of a rejected command.
pub fn reword_rejection(text: &str) -> String {
    replace_phrases(text, REJECTION_PHRASES)
}

fn replace_phrases(text: &str, phrases: &[(&str, &str)]) -> String {
    let found = phrases.iter().filter(|(stored, _)| text.contains(stored));
    found.fold(text.to_owned(), |text, (stored, shown)| text.replace(stored, shown))
}

#[cfg(test)]
mod tests {
    use super::reword_event;

    /// An older QEMU pauses an emulated guest, and the step does not say whether this is one.
    #[test]
    fn a_live_move_does_not_promise_that_the_guest_keeps_running() {
        assert_eq!(
            reword_event("n2 is chosen; the machine runs on while it is copied"),
            "n2 is chosen; the machine will move with its memory, without a reboot"
        );
    }
}
