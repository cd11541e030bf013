//! systemd units during a network partition, and units that a host runs by itself. Each host has its own systemd.

use quorate_rig::judge::runs::Reader;
use quorate_rig::unit_host;

use super::{Frozen, comes_to_rest, cut_off, deploy};
use crate::partition::hosts::Host;
use crate::partition::rig::Cluster;

const QUORATE: &str = env!("CARGO_BIN_EXE_quorate");

/// Returns the cluster's units on all hosts.
fn units(cluster: &Cluster) -> Result<Vec<String>, String> {
    let mut all = Vec::new();
    for at in 0..cluster.count() {
        let mut command = cluster.host(at).command("systemctl");
        command.args(["list-units", "--all", "--plain", "--no-legend", "quorate-*.service"]);
        let output = command.output().map_err(|error| error.to_string())?;
        all.extend(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned));
    }
    Ok(all)
}

#[test]
fn timed_a_unit_cut_off_ends_by_its_deadline_with_its_node_or_its_systemd_frozen_and_starts_elsewhere_only_after()
 {
    let root = unit_host::root();
    let mut cluster = Cluster::prepared(3);
    cluster.equip(|cluster, at| Host::with_units(&cluster.lab, at, &root, cluster.dir.path()));
    cluster.form();
    let mut reader = Reader::default();
    let home = 2;
    for (name, stubborn) in [("asked", ""), ("stubborn", ", --ignore-sigterm")] {
        let record = cluster.records().join(name);
        let command = format!("[{QUORATE}, workload, --record, {}{stubborn}]", record.display());
        let workload = format!("executor: systemd\nspec: {{command: {command}}}");
        deploy(&cluster, &mut reader, home, name, &workload);
    }
    for life in cut_off(&cluster, &mut reader, home, Frozen::Node) {
        assert_eq!(life.stopped.is_some(), life.slot == "asked/0", "{life:?}");
    }
    let home = cluster.home(&mut reader, "stubborn/0");
    cut_off(&cluster, &mut reader, home, Frozen::Engine);
    comes_to_rest(&cluster, &mut reader, &["asked", "stubborn"], || units(&cluster));
}

#[test]
fn a_unit_that_an_agent_runs_by_itself_starts_nowhere_else_and_is_a_problem_whenever_it_appears() {
    let root = unit_host::root();
    let mut cluster = Cluster::prepared(2);
    cluster.equip(|cluster, at| Host::with_units(&cluster.lab, at, &root, cluster.dir.path()));
    cluster.edit_file(1, |text| text + "split_brain: {role: agent}\n");
    let token = cluster.form_of(&[0]);
    cluster.start(1, &["--token", &token]);
    cluster.await_output(1, &["nodes"], "n2");
    for at in 0..2 {
        let unit = format!("[Service]\nExecStartPre=touch $PWD/ran-{at}\nExecStart=sleep 1000");
        cluster.run_script(
            at,
            &format!("echo \"{unit}\" >/etc/systemd/system/app.service; systemctl daemon-reload"),
        );
    }
    cluster.run_script(1, "systemctl start app");
    let app =
        "{name: app, executor: systemd, spec: {unit: app.service}, placement: {constraints: [node == n1]}}";
    cluster.deploy_file(0, app, &[]);
    cluster.await_output(0, &["why", "app/0"], "app.service already runs on n2");
    assert!(!cluster.dir.path().join("ran-0").exists());

    cluster.run_script(1, "systemctl disable --now app");
    cluster.await_output(0, &["instances", "-o", "json"], "\"running\"");
    assert!(!cluster.list(0, "services").unwrap().to_string().contains("stray_unit"));
    cluster.run_script(1, "systemctl start app");
    cluster.await_output(0, &["services", "-o", "json"], "stray_unit");
}
