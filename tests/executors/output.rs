//! An instance's output is stored, rotated and followed, and never blocks or kills the instance.

use quorate_host::ports::{Guard, InstanceLogQuery, InstanceLogStart};
use quorate_model::observation::ExitKind;
use rustix::process::Signal;

use crate::rig::{Rig, script, slot, until};

fn query(from: InstanceLogStart) -> InstanceLogQuery {
    InstanceLogQuery { from, max_bytes: 1 << 20 }
}

#[tokio::test]
async fn output_is_followed_across_rotations_line_by_line() {
    let rig = Rig::with(&["--log-size", "64", "--log-keep", "50"]).await;
    let text =
        "i=0; while [ $i -lt 60000 ]; do echo line $i; i=$((i+1)); done; echo the end >&2; exec sleep 100";
    rig.start(&script("talk", "1.5", text)).await.unwrap();
    let mut seen = String::new();
    let mut next = 0;
    until("the end comes", async || {
        let chunk = rig.guard().read_logs(slot("talk"), query(InstanceLogStart::Offset(next))).await.unwrap();
        assert_eq!(chunk.start, next, "output was lost");
        next = chunk.end;
        seen.push_str(std::str::from_utf8(&chunk.bytes).unwrap());
        seen.ends_with("the end\n").then_some(())
    })
    .await;
    let lines = (0..60_000).map(|number| format!("line {number}")).chain(["the end".to_owned()]);
    assert!(seen.lines().eq(lines), "{} lines came", seen.lines().count());
    let tail = rig.guard().read_logs(slot("talk"), query(InstanceLogStart::LastLines(2))).await.unwrap();
    assert_eq!(String::from_utf8(tail.bytes).unwrap(), "line 59999\nthe end\n");
    until("it is rotated", async || {
        let folder = std::fs::read_dir(rig.layout.logs_dir(&slot("talk"))).ok()?;
        folder.flatten().any(|entry| entry.path().extension().is_some_and(|end| end == "log")).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_talker_goes_on_while_the_guard_is_frozen() {
    let rig = Rig::new().await;
    let text = "echo ready; until [ -e go ]; do sleep 0.05; done; \
                i=0; while [ $i -lt 50000 ]; do echo a line that would soon fill a pipe; i=$((i+1)); done; \
                touch done; exec sleep 100";
    rig.start(&script("talk", "1.5", text)).await.unwrap();
    until("its output is taken in", async || {
        let taken = rig.guard().read_logs(slot("talk"), query(InstanceLogStart::Oldest)).await.ok()?;
        (!taken.bytes.is_empty()).then_some(())
    })
    .await;
    rig.signal_guard(Signal::STOP);
    let folder = rig.layout.instance_dir(&slot("talk"));
    std::fs::write(folder.join("go"), "").unwrap();
    let done = folder.join("done");
    until("it has said all", async || done.exists().then_some(())).await;
    rig.signal_guard(Signal::CONT);
    let mut status = rig.guard().subscribe_status();
    status.wait_for(|status| status.answering).await.unwrap();
    rig.running("talk").await;
}

#[tokio::test]
async fn what_a_failed_one_said_last_stays_readable() {
    let rig = Rig::new().await;
    rig.start(&script("sad", "1.5", "echo cannot open the book >&2; exit 4")).await.unwrap();
    assert_eq!(rig.exited("sad").await.kind, ExitKind::Failed);
    let tail = rig.guard().read_logs(slot("sad"), query(InstanceLogStart::LastLines(10))).await.unwrap();
    assert_eq!(String::from_utf8(tail.bytes).unwrap(), "cannot open the book\n");
    let nothing = rig.guard().read_logs(slot("unknown"), query(InstanceLogStart::Oldest)).await.unwrap();
    assert!(nothing.bytes.is_empty());
}
