//! A node's instances over a real guard and one engine, and the words the contract is written in.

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
    /// Of that kind.
    pub async fn new(kind: Kind) -> Self {
        let engine = match kind {
            Kind::Process => None,
            _ => Some(Engine::begin(kind).await),
        };
        Self::over(kind, engine).await
    }

    /// For a test with so many calls of the engine that a busy host needs more than the usual minute.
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

    /// The node process ends without a word, and the next one comes.
    pub async fn node_again(&mut self) {
        self.node.goes().await;
        self.node.comes(engines(self.engine.as_ref())).await;
    }

    pub fn engine(&self) -> &Engine {
        self.engine.as_ref().unwrap()
    }

    /// A shell script as an instance of this kind; `limits` as in the description's `spec`.
    pub fn script(&self, name: &str, token: &str, text: &str, whole: Value, limits: Value) -> StartInstance {
        let start = service(name, token, &["/bin/sh", "-c", text], whole, limits);
        self.contained(start)
    }

    pub fn plain(&self, name: &str, token: &str, text: &str) -> StartInstance {
        self.script(name, token, text, json!({}), json!({}))
    }

    /// The same as a container, where this kind is one.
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

    /// What is refused only for now is asked for again, as a node does: the cluster has to know of what cannot be
    /// armed, and a twin that gets no processor for a while cannot say that it holds.
    pub async fn start(&self, start: &StartInstance) -> Result<(), ExecutorError> {
        until(&format!("{} may start", start.id), async || {
            let outcome = self.all().start_instance(start.clone()).await;
            // A guard that has no time is asked again, as a node does.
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

    /// Waits until the engine has nothing of this node's.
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
        // A runtime cannot be waited for on a thread that drives one.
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
