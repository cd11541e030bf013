//! A node under a real systemd is installed, restarted and uninstalled while its instances keep running.

use std::path::Path;
use std::process::{Command, Output};

use quorate_rig::unit_host;
use quorate_rig::unit_host::UnitHost;
use quorate_rig::wait::await_some;
use serde_json::Value;

use crate::cluster::rig::quorate;

/// This path contains every character that is special in a unit file.
const DATA_DIR: &str = "/opt/a\nb %n $HOME \"c\" 'd' \\ é";

fn said(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

#[test]
fn an_installed_node_is_restarted_by_systemd_and_its_services_notice_nothing() {
    let root = unit_host::root();
    let program = quorate().get_program().to_owned();
    let host = UnitHost::begin(&root, &[Path::new(&program).parent().unwrap()], &[]);
    let done = |command: &mut Command| {
        let output = command.env("HOME", "/root").env("QUORATE_DATA_DIR", DATA_DIR).output().unwrap();
        assert!(output.status.success(), "{command:?}: {}", said(&output));
        output
    };
    let run = |arguments: &[&str]| done(host.command().arg(&program).args(arguments));
    let systemctl = |arguments: &[&str]| done(host.command().arg("systemctl").args(arguments));
    // The node is first started as if from a shell on that host.
    let shell =
        ["systemd-run", "--wait", "--pipe", "--quiet", "-p", "KillMode=process", "-E", "QUORATE_DATA_DIR"];
    done(host.command().args(shell).arg(&program).args(["init", "--address", "127.0.0.1", "--name", "n1"]));

    let planned = said(&run(&["install", "--dry-run"]));
    assert!(planned.contains("Type=notify") && planned.contains("systemctl enable"), "{planned}");
    let unit = || host.command().args(["systemctl", "cat", "quorate"]).output().unwrap().status.success();
    assert!(!unit(), "a dry run writes nothing");
    run(&["install"]);
    systemctl(&["is-active", "quorate"]);
    systemctl(&["is-enabled", "quorate"]);
    let limit = said(&systemctl(&["show", "--value", "-p", "StartLimitIntervalUSec", "quorate"]));
    assert_eq!(limit.trim(), "0", "systemd would give the node up after a few quick failures");

    host.command()
        .args(["sh", "-c", "printf 'name: web\\nspec: {command: [sleep, 600]}\\n' > /opt/web.yaml"])
        .status()
        .unwrap();
    run(&["deploy", "--wait", "-f", "/opt/web.yaml"]);
    let instance = || -> Value {
        let output = run(&["instances", "-o", "json"]);
        serde_json::from_slice::<Value>(&output.stdout).unwrap()["items"][0].clone()
    };
    let before = instance()["pid"].clone();
    assert!(before.is_u64(), "{before}");
    systemctl(&["restart", "quorate"]);
    await_some("the restarted node runs it", || {
        let now = instance();
        if now["state"] == "running" && now["pid"] == before { Ok(()) } else { Err(now.to_string()) }
    });

    // The first node process created the cluster outside the unit, and the two later ones have replayed that.
    let journal = await_some("the journal has the node's log", || {
        let journal = said(&done(host.command().args(["journalctl", "-u", "quorate", "-o", "cat"])));
        if journal.contains("the node ends") { Ok(journal) } else { Err(journal) }
    });
    let events: Value = serde_json::from_slice(&run(&["events", "-o", "json"]).stdout).unwrap();
    let creation = events["items"].as_array().unwrap().iter().find(|event| event["kind"] == "bootstrapped");
    let creation = creation.unwrap()["text"].as_str().unwrap();
    assert!(journal.contains("web/0") && !journal.contains(creation), "{journal}");
    let errors = said(&done(host.command().args(["journalctl", "-u", "quorate", "-p", "err"])));
    assert!(!errors.contains("the node ends"), "{errors}");
    let log = said(&done(host.command().args(["cat", &format!("{DATA_DIR}/quorate.log")])));
    assert_eq!(log.matches(creation).count(), 1, "{log}");
    assert_eq!(said(&run(&["install", "--refresh"])), "the unit is up to date\n");

    let spec = "name: own\\nexecutor: systemd\\nspec: {command: [/bin/sleep, 600]}\\n";
    done(host.command().args(["sh", "-c", &format!("printf '{spec}' > /opt/own.yaml")]));
    run(&["deploy", "-f", "/opt/own.yaml"]);
    await_some("systemd would stop an instance's unit only after the node", || {
        let after = said(&systemctl(&["show", "-p", "After", "quorate"]));
        if after.contains("own.0") { Ok(()) } else { Err(after) }
    });

    // Without the node, nothing is handed over, and the command has to stop the instances itself.
    systemctl(&["stop", "quorate"]);
    let data = format!("{DATA_DIR}/instances/web.0/data");
    assert!(host.command().args(["sh", "-c", "echo 1 >$0", data.as_str()]).status().unwrap().success());
    let removed = said(&run(&["uninstall"]));
    assert!(removed.contains("/instances/web.0"), "{removed}");
    assert!(!unit(), "nothing is left of it");
    let exists = |path: &str| host.command().args(["test", "-e", path]).status().unwrap().success();
    assert!(!exists(&format!("{DATA_DIR}/guard/socket")), "the guard has not ended");
    assert!(exists(&format!("{DATA_DIR}/instances/web.0")));
    await_some("its services stop, although they would outlive a mere stop of the node", || {
        if exists(&format!("/proc/{before}")) { Err(format!("process {before} runs")) } else { Ok(()) }
    });
    assert_eq!(said(&systemctl(&["list-units", "--no-legend", "--state=running", "quorate*"])), "");
}
