//! Clusters of one and of two hosts. An operator who follows the program's advice gets through the death of either
//! host, a leave and an interrupted join. A command that changes nothing disturbs nothing.

use std::io::Write;
use std::process::Stdio;

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::rig::{Cluster, never_twice, quorate, runs, send, workload};

/// Returns the last command in a text that begins with these words.
#[track_caller]
fn find_advice(text: &str, beginning: &str) -> String {
    let at = text.rfind(beginning).unwrap_or_else(|| panic!("no `{beginning}` in: {text}"));
    let line = text[at..].split(['\n', '`', ';']).next().unwrap();
    line.split(". ").next().unwrap().trim().to_owned()
}

impl Cluster {
    /// Runs a command line on a node's host, with `input` as the answer to any prompt. Returns its exit
    /// code and all its output.
    pub(super) fn type_line(&self, at: usize, line: &str, input: &str) -> (i32, String) {
        let mut command = quorate();
        command.env("QUORATE_DATA_DIR", self.data(at)).args(line.split(' ').skip(1));
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A command that does not prompt may have exited already.
        let _ = writeln!(child.stdin.take().unwrap(), "{input}");
        let output = child.wait_with_output().unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code().unwrap_or(-1), text)
    }

    #[track_caller]
    pub(super) fn follow(&self, at: usize, line: &str, input: &str) -> String {
        let (code, text) = self.type_line(at, line, input);
        assert_eq!(code, 0, "{line}: {text}");
        text
    }

    /// Waits until a node's headline advises a command that begins with these words.
    #[track_caller]
    fn await_advice(&self, at: usize, beginning: &str) -> String {
        await_some("the headline has advice", || {
            let sentence = self.json(at, &["status", "--local"])?["verdict"]["sentence"].to_string();
            let sentence = sentence.trim_matches('"');
            if sentence.contains(beginning) {
                Ok(find_advice(sentence, beginning))
            } else {
                Err(sentence.to_owned())
            }
        })
    }

    pub(super) fn new_token(&self, at: usize) -> String {
        let made = await_some("a token is made", || self.json(at, &["join-token", "--nodes", "1"]));
        made["token"].as_str().unwrap().to_owned()
    }

    fn node_pid(&self, at: usize) -> Result<u64, String> {
        let text =
            std::fs::read_to_string(self.data(at).join("node.lock")).map_err(|error| error.to_string())?;
        serde_json::from_str::<Value>(&text).ok().and_then(|lock| lock["pid"].as_u64()).ok_or(text)
    }

    fn raft_term(&self, at: usize) -> Value {
        self.json(at, &["raft", "status"]).unwrap()["term"].clone()
    }
}

#[test]
fn the_survivor_of_two_continues_whichever_died_and_the_other_joins_again_by_the_advice() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    let record = cluster.dir.path().join("solo.jsonl");
    cluster.deploy(0, &workload("solo", "exclusive: true", &record));
    cluster.deploy(
        0,
        "name: db\nstate: {dir: data}\nstop: {grace: 100ms}\n\
         spec: {command: [sh, -c, 'cd $QUORATE_STATE_DIR; test -e first || date +%N >first; exec sleep 600']}",
    );
    let first_pid = cluster.running(0, "solo", 1)[0]["pid"].as_u64().unwrap();
    let data = cluster.data(0).join("instances/db.0/data/first");
    let read_data = || std::fs::read_to_string(&data).map_err(|error| error.to_string());
    let written = await_some("db has data", || {
        read_data().and_then(|text| if text.ends_with('\n') { Ok(text) } else { Err(text) })
    });
    cluster.join(1);
    cluster.ready(1);
    cluster.put(1, "kept", "yes");
    assert_eq!(cluster.get(1, "kept"), "yes");
    let (code, text) = cluster.type_line(0, "quorate raft transfer n2", "");
    assert!(code == 6 && text.contains("n2 is not a voter"), "{code}: {text}");

    // The only voter dies. Its guard stops its instances, as a loss of power would.
    cluster.kill(0);
    let preview = cluster.await_advice(1, "quorate raft recover");
    await_some("solo has stopped on n1", || if runs(first_pid) { Err("it runs".to_owned()) } else { Ok(()) });
    let (_, text) = cluster.type_line(1, "quorate fence n1 --without-quorum --confirm n1 --reason gone", "");
    let node_pid = cluster.node_pid(1).unwrap();
    cluster.follow(1, &preview, "");
    let shown = cluster.follow(1, &find_advice(&text, "quorate raft recover"), "");
    for words in [
        "nothing was changed",
        "no survivor is a voter",
        "n1 is the only voter",
        "left behind on n1: the newest data in db/0",
    ] {
        assert!(shown.contains(words), "{words}: {shown}");
    }
    let done = cluster.follow(1, &find_advice(&shown, "quorate raft recover"), "");
    cluster.ready(1);
    assert_eq!((cluster.get(1, "kept").as_str(), cluster.node_pid(1)), ("yes", Ok(node_pid)));
    let (code, text) = cluster.type_line(1, &find_advice(&shown, "quorate raft recover"), "");
    assert!(code == 6 && text.contains("nothing is to be recovered"), "{code}: {text}");
    let attest = find_advice(&done, "quorate attest").replace("NODE", "n1");
    await_some("n1 is attested", || match cluster.type_line(1, &attest, "") {
        (0, _) => Ok(()),
        (_, text) => Err(text),
    });
    assert_eq!(cluster.running(1, "solo", 1)[0]["node"], "n2");

    // The old voter returns with its old data. It would be a quorum by itself.
    cluster.start(0, &[]);
    cluster.await_advice(0, "quorate join");
    let (code, text) = cluster.type_line(0, "quorate kv put old no", "");
    assert!(code == 3 && text.contains("epoch 2") && !cluster.is_ready(0), "{code}: {text}");
    cluster.follow(0, &find_advice(&text, "quorate join --"), &cluster.new_token(1));
    cluster.ready(0);
    assert_eq!(cluster.running(1, "db", 1)[0]["node"], "n1");
    assert_eq!(read_data(), Ok(written), "db has the data from before");

    // n1 leaves, and joins again while its process is still running.
    cluster.done(1, &["stop", "db", "--wait"]);
    cluster.done(0, &["leave", "--wait"]);
    cluster.follow(0, &cluster.await_advice(0, "quorate join"), &cluster.new_token(1));
    cluster.ready(0);
    assert_eq!(cluster.get(0, "kept"), "yes");
    let (code, text) = cluster.type_line(0, "quorate join", "");
    assert!(code == 6 && text.contains("is a member"), "{code}: {text}");

    // This time the host without the vote dies, which needs no recovery.
    cluster.kill(0);
    cluster.put(1, "alone", "yes");
    cluster.done(1, &["leave", "n1", "--wait"]);
    never_twice(&record);
}

#[test]
fn one_host_is_disturbed_neither_by_commands_that_change_nothing_nor_by_an_interrupted_join() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.deploy(0, "name: web\nspec: {command: [sleep, '600']}");
    let before = (cluster.running(0, "web", 1)[0]["pid"].clone(), cluster.raft_term(0));
    cluster.follow(0, "quorate raft transfer n1", "");
    cluster.follow(0, "quorate cordon n1", "");
    for line in ["cordon n1", "scale web 1", "start web", "settings set fencing.auto=on"] {
        let text = cluster.follow(0, &format!("quorate {line}"), "");
        assert!(text.contains("already") || text.contains("(no change)"), "{line}: {text}");
    }
    cluster.follow(0, "quorate uncordon n1", "");
    for line in ["migrate web --to n1", "leave", "raft recover --survivors n1 --confirm demo --reason slip"] {
        let (code, text) = cluster.type_line(0, &format!("quorate {line}"), "");
        assert_eq!(code, 6, "{line}: {text}");
    }
    let (code, text) = cluster.type_line(0, "quorate join --rejoin", &cluster.new_token(0));
    assert!(code == 6 && text.contains("no quorum without n1"), "{code}: {text}");

    // A second host of the same name is refused for a minute, and its operator presses Ctrl-C.
    std::fs::create_dir(cluster.data(1)).unwrap();
    let file = std::fs::read_to_string(cluster.file(1)).unwrap().replace("node_id: n2", "node_id: n1");
    std::fs::write(cluster.data(1).join("node.yaml"), file).unwrap();
    let mut join = quorate();
    join.arg("--data-dir").arg(cluster.data(1)).args(["join", &cluster.new_token(0)]);
    let mut join = join.stderr(Stdio::null()).spawn().unwrap();
    await_some("the name is refused", || {
        let said = std::fs::read_to_string(cluster.data(1).join("stderr.log")).unwrap_or_default();
        if said.contains("join --name NAME") { Ok(()) } else { Err(said) }
    });
    let waiting = cluster.node_pid(1).unwrap();
    send(join.id(), Signal::INT);
    join.wait().unwrap();
    await_some("the node that was joining ends", || {
        if runs(waiting) { Err("it runs".to_owned()) } else { Ok(()) }
    });
    let said = std::fs::read_to_string(cluster.data(1).join("stderr.log")).unwrap();
    assert!(said.contains("stopped before it had joined"), "{said}");

    cluster.put(0, "still", "yes");
    assert_eq!((cluster.running(0, "web", 1)[0]["pid"].clone(), cluster.raft_term(0)), before);
}
