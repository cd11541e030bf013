//! A demo leaves nothing in the container engine.

use std::process::Command;

use quorate_host::layout::guard_name;
use rustix::process::Signal;

use super::rig::{Demo, send};
use crate::cluster::container::require_engine;
use crate::cluster::state_folders::Image;

const SERVICE: &str = "name: box
group: shop
executor: docker
spec: {image: IMAGE, pull: never, network: group, init: true, mounts: ['/bin/busybox:/sh:ro'], command: [/sh, -c, 'exec sleep 1000']}
";

#[test]
fn a_demo_that_is_ended_removes_its_containers_and_networks() {
    require_engine();
    let folder = tempfile::tempdir().unwrap();
    let image = Image::of_nothing(folder.path());
    let file = folder.path().join("box.yaml");
    std::fs::write(&file, SERVICE.replace("IMAGE", &image.0)).unwrap();
    let mut demo = Demo::with(&["--profile", "default", "--nodes", "1", "--without-services"]);
    demo.ask(&["deploy", file.to_str().unwrap(), "--wait"]).unwrap();
    let filter = format!("label=quorate.owner={}", guard_name(&demo.dir.join("nodes/n1")));
    let count_both = || {
        [["ps", "--all"], ["network", "ls"]].map(|list| {
            let listed =
                Command::new("docker").args(list).args(["--quiet", "--filter", &filter]).output().unwrap();
            assert!(listed.status.success(), "{listed:?}");
            String::from_utf8(listed.stdout).unwrap().lines().count()
        })
    };
    assert_eq!(count_both(), [1, 1]);
    send(demo.child.pid(), Signal::TERM);
    demo.child.0.wait().unwrap();
    assert_eq!(count_both(), [0, 0]);
}
