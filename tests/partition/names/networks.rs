//! Databases, containers and names on hosts that are behind 1:1 NAT, or have only IPv6.

use std::process::Command;

use serde_json::json;

use super::containers::{IMAGE, PSQL, check_twenty_paths};
use super::named_hosts::{NamedHosts, SCRIPTS};

const COUNT_REPLICAS: &str =
    "select count(*) from pg_stat_replication join pg_stat_ssl using (pid) where ssl and state = 'streaming'";

/// The node listens on `any`, and is known to the others only as `host`.
fn advertise(hosts: &NamedHosts, at: usize, any: &str, host: &str) {
    hosts.cluster.edit_file(at, |file| {
        let kept =
            file.lines().filter(|line| !line.starts_with("bind_addr:") && !line.starts_with("addresses:"));
        let kept = Vec::from_iter(kept).join("\n");
        format!(
            "{kept}\nbind_addr: '{any}:7000'\naddresses: [{{segment: mgmt, host: '{host}', port: 7000}}]\n"
        )
    });
}

#[test]
#[ignore = "tests/long.sh names"]
fn names_and_a_database_work_behind_nat() {
    let hosts = NamedHosts::prepared(3);
    let router = hosts.cluster.lab.within_switch(|| Command::new(format!("{SCRIPTS}/router.sh")).status());
    assert!(router.unwrap().success());
    for at in 0..3 {
        hosts.shell(at, "ip route add default via 10.61.1.254").unwrap();
        advertise(&hosts, at, "0.0.0.0", &format!("10.61.9.{}", at + 1));
    }
    let hosts = hosts.form_behind("ufw", "docker");
    hosts.deploy_postgres();
    check_twenty_paths(&hosts, "ufw");
    for at in 0..3 {
        hosts.await_output(at, &format!("{PSQL} -h db.quorate.internal -c \"{COUNT_REPLICAS}\""), "2");
    }
    hosts.await_health();
}

#[test]
#[ignore = "tests/long.sh names"]
fn with_only_ipv6_ports_are_private_and_doctor_says_why_there_are_no_names() {
    let hosts = NamedHosts::prepared(3);
    for at in 0..3 {
        let number = at + 1;
        for (link, network) in [("mgmt", "fd61"), ("data", "2001:db8")] {
            let line = format!(
                "ip -4 address flush dev {link}; ip address add {network}::{number}/64 dev {link} nodad"
            );
            hosts.shell(at, &line).unwrap();
        }
        advertise(&hosts, at, "[::]", &format!("fd61::{number}"));
    }
    let hosts = hosts.form_behind("ufw", "docker");
    hosts.deploy_postgres();
    hosts.deploy(&[json!({
        "name": "web", "executor": "docker", "placement": {"constraints": ["node == n1"]}, "health": {"tcp": {}},
        "spec": {"image": IMAGE, "pull": "never", "command": ["httpd", "-f", "-h", "/www"], "ports": ["auto:80"]},
    })]);
    let primary = "host=fd61::1,fd61::2,fd61::3 target_session_attrs=read-write";
    hosts.await_output(1, &format!("{PSQL} '{primary}' -c \"{COUNT_REPLICAS}\""), "2");
    let port = hosts.shell(0, "docker port $(docker ps -q) 80 | sed 's/.*://'").unwrap();
    hosts.await_output(
        1,
        &format!("timeout 5 busybox wget -qO- 'http://[fd61::1]:{port}/' | wc -c"),
        "2000000",
    );

    hosts.shell(0, "ufw disable").unwrap();
    for port in [port.as_str(), "5432"] {
        let said = hosts.shell(1, &format!("bash -c ': </dev/tcp/2001:db8::1/{port}'")).unwrap_err();
        assert!(said.contains("refused"), "{said}");
    }
    hosts.await_words(0, "doctor", "advertises no IPv4 address");
    hosts.await_health();
}
