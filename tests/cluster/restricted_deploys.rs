//! `deploy --restrict-to` releases its project, and refuses each way out of it.

use std::process::Command;

use crate::cluster::container::require_engine;
use crate::cluster::rig::Cluster;
use crate::cluster::standard_streams::run_shell;

const PROJECT: &str = "name: keyed
services:
  web:
    build: .
    command: [/busybox, sleep, '1000']
    init: true
    network_mode: none
    healthcheck: {test: [CMD, /busybox, 'true'], interval: 1s}
    volumes: ['./data:/data']
";
const DEPLOY: &str = "q deploy - --wait --restrict-to keyed";
const OUTSIDE: &str = "outside of the archive";
/// Override files, each with a part of its refusal. `OTHER` is a folder of the test.
const WAYS_OUT: [(&str, &str); 13] = [
    ("services: {web: {volumes: ['OTHER:/other']}}", "services.web.volumes"),
    ("services: {web: {volumes: ['../other:/other']}}", OUTSIDE),
    ("services: {web: {env_file: OTHER/values}}", OUTSIDE),
    ("services: {web: {env_file: ../other/values}}", OUTSIDE),
    ("services: {web: {label_file: OTHER/values}}", OUTSIDE),
    ("include: [OTHER/compose.yaml]", OUTSIDE),
    ("services: {more: {extends: {file: OTHER/compose.yaml, service: web}}}", OUTSIDE),
    ("services: {web: {build: OTHER}}", OUTSIDE),
    ("services: {web: {build: {dockerfile: OTHER/values}}}", OUTSIDE),
    ("services: {web: {build: {additional_contexts: {a: OTHER}}}}", "additional_contexts"),
    ("services: {web: {secrets: [a]}}\nsecrets: {a: {file: OTHER/values}}", OUTSIDE),
    ("services: {web: {secrets: [a]}}\nsecrets: {a: {external: true, name: other.env}}", "name other.env"),
    ("name: other", "restricted to keyed"),
];

struct KeyedImages;

impl Drop for KeyedImages {
    fn drop(&mut self) {
        let script = "docker images -q localhost/quorate-build/keyed/web | xargs -r docker rmi -f";
        let _ = Command::new("sh").args(["-c", script]).output();
    }
}

#[test]
fn a_restricted_deploy_releases_its_project_and_reaches_nothing_else() {
    require_engine();
    let _images = KeyedImages;
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    let succeed = |line: &str| {
        let (code, output) = run_shell(&cluster, line);
        assert_eq!(code, 0, "{line}: {output}");
        output
    };
    let refuse = |input: &str, words: &str| {
        let (code, output) = run_shell(&cluster, &format!("{input} >input; {DEPLOY} <input"));
        assert!(code != 0 && output.contains(words), "{input}: {words}: {output}");
        assert!(!output.contains("hidden-value") && !output.contains("building the image"), "{output}");
    };
    cluster.write_text("repo/compose.yaml", PROJECT);
    cluster.write_text("repo/Dockerfile", "FROM scratch\nCOPY busybox compose.yaml /\n");
    cluster.write_text("other/compose.yaml", PROJECT);
    cluster.write_text("other/values", "WORD=hidden-value\n");
    succeed("cp /bin/busybox repo; q config put other.env --secret -f other/values");
    let pack = "tar -c -C repo .";
    refuse(pack, "an admin has deployed");
    succeed(&format!("{pack} | q deploy - --wait"));

    refuse("cat repo/compose.yaml", "only an archive");
    let other = cluster.dir.path().join("other").display().to_string();
    for (text, words) in WAYS_OUT {
        cluster.write_text("repo/compose.override.yaml", &text.replace("OTHER", &other));
        refuse(pack, words);
    }
    cluster.write_text("repo/compose.override.yaml", "services: {web: {env_file: values}}");
    for target in [other.as_str(), "../other"] {
        refuse(&format!("ln -sf {target}/values repo/values; {pack}"), "was refused");
    }
    succeed("rm repo/values; echo WORD=own >repo/values; echo '# edit' >>repo/compose.yaml");
    refuse("tar -c -P -C repo . ../other/values", "was refused");

    assert!(succeed(&format!("{pack} | {DEPLOY}")).contains("release 2"));
    assert!(succeed("q versions keyed -o json").contains("key:keyed"));
    cluster.done(0, &["stop", "keyed", "--wait"]);
}
