//! Runs containers in a Docker or Podman engine on this host. One container is one run. It is found again by its
//! labels, and cannot be created twice because it is named after the run. The guard, not this module, decides what may
//! run.

mod attached_exec;
mod create_request;
mod credential_helpers;
mod credentials;
mod disk_use;
mod engine_access;
mod errors;
mod events;
mod exec;
mod fill_archive;
mod holdings;
mod host_names;
mod image_check;
mod image_layers;
mod image_owners;
mod image_tags;
mod image_volumes;
mod images;
mod inspect;
mod labels;
mod leftovers;
mod logs;
mod networks;
mod oci_runtime;
mod options;
mod overlay_store;
mod podman_cgroups;
mod preflight;
mod pull;
mod raw_api;
mod saved_image;
mod sealed_network;
mod selinux;
mod state;
mod usage;
mod volume_fill;
mod volume_parts;
mod volumes;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bollard::query_parameters::{
    CreateContainerOptions, KillContainerOptions, RemoveContainerOptions, StartContainerOptions,
};
pub(crate) use create_request::STATE_DIR;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use quorate_host::layout::run_name;
use quorate_host::lock::lock;
use quorate_host::ports::{
    EngineFact, EngineLogPiece, EngineRun, EngineRunStage, ExecCommand, Executor, ImageSources, ImageStore,
    PrepareProgress, RunEnvironment, RunId, RunningExec,
};
use quorate_model::effect::StartInstance;
use quorate_model::image::WantedImage;
use quorate_model::observation::Unavailable;
use quorate_model::spec::{ContainerEngine, ContainerWorkload, ExecutorKind, Workload};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub use crate::container::engine_access::EngineAccess;
use crate::container::engine_access::{ReachableEngine, find_engine};
use crate::container::inspect::ContainerCache;
use crate::container::raw_api::RawApiError;

/// The interval between checks that a container's removal has finished.
const REMOVE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// For a request whose caller decides how long to wait.
const NO_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The timeout for log streams. It is long, because infrequent output is no reason to reconnect.
const LOG_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);

pub struct ContainerExecutor {
    shared: Arc<ContainerShared>,
    event_watcher: OnceLock<AbortOnDropHandle<()>>,
}

struct ContainerShared {
    engine: ContainerEngine,
    access: EngineAccess,
    reachable: Mutex<Option<Arc<ReachableEngine>>>,
    cache: tokio::sync::Mutex<ContainerCache>,
    changes: watch::Sender<u64>,
    /// How often the stream of events has ended.
    disconnections: AtomicU64,
    sweeper: leftovers::LeftoverSweeper,
    /// Fills take turns, so that services which share a volume do not both fill it.
    fill_turn: tokio::sync::Mutex<()>,
    host_names: Mutex<quorate_model::names::HostNames>,
    sources: OnceLock<Arc<dyn ImageSources>>,
    layers: image_layers::LayerExchange,
    /// By the references of each image that is being fetched.
    fetch_turns: Mutex<BTreeMap<Vec<String>, Weak<tokio::sync::Mutex<()>>>>,
}

impl ContainerExecutor {
    /// Creates an executor for the engine that `access` describes. Does not contact the engine yet.
    pub fn new(engine: ContainerEngine, access: EngineAccess) -> Self {
        let shared = ContainerShared {
            engine,
            access,
            reachable: Mutex::default(),
            cache: tokio::sync::Mutex::default(),
            changes: watch::Sender::new(0),
            disconnections: AtomicU64::new(0),
            sweeper: leftovers::LeftoverSweeper::default(),
            fill_turn: tokio::sync::Mutex::default(),
            host_names: Mutex::default(),
            sources: OnceLock::new(),
            layers: image_layers::LayerExchange::default(),
            fetch_turns: Mutex::default(),
        };
        Self { shared: Arc::new(shared), event_watcher: OnceLock::new() }
    }
}

impl ContainerShared {
    fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    fn last_reachable(&self) -> Option<Arc<ReachableEngine>> {
        lock(&self.reachable).clone()
    }

    fn set_reachable(&self, reached: Option<Arc<ReachableEngine>>) {
        *lock(&self.reachable) = reached;
    }

    /// Returns the cached engine, or searches for one if none is cached.
    async fn reachable_engine(&self) -> Result<Arc<ReachableEngine>, String> {
        match self.last_reachable() {
            Some(reached) => Ok(reached),
            None => self.survey_engine().await.map_err(|why| format!("{}; {}", why.why, why.remedy)),
        }
    }

    async fn survey_engine(&self) -> Result<Arc<ReachableEngine>, Unavailable> {
        if let Some(reached) = self.last_reachable()
            && reached.is_unchanged().await
        {
            return Ok(reached);
        }
        match find_engine(self.engine, &self.access).await {
            Ok(reached) => {
                let reached = Arc::new(reached);
                self.set_reachable(Some(reached.clone()));
                Ok(reached)
            }
            Err(why) => {
                self.set_reachable(None);
                Err(why)
            }
        }
    }

    /// Fetches the engine's full information again, because the engine may have been reconfigured behind the same
    /// socket.
    fn spawn_refresh(self: Arc<Self>) {
        tokio::spawn(async move {
            if let Ok(reached) = find_engine(self.engine, &self.access).await {
                self.set_reachable(Some(Arc::new(reached)));
            }
        });
    }

    fn container_workload<'a>(&self, start: &'a StartInstance) -> Result<&'a ContainerWorkload, String> {
        match &start.spec.workload {
            Workload::Container(spec) => Ok(spec),
            Workload::Process(_) | Workload::Unit(_) | Workload::Machine(_) => {
                Err(format!("spec: {} runs containers only", engine_access::engine_name(self.engine)))
            }
        }
    }

    async fn prepare_start(
        &self,
        start: &StartInstance,
        report_progress: PrepareProgress<'_>,
    ) -> Result<(), String> {
        let reached = self.reachable_engine().await?;
        let spec = self.container_workload(start)?;
        sealed_network::check_sealable(&reached, &start.spec, spec)?;
        preflight::check_host_resources(&reached, spec).await?;
        preflight::check_external_volumes(&reached, spec, start.spec.container_options()).await?;
        let Some(image) = WantedImage::of_service(&start.spec) else { return Ok(()) };
        self.ensure_image(&reached, &image, report_progress).await
    }

    /// Returns the workload with the reference under which this engine has the version's image.
    async fn locate_workload(
        &self,
        reached: &ReachableEngine,
        start: &StartInstance,
    ) -> Result<ContainerWorkload, String> {
        let mut workload = self.container_workload(start)?.clone();
        let image =
            WantedImage::of_service(&start.spec).filter(|it| it.pin.is_some() || it.digest().is_some());
        if let Some(image) = image {
            let found = self.locate_image(reached, &image).await?;
            let gone = || format!("spec.image: {} was removed from the engine during the start", image.name);
            workload.image = found.ok_or_else(gone)?.0;
        }
        Ok(workload)
    }

    async fn prepare_storage(
        &self,
        start: &StartInstance,
        environment: &RunEnvironment,
        report_progress: PrepareProgress<'_>,
    ) -> Result<(), String> {
        let reached = self.reachable_engine().await?;
        let spec = &self.locate_workload(&reached, start).await?;
        let of_image = image_volumes::list_image_volumes(&reached, &start.spec, spec).await?;
        if start.spec.state.dir.is_some() || of_image.iter().any(|volume| volume.from.is_none()) {
            state::prepare_state_folder(
                &environment.instance_folder,
                start.spec.volumes_dir(),
                reached.rootless,
            )
            .map_err(|error| format!("{error:#}"))?;
        }
        let mut folders = volumes::open_volumes(&reached, start, &of_image, environment).await?;
        folders.retain(|folder| folder.find_fill_source().is_some());
        for folder in folders {
            let name = &folder.volume.name;
            report_progress(format!("preparing the empty volume {name}"));
            let _turn = self.fill_turn.lock().await;
            let _no_sweep = self.sweeper.postpone().await;
            let Some(source) = folder.find_fill_source() else { continue };
            let filled = volume_fill::fill_volume(
                &reached,
                spec,
                start.spec.origin.restricted,
                environment,
                &folder,
                source,
            )
            .await;
            filled
                .map_err(|error| format!("spec.volumes: {name} cannot be filled from {source}: {error:#}"))?;
        }
        Ok(())
    }

    async fn launch_run(
        &self,
        start: &StartInstance,
        environment: &RunEnvironment,
    ) -> Result<Option<u32>, String> {
        let reached = self.reachable_engine().await?;
        let spec = &self.locate_workload(&reached, start).await?;
        sealed_network::check_sealable(&reached, &start.spec, spec)?;
        let seal = start.spec.run.seal.as_ref();
        let run = RunId::of_start(start);
        let name = run_name(&environment.owner, &run);
        let of_image = image_volumes::list_image_volumes(&reached, &start.spec, spec).await?;
        let volumes = volumes::open_volumes(&reached, start, &of_image, environment).await?;
        let _no_sweep = self.sweeper.postpone().await;
        if let Some(network) = networks::name_group_network(&environment.owner, &start.spec) {
            networks::ensure_network(&reached, &environment.owner, network.clone(), seal)
                .await
                .inspect_err(|_| self.sweeper.give_up_reserved())?;
            if let Some(seal) = seal {
                sealed_network::check_bridge(&reached, &network, seal).await?;
            }
        }
        let options =
            CreateContainerOptions { name: Some(name.clone()), ..CreateContainerOptions::default() };
        let body = create_request::build_create_body(&reached, start, spec, environment, &volumes);
        let body = match seal {
            Some(_) => sealed_network::confine_container(body),
            None => host_names::add_host_names(body, &lock(&self.host_names), reached.rootless.is_some()),
        };
        match reached.docker.create_container(Some(options), body).await {
            Ok(created) => {
                if !created.warnings.is_empty() {
                    self.cache.lock().await.warnings.insert(run, created.warnings);
                }
            }
            // An earlier attempt at this same run may have created the container, although its response was lost.
            Err(error) => match inspect::inspect_container(&reached, &name).await {
                Ok(found) => match found.state.run_stage() {
                    Some(EngineRunStage::Running(pid) | EngineRunStage::AwaitingRelease(pid)) => {
                        return Ok(Some(pid));
                    }
                    Some(EngineRunStage::Exited(_)) => return Ok(None),
                    Some(EngineRunStage::Created) => {}
                    None => return Err(format!("container {name} is being taken away")),
                },
                Err(_) => return Err(errors::describe_start_error(&error, spec)),
            },
        }
        // A request that was given up could still be carried out, and a second one would then run the container again.
        let docker = reached.docker.clone().with_timeout(NO_TIMEOUT);
        let started = docker.start_container(&name, None::<StartContainerOptions>).await;
        started.map_err(|error| errors::describe_start_error(&error, spec))?;
        let found = inspect::inspect_container(&reached, &name).await.map_err(RawApiError::into_message)?;
        match found.state.run_stage() {
            Some(EngineRunStage::Running(pid) | EngineRunStage::AwaitingRelease(pid)) => {
                volumes.iter().try_for_each(|folder| folder.check_mounted_part(pid))?;
                Ok(Some(pid))
            }
            Some(EngineRunStage::Exited(_)) => Ok(None),
            Some(EngineRunStage::Created) | None => {
                Err(found.state.start_error().unwrap_or("it was started and does not run").to_owned())
            }
        }
    }

    async fn remove_run(&self, owner: &str, run: &RunId) -> Result<(), String> {
        let reached = self.reachable_engine().await?;
        let name = run_name(owner, run);
        if self.engine == ContainerEngine::Podman {
            // Podman would first send the stop signal and wait for the whole grace period.
            let options = KillContainerOptions { signal: "KILL".to_owned() };
            let _ = reached.docker.kill_container(&name, Some(options)).await;
        }
        let options = RemoveContainerOptions { force: true, v: true, link: false };
        let mut last_error = String::new();
        loop {
            match reached.docker.remove_container(&name, Some(options.clone())).await {
                Ok(()) => {}
                Err(error) if errors::http_status(&error) == Some(404) => return Ok(()),
                Err(error) => last_error = errors::describe_error(&error),
            }
            match inspect::inspect_container(&reached, &name).await {
                Err(RawApiError::NotFound) => return Ok(()),
                Err(RawApiError::Other(why)) => return Err(why),
                // Removal is already in progress: wait until the container is gone. The caller applies a timeout.
                Ok(found)
                    if found.state.status == "removing"
                        || last_error.contains("in progress")
                        || last_error.is_empty() =>
                {
                    sleep(REMOVE_POLL_INTERVAL).await;
                }
                Ok(_) => return Err(last_error),
            }
        }
    }
}

impl Executor for ContainerExecutor {
    fn kind(&self) -> ExecutorKind {
        self.shared.engine.executor_kind()
    }

    fn survey_engine(&self) -> BoxFuture<'_, Result<EngineFact, Unavailable>> {
        async move { Ok(self.shared.survey_engine().await?.engine_fact()) }.boxed()
    }

    fn prepare_start<'a>(
        &'a self,
        start: &'a StartInstance,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.shared.prepare_start(start, report_progress).boxed()
    }

    fn prepare_storage<'a>(
        &'a self,
        start: &'a StartInstance,
        environment: &'a RunEnvironment,
        report_progress: PrepareProgress<'a>,
    ) -> BoxFuture<'a, Result<(), String>> {
        self.shared.prepare_storage(start, environment, report_progress).boxed()
    }

    fn launch_run<'a>(
        &'a self,
        start: &'a StartInstance,
        environment: &'a RunEnvironment,
    ) -> BoxFuture<'a, Result<Option<u32>, String>> {
        async move {
            let outcome = self.shared.launch_run(start, environment).await;
            if outcome.is_err() {
                self.shared.clone().spawn_refresh();
            }
            outcome
        }
        .boxed()
    }

    fn list_runs<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<Vec<EngineRun>, String>> {
        async move {
            let reached = self.shared.reachable_engine().await?;
            self.shared.sweeper.spawn_if_due(reached.clone(), owner);
            inspect::list_runs(&reached, owner, &mut *self.shared.cache.lock().await, &self.shared.changes)
                .await
        }
        .boxed()
    }

    fn remove_leftovers<'a>(&'a self, owner: &'a str) -> BoxFuture<'a, Result<(), String>> {
        async move {
            let reached = self.shared.reachable_engine().await?;
            self.shared.sweeper.sweep_now(&reached, owner).await
        }
        .boxed()
    }

    fn ask_to_stop<'a>(&'a self, _: &'a str, _: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        // The guard signals the main process itself.
        async { Ok(()) }.boxed()
    }

    fn image_stop_signal<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Option<i32>> {
        async move {
            let reached = self.shared.reachable_engine().await.ok()?;
            inspect::inspect_container(&reached, &run_name(owner, run)).await.ok()?.stop_signal()
        }
        .boxed()
    }

    fn remove_run<'a>(&'a self, owner: &'a str, run: &'a RunId) -> BoxFuture<'a, Result<(), String>> {
        async move {
            // A sweep during the removal would still find the run's network in use.
            let _no_sweep = self.shared.sweeper.postpone().await;
            self.shared.remove_run(owner, run).await
        }
        .boxed()
    }

    fn exec_command<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: &'a [String],
    ) -> BoxFuture<'a, Result<String, String>> {
        async move {
            exec::exec_command(&*self.shared.reachable_engine().await?, &run_name(owner, run), command).await
        }
        .boxed()
    }

    fn start_exec<'a>(
        &'a self,
        owner: &'a str,
        run: &'a RunId,
        command: ExecCommand,
    ) -> BoxFuture<'a, Result<RunningExec, String>> {
        async move {
            attached_exec::start_command(
                &*self.shared.reachable_engine().await?,
                &run_name(owner, run),
                command,
            )
            .await
        }
        .boxed()
    }

    fn stream_run_logs(
        &self,
        owner: &str,
        run: &RunId,
        after: Option<String>,
    ) -> Option<BoxStream<'static, Result<EngineLogPiece, String>>> {
        let shared = self.shared.clone();
        let name = run_name(owner, run);
        let opening = async move {
            match shared.reachable_engine().await {
                Ok(reached) => {
                    let docker = reached.docker.clone().with_timeout(LOG_IDLE_TIMEOUT);
                    logs::stream_run_logs(docker, &name, after.as_deref())
                }
                Err(why) => stream::iter([Err(why)]).boxed(),
            }
        };
        Some(stream::once(opening).flatten().boxed())
    }

    fn image_store(&self) -> Option<&dyn ImageStore> {
        Some(&*self.shared)
    }

    fn count_disconnections(&self) -> u64 {
        self.shared.disconnections.load(Ordering::SeqCst)
    }

    fn run_account(&self) -> Option<u32> {
        Some(self.shared.last_reachable()?.rootless?.uid)
    }

    fn subscribe_changes(&self) -> watch::Receiver<u64> {
        let listen = || AbortOnDropHandle::new(tokio::spawn(events::watch_events(self.shared.clone())));
        self.event_watcher.get_or_init(listen);
        self.shared.changes.subscribe()
    }
}
