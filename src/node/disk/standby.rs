//! Stands in for a member of a cluster that cannot start because of its disk. It listens on the node's ports, answers
//! every call with the cause, and returns once the disk can be written. It takes no part in Raft and holds no lease.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::body::Body;
use axum::http::StatusCode;
use quorate_host::progress::print_progress;
use quorate_host::system;
use quorate_model::disk::DiskTrouble;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_transport::{ClusterSecret, ConnectionLimits, SecretLayer, ServerOptions};
use tokio::sync::watch;
use tonic::Status;

use crate::disk::reports::add_to_status;
use crate::options::NodeOptions;
use crate::reporting::http_server::serve_http;
use crate::start::open_listeners;
use quorate_host::disk_check::DiskCheck;
use quorate_identity::data_dir::{DataDir, load_other_secret};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Standby lasts at least this many checks, so that a fault that the checks do not see causes no busy loop.
const MIN_CHECKS: u32 = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers for the node until its disk has recovered from `trouble`.
pub(crate) async fn wait_for_disk(options: &NodeOptions, trouble: DiskTrouble) -> anyhow::Result<()> {
    let node = &options.config.node;
    let message = format!("{}. The node will then start by itself", trouble.describe_with_remedy(node));
    let listeners = open_listeners(options).await?;
    // The lock is held only if its file names this process, because other commands signal the process that it names.
    let _lock = DataDir::open(&options.data_dir)
        .and_then(|mut data| data.write_lock_content(&listeners.lock_content).map(|()| data));
    let path = options.data_dir.join("secret");
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let secret = ClusterSecret::new(text.trim())?;
    // During a rotation, callers may have either secret. The disk is failing, so one secret is better than no answer.
    if let Ok(Some(other)) = load_other_secret(&options.data_dir)
        && let Err(error) = secret.change(text.trim(), Some(other.as_str()))
    {
        tracing::warn!(%error, "the second secret of the rotation is not accepted");
    }
    let hosts = listeners.endpoints.iter().map(|endpoint| endpoint.host.clone()).chain([system::name()]);
    let tls = quorate_transport::make_server_config(&secret, &hosts.collect::<Vec<_>>())?;
    let connections = ConnectionLimits::from_descriptors(system::raise_descriptor_limit());
    let (latest, troubles) = watch::channel(trouble);

    let name = node.clone();
    let current = troubles.clone();
    let grpc = Router::new().fallback(move || {
        let trouble = current.borrow();
        let remedy = format!("{}; {name} will then start by itself", trouble.remedy);
        let mut status = Status::from(ApiError::new(ErrorCode::NoQuorum, trouble.describe(&name), remedy));
        add_to_status(&mut status, &trouble);
        std::future::ready(status.into_http::<Body>())
    });
    for listener in [listeners.bind, listeners.grpc] {
        // Tokens cannot be checked without State, and the answer says no more than /healthz does.
        let layer = SecretLayer::new(secret.clone()).with_open_paths(&["/"]);
        let tls = Some(tls.clone());
        let server =
            ServerOptions { connections, answer_timeout: ANSWER_TIMEOUT, tls, requires_tls: Arc::default() };
        tokio::spawn(quorate_transport::serve(
            listener,
            grpc.clone().into(),
            layer,
            server,
            std::future::pending(),
        ));
    }
    let name = node.clone();
    let http = Router::new().fallback(move || {
        let text = troubles.borrow().describe_with_remedy(&name) + "\n";
        std::future::ready((StatusCode::SERVICE_UNAVAILABLE, text))
    });
    tokio::spawn(serve_http(listeners.http, http, connections, tls, std::future::pending()));

    tracing::error!("{message}");
    print_progress(&message);
    if let Err(error) = system::notify_service_manager(&format!("READY=1\nSTATUS={message}")) {
        tracing::warn!(%error, "systemd was not told that the node waits for its disk");
    }
    let mut checks = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        checks = MIN_CHECKS.min(checks + 1);
        let mut check = DiskCheck::new(&options.data_dir);
        match tokio::task::spawn_blocking(move || check.run(true)).await?.filter(DiskTrouble::is_serious) {
            Some(trouble) => drop(latest.send_replace(trouble.into_unwritable())),
            None if checks == MIN_CHECKS => return Ok(()),
            None => {}
        }
    }
}
