//! A demo picks new ports if another program takes one of those that it chose.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::path::Path;
use std::process::Stdio;

use rustix::process::Signal;

use super::rig::{Held, UP, of, quorate, send, until};

/// Starts a demo of two nodes, and binds a port of the second node before that node does. A file of the first node
/// reveals those ports early. Returns `None` if the second node was faster.
fn start_with_a_port_taken(dir: &Path) -> Option<(Held, TcpListener)> {
    let mut command = quorate();
    command.args(["demo", "--headless", "--nodes", "2", "--without-services", "--dir"]).arg(dir);
    let demo =
        Held(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let file = dir.join("nodes/n1/detours.json");
    until("the ports are drawn", UP, || file.exists());
    let addresses: BTreeMap<String, String> = serde_json::from_slice(&std::fs::read(file).ok()?).unwrap();
    let taken = addresses.keys().find_map(|address| TcpListener::bind(address).ok())?;
    Some((demo, taken))
}

#[test]
fn a_demo_whose_port_is_taken_draws_again() {
    let home = tempfile::tempdir().unwrap();
    let home_dir = home.path().canonicalize().unwrap();
    let started = (0..5).find_map(|number| start_with_a_port_taken(&home_dir.join(number.to_string())));
    let (mut demo, taken) = started.expect("a port is taken before its node starts");
    let mut ready = String::new();
    let mut said = String::new();
    BufReader::new(demo.0.stdout.take().unwrap()).read_line(&mut ready).unwrap();
    send(demo.pid(), Signal::TERM);
    demo.0.stderr.take().unwrap().read_to_string(&mut said).unwrap();
    assert!(ready.contains("\"n2\"") && said.contains("starting again with other ports"), "{ready}{said}");
    assert!(!ready.contains(&taken.local_addr().unwrap().to_string()), "{ready}");
    assert!(demo.0.wait().unwrap().success(), "{said}");
    until("nothing is left of it", UP, || of(&home_dir).is_empty());
}
