//! A stack of containers with volumes, one of them shared, moves to another node as a whole.

use std::fs;

use quorate_rig::wait::await_some;

use crate::cluster::container::require_engine;
use crate::cluster::rig::Cluster;
use crate::cluster::state_folders::Image;

/// `worker` requests a page from `db` by name, and logs each answer to the shared volume and then to its own.
const STACK: &str = "group: shop
x-common: &common {image: IMAGE, pull: never, network: group, init: true, mounts: ['/bin/busybox:/sh:ro']}
name: db
executor: docker
spec:
  <<: *common
  volumes: ['site:/www', {name: shared}]
  command: [/sh, -c, 'test -e /www/index.html || echo $QUORATE_NODE > /www/index.html; exec httpd -f -h /www']
---
group: shop
name: worker
executor: docker
needs: [db]
placement: {with: db}
spec:
  <<: *common
  volumes: ['own:/own', {name: shared, from: db, target: /shared}]
  command: [/sh, -c, 'trap exit TERM; while sleep 0.05; do page=$(wget -qO- http://db/) &&
    echo $page from $QUORATE_NODE | tee -a /shared/log >> /own/log; done']
";

#[test]
fn a_stack_keeps_every_write_to_its_volumes_through_a_move() {
    require_engine();
    let mut cluster = Cluster::prepared(2);
    for at in 0..2 {
        // An engine that is creating networks can keep a busy host from answering for seconds.
        cluster.members[at].timing =
            "heartbeat: {interval: 250ms, timeout: 30s}\nservice: {min_uptime: 0s}\n";
        cluster = cluster.also(at, "");
    }
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.join(1);
    cluster.ready(1);
    let image = Image::of_nothing(cluster.dir.path());
    let stack = STACK.replace("IMAGE", &image.0);
    cluster.deploy(0, &stack);
    let source = cluster.place(&cluster.running(0, "worker", 1)[0]["node"]);
    let target = 1 - source;
    let read = |at: usize, path: &str| {
        fs::read_to_string(cluster.data(at).join("instances").join(path)).unwrap_or_default()
    };
    let await_answer = |at: usize| {
        let line = format!("n{} from n{}\n", source + 1, at + 1);
        await_some(&line, || {
            let log = read(at, "worker.0/volumes/own/log");
            if log.contains(&line) { Ok(line.clone()) } else { Err(log) }
        })
    };
    let first_line = await_answer(source);

    let file = cluster.dir.path().join("untied.yaml");
    let untied =
        stack.replace("needs: [db]\n", "").replace(", {name: shared, from: db, target: /shared}", "");
    fs::write(&file, untied).unwrap();
    let why = cluster.json(0, &["deploy", "-f", file.to_str().unwrap()]).unwrap_err();
    assert!(why.contains("worker still mounts the volume shared of db"), "{why}");

    cluster.done(0, &["migrate", "db", "--to", &format!("n{}", target + 1), "--wait"]);
    await_answer(target);
    cluster.done(0, &["stop", "worker", "--wait"]);
    let shared = read(target, "db.0/volumes/shared/log");
    assert!(shared.starts_with(&first_line), "{shared}");
    assert_eq!(shared, read(target, "worker.0/volumes/own/log"));

    cluster.done(0, &["stop", "db", "--wait"]);
    for at in [source, target] {
        let label = format!("label=quorate.owner={}", quorate_host::layout::guard_name(&cluster.data(at)));
        await_some("the group's network is removed", || {
            let listed =
                std::process::Command::new("docker").args(["network", "ls", "-qf", &label]).output().unwrap();
            if listed.status.success() && listed.stdout.is_empty() {
                Ok(())
            } else {
                Err(format!("{listed:?}"))
            }
        });
    }
}
