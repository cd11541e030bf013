//! Which files of an archive a deploy reads, and how the cluster's refusals lead back to their lines.

use std::process::Command;

use crate::cluster::container::require_engine;
use crate::cluster::rig::Cluster;
use crate::cluster::standard_streams::run_shell;

const PROJECT: &str = "name: nested
services:
  web:
    build: ..
    command: [/busybox, sh, -c, 'echo $$WORD $$TOP ${WORD} $$DEBUG >/got; exec /busybox sleep 1000']
    env_file: [.env, ../.env]
    init: true
    restart: always
    network_mode: none
    healthcheck: {test: [CMD, /busybox, test, -s, /got], interval: 1s}
";

struct NestedImages;

impl Drop for NestedImages {
    fn drop(&mut self) {
        let script = "docker images -q localhost/quorate-build/nested/web | xargs -r docker rmi -f";
        let _ = Command::new("sh").args(["-c", script]).output();
    }
}

#[track_caller]
fn expect(cluster: &Cluster, line: &str, code: i32, parts: &[&str]) {
    let (found, output) = run_shell(cluster, line);
    assert!(found == code && parts.iter().all(|part| output.contains(part)), "{line}: {found}: {output}");
}

#[test]
fn a_project_in_a_subfolder_is_released_by_an_admin_a_key_and_an_edit() {
    require_engine();
    let _images = NestedImages;
    let cluster = Cluster::formed(1);
    // A busy engine can keep the host from answering for seconds.
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    cluster.done(0, &["settings", "set", "exec.allow=admin"]);
    cluster.write_text("repo/deploy/compose.yaml", PROJECT);
    cluster.write_text(
        "repo/deploy/docker-compose.override.yml",
        "services: {web: {environment: [DEBUG=debug]}}",
    );
    cluster.write_text("repo/Dockerfile", "FROM scratch\nCOPY busybox /\n");
    let store = |text: &str| format!("printf '{text}' | q config put nested.env --secret -f -");
    expect(
        &cluster,
        &format!("cp /bin/busybox repo; tar -cf repo.tar -C repo .; {}", store("WORD=one")),
        0,
        &[],
    );
    let check_got = |words: &str| {
        assert_eq!(run_shell(&cluster, "q exec nested-web -- /busybox cat /got"), (0, format!("{words}\n")));
    };

    expect(&cluster, "q plan - <repo.tar", 2, &["--file deploy/compose.yaml"]);
    expect(&cluster, "q plan - -f ../repo/deploy/compose.yaml <repo.tar", 2, &["outside of the archive"]);
    expect(
        &cluster,
        "q deploy - --file deploy/compose.yaml --wait <repo.tar",
        0,
        &["override.yml is not read"],
    );
    check_got("one one");
    expect(&cluster, "echo two | q config set-var nested WORD --wait", 0, &[]);
    check_got("two two");

    let by_key = "q deploy - --wait --restrict-to nested <repo.tar";
    expect(&cluster, by_key, 2, &["an admin has to add", "--file deploy/compose.yaml"]);
    // The second deploy changes nothing, and still names the file.
    for _ in 0..2 {
        expect(&cluster, &format!("{by_key} deploy"), 0, &["deploy/docker-compose.override.yml is merged"]);
    }
    check_got("two two debug");
    expect(&cluster, &store(r"COMPOSE_FILE=deploy/compose.yaml\nWORD=three"), 0, &[]);
    expect(&cluster, by_key, 0, &["COMPOSE_FILE chooses deploy/compose.yaml"]);
    check_got("three three");
    expect(&cluster, "echo top | q config set-var nested TOP --wait", 0, &[]);
    check_got("three top three");
    cluster.done(0, &["stop", "nested", "--wait"]);
}

#[test]
fn a_refusal_of_the_cluster_names_the_key_and_line_of_the_compose_file() {
    let cluster = Cluster::formed(1);
    for (line, key) in [
        ("stop_grace_period: 20m", "stop_grace_period: 20m is above"),
        ("mem_reservation: 9000G", "mem_reservation: no node has"),
        ("deploy: {placement: {constraints: [node.labels.disk == ssd]}}", "deploy.placement.constraints[0]:"),
        ("secrets: [key]", "secrets:"),
        ("volumes: ['./site.conf:/etc/site.conf']", "volumes[0]:"),
        ("x-quorate: {after: nobody}", "x-quorate.after:"),
        ("x-quorate: {on_isolation: keep}", "x-quorate.on_isolation:"),
        ("x-quorate: {backup: /mnt/backups}", "x-quorate.backup:"),
        ("x-quorate: {host: a.example, port: 80, basic_auth: users}", "x-quorate.basic_auth:"),
        ("x-quorate: {schedule: '0 0 0 1 1 * 2020'}", "x-quorate.schedule:"),
    ] {
        let text =
            format!("secrets: {{key: {{external: true}}}}\nservices:\n  web:\n    image: a\n    {line}\n");
        cluster.write_text("shop/compose.yaml", &text);
        let (code, output) = run_shell(&cluster, "q plan shop");
        assert!(
            code != 0 && output.contains(&format!("shop/compose.yaml, line 5: services.web.{key}")),
            "{output}"
        );
    }
}
