//! A host on which Docker loses its firewall rules, or forwarding is switched off.

use quorate_rig::parts::require;

use super::named_hosts::NamedHosts;

const START_DOCKER: &str = "echo {} >/run/daemon.json
    setsid dockerd --config-file /run/daemon.json --storage-driver vfs >/run/engine.log 2>&1 &
    timeout 30 sh -c 'until docker info; do sleep 0.2; done'";
const STOP_DOCKER: &str = "kill $(cat /run/docker.pid)
    timeout 30 sh -c 'while [ -e /run/docker.pid ]; do sleep 0.1; done'";

#[test]
fn a_host_whose_containers_cannot_reach_out_is_a_problem_until_it_is_repaired() {
    let mut hosts = NamedHosts::prepared(1);
    require("docker", hosts.shell(0, "command -v dockerd").is_ok());
    hosts.shell(0, START_DOCKER).unwrap();
    hosts.cluster.form();
    let record = hosts.cluster.data(0).join("docker-egress.json");
    let await_record = || {
        let line = format!(r#"grep -c "$(cat /run/docker.pid),.*true.*true" {}"#, record.display());
        hosts.await_output(0, &line, "1");
    };
    await_record();
    hosts.await_health();

    hosts.shell(0, "echo 0 >/proc/sys/net/ipv4/ip_forward").unwrap();
    hosts.await_words(0, "status", "IP forwarding is off");
    hosts.shell(0, "iptables -t nat -F; nft flush ruleset").unwrap();
    hosts.await_words(0, "doctor", "systemctl restart docker");

    hosts.shell(0, STOP_DOCKER).unwrap();
    hosts.shell(0, START_DOCKER).unwrap();
    await_record();
    hosts.await_health();
    hosts.shell(0, STOP_DOCKER).unwrap();
}
