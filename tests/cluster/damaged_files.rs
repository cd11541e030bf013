//! Damaged files of a node: the error names the path, no wrong data are shown, and the suggested remedy works.

use std::fs;
use std::path::Path;
use std::process::Command;

use quorate_rig::wait::await_some;

use crate::cluster::rig::Cluster;

fn flip_bit(path: &Path, at: impl FnOnce(&[u8]) -> usize) {
    let mut bytes = fs::read(path).unwrap();
    let at = at(&bytes);
    bytes[at] ^= 1;
    fs::write(path, bytes).unwrap();
}

fn end_of(bytes: &[u8], text: &str) -> usize {
    bytes.windows(text.len()).position(|window| window == text.as_bytes()).unwrap() + text.len()
}

/// Starts the node, and expects it to exit with an error that names this path, without a panic. Returns the message.
#[track_caller]
fn refusal(cluster: &mut Cluster, path: &str) -> String {
    cluster.start(0, &[]);
    let (code, said) = cluster.ended(0);
    let path = cluster.data(0).join(path);
    assert!(
        code == 1 && said.contains(path.to_str().unwrap()) && !said.contains("panicked"),
        "{code}: {said}"
    );
    said
}

fn run_advised_command(said: &str) {
    let command = said.split_once("start the node again: ").unwrap().1.lines().next().unwrap();
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success(), "{command}");
}

#[test]
fn a_damaged_identity_secret_or_log_is_refused_with_a_remedy_that_works_for_the_only_node() {
    let mut cluster = Cluster::formed(1);
    let data = cluster.data(0);
    cluster.put(0, "kept", "yes");
    let backup = cluster.dir.path().join("backup");
    cluster.done(0, &["snapshot", "save", backup.to_str().unwrap()]);
    cluster.kill(0);

    for (name, after) in
        [("identity", "\"disk\": \""), ("identity", "\"epoch\": "), ("secret", ""), ("lease_epoch", "")]
    {
        flip_bit(&data.join(name), |bytes| if after.is_empty() { 0 } else { end_of(bytes, after) });
        run_advised_command(&refusal(&mut cluster, &format!("{name} is damaged")));
    }
    for name in ["identity", "secret"] {
        fs::remove_file(data.join(name)).unwrap();
        run_advised_command(&refusal(&mut cluster, &format!("{name} is missing")));
    }
    // The node writes these again by itself.
    let derived = ["ca.pem", "raft/mark", "raft/log/conf"];
    derived.iter().for_each(|name| flip_bit(&data.join(name), |_| 5));
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "yes");
    assert!(fs::read_to_string(data.join("ca.pem")).unwrap().starts_with("-----BEGIN CERTIFICATE-----"));
    await_some("the repaired files are named", || {
        let log = fs::read_to_string(data.join("quorate.log")).unwrap();
        let unnamed = derived.iter().find(|name| !log.contains(&format!("{name} is damaged")));
        unnamed.map_or(Ok(()), |name| Err(format!("{name} is not")))
    });
    cluster.kill(0);

    for length in [600, 20, 0] {
        fs::File::options().write(true).open(data.join("raft/log/db")).unwrap().set_len(length).unwrap();
        let said = refusal(&mut cluster, "raft");
        assert!(said.contains("join again") && said.contains("quorate snapshot restore"), "{said}");
    }
    fs::rename(data.join("raft"), data.join("elsewhere")).unwrap();
    refusal(&mut cluster, "raft/log/db: the file is missing");
    fs::rename(data.join("elsewhere"), data.join("raft")).unwrap();
    let backup = backup.to_str().unwrap();
    let file = cluster.file(0);
    let restore = ["snapshot", "restore", backup, "--config", file.to_str().unwrap()];
    let output = cluster.run(0, &[&restore[..], &["--confirm", "demo", "--reason", "damaged log"]].concat());
    assert!(output.status.success(), "{output:?}");
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "yes");
}

#[test]
fn a_damaged_audit_line_or_history_is_named_and_hides_nothing_else() {
    let mut cluster = Cluster::formed(1);
    let data = cluster.data(0);
    let audit = |cluster: &Cluster, wanted: &str| {
        await_some("the action is in the audit trail", || {
            let text = String::from_utf8(cluster.run(0, &["audit"]).stdout).unwrap();
            if text.contains(wanted) { Ok(text) } else { Err(text) }
        })
    };
    cluster.done(0, &["cordon", "n1"]);
    cluster.done(0, &["uncordon", "n1"]);
    audit(&cluster, "uncordon n1");
    await_some("a view is recorded", || cluster.json(0, &["history"]));

    let file = data.join("audit.jsonl");
    // The record would now say that n0 was cordoned.
    flip_bit(&file, |bytes| end_of(bytes, "\"cordon n"));
    fs::write(&file, fs::read_to_string(&file).unwrap() + "{\"at\":17").unwrap();
    cluster.done(0, &["token", "create", "after-the-tear", "--role", "viewer"]);
    let text = audit(&cluster, "after-the-tear");
    assert!(text.contains("uncordon n1") && !text.contains("cordon n0"), "{text}");
    assert_eq!(text.matches(&format!("{} is damaged", file.display())).count(), 2, "{text}");

    cluster.kill(0);
    let segments = fs::read_dir(data.join("history")).unwrap().map(|entry| entry.unwrap().path());
    let segment = segments.filter(|path| path.extension().unwrap() == "gz").min().unwrap();
    flip_bit(&segment, |_| 400);
    let first =
        segment.file_stem().unwrap().to_str().unwrap().split_once('-').unwrap().1.parse::<i64>().unwrap();
    let first =
        jiff::Timestamp::from_millisecond(first).unwrap().strftime("%Y-%m-%dT%H:%M:%S%.3f").to_string();
    cluster.start(0, &[]);
    cluster.ready(0);
    let said = cluster.json(0, &["status", "--at", &first]).unwrap_err();
    assert!(
        said.contains(&format!("{} is damaged", segment.display())) && said.contains("--seen-by"),
        "{said}"
    );
}
