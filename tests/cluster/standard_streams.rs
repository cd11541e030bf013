//! `-` is standard input or standard output wherever a command takes a file.

use std::process::Command;

use portable_pty::{CommandBuilder, PtySize, native_pty_system};

use crate::cluster::foreign::project_file;
use crate::cluster::rig::{Cluster, QUORATE, program};

/// Runs a line of bash in the test's folder, with `q` as the program. Returns its exit code and all its output.
pub fn run_shell(cluster: &Cluster, line: &str) -> (i32, String) {
    let mut shell: Command = program("bash".as_ref());
    shell.current_dir(cluster.dir.path()).env("QUORATE_DATA_DIR", cluster.data(0));
    let script = format!("set -eo pipefail; q() {{ \"$0\" \"$@\"; }}; {line}");
    let output = shell.args(["-c", &script, QUORATE]).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
    )
}

/// Runs a command with a terminal as all its standard streams, and returns its exit code.
fn run_on_terminal(cluster: &Cluster, line: &str) -> u32 {
    let terminal = native_pty_system().openpty(PtySize::default()).unwrap();
    let mut command = CommandBuilder::new(QUORATE);
    command.cwd(cluster.dir.path());
    command.env("QUORATE_DATA_DIR", cluster.data(0));
    command.args(line.split(' '));
    let mut child = terminal.slave.spawn_command(command).unwrap();
    drop(terminal.slave);
    // Reading from a closed terminal returns an error instead of end of file.
    let _ = std::io::copy(&mut terminal.master.try_clone_reader().unwrap(), &mut std::io::sink());
    child.wait().unwrap().exit_code()
}

#[test]
fn a_dash_is_a_standard_stream_for_every_file() {
    let mut cluster = Cluster::formed(1);
    cluster.write_text("build/greeting", "hello");
    cluster.put(0, "key", "saved");
    cluster.await_success("history");
    let scenario = format!(
        "q sim --headless --scenario - <{}",
        project_file("tests/sim/scenarios/frozen-node/scenario.yaml").display()
    );
    for (line, code, words) in [
        ("tar -cz -C build . | q publish - --name packed", 0, "published packed@1"),
        ("tar -c -C build . | q publish - --name plain", 0, "published plain@1"),
        ("q publish - --name zeros </dev/zero", 2, "is not a tar or zip"),
        (
            "q snapshot save - | gzip >b.gz; zcat b.gz | q snapshot verify -",
            0,
            "no artifact, key or token is missing",
        ),
        (
            "q snapshot save - -o json 2>report | q snapshot verify - >/dev/null; cat report",
            0,
            r#""missing":[]"#,
        ),
        ("q snapshot save - >/dev/full", 6, "cannot write to standard output"),
        ("q bundle - 2>/dev/null | q --replay - nodes", 0, "n1"),
        ("cat n1/secret | q --secret-file - kv get key", 0, "saved"),
        ("cat n1/secret | q --secret-file - kv put key -f -", 2, "`-` is given twice"),
        ("cat n1.yaml | q check -", 0, "node n1: it listens"),
        ("cat n1.yaml | q node --check --config -", 0, "node n1: it listens"),
        ("cat n1.yaml | q plugin call none version --config -", 1, "has no plugin none"),
        ("q gossip key new - 2>/dev/null | wc -l", 0, "1"),
        ("echo nonsense | q gossip key install -", 2, "standard input: "),
        ("q workload --record - --crash-after 0", 1, r#""event":"start""#),
        (&scenario, 0, "n2"),
        ("ulimit -v 2000000; q snapshot verify /dev/zero", 1, "it is no snapshot"),
        ("ulimit -v 2000000; q snapshot restore - --config n1.yaml </dev/zero", 6, "it is no snapshot"),
        (
            "ulimit -v 2000000; q snapshot verify <(zcat b.gz | head -1; cat /dev/zero)",
            1,
            "second line is damaged",
        ),
        ("ulimit -v 2000000; q snapshot verify <(zcat b.gz | head -2; cat /dev/zero)", 1, "it is damaged"),
    ] {
        let ran = run_shell(&cluster, line);
        assert!(ran.0 == code && ran.1.contains(words), "{line}: {ran:?}");
    }
    for (line, code) in
        [("snapshot save -", 2), ("bundle -", 2), ("publish - --name x", 2), ("snapshot verify -", 1)]
    {
        assert_eq!(run_on_terminal(&cluster, line), code, "{line}");
    }
    cluster.kill(0);
    let restore = "rm -r n1/{raft,identity,chunks}; zcat b.gz | q snapshot restore - --config n1.yaml --confirm demo --reason drill";
    let ran = run_shell(&cluster, restore);
    assert!(ran.0 == 0 && !ran.1.contains("not restored"), "{ran:?}");
    cluster.start(0, &[]);
    cluster.await_text("artifacts packed", "100 %");
    assert!(!cluster.dir.path().join("-").exists());
}
