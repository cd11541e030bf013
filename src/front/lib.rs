//! Runs an instance of a service with the key `front`. The guard starts this program under the account `caddy`, in the
//! instance's folder. Caddy talks to the visitors; this process configures it, and passes each request on to an instance.

mod access_log;
mod caddy;
mod certificates;
mod configuration;
mod counting;
mod extra_lines;
mod hop;
mod loading;
mod open_requests;
mod proxying;
mod refusal;
mod routing;
mod shared;
mod stopping;
mod supervisor;

use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, bail};
use quorate_model::front::{FRONT_ARGUMENT, FrontRole, FrontSpec, SETTINGS_FILE, STORAGE_VARIABLE};
use tokio::signal::unix::{SignalKind, signal};

use crate::certificates::{CertificateIssuer, FrontCertificates};
use crate::shared::{SharedFront, follow_routes, read_routes};

/// Does the work of a front or an issuer if this process was started as one, and returns its exit code.
pub fn run_if_front() -> Option<ExitCode> {
    std::env::args_os().nth(1).filter(|first| first == FRONT_ARGUMENT)?;
    if let Err(error) = run_process() {
        writeln!(std::io::stderr(), "{error:#}").ok();
        return Some(ExitCode::FAILURE);
    }
    Some(ExitCode::SUCCESS)
}

fn run_process() -> anyhow::Result<()> {
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    quorate_host::system::raise_descriptor_limit();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome = runtime.block_on(run_role());
    // A lookup of a name may still hang.
    runtime.shutdown_background();
    outcome
}

async fn run_role() -> anyhow::Result<()> {
    let mut stop = signal(SignalKind::terminate())?;
    let settings = std::fs::read(SETTINGS_FILE).with_context(|| format!("cannot read {SETTINGS_FILE}"))?;
    let spec: FrontSpec = serde_json::from_slice(&settings)?;
    let folder = std::env::current_dir()?;
    let storage = std::env::var_os(STORAGE_VARIABLE).map(PathBuf::from);
    let front = Arc::new(SharedFront::default());
    front.set_routes(read_routes()?);
    let routes = front.routes.subscribe();
    if spec.role != FrontRole::Issuer {
        front.counter.load_pages(&folder);
        let certificates = FrontCertificates::start(&folder, storage.as_deref(), &spec, routes).await?;
        return supervisor::serve_visitors(front, spec.role, &certificates, stop).await;
    }
    let storage = storage.context("the issuer has no state folder")?;
    let mut issuer = CertificateIssuer::start(&folder, &storage, &spec, routes).await?;
    tokio::select! {
        _ = stop.recv() => return Ok(()),
        () = issuer.await_failure() => {}
        () = follow_routes(&front) => {}
    }
    bail!("a part of the issuer has ended")
}
