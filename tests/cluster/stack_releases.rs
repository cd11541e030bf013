//! A Compose project on Docker takes good and bad releases as a whole, and is rolled back as a whole.

use std::fs;

use quorate_rig::wait::await_some;

use crate::cluster::data_backups::containers::make_image;
use crate::cluster::rig::Cluster;
use crate::cluster::stacks::{await_networks_removed, form_pair};

const PROJECT: &str = "name: shop
x-app: &app
  image: IMAGE
  pull_policy: never
  init: true
  environment: {RELEASE: NAME}
  volumes: ['files:/data']
x-server: &server
  restart: always
  depends_on: {migrate: {condition: service_completed_successfully}}
  deploy: {update_config: {order: start-first}}
  healthcheck: {test: test -e /release, interval: 30s}
services:
  migrate:
    <<: *app
    command: sh -c 'echo $$RELEASE $$QUORATE_RELEASE >> /data/steps; test $$RELEASE != failing'
  web:
    <<: [*app, *server]
    command: sh -c 'test $$RELEASE != crashing && echo $$RELEASE > /release && exec sleep 1000'
  worker:
    <<: [*app, *server]
    environment: {RELEASE: NAME, QUORATE_RELEASE: own}
    command: sh -c 'echo $$RELEASE > /release; exec sleep 1000'
volumes: {files: }
";
const DEPLOY: &str = "deploy -f compose.yaml --wait";

/// Waits until the web server and the worker each run once, in this release. Returns the roots of their processes.
fn await_release(cluster: &Cluster, release: &str) -> [String; 2] {
    ["shop-web", "shop-worker"].map(|service| {
        await_some(&format!("{service} runs the release {release}"), || {
            let root = format!("/proc/{}/root", cluster.running(0, service, 1)[0]["pid"]);
            let found = fs::read_to_string(format!("{root}/release")).map_err(|error| error.to_string())?;
            if found.trim() == release { Ok(root) } else { Err(found) }
        })
    })
}

#[test]
fn a_bad_release_leaves_the_last_one_running_and_a_rollback_runs_no_step() {
    let cluster = form_pair();
    let image = make_image(cluster.dir.path(), "releases");
    let write_file = |release: &str| {
        cluster.write_text("compose.yaml", &PROJECT.replace("IMAGE", &image.0).replace("NAME", release));
    };
    for release in ["first", "second"] {
        write_file(release);
        cluster.expect_text(DEPLOY, "shop");
    }
    let before = await_release(&cluster, "second");

    write_file("crashing");
    cluster.expect_failure(DEPLOY, "ended with code 1");
    let after_crash = await_release(&cluster, "second");
    assert_eq!(after_crash[0], before[0], "the web server was replaced");

    write_file("failing");
    cluster.expect_failure(DEPLOY, "ended with code 1");
    assert_eq!(await_release(&cluster, "second"), after_crash);

    write_file("third");
    cluster.expect_text(DEPLOY, "shop");
    await_release(&cluster, "third");
    cluster.expect_text("rollback shop --wait", "shop");
    let [web, _] = await_release(&cluster, "second");
    let steps = fs::read_to_string(format!("{web}/data/steps")).unwrap();
    assert_eq!(steps, "first 1\nsecond 2\ncrashing 3\nfailing 4\nthird 5\n");
    cluster.done(0, &["settings", "set", "exec.allow=admin"]);
    for (options, words) in [
        ("shop-web", "6"),
        ("--new shop-web", "6"),
        ("--new --release 5 shop-web", "5"),
        ("shop-worker", "own"),
    ] {
        let said = cluster.expect_text(&format!("exec {options} -- busybox env"), "QUORATE_RELEASE");
        assert!(
            said.split_whitespace().any(|it| it == format!("QUORATE_RELEASE={words}")),
            "{options}: {said}"
        );
    }

    cluster.done(0, &["stop", "shop", "--wait"]);
    await_networks_removed(&cluster);
}

const SITE: &str = "name: shop
services:
  web:
    image: IMAGE
    pull_policy: never
    init: true
    restart: always
    expose: [80]
    volumes: ['files:/data']
    x-quorate: {host: shop.example}
    command:
      - sh
      - -c
      - |
        SCRIPT
        busybox mkdir -p /www/cgi-bin
        echo '#!/bin/sh\n        printf \"HTTP/1.0 STATUS\\r\\n\\r\\n\"' > /www/cgi-bin/index.cgi
        busybox chmod +x /www/cgi-bin/index.cgi
        exec busybox httpd -f -h /www
volumes: {files: }
";

#[test]
fn a_release_that_answers_errors_or_crashes_goes_back_unless_it_has_changed_its_volume() {
    let cluster = form_pair();
    let image = make_image(cluster.dir.path(), "answers");
    let write_file = |status: &str, script: &str| {
        let text = SITE.replace("IMAGE", &image.0).replace("STATUS", status).replace("SCRIPT", script);
        cluster.write_text("compose.yaml", &text);
    };
    write_file("200 OK", "test -e /data/rows || echo old > /data/rows");
    cluster.expect_text(DEPLOY, "shop");

    write_file("500 Oops", "true");
    cluster.expect_failure(DEPLOY, "status 500, although release 1 has served that page. It was taken back");

    write_file("200 OK", "read rows < /data/rows; exit 1");
    cluster.expect_failure(DEPLOY, "It was taken back, and release 1 serves");

    write_file("200 OK", "echo new > /data/rows; exit 1");
    cluster.expect_failure(DEPLOY, "It is held");

    cluster.done(0, &["stop", "shop", "--wait"]);
    await_networks_removed(&cluster);
}
