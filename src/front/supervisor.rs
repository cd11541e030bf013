//! The main loop of a front that serves visitors. It runs one Caddy, except while it refuses connections.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, bail};
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_host::atomic_file::{Durability, replace_file};
use quorate_host::lock::lock;
use quorate_model::front::{
    FrontProblem, FrontRole, FrontStatus, HEALTH_PORT, HTTP_PORT, HTTPS_PORT, STATUS_FILE,
};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::signal::unix::Signal;
use tokio::time::sleep;

use crate::caddy::{CaddyVersion, ServingCaddy, check_ports};
use crate::certificates::FrontCertificates;
use crate::configuration::CaddyWiring;
use crate::hop::{GRPC_SOCKET, HTTP_SOCKET, HopProtocol, serve_hop};
use crate::loading::CaddyLoader;
use crate::refusal::{ask_front, watch_ability};
use crate::shared::{FrontAbility, SharedFront, follow_routes, log};
use crate::stopping::stop_serving;

/// Holds the sockets. The umask closes it to other accounts.
const RUN_FOLDER: &str = "run";
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_INTERVAL: Duration = Duration::from_secs(60);
const RELOAD_PAUSE: Duration = Duration::from_secs(10);

pub(crate) async fn serve_visitors(
    front: Arc<SharedFront>,
    role: FrontRole,
    certificates: &FrontCertificates,
    stop: Signal,
) -> anyhow::Result<()> {
    let instance = front.routes.borrow().instance.clone();
    let find_port = |name: &str| {
        instance.ports.get(name).copied().with_context(|| format!("the front has no port named {name}"))
    };
    let http_port = find_port(HTTP_PORT)?;
    let https_port = find_port(HTTPS_PORT)?;
    let ports = [http_port, https_port];
    check_ports(ports, instance.inherits_ports).await?;
    std::fs::remove_dir_all(RUN_FOLDER).ok();
    std::fs::create_dir(RUN_FOLDER).context("cannot create the folder for the sockets")?;
    let loader = CaddyLoader::new(CaddyWiring {
        http_port,
        https_port,
        challenges: certificates.challenge_address(),
        certificate_url: certificates.lookup_url(),
        version: CaddyVersion::ask().await?,
    });
    let http_hop = serve_hop(UnixListener::bind(HTTP_SOCKET)?, HopProtocol::Http, &front);
    let grpc_hop = serve_hop(UnixListener::bind(GRPC_SOCKET)?, HopProtocol::Grpc, &front);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, find_port(HEALTH_PORT)?))
        .await
        .context("cannot open the health port")?;
    let health: Router = Router::new().fallback(answer_node).with_state((front.clone(), http_port));
    let supervisor = FrontSupervisor { front: &front, certificates, ports, problems: Mutex::default() };
    tokio::select! {
        outcome = supervisor.run_caddy(loader, stop) => {
            write_status(&supervisor.collect_status()).ok();
            front.access_log.flush().await;
            front.counter.save_pages(Path::new(".")).await;
            return outcome;
        }
        () = supervisor.keep_reporting() => {}
        () = keep_saving_pages(&front) => {}
        () = follow_routes(&front) => {}
        () = http_hop => {}
        () = grpc_hop => {}
        () = front.access_log.keep_writing(front.routes.subscribe()) => {}
        // The visitors of a single front have no other address to try.
        () = watch_ability(&front, http_port), if role == FrontRole::EveryNode => {}
        _ = axum::serve(listener, health).into_future() => {}
    }
    bail!("a part of the front has ended")
}

async fn keep_saving_pages(front: &SharedFront) {
    loop {
        sleep(SAVE_INTERVAL).await;
        front.counter.save_pages(Path::new(".")).await;
    }
}

/// A Caddy that hangs fails this check, and so does a hop whose socket is gone. A front that refuses on purpose passes it,
/// because a restart would not help.
async fn answer_node(State((front, port)): State<(Arc<SharedFront>, u16)>) -> StatusCode {
    let is_answering =
        ask_front(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await.is_ok_and(|headers| headers.is_some());
    // Caddy's answer says nothing about the socket, because it may have come over a kept connection.
    let has_hop = UnixStream::connect(HTTP_SOCKET).await.is_ok();
    if (is_answering && has_hop) || front.is_paused.load(Ordering::Relaxed) {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    }
}

struct FrontSupervisor<'a> {
    front: &'a SharedFront,
    certificates: &'a FrontCertificates,
    ports: [u16; 2],
    /// What the last load has found.
    problems: Mutex<Vec<FrontProblem>>,
}

impl FrontSupervisor<'_> {
    async fn run_caddy(&self, mut loader: CaddyLoader, mut stop: Signal) -> anyhow::Result<()> {
        loop {
            let mut caddy = ServingCaddy::start().await?;
            let mut routes = self.front.routes.subscribe();
            loader.forget_caddy();
            self.update(&mut loader).await.context("Caddy has refused its configuration")?;
            self.front.is_paused.store(false, Ordering::Relaxed);
            let mut has_failed = false;
            loop {
                tokio::select! {
                    _ = stop.recv() => return stop_serving(caddy, self.front, self.ports).await,
                    status = caddy.wait() => bail!("Caddy has ended with {}", status?),
                    () = self.await_refusing(true) => break,
                    _ = routes.changed() => {}
                    () = sleep(RELOAD_PAUSE), if has_failed => {}
                }
                has_failed = self.update(&mut loader).await.is_err();
            }
            self.front.is_paused.store(true, Ordering::Relaxed);
            caddy.kill().await?;
            log("refusing connections, because the routes are stale and services cannot be reached");
            tokio::select! {
                _ = stop.recv() => return Ok(()),
                () = self.await_refusing(false) => log("accepting connections again"),
            }
        }
    }

    async fn await_refusing(&self, is_refusing: bool) {
        let mut ability = self.front.ability.subscribe();
        ability.wait_for(|ability| (*ability == FrontAbility::Refusing) == is_refusing).await.ok();
    }

    async fn update(&self, loader: &mut CaddyLoader) -> anyhow::Result<()> {
        let outcome = loader.update(self.front).await;
        let mut problems = loader.list_problems();
        if let Err(error) = &outcome {
            problems.push(FrontProblem::NotLoaded { reason: format!("{error:#}") });
        }
        *lock(&self.problems) = problems;
        outcome
    }

    fn collect_status(&self) -> FrontStatus {
        let mut problems = lock(&self.problems).clone();
        if self.front.is_paused.load(Ordering::Relaxed) {
            problems.insert(0, FrontProblem::Refusing);
        }
        problems.extend(self.certificates.list_problems());
        let counts = self.front.counter.read_counts();
        FrontStatus { release: env!("CARGO_PKG_VERSION").to_owned(), problems, counts }
    }

    /// Writes on another thread, because a slow disk must not delay the hop.
    async fn keep_reporting(&self) {
        let mut written = None;
        loop {
            let status = self.collect_status();
            if written.as_ref() != Some(&status) {
                let write = move || write_status(&status).is_ok().then_some(status);
                written = tokio::task::spawn_blocking(write).await.ok().flatten();
            }
            sleep(STATUS_INTERVAL).await;
        }
    }
}

fn write_status(status: &FrontStatus) -> std::io::Result<()> {
    replace_file(Path::new(STATUS_FILE), &serde_json::to_vec(status)?, Durability::Unsynced)
}
