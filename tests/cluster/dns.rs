//! Queries the catalogue through DNS, with dig and with the resolver of the C library.

use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;

use crate::cluster::foreign::{Curl, run_to_success};
use crate::cluster::proxies::register;
use crate::cluster::rig::{Cluster, free_ports};

/// Runs dig, and returns its output with single spaces between the words.
pub fn run_dig(port: u16, question: &str) -> String {
    let said = run_to_success(
        Command::new("dig").args(["-r", "@127.0.0.1", "-p", &port.to_string()]).args(question.split(' ')),
    );
    Vec::from_iter(said.split_whitespace()).join(" ")
}

fn start_registry(dns: &str) -> Cluster {
    let cluster =
        Cluster::prepared(1).also(0, &format!("dns: {{{dns}, domains: [quorate, Consul.]}}\n")).form();
    cluster.deploy(0, "name: Shop.eu\nlabels: {tags: 'blue, v1.2'}\nspec: {command: [sleep, '600'], port: 8080}\n---\nname: down\nspec: {command: [/none]}\n---\nname: portless\nspec: {command: [sleep, '600']}");
    let curl = Curl::of_node(&cluster, 0);
    let named = [
        ("cache", "192.0.2.7"),
        ("cache", "192.0.2.7"),
        ("cache", "2001:db8::7"),
        ("cache", "elsewhere.invalid"),
        ("hosted", "a.invalid"),
        ("hosted", "b.invalid"),
        ("inner", "n1.node.quorate"),
        ("outer", "inner.service.quorate"),
        ("local", "localhost"),
        ("nowhere", "0.0.0.0"),
        ("nowhere", "::"),
        ("nowhere", "224.0.0.1"),
        ("nowhere", "10.0.0.256"),
        ("ring", "ring.service.quorate"),
        ("Shop.eu", "192.0.2.66"),
        ("blue.shop.eu", "192.0.2.66"),
    ];
    let many = (0..60).map(|at| ("many", format!("198.51.100.{at}")));
    for (at, (group, host)) in
        named.into_iter().map(|(group, host)| (group, host.to_owned())).chain(many).enumerate()
    {
        curl.expect_json(&format!(r#"POST /sessions/{group} {{"identifier": "p{at}", "host": "{host}", "port": 70, "campaign": true, "ttl_ms": 600000}}"#), 200);
    }
    cluster.await_text("catalogue", "Shop.eu/0 127.0.0.1:8080");
    cluster.await_text("catalogue", "portless/0 127.0.0.1");
    cluster
}

/// Each query, with the texts that its answer must contain.
#[rustfmt::skip]
const CASES: &[(&str, &[&str])] = &[
    ("shop.eu.service.quorate", &["flags: qr aa", "ANSWER: 1", "0 IN A 127.0.0.1"]),
    ("SHOP.eu.Service.dc1.CONSUL SRV", &["SHOP.eu.Service.dc1.CONSUL. 0 IN SRV 1 1 8080 n1.node.consul.", "n1.node.consul. 0 IN A 127.0.0.1"]),
    ("blue.shop.eu.service.quorate", &["ANSWER: 1", "A 127.0.0.1"]),
    ("v1.2.shop.eu.service.quorate", &["A 127.0.0.1"]),
    ("_shop.eu._tcp.service.quorate SRV", &["1 1 8080"]),
    ("_shop.eu._blue.service.quorate SRV", &["1 1 8080"]),
    ("_shop.eu._tcp.quorate SRV", &["1 1 8080"]),
    ("_shop.eu._blue.dc1.consul SRV", &["1 1 8080"]),
    ("green.shop.eu.service.quorate", &["NXDOMAIN", "0 IN SOA"]),
    ("shop.eu.service.quorate AAAA", &["NOERROR", "ANSWER: 0", "0 IN SOA"]),
    ("down.service.quorate", &["NXDOMAIN"]),
    ("none.service.consul SRV", &["NXDOMAIN", "AUTHORITY: 1", "consul. 0 IN SOA"]),
    ("service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("quorate SOA", &["ANSWER: 1"]),
    ("N1.node.quorate", &["A 127.0.0.1"]),
    ("n9.node.quorate", &["NXDOMAIN"]),
    ("cache.service.quorate ANY", &["ANSWER: 2", "A 192.0.2.7", "AAAA 2001:db8::7"]),
    ("cache.service.quorate SRV", &["ANSWER: 3", "70 c0000207.addr.quorate.", "70 20010db8000000000000000000000007.addr.quorate.", "70 elsewhere.invalid."]),
    ("leader.cache.service.quorate SRV", &["ANSWER: 1", "c0000207.addr.quorate. 0 IN A 192.0.2.7"]),
    ("20010db8000000000000000000000007.addr.dc1.consul AAAA", &["AAAA 2001:db8::7"]),
    ("c0000207.addr.quorate AAAA", &["NOERROR", "ANSWER: 0"]),
    ("hosted.service.quorate", &["ANSWER: 1", "CNAME"]),
    ("inner.service.quorate", &["CNAME n1.node.quorate.", "A 127.0.0.1"]),
    ("outer.service.quorate", &["ANSWER: 3", "CNAME n1.node.quorate.", "A 127.0.0.1"]),
    ("ring.service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("-x 127.0.0.1", &["PTR n1.node.quorate."]),
    ("7.2.0.192.in-addr.arpa ANY", &["PTR cache.service.quorate."]),
    ("-x 2001:db8::7", &["PTR cache.service.quorate."]),
    ("elsewhere.invalid", &["REFUSED"]),
    ("shop.eu.service.notquorate", &["REFUSED"]),
    ("many.service.quorate +noedns +ignore", &["flags: qr aa tc"]),
    ("many.service.quorate +ignore", &["ANSWER: 60", "(UDP)"]),
    ("many.service.quorate SRV", &["ANSWER: 60", "(TCP)"]),
    ("many.service.quorate SRV +bufsize=8192 +ignore", &["flags: qr aa rd;", "ANSWER: 60", "ADDITIONAL: 61", "(UDP)"]),
    ("many.service.quorate SRV +bufsize=2800 +ignore", &["flags: qr aa rd;", "ANSWER: 60", "(UDP)"]),
    ("_tcp.service.quorate", &["NOERROR", "ANSWER: 0", "0 IN SOA"]),
    ("_blue.service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("_green.service.quorate", &["NXDOMAIN"]),
    ("_tcp.dc1.consul", &["NOERROR", "ANSWER: 0"]),
    ("eu._tcp.service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("eu.service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("2.shop.eu.service.quorate", &["NOERROR", "ANSWER: 0"]),
    ("quorate NS", &["NS ns.quorate.", "ns.quorate. 0 IN A 127.0.0.1"]),
    ("ns.quorate", &["ANSWER: 1", "A 127.0.0.1"]),
    ("quorate ANY", &["ANSWER: 2", "IN SOA"]),
    ("quorate AXFR +comments", &["NOTIMP"]),
    ("portless.service.quorate SRV", &["NOERROR", "ANSWER: 0"]),
    ("local.service.quorate", &["ANSWER: 1", "A 127.0.0.1"]),
    ("nowhere.service.quorate SRV", &["NXDOMAIN"]),
    ("quorate +header-only", &["FORMERR"]),
    ("quorate +edns=1 +noednsnegotiation", &["BADVERS"]),
];

#[test]
fn dig_is_answered_in_the_forms_of_consul() {
    let port = free_ports(1)[0];
    let _cluster = start_registry(&format!("port: {port}"));
    let answers = CASES.iter().map(|(question, wanted)| (run_dig(port, question), wanted));
    let wrong = Vec::from_iter(answers.filter(|(said, wanted)| {
        said.contains("malformed") || !wanted.iter().all(|words| said.contains(words))
    }));
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_c_library_resolves_services() {
    // The C library queries only port 53, and reads its servers from a file that only root can mount over.
    require("netns", rustix::process::getuid().is_root());
    let host = format!("127.53.{}.{}", rand::random::<u8>(), rand::random_range(1..255));
    let cluster = start_registry(&format!("port: 53, host: {host}"));
    let settings = cluster.write_text("resolv.conf", &format!("nameserver {host}\nsearch service.quorate\n"));
    let getent = |words: &str| {
        run_to_success(
            Command::new("unshare")
                .args([
                    "-m",
                    "sh",
                    "-c",
                    &format!("mount --bind $0 /etc/resolv.conf && getent -s dns {words}"),
                ])
                .arg(&settings),
        )
    };
    assert!(getent("ahosts shop.eu.service.quorate").starts_with("127.0.0.1"));
    assert!(getent("hosts inner").starts_with("127.0.0.1"));
    assert!(getent("hosts cache").starts_with("2001:db8::7"));
    assert!(getent("hosts 192.0.2.7").contains("cache.service.quorate"));
    assert_eq!(getent("ahosts many").matches("STREAM").count(), 60);
}

#[test]
fn answers_come_from_the_address_asked_and_are_always_cut_to_the_same_endpoints() {
    let port = free_ports(1)[0];
    let cluster = Cluster::prepared(1).also(0, &format!("dns: {{port: {port}, host: 0.0.0.0}}\n")).form();
    let asked = ["-r", "@127.0.0.9", "-p", &port.to_string(), "+short", "ns.quorate"];
    assert_eq!(run_to_success(Command::new("dig").args(asked)).trim(), "127.0.0.9");

    let curl = Curl::of_node(&cluster, 0);
    (1..=150).for_each(|number| register(&curl, "many", &format!("127.0.1.{number}")));
    assert!(run_dig(port, "many.service.quorate SRV").contains("ANSWER: 150"));
    let [first, second] = [(); 2].map(|()| run_dig(port, "many.service.quorate SRV +ignore +short"));
    assert!((20..150).contains(&first.matches("addr.quorate").count()), "{first}");
    assert_eq!(first, second);
}

#[test]
fn the_c_library_finds_the_addresses_of_endpoints_with_host_names() {
    require("netns", rustix::process::getuid().is_root());
    let port = free_ports(1)[0];
    let mut cluster = Cluster::prepared(1).also(0, &format!("dns: {{port: {port}}}\n"));
    // The node gets a hosts file of its own, and asks no DNS server.
    cluster.write_text("hosts", "192.0.2.1 one\n192.0.2.2 two\n127.0.1.1 own\n");
    cluster.write_text("nsswitch.conf", "hosts: files\n");
    let script = r#"for file in hosts nsswitch.conf; do mount --bind "$0/$file" /etc/$file; done; exec "$@""#;
    let folder = cluster.dir.path().to_str().unwrap();
    cluster.members[0].wrapper = ["unshare", "-m", "sh", "-ec", script, folder].map(str::to_owned).into();
    let cluster = cluster.form();
    let curl = Curl::of_node(&cluster, 0);
    for host in ["one", "two", "own", "unknown", "192.0.2.3", "n1.node.quorate"] {
        register(&curl, "mixed", host);
    }
    let await_addresses = |wanted: [&str; 4]| {
        await_some("the addresses", || {
            let said = run_dig(port, "mixed.service.quorate +short");
            let mut found = Vec::from_iter(said.split(' '));
            found.sort_unstable();
            if found == wanted { Ok(()) } else { Err(said.clone()) }
        });
    };
    await_addresses(["127.0.0.1", "192.0.2.1", "192.0.2.2", "192.0.2.3"]);
    // One name gets a new address, and the other can no longer be looked up.
    cluster.write_text("hosts", "192.0.2.9 one\n");
    await_addresses(["127.0.0.1", "192.0.2.2", "192.0.2.3", "192.0.2.9"]);
}
