//! Tests that the progress of a state copy names its pass, and that its byte count never decreases.

use quorate_model::observation::{TransferOutcome, TransferReport};

use super::*;
use crate::model::cluster::NoteView;

/// Makes n2 report `done` of 1,000 bytes for a pass. Returns the operation's byte count and its waiting reason.
fn report_pass(
    s: &mut Scene,
    operation: OperationId,
    pass: u32,
    done: u64,
    is_complete: bool,
) -> (u64, String) {
    let outcome = is_complete.then(|| TransferOutcome::Complete { digest: String::new() });
    let mut heard = s.observed.nodes.get(&id("n2")).unwrap().clone();
    heard.report.transfers =
        vec![TransferReport { operation, pass, bytes_done: done, bytes_total: 1_000, outcome, paused: None }];
    s.observed.nodes.insert(id("n2"), heard);
    s.waiting.clear();
    s.waits(Subject::Operation(operation), WaitCause::Copying { done, total: 1_000 }, None);
    let view = s.view(None);
    (view.operations[&operation].bytes, view.operations[&operation].blocked[0].why.clone())
}

#[test]
fn each_pass_is_named_and_adds_to_the_bytes() {
    let mut s = Scene::new(&["n1", "n2", "n3"]);
    s.deploy("db", "state: {dir: data}");
    s.runs("db/0", "n1", InstancePhase::Running, Health::Healthy);
    let migrate = Command::Migrate { slot: slot("db/0"), to: Some(id("n2")), parent: None };
    let Reply::Began(operation) = s.ok(migrate) else { panic!("nothing began") };
    let advance = |from_step, step| Command::Advance { operation, from_step, step };
    s.ok(advance(0, OperationStep::Prepare { target: id("n2"), live: false }));
    let copying = |done| WaitCause::Copying { done, total: 1_000 };
    assert_eq!(
        report_pass(&mut s, operation, 1, 400, false),
        (400, format!("pass 1 of 2: {}", copying(400)))
    );
    assert_eq!(report_pass(&mut s, operation, 1, 1_000, true).0, 1_000, "before State knows of it");

    s.ok(advance(1, OperationStep::Copied { pass: 1, bytes: 1_000, digest: String::new() }));
    s.ok(advance(2, OperationStep::Switchover));
    let (bytes, why) = report_pass(&mut s, operation, 2, 10, false);
    assert!(
        bytes == 1_010 && why.starts_with(&format!("pass 2 of 2, while it is stopped: {}", copying(10))),
        "{bytes}, {why}"
    );
    let view = s.view(None);
    let progress = "(copying, pass 2 of 2: 10 B of 1000 B; down for 9 s)";
    assert!(view.verdict.sentence.contains(progress), "{:?}", view.verdict);
    assert_eq!(view.operations[&operation].history[1].text, "copied 1000 bytes in pass 1");
    assert_eq!(view.operations[&operation].worst_case_end, None, "no timeout bounds a copy");
}

#[test]
fn wording_a_copy_is_told_in_readable_units() {
    assert_eq!(WaitCause::Copying { done: 400, total: 2_048 }.to_string(), "copied 400 B of 2 KiB");
    let note = NoteView { at: AT, text: "copied 2048 bytes in pass 1".to_owned() };
    assert_eq!(note.describe(), "copied 2 KiB in pass 1");
}
