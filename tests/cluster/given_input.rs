//! Every input of an operator takes effect, is refused or gets a note, and the output about it is true.

use crate::cluster::rig::{Cluster, quorate};

/// Starts a single witness, which runs nothing, and deploys a service and a job.
fn start_cluster() -> Cluster {
    let mut cluster = Cluster::prepared(1).also(0, "split_brain: {role: witness}\n");
    cluster.start(0, &[]);
    let command = "spec: {command: ['true']}";
    cluster.write_text(
        "a.yaml",
        &format!("name: web\n{command}\n---\njob: dump\nschedule: '0 3 1 1 *'\n{command}"),
    );
    cluster.write_text("b.yaml", &format!("job: dump\nschedule: '0 4 1 1 *'\n{command}"));
    cluster.await_text("nodes", "alive leader");
    cluster.await_success("deploy -f a.yaml");
    cluster
}

#[test]
fn a_filter_matches_what_a_row_says_and_no_match_is_not_an_empty_cluster() {
    let cluster = start_cluster();
    for list in
        "status nodes services instances operations events jobs groups sessions alerts backups deleted"
            .split(' ')
    {
        cluster.expect_text(&format!("{list} nosuch"), "no row contains \"nosuch\"");
    }
    let count = |list, filter| cluster.json(0, &[list, filter]).unwrap()["items"].as_array().unwrap().len();
    assert_eq!([count("jobs", "paused"), count("nodes", "drained"), count("nodes", "leader")], [0, 0, 1]);
    assert_eq!(count("services", "\"name\":\"web\""), 1);
    cluster.expect_text("nodes MiB", "alive leader");
    cluster.expect_text("jobs paused", "no row contains");
    cluster.expect_text("job pause dump", "paused");
    cluster.expect_text("jobs paused", "dump paused");
    cluster.expect_text("deploy -f b.yaml", "dump is paused");

    cluster.done(0, &["silence", "web", "--reason", "one\ntwo"]);
    let status = String::from_utf8(cluster.run(0, &["status"]).stdout).unwrap();
    assert!(status.contains(": one two\n"), "{status}");
}

#[test]
fn an_option_that_cannot_take_effect_is_refused_or_gets_a_note() {
    let cluster = start_cluster();
    for (line, words) in [
        ("group set shop windows=x windows=y", "all windows in one value"),
        ("gossip tags a=1 a=2", "only its last value"),
        ("gossip tags a=1 --remove a", "--remove has no effect"),
        ("nodes --context other", "--context takes precedence"),
        ("uninstall --context other --dry-run", "only on this host"),
        ("logs web/0 --node nosuch", "quorate nodes"),
        ("node --check -c nosuch.yaml", "ignores --data-dir"),
        ("migrate nosuch --to=", "--to is empty"),
        ("publish nosuch --name a --version=", "--version is empty"),
        ("drain nosuch --max-in-flight 0", "means the default"),
    ] {
        cluster.expect_failure(line, words);
    }
    for (line, words) in [
        ("settings set fencing.auto=on fencing.auto=off", "only its last value"),
        ("token create ann --role viewer --for 0s", "never expires"),
        ("join-token --for 0s", "already expired"),
        ("join-token --nodes 0", "no node can join"),
        ("kv put k v --ttl 0s", "never expires"),
        ("kv put k -", "to read stdin"),
        ("kv put k -1", "revision"),
        ("kv get k", "-1"),
        ("logs --grep x", "name one"),
        ("job next dump --zone Asia/Tokyo", "--zone applies only"),
        ("audit --last 1", "raise --last"),
        ("job run dump", "run 1"),
        ("runs -n 1", "raise --limit"),
    ] {
        cluster.expect_text(line, words);
    }
}

#[test]
fn the_cluster_that_is_typed_wins_over_the_one_in_the_environment() {
    let cluster = start_cluster();
    let token = cluster.json(0, &["token", "create", "ann", "--role", "viewer"]).unwrap();
    let token = token["token"].as_str().unwrap();
    let node = cluster.node(0, 0).unwrap();
    let endpoint = node["endpoints"]["grpc"].as_str().unwrap();
    let succeeds = |words: &[&str], variables: &[(&str, &str)]| {
        let homes = ["HOME", "XDG_CONFIG_HOME", "XDG_STATE_HOME"].map(|name| (name, cluster.dir.path()));
        let output = quorate().args(words).envs(homes).envs(variables.iter().copied()).output().unwrap();
        assert!(output.status.success(), "{words:?}: {output:?}");
    };
    let nowhere = ("QUORATE_ENDPOINT", "no address");
    succeeds(&["--attach", endpoint, "nodes"], &[("QUORATE_API_TOKEN", token), nowhere]);
    succeeds(&["--data-dir", cluster.data(0).to_str().unwrap(), "nodes"], &[("QUORATE_CONTEXT", "other")]);
    let file = cluster.write_text("saved", &format!("\u{feff}{token}\r\n"));
    succeeds(&["--endpoint", endpoint, "--secret-file", file.to_str().unwrap(), "nodes"], &[]);
    let login = serde_json::json!({"endpoints": [endpoint], "token": token});
    cluster.write_text("quorate/clusters/prod.json", &login.to_string());
    succeeds(&["--context", "prod", "nodes"], &[nowhere, ("QUORATE_SECRET_FILE", "nosuch")]);
    let exported = [nowhere, ("QUORATE_SECRET_FILE", "nosuch")];
    succeeds(&["--data-dir", cluster.data(0).to_str().unwrap(), "nodes"], &exported);
    succeeds(&["--data-dir", "nosuch", "--context", "prod", "nodes"], &[]);
    let expired = serde_json::json!({"endpoints": [endpoint], "token": "expired"});
    cluster.write_text("quorate/clusters/prod.json", &expired.to_string());
    succeeds(&["--context", "prod", "nodes"], &[("QUORATE_SECRET_FILE", file.to_str().unwrap())]);
}
