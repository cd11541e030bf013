//! Runs an operator's command inside an instance.

use futures::StreamExt;
use quorate_host::ports::{ExecCommand, ExecEvent, ExecWindow, RunningExec};
use quorate_host::system::{process_ids, read_text};
use quorate_model::effect::StartInstance;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::{Bed, Kind};
use crate::rig::{PATIENCE, alive, stop, until, until_so};

async fn begin(bed: &Bed, start: &StartInstance, script: &str, window: Option<ExecWindow>) -> RunningExec {
    let words = ["/bin/sh", "-c", script].map(str::to_owned).into();
    let command = ExecCommand { words, terminal: window.map(|window| ("vt100".to_owned(), window)) };
    bed.all().exec_interface().start_exec(&start.id, command).await.unwrap()
}

/// Sends the input, if there is any, and closes stdin after it. Returns stdout, stderr and the exit status.
async fn finish(running: RunningExec, input: &[u8]) -> (Vec<u8>, Vec<u8>, Result<i32, String>) {
    let RunningExec { events, mut stdin, .. } = running;
    let send = async move {
        if input.is_empty() {
            return Some(stdin);
        }
        stdin.write_all(input).await.unwrap();
        stdin.shutdown().await.unwrap();
        None
    };
    let mut all = (Vec::new(), Vec::new(), Err("no end".to_owned()));
    let receive = events.for_each(|event| {
        match event {
            ExecEvent::Stdout(bytes) => all.0.extend(bytes),
            ExecEvent::Stderr(bytes) => all.1.extend(bytes),
            ExecEvent::Ended(end) => all.2 = end,
        }
        std::future::ready(())
    });
    let ended = timeout(PATIENCE, async { tokio::join!(send, receive) }).await;
    assert!(
        ended.is_ok(),
        "no end after {} bytes of input and {} of output: {}",
        input.len(),
        all.0.len(),
        String::from_utf8_lossy(&all.1)
    );
    all
}

/// Starts a command with a child that sleeps, and finds that child on the host.
async fn begin_sleeper(bed: &Bed, start: &StartInstance, prefix: &str) -> (RunningExec, u32) {
    let seconds = rand::random_range(100_000_000..999_999_999);
    let running = begin(bed, start, &format!("{prefix} /bin/sleep {seconds} & wait"), None).await;
    let is_it = |pid: &u32| {
        read_text(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line == format!("/bin/sleep\0{seconds}\0"))
    };
    (running, until("the command sleeps", async || process_ids().into_iter().find(is_it)).await)
}

pub async fn a_command_has_its_streams_and_ends_with_its_caller_or_instance(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    let start = bed.plain("web", "1.5", "exec sleep 1000");
    bed.start(&start).await.unwrap();
    bed.running("web").await;

    // These bytes include the engines' keys for detaching.
    let bytes: Vec<u8> = (0..=255).cycle().take(1 << 20).collect();
    let (output, errors, end) =
        finish(begin(&bed, &start, "cat; echo $QUORATE_SLOT >&2; exit 7", None).await, &bytes).await;
    assert_eq!((output.len(), &errors[..], end), (bytes.len(), &b"web/0\n"[..], Ok(7)));
    assert!(output == bytes);

    let script = "read line; until [ \"$(stty size)\" = '33 99' ]; do sleep 0.05; done; echo $TERM $(stty size); seq 20000";
    let mut running = begin(&bed, &start, script, Some(ExecWindow { columns: 80, rows: 24 })).await;
    (running.resize)(ExecWindow { columns: 99, rows: 33 }).await;
    running.stdin.write_all(b"\n").await.unwrap();
    let (output, _, end) = finish(running, b"").await;
    let output = String::from_utf8_lossy(&output);
    assert!(output.contains("vt100 33 99\r\n") && output.ends_with("\n20000\r\n"), "{output:.99}");
    assert_eq!(end, Ok(0));

    let missing = ExecCommand { words: vec!["no-such-program".to_owned()], terminal: None };
    let said = match bed.all().exec_interface().start_exec(&start.id, missing).await {
        Ok(running) => {
            let (output, errors, end) = finish(running, b"").await;
            assert_ne!(end, Ok(0));
            format!("{} {end:?}", String::from_utf8_lossy(&[output, errors].concat()))
        }
        Err(why) => why,
    };
    assert!(said.contains("not found"), "{said}");

    let (running, sleeper) = begin_sleeper(&bed, &start, "").await;
    drop(running);
    until_so("the command of a caller that has left is killed", || !alive(sleeper)).await;

    // Only the guard can find a process in a session of its own.
    let (running, sleeper) = begin_sleeper(&bed, &start, "setsid").await;
    bed.all().stop_instance(stop("web", "1.6", 100)).await.unwrap();
    bed.emptied("web").await;
    assert!(!alive(sleeper));
    assert_eq!(finish(running, b"").await.2, Err("web/0 has ended, and the command with it".to_owned()));
}

pub async fn a_slow_caller_gets_the_end_of_the_output(kind: Kind) {
    let bed = Bed::with_long_lease(kind).await;
    let start = bed.plain("web", "1.5", "exec sleep 1000");
    bed.start(&start).await.unwrap();
    bed.running("web").await;
    let size: usize = rand::random_range(3_000_000..3_100_000);
    let mut running = begin(&bed, &start, &format!("exec /bin/head -c {size} /dev/zero"), None).await;
    let is_it = |pid: &u32| {
        read_text(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains(&format!("\0{size}\0")))
    };
    let writer = until("the command writes", async || process_ids().into_iter().find(is_it)).await;
    // The pauses simulate a slow caller, which keeps the engine's buffers full and then outlasts the engine's timeout.
    let mut count = 0;
    while alive(writer) && count < size {
        let Some(ExecEvent::Stdout(bytes)) = running.events.next().await else {
            panic!("only {count} bytes")
        };
        count += bytes.len();
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let (rest, _, end) = finish(running, b"").await;
    assert_eq!((count + rest.len(), end), (size, Ok(0)));
}
