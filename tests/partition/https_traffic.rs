//! What applications send through the front, and bursts of requests through a release, a move and a restart of the front.
//! The Python programs are those of the site, where `tests/long.sh site front bursts` sends a million requests.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use quorate_rig::wait::await_some;
use serde_json::json;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::Code;
use tonic::transport::{Channel, Endpoint, Server};
use tonic_health::ServingStatus;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;

use crate::partition::authority::{OUTSIDE, run_outside};
use crate::partition::https::{carry_out, deploy_text, print_front, trust_only};
use crate::partition::https_visitors::{ask, await_answer, start_site};
use crate::partition::lab::address;
use crate::partition::rig::Cluster;

const PROGRAMS: [(&str, &str); 3] = [
    ("echo.py", include_str!("../hosts/site/files/front/echo.py")),
    ("bursts.py", include_str!("../hosts/site/files/front/bursts.py")),
    ("protocols.py", include_str!("../hosts/site/files/front/protocols.py")),
];
const NAMES: [&str; 3] = ["plain", "packed", "third"];
const GRPC_PORT: u16 = 9_000;

fn describe_echo(cluster: &Cluster, name: &str, release: u32) -> String {
    let folder = cluster.dir.path();
    let file = json!({
        "name": name,
        "labels": {"host": format!("{name}.example")},
        "route": if name == "packed" { json!({"caddy": "encode gzip"}) } else { json!({}) },
        "spec": {"command": ["python3", folder.join("echo.py"), name, folder], "port": "auto", "environment": {"RELEASE": release.to_string()}},
        "health": {"tcp": {}, "min_uptime": "1s"},
        "update": {"healthy_for": "1s"},
    });
    format!("{file}\n")
}

/// The test itself listens on this service's port.
fn describe_grpc_service() -> String {
    let file = json!({
        "name": "grpc",
        "labels": {"host": "grpc.example"},
        "placement": {"constraints": ["node == n1"]},
        "spec": {"command": ["sleep", "infinity"], "port": GRPC_PORT},
        "health": {"exec": {"command": ["true"]}, "min_uptime": "1s"},
    });
    format!("{file}\n")
}

async fn connect_grpc(root: &str) -> Channel {
    let mut client = Arc::unwrap_or_clone(trust_only(root));
    client.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(client));
    let connect = tower::service_fn(move |_| {
        let connector = connector.clone();
        async move {
            let stream = TcpStream::connect((address(1, 0), 443)).await?;
            connector.connect("grpc.example".try_into().unwrap(), stream).await.map(TokioIo::new)
        }
    });
    let endpoint =
        Endpoint::from_static("http://grpc.example").origin("https://grpc.example".parse().unwrap());
    endpoint.connect_with_connector(connect).await.unwrap()
}

async fn check_grpc(listener: std::net::TcpListener, root: &str) {
    listener.set_nonblocking(true).unwrap();
    let (reporter, health) = tonic_health::server::health_reporter();
    let reflection = tonic_reflection::server::Builder::configure().build_v1().unwrap();
    let incoming = TcpListenerStream::new(TcpListener::from_std(listener).unwrap());
    tokio::spawn(Server::builder().add_service(health).add_service(reflection).serve_with_incoming(incoming));
    let channel = connect_grpc(root).await;

    let mut client = HealthClient::new(channel.clone());
    let ask_for = |service: &str| HealthCheckRequest { service: service.to_owned() };
    assert_eq!(client.check(ask_for("")).await.unwrap().into_inner().status, ServingStatus::Serving as i32);
    assert_eq!(client.check(ask_for("other")).await.unwrap_err().code(), Code::NotFound);
    let mut changes = client.watch(ask_for("")).await.unwrap().into_inner();
    assert_eq!(changes.message().await.unwrap().unwrap().status, ServingStatus::Serving as i32);
    reporter.set_service_status("", ServingStatus::NotServing).await;
    assert_eq!(changes.message().await.unwrap().unwrap().status, ServingStatus::NotServing as i32);

    // Each question follows the answer to the one before, so both directions are open at once.
    let (questions, unsent) = mpsc::channel(1);
    let question = |host: &str| ServerReflectionRequest {
        host: host.to_owned(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    };
    questions.send(question("first")).await.unwrap();
    let mut client = ServerReflectionClient::new(channel);
    let mut answers = client.server_reflection_info(ReceiverStream::new(unsent)).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap().unwrap().valid_host, "first");
    questions.send(question("second")).await.unwrap();
    assert_eq!(answers.message().await.unwrap().unwrap().valid_host, "second");
    // This error arrives in the trailers.
    questions.send(ServerReflectionRequest::default()).await.unwrap();
    assert_eq!(answers.message().await.unwrap_err().code(), Code::InvalidArgument);
}

fn check_bursts(cluster: &Cluster) {
    let folder = cluster.dir.path();
    let fronts = Vec::from_iter((0..OUTSIDE).map(|at| format!("{}:443", address(at, 0))));
    let bursts = format!("python3 bursts.py . 10000 {} {}", fronts.join(","), NAMES.join(","));
    std::thread::scope(|threads| {
        let sender = threads.spawn(|| run_outside(&cluster.lab, folder, &bursts));
        let disturber = threads.spawn(|| {
            await_some("the first burst is answered", || {
                fs::read(folder.join("sent")).map_err(|error| error.to_string())
            });
            let events = "-m 120 -N 'https://plain.example/stream?type=text/event-stream&pause=1'";
            let stream = threads.spawn(|| ask(cluster, 0, events));
            deploy_text(cluster, &describe_echo(cluster, "third", 2));
            carry_out(cluster, 0, &["migrate", "packed"]);
            assert!(!stream.is_finished());
            carry_out(cluster, 0, &["restart", "front"]);
            assert_eq!(stream.join().unwrap(), "200", "the restart ends an event stream without an error");
        });
        let disturbed = disturber.join();
        fs::write(folder.join("enough"), "").unwrap();
        println!("{}", sender.join().unwrap().unwrap());
        disturbed.unwrap();
    });
}

#[test]
fn timed_every_request_reaches_its_own_application() {
    let (cluster, authority) = start_site();
    for (name, text) in PROGRAMS {
        fs::write(cluster.dir.path().join(name), text).unwrap();
    }
    let applications = NAMES.map(|name| describe_echo(&cluster, name, 1)).join("---\n");
    deploy_text(&cluster, &[print_front(&cluster, &[]), describe_grpc_service(), applications].join("---\n"));
    for at in 0..OUTSIDE {
        for name in NAMES {
            await_answer(&cluster, at, &format!("https://{name}.example"), "200");
        }
    }
    cluster.run_script(OUTSIDE, &format!("python3 protocols.py . {}:443 plain packed", address(1, 0)));

    await_answer(&cluster, 1, "https://grpc.example/.well-known/quorate/health", "200");
    let own_address = SocketAddr::from((address(0, 0), GRPC_PORT));
    let listener = cluster.lab.within(0, || std::net::TcpListener::bind(own_address)).unwrap();
    cluster.lab.within(OUTSIDE, || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(check_grpc(listener, &authority.root));
    });
    check_bursts(&cluster);
}
