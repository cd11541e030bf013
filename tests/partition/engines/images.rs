//! Images that are built on a host, on each of Docker's two image stores and between them.

use quorate_rig::parts::require;
use quorate_rig::unit_host;
use quorate_rig::wait::await_some;

use super::container_hosts::ContainerHosts;
use crate::partition::rig::Cluster;

/// The first host has a registry on its loopback interface.
const IMAGE: &str = "127.0.0.1:5000/wiki";
const REGISTRY: &str = "{version: 0.1, storage: {inmemory: {}}, http: {addr: '127.0.0.1:5000'}}";
const SERVICE: &str = "name: wiki
executor: docker
stop: {grace: 0s}
spec:
  image: IMAGE
  network: host
  command: [/busybox, sleep, '1000']
";

fn build(cluster: &Cluster, edition: &str) {
    let file = format!("FROM scratch\nCOPY busybox /\nENV EDITION={edition}");
    cluster.run_script(0, &format!("mkdir -p image; cp /bin/busybox image; echo '{file}' >image/Dockerfile; docker build -t {IMAGE} image"));
}

fn publish(cluster: &Cluster, edition: &str) {
    build(cluster, edition);
    await_some("the registry has the image", || {
        let output = cluster.run_script(0, &format!("docker push {IMAGE} 2>&1 && echo pushed || true"));
        if output.ends_with("pushed") { Ok(()) } else { Err(output) }
    });
    cluster.run_script(0, &format!("docker rmi {IMAGE}"));
}

fn check_builds(stores: [&str; 2]) {
    require("site", unit_host::parts().join("site/.done").exists());
    require("registry", std::path::Path::new("/usr/bin/docker-registry").exists());
    let hosts = ContainerHosts::form(&stores);
    let cluster = &hosts.cluster;
    let deploy_on = |node: &str, arguments: &[&str], edition: &str| {
        let text = format!("{}placement: {{constraints: [node == {node}]}}", SERVICE.replace("IMAGE", IMAGE));
        cluster.deploy_file(0, &text, arguments);
        cluster.await_output(
            0,
            &["exec", "wiki/0", "--", "/busybox", "sh", "-c", "echo $EDITION on $QUORATE_NODE"],
            &format!("{edition} on {node}"),
        );
    };
    cluster.run_script(
        0,
        &format!(
            "echo \"{REGISTRY}\" >registry.yaml; docker-registry serve registry.yaml >registry.log 2>&1 &"
        ),
    );
    publish(cluster, "stranger");
    build(cluster, "first");
    deploy_on("n1", &["--pull"], "first");

    // Neither a container nor its first tag keeps the recorded image, and no other node has it yet.
    cluster.done(0, &["stop", "wiki", "--wait"]);
    build(cluster, "second");
    cluster.run_script(0, "docker system prune --force");
    deploy_on("n2", &[], "first");
    deploy_on("n2", &["--pull"], "second");

    cluster.run_script(0, &format!("docker rmi {IMAGE}"));
    let file = cluster.dir.path().join("deployed.yaml");
    let outcome = await_some("the deploy is answered", || {
        cluster.json(0, &["deploy", file.to_str().unwrap(), "--pull"])
    });
    assert_eq!(outcome["changed"], false, "the registry's image has replaced the build");

    // An image that an operator has pulled follows its registry.
    cluster.run_script(0, &format!("docker pull {IMAGE}"));
    deploy_on("n2", &["--pull"], "stranger");
    publish(cluster, "newer");
    deploy_on("n1", &["--pull"], "newer");
    cluster.done(0, &["stop", "wiki", "--wait"]);
}

#[test]
fn a_build_on_the_containerd_store_is_kept_and_copied_to_the_classic_one() {
    check_builds(["containerd", "classic"]);
}

#[test]
#[ignore = "tests/long.sh engines"]
fn a_build_on_either_store_is_kept_and_copied_to_the_containerd_one() {
    check_builds(["classic", "containerd"]);
    check_builds(["containerd", "containerd"]);
}
