//! What an operator is told when deploying and changing services: whether `--wait` agrees with what runs, that a file
//! is deployed as a whole, and what a deploy changes.

use std::process::{Output, Stdio};

use quorate_proto::service_service_client::ServiceServiceClient;
use quorate_proto::{DeployServiceRequest, RequestId, WriteOptions};
use quorate_transport::{ClusterSecret, SecretInterceptor};
use serde_json::Value;
use tonic::transport::Endpoint;

use crate::cluster::rig::{Cluster, quorate, runs};

/// Returns the spec of a service that runs a shell script and has a short restart backoff.
fn shell(name: &str, script: &str, more: &str) -> String {
    format!(
        "name: {name}\nexecutor: process\nspec: {{command: [/bin/sh, -c, '{script}']}}\n\
         restart: {{backoff: 100ms..1s}}\n{more}\n"
    )
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Checks the exit code of a command, and returns its standard output and standard error.
#[track_caller]
fn expect(output: &Output, code: i32) -> String {
    let said = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

/// Deploys `spec` with these additional arguments.
fn deploy(cluster: &Cluster, spec: &str, more: &[&str]) -> Output {
    let file = cluster.dir.path().join("deployed.yaml");
    std::fs::write(&file, spec).unwrap();
    cluster.run(0, &[&["deploy", "-f", file.to_str().unwrap()], more].concat())
}

/// Returns the pids that a service's instances report.
fn pids(cluster: &Cluster, service: &str) -> Vec<u64> {
    let rows = cluster.instances(0, service).unwrap();
    rows.iter().filter_map(|row| row["pid"].as_u64()).collect()
}

#[test]
fn waiting_ends_well_only_when_what_was_asked_for_runs_and_else_says_what_happened() {
    // On this node, a service that names no executor is a container.
    let mut cluster = Cluster::prepared(1);
    cluster.members[0].timing = "service: {executor_type: docker, min_uptime: 1s}\n";
    cluster.append(0, "");
    let cluster = cluster.form();
    let run = |arguments: &[&str]| cluster.run(0, arguments);

    // The instance keeps exiting. The command reports the first exit, and gives up at the third.
    let said = expect(&deploy(&cluster, &shell("crash", "echo no config; exit 3", ""), &["--wait"]), 1);
    assert!(said.contains("crash/0 on n1 ended with code 3; it is tried again"), "{said}");
    assert!(said.contains("| no config") && said.contains("crash does not run"), "{said}");
    let output = deploy(&cluster, &shell("crash", "echo still none; exit 4", ""), &["-o", "json", "--wait"]);
    expect(&output, 1);
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    assert!(error["error"]["message"].as_str().unwrap().contains("still none"), "{error}");

    // The node chooses the executor for a file that names none, and reports what was deployed.
    let spec = "name: contained\nspec: {image: \"local/none:1\", pull: never}\n";
    let output = deploy(&cluster, spec, &["--wait", "--timeout", "5s"]);
    assert!(matches!(output.status.code(), Some(1 | 8)), "{output:?}");
    assert!(text(&output.stdout).starts_with("deployed contained"), "{output:?}");

    // The command waits for every service of a file, not only the last.
    let both = format!("{}---\n{}", shell("first", "exit 5", ""), shell("second", "exec sleep 1000", ""));
    let said = expect(&deploy(&cluster, &both, &["--wait"]), 1);
    assert!(said.contains("first/0 on n1 ended with code 5"), "{said}");

    // The wait also fails if a running service cannot run after a restart or a change.
    let flag = cluster.dir.path().join("flag");
    std::fs::write(&flag, "").unwrap();
    let script = format!("test -e {} && exec sleep 1000; echo it is gone; exit 6", flag.display());
    expect(&deploy(&cluster, &shell("web", &script, ""), &["--wait"]), 0);
    std::fs::remove_file(&flag).unwrap();
    let said = expect(&run(&["restart", "web", "--wait"]), 1);
    assert!(said.contains("ended with code 6") && said.contains("| it is gone"), "{said}");
    expect(&deploy(&cluster, &shell("web", "exec sleep 1000", ""), &["--wait"]), 0);
    let missing =
        "name: web\nexecutor: process\nspec: {command: [/nowhere/web]}\nrestart: {backoff: 100ms..1s}\n";
    let said = expect(&deploy(&cluster, missing, &["--wait"]), 1);
    assert!(said.contains("/nowhere/web"), "{said}");

    // A service that is not restarted succeeds when it exits with code 0.
    let once =
        |code: u8| shell("job", &format!("exit {code}"), "").replace("{backoff", "{policy: never, backoff");
    let said = expect(&deploy(&cluster, &once(0), &["--wait"]), 0);
    assert!(said.contains("job finished"), "{said}");
    expect(&deploy(&cluster, &once(7), &["--wait"]), 1);

    // A stopped service does not run, whatever its number of replicas.
    expect(&deploy(&cluster, &shell("web", "exec sleep 1000", ""), &["--wait"]), 0);
    expect(&run(&["stop", "web", "--wait"]), 0);
    let why = text(&run(&["why", "web"]).stdout);
    assert!(why.contains("quorate start web"), "{why}");
    let said = expect(&run(&["scale", "web", "3", "--wait"]), 1);
    assert!(said.contains("web is stopped") && said.contains("quorate start web"), "{said}");
    expect(&run(&["start", "web", "--wait"]), 0);
    assert_eq!(pids(&cluster, "web").into_iter().filter(|pid| runs(*pid)).count(), 3);
    let said = expect(&run(&["start", "web"]), 0);
    assert!(said.contains("no change"), "{said}");

    // Scaling down is complete only when the last surplus process has exited.
    let lazy = "trap \"sleep 1; exit\" TERM; while :; do sleep 0.05; done";
    expect(&deploy(&cluster, &shell("lazy", lazy, "replicas: 2"), &["--wait"]), 0);
    let before = pids(&cluster, "lazy");
    assert_eq!(before.len(), 2);
    expect(&run(&["scale", "lazy", "0", "--wait"]), 0);
    assert!(before.iter().all(|pid| !runs(*pid)), "{before:?} still run");
    let said = expect(&run(&["start", "lazy"]), 6);
    assert!(said.contains("quorate scale lazy 1"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_deployed_whole_or_not_at_all_and_a_deploy_says_what_it_changes() {
    let cluster = Cluster::formed(1);
    let run = |arguments: &[&str]| cluster.run(0, arguments);
    let names = || {
        let rows = cluster.list(0, "services").unwrap()["items"].as_array().unwrap().clone();
        rows.iter().map(|row| row["name"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let web = |more: &str| shell("web", "exec sleep 1000", more);
    for level in [3, 4] {
        let refused = format!("{}---\n{}", web(""), shell("slow", "exec sleep 1000", "stop: {grace: 10m}"));
        let said = expect(&deploy(&cluster, &refused, &[]), 6);
        assert!(said.contains("slow") && said.contains("none of the file's services was deployed"), "{said}");
        assert!(names().is_empty(), "{:?} at level {level}", names());
        let good = format!("{}---\n{}", web(""), shell("api", "exec sleep 1000", ""));
        let said = expect(&deploy(&cluster, &good, &["--wait"]), 0);
        assert!(said.contains("deployed web, api") && said.contains("web: new"), "{said}");
        for name in ["web", "api"] {
            expect(&run(&["delete", name, "--wait"]), 0);
        }
        expect(&run(&["version", "--finish-upgrade"]), 0);
    }

    // The service is scaled by hand, and then deployed from its file again.
    let file = |more: &str, release: u8| {
        format!(
            "name: web\n{more}\nspec: {{command: [/bin/sleep, \"1000\"], environment: {{RELEASE: \"{release}\"}}}}\n"
        )
    };
    expect(&deploy(&cluster, &file("replicas: 1", 1), &[]), 0);
    expect(&run(&["scale", "web", "3"]), 0);
    let planned = cluster.dir.path().join("planned.yaml");
    std::fs::write(&planned, file("replicas: 1", 2)).unwrap();
    let planned = planned.to_str().unwrap();
    let said = expect(&run(&["plan", "-f", planned]), 0);
    assert!(said.contains("web: replicas 3 -> 1 (scaled to 3 by hand"), "{said}");
    let said = expect(&run(&["deploy", "-f", planned, "--keep-replicas"]), 0);
    assert!(said.contains("environment RELEASE \"1\" -> \"2\"") && !said.contains("replicas"), "{said}");
    let said = expect(&deploy(&cluster, &file("", 1), &[]), 0);
    assert!(!said.contains("replicas"), "a file without a number leaves it: {said}");
    let output = run(&["-o", "json", "deploy", "-f", planned]);
    expect(&output, 0);
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    let change = told["changes"].as_array().unwrap().iter().find(|one| one["path"] == "replicas");
    let change = change.unwrap_or_else(|| panic!("{told}"));
    assert_eq!((&change["old"], &change["new"]), (&Value::from("3"), &Value::from("1")), "{told}");
    assert_eq!(told["services"][0]["name"], "web", "{told}");

    // A repeated request is applied once, and gets the same response as the first.
    let secret = std::fs::read_to_string(cluster.data(0).join("secret")).unwrap();
    let address = format!("http://127.0.0.1:{}", cluster.members[0].grpc);
    let channel = Endpoint::from_shared(address).unwrap().connect().await.unwrap();
    let secret = SecretInterceptor::new(ClusterSecret::new(&secret).unwrap());
    let mut client = ServiceServiceClient::with_interceptor(channel, secret);
    let request = RequestId { client: "me".to_owned(), sequence: 1, settled: 0 };
    let request = DeployServiceRequest {
        spec: format!("{}---\n{}", file("replicas: 2", 3), shell("api", "exec sleep 1000", "")),
        options: Some(WriteOptions { request: Some(request), ..WriteOptions::default() }),
        ..DeployServiceRequest::default()
    };
    let first = client.deploy_service(request.clone()).await.unwrap().into_inner();
    let again = client.deploy_service(request).await.unwrap().into_inner();
    assert_eq!(first, again);
    assert!(first.changed && first.services.len() == 2 && first.changes.len() == 3, "{first:?}");

    // If a name is both a service and a node, `why` explains both. A prefix with the kind selects one.
    expect(&deploy(&cluster, &shell("n1", "exec sleep 1000", ""), &[]), 0);
    let said = expect(&run(&["why", "n1"]), 0);
    assert!(said.contains("service n1:") && said.contains("node n1:"), "{said}");
    let said = expect(&run(&["why", "node/n1"]), 0);
    assert!(!said.contains("service n1:") && said.contains("node n1:"), "{said}");
}

#[test]
fn a_closed_pipe_ends_a_command_quietly() {
    for arguments in [&["completions", "bash"][..], &["completions", "zsh"], &["--help"]] {
        let mut child =
            quorate().args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        drop(child.stdout.take());
        let output = child.wait_with_output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {output:?}");
    }
}

#[test]
fn check_plan_and_deploy_name_a_host_that_no_front_can_serve() {
    let cluster = Cluster::formed(1);
    let file = cluster.dir.path().join("web.yaml");
    let labels = "replicas: 0\nlabels: {host: 'shop.example, shop.*.example'}";
    std::fs::write(&file, shell("web", "exec sleep 1000", labels)).unwrap();
    for command in ["check", "plan", "deploy"] {
        let said = expect(&cluster.run(0, &[command, file.to_str().unwrap()]), 0);
        assert_eq!(said.matches("cannot serve the host shop.*.example;").count(), 1, "{command}: {said}");
    }
}

#[test]
fn a_folder_is_deployed_pruned_stopped_and_deleted_as_a_whole() {
    let cluster = Cluster::formed(1);
    let run = |arguments: &[&str], code: i32| expect(&cluster.run(0, arguments), code);
    let folder = cluster.dir.path().join("shop");
    std::fs::create_dir(&folder).unwrap();
    let write = |name: &str, more: &str| {
        let spec = format!("group: shop\n---\n{}", shell(name, "exec sleep 1000", more));
        std::fs::write(folder.join(format!("{name}.yaml")), spec).unwrap();
    };
    let shop = folder.to_str().unwrap();
    write("db", "");
    write("old", "after: [db]");
    write("web", "replicas: many");
    assert!(run(&["deploy", shop], 2).contains("web.yaml: line 7, column 11"));
    write("web", "needs: [db]");
    assert!(run(&["check", shop], 0).contains("can be used"));
    assert!(run(&["deploy", shop], 0).contains("deployed db, old, web"));
    assert!(run(&["versions", "web", "--show"], 0).contains("group: shop"));

    std::fs::remove_file(folder.join("old.yaml")).unwrap();
    assert!(run(&["plan", shop], 0).contains("quorate delete old"));
    assert!(run(&["deploy", shop, "--prune", "--dry-run"], 0).contains("would: delete old"));
    let refusal = cluster.json(0, &["deploy", shop, "--prune", "--expect", "0123456789ab"]).unwrap_err();
    assert!(refusal.contains("the plan has changed"), "{refusal}");
    assert_eq!(cluster.json(0, &["deploy", shop, "--prune"]).unwrap()["pruned"][0], "old");

    assert!(run(&["delete", "service", "web"], 2).contains("`quorate delete web`"));
    assert!(run(&["delete", "shop"], 4).contains("quorate delete --group shop"));
    assert!(run(&["stop", "shop"], 4).contains("quorate stop --group shop"));
    assert!(run(&["stop", "shop.stack", "--dry-run"], 0).contains("would stop: web, db"));
    assert!(run(&["restart", "shop", "--dry-run"], 0).contains("would restart: db, web"));
    assert!(run(&["hold", "shop"], 0).contains("(db, web)"));
    assert!(!run(&["unhold", "shop.stack"], 0).contains("no change"));
    assert!(run(&["why", "shop"], 0).contains("project shop.stack"));
    run(&["silence", "shop"], 0);
    assert!(run(&["alerts"], 0).contains("service/shop.stack is silenced"));
    assert!(run(&["stop", "web", "nowhere"], 4).contains("nothing was changed"));
    assert!(run(&["stop", "--group", "shop", "--wait"], 0).contains("stopping web, db"));
    assert!(run(&["delete", "shop.stack", "--dry-run"], 0).contains("would delete: "));
    assert!(run(&["start", "web", "db"], 0).contains("starting db, web"));
    assert!(run(&["delete", "-f", shop, "--wait"], 0).contains("web is gone, db is gone"));
}
