//! Registry logins from credential helpers, as a container engine receives them.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use quorate_rig::wait::await_some;

use crate::cluster::foreign::{KilledAtEnd, project_file};
use crate::cluster::rig::Cluster;

const HELPER: &str = r#"#!/bin/sh
case "$1 $(cat)" in
  'get https://index.docker.io/v1/') echo '{"Username": "hub", "Secret": "one"}' ;;
  'get token.example:5000') echo '{"Username": "<token>", "Secret": "two"}' ;;
  *) echo 'credentials not found in native keychain'; exit 1 ;;
esac
"#;

/// Each image, and what `why` says about its pull.
const CASES: [(&str, &str); 4] = [
    ("shop/web", "username=hub password=one"),
    ("token.example:5000/web", "identitytoken=two"),
    ("public.example/web", "docker-credential-store has no login for public.example"),
    ("cloud.example/web", "docker-credential-absent is not in the node's PATH"),
];

#[test]
fn a_pull_uses_the_login_of_a_helper_or_says_why_it_has_none() {
    let cluster = Cluster::prepared(1);
    let dir = cluster.dir.path();
    let socket = cluster.dir.path().join("engine");
    let script = project_file("tests/cluster/refusing_engine.py");
    let _engine = KilledAtEnd(Command::new("python3").arg(script).arg(&socket).spawn().unwrap());
    await_some("the engine listens", || socket.metadata().map_err(|error| error.to_string()));
    cluster
        .write_text("config.json", r#"{"credsStore": "store", "credHelpers": {"cloud.example": "absent"}}"#);
    let helper = cluster.write_text("docker-credential-store", HELPER);
    std::fs::set_permissions(helper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut node = cluster.command(0);
    node.env("DOCKER_HOST", format!("unix://{}", socket.display())).env("DOCKER_CONFIG", dir);
    node.env("PATH", format!("{}:/usr/bin:/bin", dir.display()));
    let _node = KilledAtEnd(node.stdin(cluster.held()).spawn().unwrap());
    cluster.ready(0);
    for (at, (image, words)) in CASES.into_iter().enumerate() {
        cluster.deploy(0, &format!("name: s{at}\nexecutor: docker\nspec: {{image: '{image}'}}"));
        cluster.await_text(&format!("why s{at}/0"), words);
    }
}
