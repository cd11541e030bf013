//! Types the tour of docs/demo.md at reading speed, next to the demo's cockpit.

use std::process::Command;
use std::time::Duration;

use super::screen::Screen;

const UP: Duration = Duration::from_secs(120);
/// 240 words a minute.
const TIME_PER_WORD: Duration = Duration::from_millis(250);

/// For each line of the tour: how it begins, a part of its output, and what the cockpit shows afterwards. The reader
/// waits for the cockpit, so each fault lasts until its node is lost. The last step of the cockpit's own tour is shown
/// only while all nodes are alive.
const STEPS: [(&str, &str, &str); 13] = [
    ("status", "n4", "All 4 nodes are alive"),
    ("deploy", "hello: new", "hello"),
    ("instances", "hello/2", "1 job"),
    ("settings set", "settings changed", "fencing.auto"),
    ("demo ctl kill n2", "was killed", "NODE LOST"),
    ("why n2", "n2 has been lost for", "alert"),
    ("demo ctl restart n2", "was started", "4/4 Press"),
    ("demo ctl cut n3", "cut", "NODE LOST"),
    ("demo ctl heal", "every link works", "4/4 Press"),
    ("status --at", "PAST", "WHERE IT RUNS"),
    ("drain n2 --dry-run", "db/0 moves", "WHERE IT RUNS"),
    ("drain n2 --wait", "draining n2", "drained n2"),
    ("state", "db/0", "drained n2"),
];

fn arguments_of(line: &str) -> Vec<&str> {
    line.split_whitespace().take_while(|word| *word != "#").collect()
}

#[test]
fn wording_the_tour_of_the_demo_holds_at_reading_speed() {
    let tour = include_str!("../../docs/demo.md").split("\n## ").find(|it| it.starts_with("A tour")).unwrap();
    let start = tour.split('`').find_map(|it| it.strip_prefix("quorate ")).unwrap();
    let mut lines: Vec<&str> = tour.lines().filter_map(|line| line.strip_prefix("    quorate ")).collect();
    let simulation = lines.pop().unwrap();
    assert_eq!(lines.len(), STEPS.len());

    let home = tempfile::tempdir().unwrap();
    let dir = home.path().canonicalize().unwrap().join("demo");
    let mut cockpit = Screen::shell(home.path());
    cockpit.press(&format!("exec quorate {start} --dir '{}'\r", dir.display()));
    cockpit.until("the demo suggests what to try", UP, |text| text.contains("1/4 Press"));
    let run = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.current_dir(env!("CARGO_MANIFEST_DIR")).env("QUORATE_DATA_DIR", &dir);
        let output = command.env_remove("QUORATE_ENDPOINT").args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    for (line, (beginning, printed, shown)) in lines.into_iter().zip(STEPS) {
        assert!(line.starts_with(beginning), "{line}");
        std::thread::sleep(TIME_PER_WORD * line.split_whitespace().count() as u32);
        let (code, text) = run(&arguments_of(line));
        assert!(code == Some(0) && text.contains(printed), "{line}: {code:?}\n{text}");
        cockpit.shows(shown);
    }

    // The shop has had visitors and a second release meanwhile. Its db was on the node that was killed.
    cockpit.until("the second release is current", UP, |_| {
        let (_, text) = run(&["versions", "shop"]);
        text.lines().any(|line| line.split_whitespace().take(2).eq(["2", "current"]))
    });
    cockpit.until("the rehearsal has stopped the third release", UP, |_| {
        run(&["versions", "shop"]).1.contains("does not fit its new type")
    });
    for (arguments, printed) in [
        (["logs", "migrate"], "sample migration: part 1"),
        (["why", "web"], "the front has had"),
        (["why", "db"], "got no answer from the application"),
    ] {
        let (_, text) = run(&arguments);
        let unwrapped = Vec::from_iter(text.split_whitespace()).join(" ");
        assert!(unwrapped.contains(printed), "{arguments:?}: {text}");
    }

    let file = home.path().join("crash.yaml");
    std::fs::write(&file, "name: crash\nspec: {command: [sh, -c, 'sleep 0.4; exit 1']}\n").unwrap();
    let (code, text) = run(&["deploy", "--wait", "-f", file.to_str().unwrap()]);
    assert_eq!(code, Some(1), "a program that exits at once is not healthy: {text}");

    cockpit.press("q");
    cockpit.confirm();
    assert_eq!(cockpit.ended(UP), 0);
    Screen::of(&arguments_of(simulation), home.path()).shows("SIM");
}
