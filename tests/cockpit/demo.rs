//! `quorate demo` in a terminal: the first screen shows three healthy nodes, a killed node appears without a key press,
//! and quitting requires confirmation.

use std::time::{Duration, Instant};

use super::screen::Screen;

const UP: Duration = Duration::from_secs(120);
const SOON: Duration = Duration::from_secs(60);

/// Counts the processes whose command line contains this directory.
fn of(dir: &std::path::Path) -> usize {
    let text = dir.to_str().unwrap().as_bytes();
    let names = |pid: &str| {
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.windows(text.len()).any(|window| window == text)
    };
    let all = std::fs::read_dir("/proc").unwrap().flatten();
    all.filter_map(|entry| entry.file_name().into_string().ok())
        .filter(|name| name.bytes().all(|b| b.is_ascii_digit()))
        .filter(|pid| names(pid))
        .count()
}

#[test]
fn timed_the_demo_draws_three_healthy_nodes_and_is_left_only_when_confirmed() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().canonicalize().unwrap().join("demo");
    let mut screen = Screen::of(&["demo", "--dir", dir.to_str().unwrap()], home.path());
    screen.until("any of three nodes may die", UP, |text| {
        ["n1", "n2", "n3"].iter().all(|node| text.contains(node)) && text.contains("Any one node may die")
    });
    assert!(screen.taken(), "it draws on a screen of its own");
    assert!(screen.text().contains("DEMO"), "never to be taken for a real cluster:\n{}", screen.text());

    let mut command = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.args(["demo", "ctl", "kill", "n1", "--dir"]).arg(&dir);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    screen.until("another node is attached to, and says that n1 is gone", SOON, |text| {
        // A calm screen also names other nodes, and says what would be lost.
        let title: String = text.chars().take(40).collect();
        let is_gone = ["n1 LOST", "n1 DEAD"].iter().any(|state| text.contains(state));
        is_gone && (title.contains("on n2") || title.contains("on n3"))
    });

    screen.press("q");
    screen.until("it asks", SOON, |text| text.contains("yes, do it"));
    screen.press("\x1b");
    screen.until("nothing was done", SOON, |text| !text.contains("yes, do it"));
    screen.press("q");
    screen.confirm();
    assert_eq!(screen.ended(SOON), 0, "{}", screen.text());
    assert!(!screen.taken(), "the terminal is given back");
    let deadline = Instant::now() + Duration::from_secs(5);
    while of(&dir) > 0 {
        assert!(Instant::now() < deadline, "something of the demo is left");
        std::thread::sleep(Duration::from_millis(20));
    }
}
