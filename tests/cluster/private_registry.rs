//! Nodes pull from a real registry with the login in the cluster's secret. Only `tests/long.sh registry` runs this test.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::servers::spawn_server;
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::cluster::foreign::{KilledAtEnd, run_to_success};
use crate::cluster::rig::{Cluster, free_ports};
use crate::cluster::stacks::form_pair;
use crate::cluster::state_folders::Image;

const REGISTRY: &str = "/usr/bin/docker-registry";
/// The account `ann` with the password `sesame`, as `htpasswd -B` writes it.
const ACCOUNTS: &str = "ann:$2b$04$RL9yx2.aHwMZN/D0RZjnq.mceigVkbBCyHRyqVnfNeKkSqWtIi3Ou\n";
/// `ann:sesame` in base64.
const RIGHT_LOGIN: &str = "YW5uOnNlc2FtZQ==";
/// `ann:wrong` in base64.
const WRONG_LOGIN: &str = "YW5uOndyb25n";

const SERVICE: &str = "name: web
executor: docker
spec:
  image: IMAGE
  network: none
  init: true
  mounts: ['/bin/busybox:/sh:ro']
  command: [/sh, -c, 'echo \"edition $EDITION on $QUORATE_NODE\"; exec sleep 1000']
";

fn start_registry(cluster: &Cluster, address: &str) -> KilledAtEnd {
    let config = json!({
        "version": "0.1",
        "storage": {"filesystem": {"rootdirectory": cluster.dir.path().join("registry")}},
        "auth": {"htpasswd": {"realm": "test", "path": cluster.write_text("htpasswd", ACCOUNTS)}},
        "http": {"addr": address},
    });
    let mut command = Command::new(REGISTRY);
    command.arg("serve").arg(cluster.write_text("registry.yaml", &config.to_string()));
    let registry = KilledAtEnd(spawn_server("the registry", &mut command));
    await_some("the registry listens", || TcpStream::connect(address).map_err(|error| error.to_string()));
    registry
}

/// Pushes an image with the login in the cluster's folder, and removes it from the engine. Returns it by its ID.
fn push_edition(cluster: &Cluster, name: &str, edition: &str) -> Image {
    let tar = cluster.write_text("nothing.tar", &"\0".repeat(1_024));
    let variable = format!("ENV EDITION={edition}");
    let id = run_to_success(Command::new("docker").args(["import", "-c", &variable]).arg(tar).arg(name));
    let image = Image(id.trim().to_owned());
    run_to_success(Command::new("docker").arg("--config").arg(cluster.dir.path()).args(["push", name]));
    run_to_success(Command::new("docker").args(["rmi", "-f", &image.0]));
    image
}

#[test]
#[ignore = "long: tests/long.sh registry"]
fn nodes_pull_with_the_newest_login_in_the_secret_and_say_when_it_is_missing_or_refused() {
    require("registry", Path::new(REGISTRY).exists());
    // It is declared first so that it is dropped last, when no container uses the images.
    let mut images = Vec::new();
    let cluster = form_pair();
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let _registry = start_registry(&cluster, &address);
    let write_login = |login: &str| {
        cluster.write_text("config.json", &json!({"auths": {&address: {"auth": login}}}).to_string())
    };
    let put_login = |login: &str| {
        let file = write_login(login);
        cluster.done(0, &["config", "put", "registry-logins", "--secret", "-f", file.to_str().unwrap()]);
    };
    let name = format!("{address}/team/web:1");
    write_login(RIGHT_LOGIN);
    images.push(push_edition(&cluster, &name, "one"));

    let file = cluster.write_text("web.yaml", &SERVICE.replace("IMAGE", &name));
    let file = file.to_str().unwrap();
    cluster.done(0, &["deploy", file]);
    cluster.await_text("why web/0", "no login was sent");
    put_login(WRONG_LOGIN);
    cluster.await_text("why web/0", "login was refused");
    put_login(RIGHT_LOGIN);
    cluster.await_text("logs web/0", "edition one");

    // The tag is resolved with the same login, also for a request to the other node.
    images.push(push_edition(&cluster, &name, "two"));
    cluster.done(1, &["deploy", file, "--pull", "--wait"]);
    cluster.await_text("logs web/0", "edition two");
    let versions = cluster.json(0, &["versions", "web"]).unwrap();
    assert!(versions["items"][0]["image"].to_string().contains("sha256:"), "{versions}");
    cluster.done(0, &["stop", "web", "--wait"]);
}
