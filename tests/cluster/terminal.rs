//! Untrusted input reaches an operator's terminal as plain text. It cannot control the terminal or break a table, and
//! programs still get it byte for byte.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;

use portable_pty::{CommandBuilder, PtySize, native_pty_system};
use quorate_rig::wait::await_some;

use crate::cluster::rig::{Cluster, quorate};

/// Sets the title, rings the bell, clears the screen, returns the cursor and reverses the text direction, with both
/// 7-bit and 8-bit controls.
const HOSTILE: &str = "a\u{1b}]0;owned\u{7}b\u{1b}[2Jc\rd\u{202e}e\u{9b}2Jf\u{85}g";

/// Returns the control characters other than newline, and the characters that change the text direction.
fn steering(text: &str) -> Vec<char> {
    let steers = |c: &char| (c.is_control() && *c != '\n') || ('\u{202a}'..='\u{202e}').contains(c);
    text.chars().filter(steers).collect()
}

/// Runs a command on a terminal, and returns what it wrote there.
fn on_terminal(cluster: &Cluster, arguments: &[&str]) -> String {
    let size = PtySize { rows: 40, cols: 200, pixel_width: 0, pixel_height: 0 };
    let pair = native_pty_system().openpty(size).unwrap();
    let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_quorate"));
    command.arg("--data-dir");
    command.arg(cluster.data(0));
    command.args(arguments);
    let mut child = pair.slave.spawn_command(command).unwrap();
    drop(pair.slave);
    let mut output = pair.master.try_clone_reader().unwrap();
    let mut all = Vec::new();
    let mut piece = [0_u8; 4_096];
    // Reading from a closed terminal returns an error instead of end of file.
    while let Ok(count @ 1..) = output.read(&mut piece) {
        all.extend_from_slice(&piece[..count]);
    }
    assert!(child.wait().unwrap().success());
    String::from_utf8(all).unwrap().replace("\r\n", "\n")
}

#[test]
fn nothing_that_others_wrote_steers_a_terminal_or_breaks_a_table() {
    let mut cluster = Cluster::prepared(1);
    let device = cluster.dir.path().join("device");
    std::fs::write(&device, format!("#!/bin/sh\nprintf '%s\\nsecond line' '{HOSTILE}' >&2\nexit 1\n"))
        .unwrap();
    std::fs::set_permissions(&device, std::fs::Permissions::from_mode(0o700)).unwrap();
    cluster.append(0, &format!("fencing: {{methods: [[{{exec: ['{}']}}]]}}\n", device.display()));
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.deploy(0, "name: idle\nspec: {command: [sleep, 600]}\n");
    cluster.running(0, "idle", 1);
    let key = format!("key {HOSTILE}");
    let value = format!("value {HOSTILE}\nsecond line");
    cluster.put(0, &key, &value);
    let by =
        quorate().arg("--data-dir").arg(cluster.data(0)).args(["cordon", "n1"]).env("USER", HOSTILE).output();
    assert!(by.unwrap().status.success());

    let text = |arguments: &[&str]| {
        let output = cluster.run(0, arguments);
        let out = String::from_utf8(output.stdout).unwrap();
        let err = String::from_utf8(output.stderr).unwrap();
        assert_eq!(steering(&out), Vec::<char>::new(), "{arguments:?}: {out:?}");
        assert_eq!(steering(&err), Vec::<char>::new(), "{arguments:?}: {err:?}");
        out
    };
    let listed = text(&["kv", "list"]);
    assert_eq!(listed.lines().count(), 2, "a heading and one row: {listed}");
    assert!(listed.contains("second line"), "{listed}");
    let events = text(&["events"]);
    assert!(events.contains("owned"), "{events}");
    let tested = text(&["fence", "n1", "--test"]);
    assert_eq!(tested.lines().count(), 2, "a heading and one row: {tested}");
    for arguments in
        [&["status"][..], &["nodes"], &["services"], &["instances"], &["why", "idle"], &["why", "n1"]]
    {
        text(arguments);
    }
    text(&["why", HOSTILE]);
    text(&["kv", "get", HOSTILE]);

    // A value can come from a file, which keeps it out of the process list, and is read back unchanged.
    let file = cluster.dir.path().join("value");
    std::fs::write(&file, b"\x00\xff\xfe\r\n").unwrap();
    cluster.done(0, &["kv", "put", "from-file", "-f", file.to_str().unwrap()]);
    assert_eq!(cluster.run(0, &["kv", "get", "from-file"]).stdout, b"\x00\xff\xfe\r\n\n");
    cluster.done(0, &["kv", "delete", "from-file"]);

    // JSON keeps the exact text, and escapes the characters that a terminal would interpret.
    let output = cluster.run(0, &["-o", "json", "kv", "list"]);
    let json = String::from_utf8(output.stdout).unwrap();
    assert_eq!(steering(&json), Vec::<char>::new(), "{json:?}");
    let found: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&found["items"][0]["key"], &found["items"][0]["value"]),
        (&key.into(), &value.clone().into())
    );

    // A pipe gets the exact value, and a terminal gets a harmless version.
    assert_eq!(
        cluster.run(0, &["kv", "get", &format!("key {HOSTILE}")]).stdout,
        format!("{value}\n").as_bytes()
    );
    let shown = on_terminal(&cluster, &["kv", "get", &format!("key {HOSTILE}")]);
    assert_eq!(steering(&shown), Vec::<char>::new(), "{shown:?}");
    assert!(shown.contains("\nsecond line"), "{shown:?}");
}

#[test]
fn output_keeps_its_colours_on_a_terminal_and_every_byte_in_a_pipe() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let written = "plain\n\u{1b}[1;31mred\u{1b}[0m\tand \u{1b}]0;owned\u{7}more\n\u{1b}[2J10%\r20%\r\n\u{1b}]52;c;ZXZpbA==\nlast\n";
    let file = cluster.dir.path().join("written");
    std::fs::write(&file, [written.as_bytes(), b"\xff\x9b2J.\n"].concat()).unwrap();
    let script = format!("cat '{}'; sleep 600", file.display());
    cluster.deploy(0, &format!("name: talk\nspec: {{command: [sh, -c, {}]}}\n", serde_json::json!(script)));
    cluster.running(0, "talk", 1);
    let piped = await_some("its output is there", || {
        let output = cluster.run(0, &["logs", "talk/0"]).stdout;
        if output.ends_with(b".\n") { Ok(output) } else { Err(String::from_utf8_lossy(&output).into_owned()) }
    });
    assert_eq!(piped, std::fs::read(&file).unwrap());
    let shown = on_terminal(&cluster, &["logs", "talk/0"]);
    assert!(shown.contains("\u{1b}[1;31mred\u{1b}[0m\tand more"), "{shown:?}");
    // Of a line that was overwritten, only the last version is shown.
    assert!(shown.contains("\n20%\n") && !shown.contains("10%"), "{shown:?}");
    assert!(shown.contains("\nlast\n"), "{shown:?}");
    assert!(!shown.contains("owned") && !shown.contains("[2J") && !shown.contains("ZXZ"), "{shown:?}");
}
