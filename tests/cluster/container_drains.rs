//! Holds the drain of a container to its dry run. The nodes share one host and one engine, so the test takes away what
//! the container needs while that container still runs.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::process::Command;

use crate::cluster::container::require_engine;
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::{Cluster, free_ports};
use crate::cluster::state_folders::Image;

const SERVICE: &str = "name: web
executor: docker
placement: {affinity: [node == n2]}
restart: {backoff: 100ms..100ms}
health:
  exec: {command: [/sh, -c, 'test ! -e /site/broken-on-$QUORATE_NODE']}
  interval: 500ms
  timeout: 20s
  min_uptime: 0s
spec:
  image: IMAGE
  pull: never
  network: NETWORK
  ports: ['127.0.0.1:PORT:80']
  devices: ['FOLDER/device:/dev/mine']
  init: true
  mounts: ['/bin/busybox:/sh:ro', 'FOLDER/site:/site:ro']
  command: [/sh, -c, 'test ! -e /site/broken-on-$QUORATE_NODE && exec sleep 1000']
";

/// No engine has this image, and `pull: never` keeps the nodes from asking a registry.
const WITHOUT_IMAGE: &str = "name: late
executor: docker
placement: {affinity: [node == n2]}
restart: {move_after: never}
spec: {image: 'localhost/quorate-test/absent:1', pull: never, network: none}
";

struct Network(String);

impl Network {
    fn create(&self) {
        docker(&["network", "create", &self.0]);
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ = Command::new("docker").args(["network", "rm", &self.0]).output();
    }
}

fn docker(words: &[&str]) {
    run_to_success(Command::new("docker").args(words));
}

fn find_container(network: &Network) -> String {
    let filter = format!("network={}", network.0);
    let listed = Command::new("docker").args(["ps", "-q", "--filter", &filter]).output().unwrap();
    String::from_utf8(listed.stdout).unwrap().trim().to_owned()
}

#[test]
fn a_drain_waits_or_fails_only_for_what_the_wording_of_its_dry_run_names() {
    require_engine();
    let network = Network(format!("quorate-test-drain-{}", std::process::id()));
    network.create();
    let mut cluster = Cluster::prepared(2);
    for at in 0..2 {
        cluster.members[at].timing = "heartbeat: {interval: 250ms, timeout: 30s}\n";
        cluster = cluster.also(at, "");
    }
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
    let folder = cluster.dir.path();
    let image = Image::of_nothing(folder);
    let site = folder.join("site");
    let device = folder.join("device");
    fs::create_dir(&site).unwrap();
    symlink("/dev/null", &device).unwrap();
    let port = free_ports(1)[0];
    let service = SERVICE
        .replace("IMAGE", &image.0)
        .replace("NETWORK", &network.0)
        .replace("PORT", &port.to_string())
        .replace("FOLDER", folder.to_str().unwrap());
    cluster.write_text("web.yaml", &service);
    cluster.expect_text("deploy web.yaml --wait", "");

    cluster.deploy(0, WITHOUT_IMAGE);
    let absent = "the image localhost/quorate-test/absent:1";
    cluster.await_text("migrate late --to n1 --dry-run", &format!("n1 first has to fetch {absent}"));
    cluster.expect_failure("migrate late --to n1 --wait", &format!("n1 cannot get {absent}"));
    cluster.expect_text("delete late --wait", "");

    // Nobody can foresee this failure, so the dry run says what follows it.
    fs::write(site.join("broken-on-n1"), "").unwrap();
    cluster.expect_text("migrate web --to n1 --dry-run", "it will return to its old node");
    cluster.expect_failure("migrate web --to n1 --wait", "does not stay up");
    let before = cluster.running(0, "web", 1).remove(0);
    assert_eq!(before["node"], "n2");

    // Leaving the network also frees the port.
    docker(&["network", "disconnect", &network.0, &find_container(&network)]);
    docker(&["network", "rm", &network.0]);
    let stranger = TcpListener::bind(("127.0.0.1", port)).unwrap();
    fs::rename(&site, folder.join("away")).unwrap();
    fs::remove_file(&device).unwrap();
    // The target has seen all of these, but it looks again before the container stops.
    cluster.expect_failure("migrate web --to n1 --wait", "is missing");

    let no_site = format!("n1 (the path {} is missing or unreachable there)", site.display());
    cluster.await_text("drain n2 --dry-run", &no_site);
    cluster.expect_text("drain n2", "");
    cluster.await_text("why web", &no_site);
    fs::create_dir(&site).unwrap();
    cluster.await_text(
        "why web",
        &format!("n1 (the device {} is missing or unreachable there)", device.display()),
    );
    symlink("/dev/null", &device).unwrap();
    cluster.await_text("why web", &format!("n1 (the network {} is missing there)", network.0));
    network.create();
    cluster.await_text("why web", &format!("n1 (another program uses port {port}/tcp there)"));
    let waiting = cluster.running(0, "web", 1).remove(0);
    assert!(before["pid"].is_u64() && waiting["pid"] == before["pid"], "{before} became {waiting}");

    drop(stranger);
    cluster.expect_text("drain n2 --wait", "");
    assert_eq!(cluster.running(0, "web", 1)[0]["node"], "n1");
    cluster.done(0, &["stop", "web", "--wait"]);
}
