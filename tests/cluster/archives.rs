//! A Git repository is piped into `deploy -`, which builds and releases it.

use std::fs;
use std::process::Command;

use crate::cluster::container::require_engine;
use crate::cluster::rig::Cluster;
use crate::cluster::standard_streams::run_shell;

const PROJECT: &str = "name: piped
services:
  web:
    build: .
    command: [/busybox, sleep, '1000']
    init: true
    network_mode: none
    healthcheck: {test: [CMD, /busybox, 'true'], interval: 1s}
    environment: {WORD: '${WORD:?}'}
    volumes: ['./data:/data']
";
const COMMIT: &str = "cd repo; git add .; git -c user.name=a -c user.email=a@example.com commit -qm edit";
const DEPLOY: &str = "git -C repo archive HEAD | q deploy - --wait";

struct PipedImages;

impl Drop for PipedImages {
    fn drop(&mut self) {
        let script = "docker images -q localhost/quorate-build/piped/web | xargs -r docker rmi -f";
        let _ = Command::new("sh").args(["-c", script]).output();
    }
}

#[test]
fn a_piped_repository_is_built_and_keeps_its_data() {
    require_engine();
    let _images = PipedImages;
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    let expect = |line: &str, succeeds: bool, words: &str| {
        let (code, output) = run_shell(&cluster, line);
        assert!((code == 0) == succeeds && output.contains(words), "{line}: {code}: {output}");
    };
    let find_file =
        |path: &str| format!("/proc/{}/root/{path}", cluster.running(0, "piped-web", 1)[0]["pid"]);
    cluster.write_text("repo/compose.yaml", PROJECT);
    cluster.write_text("repo/Dockerfile", "FROM scratch\nCOPY busybox code /\n");
    expect(&format!("git init -q repo; cp /bin/busybox repo; echo one >repo/code; {COMMIT}"), true, "");

    expect(&format!("export WORD=shell; {DEPLOY}"), false, "config put piped.env");
    expect("echo WORD=stored | q config put piped.env --secret -f -", true, "");
    expect("q config get piped.env", false, "is a secret");
    expect("git -C repo archive HEAD | head -c 9000 | q deploy -", false, "cut short");
    expect(DEPLOY, true, "building the image of web");
    fs::write(find_file("data/kept"), "kept").unwrap();
    expect("git -C repo archive --format=tgz HEAD | q plan -", true, "nothing changes");
    expect("q versions piped -o json | grep $(git -C repo rev-parse --short=12 HEAD)", true, "");

    let before = find_file("code");
    expect(&format!("rm repo/code; {COMMIT}"), true, "");
    expect(DEPLOY, false, "the build of web failed");
    assert_eq!(find_file("code"), before);

    expect(&format!("echo two >repo/code; {COMMIT}"), true, "");
    expect(DEPLOY, true, "release 2");
    assert_eq!(fs::read_to_string(find_file("code")).unwrap(), "two\n");
    assert_eq!(fs::read_to_string(find_file("data/kept")).unwrap(), "kept");
    cluster.done(0, &["stop", "piped", "--wait"]);
}
