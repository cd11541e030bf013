//! The automatic port behind a front is closed to strangers, even if its program listens on all addresses.

use serde_json::json;

use super::named_hosts::NamedHosts;

#[test]
fn a_private_port_is_closed_to_strangers_after_a_flush_and_without_its_node() {
    let mut hosts = NamedHosts::prepared(2);
    for (at, number) in [(0, 1), (1, 2)] {
        let line = format!(
            "ip address add 203.0.113.{number}/24 dev data; ip address add 192.168.77.{number}/24 dev mgmt"
        );
        hosts.shell(at, &line).unwrap();
    }
    hosts.cluster.form_of(&[0]);
    let line = "cd $QUORATE_INSTANCE_DIR; echo $PORT >index.html; exec busybox httpd -f -p $PORT";
    hosts.deploy(&[("inner", json!("auto")), ("outer", json!(8080))].map(|(name, port)| {
        json!({
            "name": name, "spec": {"command": ["sh", "-c", line], "port": port}, "health": {"tcp": {}},
            "exclusive": false, "on_isolation": "keep", "labels": {"host": format!("{name}.example")},
        })
    }));
    let fetch = |address: &str| format!("timeout 2 busybox wget -qO- http://{address}/");
    let port = quorate_rig::wait::await_some("the name answers", || {
        hosts.shell(0, &fetch("inner.quorate.internal"))
    });
    let check = |hosts: &NamedHosts| {
        hosts.await_output(1, &fetch("203.0.113.1:8080"), "8080");
        hosts.await_output(1, &fetch(&format!("192.168.77.1:{port}")), &port);
        hosts.shell(1, &fetch(&format!("203.0.113.1:{port}"))).unwrap_err();
    };
    check(&hosts);

    hosts.shell(0, "nft flush table inet quorate_private").unwrap();
    hosts.await_output(0, "nft list table inet quorate_private | grep -c dport", "2");
    hosts.kill_node(0);
    check(&hosts);

    hosts.shell(0, "nft delete table inet quorate_private").unwrap();
    hosts.await_output(1, &fetch(&format!("203.0.113.1:{port}")), &port);
}
