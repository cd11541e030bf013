//! The test bed of the contract: a node's instances with a real guard and one engine, and helpers to drive them.

use std::ops::Deref;
use std::sync::Arc;

use bollard::models::ContainerInspectResponse;
use quorate_host::layout::{guard_name, run_name};
use quorate_host::ports::{Executor, ExecutorError, RunId};
use quorate_host::system::boot_now;
use quorate_model::effect::StartInstance;
use quorate_model::observation::{Health, InstanceReport};
use quorate_model::spec::{ContainerWorkload, PullPolicy, Workload};
use quorate_model::units::Millis;
use serde_json::{Value, json};

use super::engines::{Engine, Kind};
use crate::node::Node;
use crate::rig::{MARGIN, PATIENCE, service, until};

pub struct Bed {
    pub kind: Kind,
    node: Node,
    pub engine: Option<Engine>,
    pub owner: String,
}

impl Deref for Bed {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Bed {
    /// Creates a test bed for this kind of executor.
    pub async fn new(kind: Kind) -> Self {
        let engine = match kind {
            Kind::Process => None,
            _ => Some(Engine::begin(kind).await),
        };
        Self::over(kind, engine).await
    }

    /// Creates a test bed with a ten-minute lease, for tests whose engine calls take more than a minute on a busy host.
    pub async fn with_long_lease(kind: Kind) -> Self {
        let bed = Self::new(kind).await;
        bed.guard().renew_lease(boot_now() + Millis(600_000), Some(MARGIN)).await.unwrap();
        bed
    }

    pub async fn over(kind: Kind, engine: Option<Engine>) -> Self {
        let node = Node::with(engines(engine.as_ref())).await;
        let owner = guard_name(node.rig.layout.root());
        Self { kind, node, engine, owner }
    }

    /// Simulates a crash of the node process, and starts a new one.
    pub async fn node_again(&mut self) {
        self.node.goes().await;
        self.node.comes(engines(self.engine.as_ref())).await;
    }

    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().unwrap()
    }

    /// Describes a shell script as an instance of this kind. `limits` holds keys of the service's `spec`.
    pub fn script(&self, name: &str, token: &str, text: &str, whole: Value, limits: Value) -> StartInstance {
        let start = service(name, token, &["/bin/sh", "-c", text], whole, limits);
        self.contained(start)
    }

    pub fn plain(&self, name: &str, token: &str, text: &str) -> StartInstance {
        self.script(name, token, text, json!({}), json!({}))
    }

    /// Converts a process workload to a container, if this kind has a container engine.
    fn contained(&self, mut start: StartInstance) -> StartInstance {
        let Some(engine) = self.kind.engine() else { return start };
        let mut spec = (*start.spec).clone();
        let Workload::Process(process) = spec.workload else { unreachable!() };
        spec.workload = Workload::Container(ContainerWorkload {
            engine,
            image: self.engine().image.clone(),
            pull: PullPolicy::Never,
            command: process.command,
            entrypoint: Vec::new(),
            environment: process.environment,
            working_dir: None,
            user: None,
            ports: Vec::new(),
            mounts: Vec::new(),
            network: Some("none".to_owned()),
            labels: std::collections::BTreeMap::new(),
            limits: process.limits,
        });
        start.spec = Arc::new(spec);
        start
    }

    /// Starts an instance, and retries after a temporary refusal as a node does. There are two such refusals: the
    /// cluster must first learn that the instance cannot be armed, or a twin that is starved of CPU has not confirmed
    /// the deadline.
    pub async fn start(&self, start: &StartInstance) -> Result<(), ExecutorError> {
        until(&format!("{} may start", start.id), async || {
            let outcome = self.all().start_instance(start.clone()).await;
            // A node also retries when its guard is too busy to answer.
            if matches!(outcome, Err(ExecutorError::GuardUnavailable(_))) {
                return None;
            }
            let Err(ExecutorError::Failed(why)) = &outcome else { return Some(outcome) };
            let unknown = why.contains("waits until the cluster knows");
            assert!(!unknown || self.kind == Kind::Rootless, "{why}");
            (!unknown && !why.contains("does not hold its deadline yet")).then_some(outcome)
        })
        .await
    }

    pub async fn healthy(&self, name: &str) -> InstanceReport {
        until(&format!("{name} is healthy"), async || {
            self.instance(name).filter(|one| one.health == Health::Healthy)
        })
        .await
    }

    /// Waits until the engine has no containers of this node.
    pub async fn nothing_left(&self) {
        let Some(engine) = &self.engine else { return };
        until("the engine has nothing left", async || {
            engine.names(&self.owner).await.is_empty().then_some(())
        })
        .await;
    }

    pub fn container(&self, start: &StartInstance) -> String {
        let id = &start.id;
        let restart = start.restart;
        run_name(&self.owner, &RunId { instance: id.clone(), restart })
    }

    pub async fn inspect(&self, start: &StartInstance) -> ContainerInspectResponse {
        let none = None::<bollard::query_parameters::InspectContainerOptions>;
        self.engine().docker.inspect_container(&self.container(start), none).await.unwrap()
    }

    pub fn refused(&self, outcome: Result<(), ExecutorError>) -> String {
        outcome.unwrap_err().to_string()
    }

    pub async fn kill_guard(&self) {
        let mut status = self.guard().subscribe_status();
        let before = status.borrow_and_update().clone();
        crate::rig::signal_process(before.pid, rustix::process::Signal::KILL);
        let next = |status: &quorate_guard::GuardStatus| status.answering && status.pid != before.pid;
        tokio::time::timeout(PATIENCE, status.wait_for(next)).await.unwrap().unwrap();
    }
}

fn engines(engine: Option<&Engine>) -> Vec<Arc<dyn Executor>> {
    engine.iter().map(|engine| engine.executor() as Arc<dyn Executor>).collect()
}

impl Drop for Bed {
    fn drop(&mut self) {
        self.node.ends();
        let engine = self.engine.take();
        let owner = self.owner.clone();
        // `block_on` is not allowed on a thread that already drives a runtime.
        let cleaning = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            if let (Some(engine), Ok(runtime)) = (engine, runtime) {
                let clean = async { tokio::time::timeout(PATIENCE, engine.clean(&owner)).await };
                let _ = runtime.block_on(clean);
            }
        });
        let _ = cleaning.join();
    }
}
