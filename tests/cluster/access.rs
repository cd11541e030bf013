//! Authorization: every API call with every kind of token, and what happens when a token expires or is revoked.

use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::process::{Output, Stdio};

use prost::Message;
use prost_types::FileDescriptorSet;
use quorate_model::access::Role;
use quorate_proto::DESCRIPTORS;
use quorate_proto::calls::act_of_call;
use quorate_rig::wait::await_some;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use crate::cluster::rig::{Cluster, quorate};

/// Creates a token and saves it in a file. Returns the token and the path of the file.
fn create_token(cluster: &Cluster, name: &str, more: &[&str]) -> (String, std::path::PathBuf) {
    let made = cluster.json(0, &[&["token", "create", name], more].concat()).unwrap();
    let token = made["token"].as_str().unwrap().to_owned();
    let file = cluster.dir.path().join(format!("{name}.token"));
    std::fs::write(&file, &token).unwrap();
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
    (token, file)
}

/// Runs a command with the token in this file.
fn run_by(cluster: &Cluster, token: &std::path::Path, arguments: &[&str]) -> Output {
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    quorate().args(["--endpoint", &endpoint, "--secret-file"]).arg(token).args(arguments).output().unwrap()
}

/// Returns the paths of all calls of the public API.
fn all_calls() -> Vec<String> {
    let files = FileDescriptorSet::decode(DESCRIPTORS).unwrap().file;
    let public = files.into_iter().filter(|file| file.package() == "quorate.v1");
    let paths = public.flat_map(|file| file.service).flat_map(|service| {
        let name = service.name().to_owned();
        service.method.into_iter().map(move |method| format!("/quorate.v1.{name}/{}", method.name()))
    });
    paths.collect()
}

/// Calls `path` with an empty message, and returns the outcome.
async fn call(port: u16, path: &str, token: Option<&str>) -> Result<(), Status> {
    let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap().connect().await.unwrap();
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let mut request = Request::new(());
    if let Some(token) = token {
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    let codec = tonic_prost::ProstCodec::<(), ()>::default();
    let path: PathAndQuery = path.parse().unwrap();
    client.server_streaming(request, path, codec).await.map(drop)
}

#[test]
fn every_call_is_refused_alike_without_a_token_that_is_good_for_it() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (ended, _) = create_token(&cluster, "ended", &["--role", "admin", "--for", "1ms"]);
    let (revoked, _) = create_token(&cluster, "revoked", &["--role", "admin"]);
    cluster.done(0, &["token", "revoke", "revoked"]);
    let roles = Role::ALL.map(|(name, role)| (role, create_token(&cluster, name, &["--role", name]).0));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let port = cluster.members[0].grpc;
    for path in all_calls() {
        for token in [None, Some("qt1.AAAAAAAAAAAAAAAAAAAAAA.made-up"), Some(&ended), Some(&revoked)] {
            let refused = runtime.block_on(call(port, &path, token)).unwrap_err();
            assert_eq!(refused.code(), Code::Unauthenticated, "{path} {token:?}: {refused}");
            assert!(refused.message().starts_with("denied: "), "{path}: {refused}");
        }
        let needed = act_of_call(&path).unwrap_or_else(|| panic!("{path} has no row")).required_role();
        for (role, token) in roles.iter().filter(|(role, _)| !role.includes(needed)) {
            let refused = runtime.block_on(call(port, &path, Some(token))).unwrap_err();
            assert_eq!(refused.code(), Code::PermissionDenied, "{path} as {role}: {refused}");
        }
    }
}

#[test]
fn a_viewer_sees_everything_but_secrets_and_its_stream_ends_with_its_token() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.deploy(0, "name: web\nspec: {command: [sleep, '600'], environment: {KEY: hush-hush}}\n");
    let [(_, viewer), (_, operator)] =
        ["viewer", "operator"].map(|role| create_token(&cluster, role, &["--role", role]));
    let services =
        |token| String::from_utf8(run_by(&cluster, token, &["services", "-o", "json"]).stdout).unwrap();
    assert!(services(&operator).contains("hush-hush"));
    let seen = services(&viewer);
    assert!(seen.contains("KEY") && !seen.contains("hush-hush"), "{seen}");
    let denied = run_by(&cluster, &viewer, &["scale", "web", "2"]);
    let why = String::from_utf8(denied.stderr).unwrap();
    assert!(denied.status.code() == Some(9) && why.contains("the role viewer"), "{why}");

    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    let mut watching = quorate();
    watching
        .args(["--endpoint", &endpoint, "--secret-file"])
        .arg(&viewer)
        .args(["services", "--watch", "-o", "json"]);
    let mut watching = watching.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut out = watching.stdout.take().unwrap();
    let mut first = [0; 1];
    out.read_exact(&mut first).unwrap();
    cluster.done(0, &["token", "revoke", "viewer"]);
    let status =
        await_some("the stream ends", || watching.try_wait().unwrap().ok_or("it goes on".to_owned()));
    assert_eq!(status.code(), Some(9));
    let trail = String::from_utf8(cluster.run(0, &["audit"]).stdout).unwrap();
    for line in [
        "deploy web",
        "create token viewer (viewer)",
        "token viewer has the role viewer",
        "revoke token viewer",
    ] {
        assert!(trail.contains(line), "{trail}");
    }
}

#[test]
fn a_join_token_serves_once_and_holds_no_secret() {
    let mut cluster = Cluster::prepared(3);
    cluster.start(0, &[]);
    cluster.ready(0);
    let secret = std::fs::read_to_string(cluster.data(0).join("secret")).unwrap();
    let token =
        cluster.json(0, &["join-token", "--nodes", "1"]).unwrap()["token"].as_str().unwrap().to_owned();
    assert!(token.starts_with("q2/") && !token.contains(secret.trim()), "{token}");
    cluster.start(1, &["--token", &token]);
    cluster.ready(1);
    assert_eq!(std::fs::read_to_string(cluster.data(1).join("secret")).unwrap(), secret);
    cluster.start(2, &["--token", &token]);
    await_some("the next one is told why not", || {
        let told = std::fs::read_to_string(cluster.dir.path().join("n3.err")).unwrap();
        if told.contains("has reached its limit") { Ok(()) } else { Err(told) }
    });
    cluster.kill(2);
    // A join token authorizes nothing except the join.
    let inner = token.split('/').nth(2).unwrap();
    let file = cluster.dir.path().join("inner");
    std::fs::write(&file, inner).unwrap();
    assert_eq!(run_by(&cluster, &file, &["nodes"]).status.code(), Some(9));
}

#[test]
fn who_logs_in_uses_the_cluster_from_anywhere() {
    let mut cluster = Cluster::prepared(1);
    cluster.start(0, &[]);
    cluster.ready(0);
    let (_, token) = create_token(&cluster, "ann", &["--role", "operator"]);
    let home = cluster.dir.path().join("home");
    let at_home = |arguments: &[&str]| {
        let mut command = quorate();
        for name in ["XDG_CONFIG_HOME", "XDG_STATE_HOME", "QUORATE_CONTEXT"] {
            command.env_remove(name);
        }
        command.env("HOME", &home).args(arguments).output().unwrap()
    };
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    let login = at_home(&["login", &endpoint, "--name", "prod", "--token-file", token.to_str().unwrap()]);
    let said = String::from_utf8(login.stdout).unwrap();
    assert!(login.status.success() && said.contains("by token ann with the role operator"), "{said}");
    for arguments in [&["nodes"][..], &["--context", "prod", "nodes"]] {
        let nodes = String::from_utf8(at_home(arguments).stdout).unwrap();
        assert!(nodes.contains("n1"), "{nodes}");
    }
    let kept = home.join(".config/quorate/clusters/prod.json");
    assert_eq!(kept.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(at_home(&["logout", "prod"]).status.success());
    assert_eq!(at_home(&["--context", "prod", "nodes"]).status.code(), Some(4));
}

#[test]
fn a_login_outlives_the_node_that_it_was_made_with() {
    let mut cluster = Cluster::formed(3);
    let (_, token) = create_token(&cluster, "ann", &["--role", "viewer"]);
    let home = cluster.dir.path().join("home");
    let at_home = |arguments: &[&str]| {
        let mut command = quorate();
        command.env("XDG_CONFIG_HOME", &home).env("XDG_STATE_HOME", &home);
        let output = command.args(["-o", "json"]).args(arguments).output().unwrap();
        serde_json::from_slice::<serde_json::Value>(&output.stdout).map_err(|_| format!("{output:?}"))
    };
    let endpoint = format!("127.0.0.1:{}", cluster.members[0].grpc);
    let login = ["login", &endpoint, "--name", "prod", "--token-file", token.to_str().unwrap()];
    await_some("n1 accepts the token", || at_home(&login));

    cluster.kill(0);
    let status = await_some("another node answers", || at_home(&["--context", "prod", "status"]));
    assert!(status["me"] == "n2" || status["me"] == "n3", "{status}");
    await_some("doctor checks the cluster from a host without a node", || {
        let report = at_home(&["--context", "prod", "doctor"])?;
        let has_checked = report["items"].as_array().unwrap().iter().any(|item| item["about"] == "quorum");
        if has_checked { Ok(()) } else { Err(report.to_string()) }
    });

    at_home(&["logout", "prod"]).unwrap();
    assert_eq!(std::fs::read_dir(home.join("quorate/clusters")).unwrap().count(), 0);
}
