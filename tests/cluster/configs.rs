//! The delivery of configurations and secrets to real instances.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorate_rig::wait::await_some;

use crate::cluster::container;
use crate::cluster::container::Container;
use crate::cluster::rig::Cluster;

/// Prints its configuration file and `$WORD` when it starts, and at each SIGHUP.
const READER: &str = r#"command: [/bin/sh, -c, 'tell() { echo $1 $(cat conf/app) $WORD.; }; trap "tell reloaded" HUP; tell started; while :; do sleep 0.1; done']"#;

fn put_config(cluster: &Cluster, arguments: &str, text: &str, said: &str) {
    cluster.write_text("body", text);
    cluster.expect_text(&format!("config put {arguments} -f body"), said);
}

#[test]
fn a_change_is_a_rollout_a_signal_or_nothing_and_has_a_way_back() {
    let cluster = Cluster::formed(1);
    let services = ["rollout", "signal", "nothing"].map(|how| {
        format!(
            "name: {how}\nconfigs: [{{name: app, path: conf/app, on_change: {how}}}]\nspec: {{{READER}}}\n"
        )
    });
    cluster.write_text("all.yaml", &services.join("---\n"));
    cluster.expect_failure("deploy -f all.yaml", "quorate config put app");
    put_config(&cluster, "app", "red\n", "put app");
    cluster.expect_text("deploy -f all.yaml --wait", "deployed");
    cluster.await_text("logs signal", "started red");

    put_config(&cluster, "app --dry-run", "blue\n", "-red +blue");
    cluster.expect_text("config get app", "red");
    put_config(&cluster, "app --wait", "blue\n", "nothing keeps version 1");
    cluster.await_text("logs rollout", "started blue");
    assert!(!cluster.await_text("logs signal", "reloaded blue").contains("started blue"));
    assert_eq!(std::fs::read(cluster.data(0).join("instances/nothing.0/conf/app")).unwrap(), b"red\n");
    cluster.expect_failure("config put app -f body --replaces 1", "is at version 2");

    cluster.expect_text("config rollback app --wait", "rolled back app");
    cluster.await_text("logs signal", "reloaded red");
    cluster.expect_text("config diff app", "-blue +red");
    cluster.expect_failure("config delete app", "uses app");

    put_config(&cluster, "app --secret --wait", "green\n", "remain unencrypted");
    cluster.expect_text("stop signal --wait", "signal");
    cluster.expect_text("config rollback app --wait", "rolled back app");
    cluster.expect_text("configs", "app 5 secret");
    cluster.expect_failure("config get app 1", "is a secret");
    cluster.deploy(0, &format!("name: rollout\nspec: {{{READER}}}"));
    cluster.await_text("logs rollout", "conf/app: No such file");
}

#[test]
fn a_secret_reaches_instances_and_nothing_else() {
    let mut cluster = Cluster::formed(3);
    put_config(&cluster, "words --secret", "WORD=hushfirst", "put words");
    put_config(&cluster, "words", "\u{feff}export WORD='hushsecond'\r\n", "put words");
    cluster.expect_text("-o json config put words -f body", r#""changed":false"#);
    cluster.expect_failure("config get words", "is a secret");
    cluster.expect_text("secret change", "");
    cluster.kill(0);
    cluster.deploy(1, &format!("name: app\nconfigs: [{{name: words, as: env}}]\nplacement: {{constraints: [node == n3]}}\nspec: {{{READER}}}"));
    cluster.running(1, "app", 1);
    cluster.start(0, &[]);
    cluster.await_text("logs app", "started hushsecond.");
    cluster.ready(0);
    // Until the change is complete, the nodes create and remove files, which would disturb the search below.
    cluster.await_text("secret status", "every node uses the new secret");
    cluster.write_text("body", "hush without a name");
    cluster.expect_failure("config put words -f body", "line 1 is not NAME=value");
    for line in [
        "config diff words",
        "-o json configs",
        "-o json services",
        "audit",
        "events",
        "snapshot save all.snapshot",
    ] {
        assert!(!cluster.await_success(line).contains("hush"), "{line}");
    }
    let found = Command::new("grep")
        .current_dir(cluster.dir.path())
        .args(["-rlE", "hush(first|second)", "n1", "n2", "n3/raft", "all.snapshot"])
        .output()
        .unwrap();
    assert_eq!(found.status.code(), Some(1), "{found:?}");
}

#[test]
fn a_link_of_a_service_leads_no_file_elsewhere() {
    quorate_rig::parts::require_root();
    let cluster = Cluster::formed(1);
    std::fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    let foreign = cluster.write_text("foreign/app", "root's own");
    let script = format!("cat conf/app && rm -r conf && ln -s {} conf", foreign.parent().unwrap().display());
    cluster.write_text("build/run.sh", &script);
    cluster.expect_text("publish build --name tool", "tool@1");
    put_config(&cluster, "app", "for nobody\n", "put app");
    cluster.deploy(0, "name: app\nartifact: tool\nconfigs: [{name: app, path: conf/app}]\nspec: {user: nobody, command: [sh, run.sh]}");
    cluster.await_text("why app/0", "a part of its path is a link");
    cluster.expect_text("logs app", "for nobody");
    assert_eq!(std::fs::read(foreign).unwrap(), b"root's own");
}

#[test]
fn a_container_finds_its_artifact_and_each_new_file() {
    container::require_engine();
    let image = Container::of(&mut Cluster::prepared(1), 0);
    let cluster = Cluster::formed(1);
    cluster.write_text("note", "packed\n");
    cluster.expect_text("publish note --name notes", "notes@1");
    put_config(&cluster, "app", "a longer text\n", "put app");
    let spec = format!(
        "image: {}, user: '1000', network: none, mounts: ['/usr:/usr:ro', '/bin:/bin:ro', '/lib:/lib:ro', '/lib64:/lib64:ro']",
        image.name()
    );
    let command = READER.replace("cat conf/app", "cat /artifact/note /conf/app");
    cluster.deploy(0, &format!("name: app\nexecutor: docker\nartifact: notes\nstop: {{grace: 0s}}\nconfigs: [{{name: app, path: /conf/app, signal: HUP}}]\nspec: {{{spec}, {command}}}"));
    cluster.await_text("logs app", "started packed a longer text .");
    put_config(&cluster, "app", "short\n", "SIGHUP");
    cluster.await_text("logs app", "reloaded packed short .");
    cluster.expect_text("delete app --wait", "app");
}

#[test]
fn a_mended_file_reaches_the_instance_that_a_bad_one_made_unhealthy() {
    let cluster = Cluster::formed(1);
    cluster.write_text("build/bin/note", "");
    cluster.expect_text("publish build --name tool", "tool@1");
    put_config(&cluster, "app", "good\n", "put app");
    let files = "artifact: tool\nstate: conf\nconfigs: [{name: app, path: bin/conf/app, on_change: signal}]";
    let check = "health: {exec: {command: [grep, good, conf/app]}, interval: 100ms}\nrestart: never";
    cluster.deploy(0, &format!("name: app\n{files}\n{check}\nspec: {{working_dir: ./bin, {READER}}}"));
    for (before, text) in [("it is healthy", "bad\n"), ("UNHEALTHY", "good again\n")] {
        cluster.await_text("why app/0", before);
        put_config(&cluster, "app", text, "SIGHUP");
    }
    cluster.await_text("logs app", "reloaded good again");
    assert!(cluster.data(0).join("instances/app.0/conf/app").exists());
}

#[test]
fn a_bad_file_is_named_and_its_rollback_starts_the_instance_at_once() {
    let cluster = Cluster::formed(1);
    put_config(&cluster, "shop.conf", "good\n", "put shop.conf");
    let files = "configs: [{name: shop.conf, path: shop.conf, on_change: signal}]";
    let command =
        r#"[sh, -c, 'trap "" HUP; echo up; while grep -q good shop.conf; do sleep 0.1; done; exit 3']"#;
    cluster.deploy(
        0,
        &format!("name: shop\n{files}\nrestart: {{backoff: 10m..10m}}\nspec: {{command: {command}}}"),
    );
    cluster.await_text("logs shop", "up");
    put_config(&cluster, "shop.conf", "bad\n", "SIGHUP");
    // The change itself earns one restart.
    await_some("the second run has failed", || {
        let rows = cluster.instances(0, "shop")?;
        if rows.iter().any(|row| row["state"] == "failed" && row["restarts"] == 1) {
            Ok(())
        } else {
            Err(format!("{rows:?}"))
        }
    });
    let status = cluster.await_text("status", "changed shop.conf of shop at");
    assert!(status.contains("quorate rollback shop"), "{status}");
    let why = cluster.json(0, &["why", "shop"]).unwrap();
    assert!(why["because"][0].as_str().unwrap().contains("changed shop.conf"), "{why}");
    cluster.expect_text("rollback shop --dry-run", "get the earlier shop.conf");
    cluster.expect_text("rollback shop", "shop");
    cluster.await_text("status", "HEALTHY");
}
