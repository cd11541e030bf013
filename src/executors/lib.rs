//! Runs instances on this node. Contains the manager of all instances ([`Instances`]), one driver for each engine, and
//! the health checks that they share. This crate knows what to run and how, but not why.
//!
//! ```text
//! native process: start_instance -> guard           the guard holds every deadline and reports what runs
//! engine: start_instance -> admit_run -> prepare_start -> launch_run -> report_engine_started -> release_run
//! sync_engine: guard's runs + engine's runs -> report_engine_started, report_engine_ended; unknown runs removed
//! ```

mod accept_queues;
mod addresses;
mod certificate_watch;
mod container;
mod dead_containers;
mod engine;
mod engine_outages;
mod engine_sync;
mod engine_watch;
mod exec;
mod first_answer;
mod health_probe;
mod health_tracker;
mod home_page;
mod instances;
mod inventory;
mod last_output;
#[cfg(feature = "libvirt")]
mod libvirt;
mod listening_sockets;
mod live_migration;
mod log_collector;
mod port_listeners;
mod probe_address;
mod probe_entrance;
mod probe_http;
mod probe_tls;
mod shared_query;
mod snapshot_command;
mod state_watch;
mod systemd;
// Always compiled for tests, even if every driver is enabled, so that the module keeps building.
#[cfg(any(test, not(feature = "libvirt")))]
mod missing_driver;

use std::sync::Arc;

pub use accept_queues::{has_listener, list_waiting_clients};
pub use addresses::explain_foreign_holder;
pub use container::{ContainerExecutor, EngineAccess};
pub use health_probe::run_as_instance;
pub use home_page::{ask_home_page, ask_page};
pub use instances::Instances;
#[cfg(feature = "libvirt")]
pub use libvirt::{DomainType, LibvirtExecutor};
pub use probe_entrance::{ask_loaded_digests, try_entrance};
use quorate_host::ports::Executor;
use quorate_model::spec::ContainerEngine;
pub use systemd::SystemdExecutor;

/// Creates a driver for each supported engine, whether or not the engine is installed on this host.
pub fn create_executors() -> Vec<Arc<dyn Executor>> {
    let containers = [ContainerEngine::Docker, ContainerEngine::Podman].map(|engine| -> Arc<dyn Executor> {
        Arc::new(ContainerExecutor::new(engine, EngineAccess::from_environment(engine)))
    });
    let units: Arc<dyn Executor> = Arc::new(SystemdExecutor::new(None));
    #[cfg(feature = "libvirt")]
    let machines: Arc<dyn Executor> = Arc::new(LibvirtExecutor::new(None, None));
    #[cfg(not(feature = "libvirt"))]
    let machines: Arc<dyn Executor> =
        Arc::new(missing_driver::MissingDriver::new(quorate_model::spec::ExecutorKind::Libvirt));
    containers.into_iter().chain([units, machines]).collect()
}

/// True if this build has the driver for virtual machines.
pub const HAS_LIBVIRT: bool = cfg!(feature = "libvirt");
