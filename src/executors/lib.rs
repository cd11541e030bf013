//! What runs instances on this node: all of them together ([`Instances`]), one driver for each engine, and the health
//! checks they share. Knows what to run and how that goes, not why.
//!
//! ```text
//! native process: start_instance -> guard           the guard holds every deadline and reports what runs
//! engine: start_instance -> admit_run -> prepare_start -> launch_run -> report_engine_started -> release_run
//! sync_engine: guard's runs + engine's runs -> report_engine_started, report_engine_ended; unknown runs removed
//! ```

mod container;
mod engine;
mod engine_sync;
mod health_probe;
mod health_tracker;
mod instances;
mod inventory;
mod last_output;
#[cfg(feature = "libvirt")]
mod libvirt;
mod live_migration;
mod log_collector;
mod port_listeners;
mod probe_address;
mod probe_http;
mod probe_tls;
mod state_watch;
mod systemd;
// Compiled for tests even if they have every driver, so that it does not rot.
#[cfg(any(test, not(feature = "libvirt")))]
mod missing_driver;

use std::sync::Arc;

pub use container::{ContainerExecutor, EngineAccess};
pub use instances::Instances;
#[cfg(feature = "libvirt")]
pub use libvirt::{DomainType, LibvirtExecutor};
use quorate_core::spec::ContainerEngine;
pub use systemd::SystemdExecutor;

use crate::ports::Executor;

/// A driver for each engine that this build knows, whether this host has the engine or not.
pub fn create_executors() -> Vec<Arc<dyn Executor>> {
    let containers = [ContainerEngine::Docker, ContainerEngine::Podman].map(|engine| -> Arc<dyn Executor> {
        Arc::new(ContainerExecutor::new(engine, EngineAccess::from_environment(engine)))
    });
    let units: Arc<dyn Executor> = Arc::new(SystemdExecutor::new(None));
    #[cfg(feature = "libvirt")]
    let machines: Arc<dyn Executor> = Arc::new(LibvirtExecutor::new(None, None));
    #[cfg(not(feature = "libvirt"))]
    let machines: Arc<dyn Executor> =
        Arc::new(missing_driver::MissingDriver::new(quorate_core::spec::ExecutorKind::Libvirt));
    containers.into_iter().chain([units, machines]).collect()
}
