//! Names between processes: through a flushed firewall, a lost host, a lost quorum and rollouts.

use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::time::Duration;

use quorate_rig::wait::{SOON, await_some};
use serde_json::{Value, json};

use super::named_hosts::NamedHosts;

const HOST_SETUP: &str = "nft list ruleset; ip route; cat /etc/hosts";

/// A web server that answers with the name of its node.
fn describe_server(name: &str, placement: &Value) -> Value {
    let line = "cd $QUORATE_INSTANCE_DIR; echo $QUORATE_NODE >index.html; exec busybox httpd -f -p $PORT";
    json!({
        "name": name, "spec": {"command": ["sh", "-c", line], "port": "auto"}, "placement": placement,
        "health": {"tcp": {}, "interval": "200ms", "failures": 50},
    })
}

fn describe_pinned_server(name: &str, node: &str) -> Value {
    let mut server = describe_server(name, &json!({"constraints": [format!("node == {node}")]}));
    server["priority"] = json!("critical");
    server
}

fn fetch_line(service: &str) -> String {
    format!("timeout 5 busybox wget -qO- http://{service}.quorate.internal/")
}

fn connect(address: Ipv4Addr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address, 80).into(), Duration::from_secs(10))?;
    stream.set_read_timeout(Some(SOON))?;
    Ok(stream)
}

fn ask(mut stream: TcpStream) -> std::io::Result<String> {
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let answer = std::io::read_to_string(stream)?;
    answer.lines().last().map(str::to_owned).ok_or_else(|| ErrorKind::UnexpectedEof.into())
}

#[test]
fn a_name_works_on_every_host_through_faults_and_leaves_nothing_behind() {
    let mut hosts = NamedHosts::prepared(4);
    let agent = 3;
    let before = Vec::from_iter((0..4).map(|at| hosts.shell(at, HOST_SETUP).unwrap()));
    hosts.cluster.edit_file(agent, |file| file + "split_brain: {role: agent}\n");
    let token = hosts.cluster.form_of(&[0, 1, 2]);
    hosts.cluster.start(agent, &["--token", &token]);
    hosts.deploy(&[describe_pinned_server("web", "n2"), describe_pinned_server("doomed", "n3")]);
    for at in 0..4 {
        hosts.await_output(at, &fetch_line("web"), "n2");
        hosts.await_output(at, &fetch_line("doomed"), "n3");
    }
    let [web, doomed] = ["web", "doomed"].map(|service| hosts.resolve(0, service));

    hosts.shell(0, "nft flush ruleset; ip route flush metric 7001007; sed -i /quorate/d /etc/hosts").unwrap();
    hosts.await_output(0, &fetch_line("web"), "n2");

    // Only the connection to the lost host ends, although its client sends nothing.
    let [sound, mut waiting] = [web, doomed].map(|to| hosts.cluster.lab.within(0, || connect(to)).unwrap());
    hosts.cluster.lab.cut(|way| way.from == 2 || way.to == 2);
    assert_eq!(waiting.read(&mut [0]).unwrap_err().kind(), ErrorKind::ConnectionAborted);
    let refusal = hosts.cluster.lab.within(0, || connect(doomed)).unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::ConnectionRefused);
    assert_eq!(ask(sound).unwrap(), "n2");

    // The name works without a node on either host, and a node without a quorum restores it.
    hosts.kill_node(0);
    hosts.kill_node(1);
    assert_eq!(hosts.shell(0, &fetch_line("web")).unwrap(), "n2");
    hosts.shell(0, "nft flush ruleset").unwrap();
    hosts.cluster.start(0, &[]);
    hosts.await_output(0, &fetch_line("web"), "n2");

    hosts.cluster.start(1, &[]);
    hosts.cluster.lab.heal();
    hosts.shell(0, "ip route add 10.62.7.0/24 dev data").unwrap();
    hosts.cluster.done(1, &["settings", "set", "service.address_range=10.62.0.0/16"]);
    hosts.await_words(0, "doctor", "10.62.7.0/24");
    assert_eq!(hosts.shell(0, "nft list ruleset; ip route del 10.62.7.0/24").unwrap(), "");
    hosts.await_output(0, &fetch_line("web"), "n2");

    hosts.cluster.done(1, &["settings", "set", "service.address_range=off"]);
    for (at, setup) in before.iter().enumerate() {
        hosts.await_output(at, HOST_SETUP, setup);
    }
}

#[test]
fn broken_names_are_a_problem_until_the_host_is_mended() {
    let mut hosts = NamedHosts::prepared(3);
    let nft = hosts.shell(2, "command -v nft").unwrap();
    hosts.shell(2, &format!("mount --bind /dev/null {nft}")).unwrap();
    hosts.shell(1, "mount --bind -o ro /etc/hosts /etc/hosts").unwrap();
    hosts.cluster.form();
    hosts.deploy(&[describe_pinned_server("web", "n1")]);
    hosts.await_words(0, "alerts", "/etc/hosts cannot be written");

    let conflict =
        "nft 'flush ruleset; table ip quorate { chain source { type filter hook input priority 0; }; }'";
    hosts.shell(1, &format!("umount /etc/hosts; {conflict}")).unwrap();
    let remedy = "nft delete table ip quorate";
    hosts.await_words(0, "alerts", remedy);
    hosts.shell(1, remedy).unwrap();
    hosts.await_output(1, &fetch_line("web"), "n1");
    hosts.await_words(2, "doctor", "nft is missing");
    hosts.await_words(0, "status", "nft is missing");
    hosts.shell(2, &format!("umount {nft}")).unwrap();
    hosts.await_health();
}

#[test]
#[ignore = "tests/long.sh names"]
fn rollouts_behind_a_name_fail_no_request() {
    let mut hosts = NamedHosts::prepared(3);
    hosts.cluster.form();
    let mut server = describe_server("web", &json!({}));
    server["replicas"] = json!(3);
    hosts.deploy(&[server]);
    (0..3).for_each(|at| drop(await_some("it answers", || hosts.shell(at, &fetch_line("web")))));
    let web = hosts.resolve(0, "web");
    let cluster = &hosts.cluster;
    let mut answers = std::collections::BTreeMap::<Result<String, ErrorKind>, u32>::new();
    std::thread::scope(|scope| {
        let rollouts = scope.spawn(|| (0..5).for_each(|_| cluster.done(0, &["restart", "web", "--wait"])));
        for at in (0..3).cycle().take_while(|_| !rollouts.is_finished()) {
            let answer = cluster.lab.within(at, || connect(web).and_then(ask));
            *answers.entry(answer.map_err(|error| error.kind())).or_default() += 1;
        }
    });
    println!("{answers:?}");
    assert!(answers.len() > 1 && answers.keys().all(Result::is_ok));
}
