//! Third-party clients keep working while the cluster's secret changes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use quorate_rig::servers::spawn_server;
use quorate_rig::wait::await_some;

use crate::cluster::foreign::{KilledAtEnd, find_part, project_file, run_to_success};
use crate::cluster::rig::{Cluster, free_ports};

fn caller_url(cluster: &Cluster, at: usize) -> String {
    format!("https://127.0.0.1:{}/api/v1/caller", cluster.members[at].http)
}

pub fn create_token(cluster: &Cluster, name: &str, role: &str) -> String {
    let created =
        await_some("a token is created", || cluster.json(0, &["token", "create", name, "--role", role]));
    created["token"].as_str().unwrap().to_owned()
}

/// Returns the HTTP status that curl gets from a node, or `000` if it does not trust the node.
pub fn call_by_curl(cluster: &Cluster, at: usize, authorization: &str, ca: &Path) -> String {
    let mut curl = Command::new("curl");
    curl.args(["-s", "--noproxy", "*", "-m", "50", "-o", "/dev/null", "-w", "%{http_code}", "--cacert"])
        .arg(ca);
    curl.args(["-H", &format!("Authorization: {authorization}"), &caller_url(cluster, at)]);
    String::from_utf8(curl.output().unwrap().stdout).unwrap()
}

#[track_caller]
fn assert_all_are_served(cluster: &Cluster, token: &str, files: &[&Path]) {
    for ca in files {
        assert_eq!(
            call_by_curl(cluster, 0, &format!("Bearer {token}"), ca),
            "200",
            "curl with {}",
            ca.display()
        );
    }
    for (program, options, file) in
        [("node", &[][..], "call.js"), ("java", &["-XX:TieredStopAtLevel=1"][..], "Call.java")]
    {
        let mut client = Command::new(program);
        client.args(options).arg(project_file("tests/cluster/tls_clients").join(file));
        let said = run_to_success(client.args([&caller_url(cluster, 0), token]).args(files));
        assert_eq!(said.lines().filter(|line| *line == "200").count(), files.len(), "{program}: {said}");
    }
}

/// Waits until the node's `ca.pem` has this many certificates, and copies it. The file is never absent meanwhile.
fn copy_ca_file(cluster: &Cluster, name: &str, count: usize) -> PathBuf {
    let text = await_some("ca.pem has its certificates", || {
        let text = fs::read_to_string(cluster.data(0).join("ca.pem")).unwrap();
        if text.matches("BEGIN CERTIFICATE").count() == count { Ok(text) } else { Err(text) }
    });
    cluster.write_text(name, &text)
}

#[test]
fn curl_python_node_and_java_with_the_old_ca_file_are_served_until_the_old_secret_ends() {
    let mut cluster = Cluster::formed(1);
    let token = create_token(&cluster, "client", "viewer");
    let old = copy_ca_file(&cluster, "old.pem", 1);
    let secret = fs::read_to_string(cluster.data(0).join("secret")).unwrap();
    for credential in [token.as_str(), secret.trim()] {
        assert_eq!(call_by_curl(&cluster, 0, &format!("bearer {credential}"), &old), "200");
    }
    let python_file = copy_ca_file(&cluster, "python.pem", 1);
    let mut python = Command::new("python3");
    python.arg(project_file("tests/cluster/tls_clients/call.py"));
    python.env("PYTHONPATH", project_file("sdk/python")).env("PYTHONDONTWRITEBYTECODE", "1");
    python.env("QUORATE_HTTP", format!("127.0.0.1:{}", cluster.members[0].http));
    python.env("QUORATE_API_TOKEN", &token).env("QUORATE_CA_FILE", &python_file);
    let mut python = KilledAtEnd(python.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let mut answers = BufReader::new(python.0.stdout.take().unwrap()).lines();
    let mut call_by_python = || {
        writeln!(python.0.stdin.as_ref().unwrap()).unwrap();
        answers.next().unwrap().unwrap()
    };
    assert_eq!(call_by_python(), "viewer");

    cluster.done(0, &["secret", "change", "--wait"]);
    assert_eq!(call_by_python(), "viewer");
    let both = copy_ca_file(&cluster, "both.pem", 2);
    // A node that starts again has to remember which of its two secrets is the old one.
    cluster.kill(0);
    cluster.start(0, &[]);
    cluster.ready(0);
    assert_all_are_served(&cluster, &token, &[&old, &both]);
    let new_token = create_token(&cluster, "new", "viewer");
    cluster.write_text("new.token", &new_token);
    cluster.write_text("old.token", &token);
    for file in ["old.token", "new.token"] {
        cluster.await_success(&format!("--secret-file {file} nodes"));
    }

    cluster.done(0, &["secret", "end-old"]);
    let new = copy_ca_file(&cluster, "new.pem", 1);
    assert_all_are_served(&cluster, &token, &[&both, &new]);
    assert_eq!(call_by_curl(&cluster, 0, &format!("Bearer {token}"), &old), "000");
    assert!(call_by_python().contains("CERTIFICATE_VERIFY_FAILED"));
    fs::copy(&both, &python_file).unwrap();
    assert_eq!(call_by_python(), "viewer", "the running client reads the file again");
    cluster.await_success("--secret-file new.token nodes");
}

#[test]
fn a_node_that_joins_during_the_change_serves_clients_with_the_old_ca_file() {
    let mut cluster = Cluster::prepared(2);
    cluster.start(0, &[]);
    cluster.ready(0);
    let old_secret = fs::read_to_string(cluster.data(0).join("secret")).unwrap();
    let old = copy_ca_file(&cluster, "old.pem", 1);
    cluster.done(0, &["secret", "change", "--wait"]);
    cluster.join(1);
    await_some("the new node is trusted and accepts the old secret", || {
        let status = call_by_curl(&cluster, 1, &format!("Bearer {}", old_secret.trim()), &old);
        if status == "200" { Ok(()) } else { Err(status) }
    });
}

#[test]
fn prometheus_scrapes_with_the_old_ca_file_and_with_both_cas() {
    let programs = find_part("prometheus");
    let [changing, ended] = [(); 2].map(|()| Cluster::formed(1));
    let mut jobs = String::new();
    for (cluster, files) in [(&changing, &["old.pem", "both.pem"][..]), (&ended, &["both.pem"][..])] {
        let token = create_token(cluster, "prometheus", "viewer");
        copy_ca_file(cluster, "old.pem", 1);
        cluster.done(0, &["secret", "change", "--wait"]);
        copy_ca_file(cluster, "both.pem", 2);
        let port = cluster.members[0].http;
        for file in files {
            jobs += &format!(
                "- {{job_name: '{port} {file}', scheme: https, authorization: {{credentials: '{token}'}}, \
                 tls_config: {{ca_file: '{}'}}, static_configs: [{{targets: ['127.0.0.1:{port}']}}]}}\n",
                cluster.dir.path().join(file).display()
            );
        }
    }
    ended.done(0, &["secret", "end-old"]);
    copy_ca_file(&ended, "new.pem", 1);
    changing
        .write_text("prometheus.yml", &format!("global: {{scrape_interval: 2s}}\nscrape_configs:\n{jobs}"));
    let address = format!("127.0.0.1:{}", free_ports(1)[0]);
    let mut prometheus = Command::new(programs.join("prometheus"));
    prometheus.current_dir(changing.dir.path());
    prometheus.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=tsdb",
        "--web.listen-address",
        &address,
    ]);
    let _prometheus = KilledAtEnd(spawn_server("Prometheus", &mut prometheus));
    await_some("all three jobs have scraped their node", || {
        let query = ["query", "instant", &format!("http://{address}"), "sum(max_over_time(up[5m])) == 3"];
        let output = Command::new(programs.join("promtool")).args(query).output().unwrap();
        if String::from_utf8_lossy(&output.stdout).contains("=>") {
            Ok(())
        } else {
            Err(format!("{output:?}"))
        }
    });
}
