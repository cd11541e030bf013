//! A running demo: its startup, step by step until everything is healthy, and its shutdown.
//!
//! Each wait has a deadline, and its error says what was still missing.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_cockpit::CockpitOptions;
use quorate_host::local_discovery::{DemoFile, DemoNode};
use quorate_view::ClusterView;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cleanup::NodeProcessTree;
use crate::control_socket::ControlRequest;
use crate::demo_dir::{DemoDir, address_overrides_file, demo_file, node_file, socket_file};
use crate::node_configs::{DemoFencing, NodePlan, SEGMENTS};
use crate::node_processes::NodeProcesses;
use crate::readiness::{DemoClient, is_final};
use crate::reaper::ReaperPipe;
use crate::relay::{Relay, RelayNode};
use crate::sample_services::{
    SERVICE_PORT_COUNT, SHOP, SampleFiles, ShopRelease, build_sample_files, count_standbys,
};
use crate::scenarios::{DemoScenario, ScenarioRun};
use crate::shop::VisitedCluster;
use crate::taken_ports::check_ports_were_free;
use crate::{cleanup, node_configs, readiness};

/// How long it may take to end what an earlier demo left.
pub(super) const CLEANUP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a slow and busy machine may take until everything is healthy.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// How long it may take until the cluster has a leader and the instances that a scenario is about.
const SCENARIO_START_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a busy demo waits for the first standby copies.
const FIRST_COPIES_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Clone)]
pub(super) struct DemoOptions {
    pub nodes: u8,
    /// True if services are deployed.
    pub services: bool,
    /// True if the services generate load.
    pub is_busy: bool,
    /// True if `db` and `web` form a project, which has visitors and gets a second release.
    pub has_shop: bool,
    /// True if the nodes connect without the relay, in which case no link can be cut.
    pub direct: bool,
    pub fencing: DemoFencing,
    pub profile: String,
}

pub(super) struct RunningDemo {
    demo_dir: DemoDir,
    pub(super) reaper_pipe: ReaperPipe,
    pub(super) processes: NodeProcesses,
    pub(super) relay: Option<Relay>,
    options: DemoOptions,
    nodes: Vec<NodePlan>,
    service_ports: Vec<u16>,
    services: Vec<String>,
    pub(super) scenario: Option<ScenarioRun>,
}

impl RunningDemo {
    /// Takes the directory and plans the nodes; starts nothing but the reaper and the relay.
    pub(super) fn prepare(dir: &Path, options: DemoOptions) -> anyhow::Result<Self> {
        let demo_dir = DemoDir::acquire(dir)?;
        cleanup::kill_all_nodes(demo_dir.path(), CLEANUP_TIMEOUT).map_err(anyhow::Error::msg)?;
        demo_dir.remove_leftovers()?;
        let relay_port_count =
            if options.direct { 0 } else { Relay::port_count(options.nodes.into(), SEGMENTS.len()) };
        let (mut nodes, mut ports) =
            node_configs::plan_nodes(options.nodes, SERVICE_PORT_COUNT + relay_port_count)?;
        let relay_ports = ports.split_off(SERVICE_PORT_COUNT);
        let relay = if options.direct {
            None
        } else {
            let relay_nodes: Vec<RelayNode> = nodes.iter().map(NodePlan::relay_node).collect();
            let relay = Relay::open(&relay_nodes, &SEGMENTS, &relay_ports)?;
            node_configs::route_through_relay(&mut nodes, &relay);
            Some(relay)
        };
        let processes = NodeProcesses::new(demo_dir.path(), nodes.clone())?;
        let reaper_pipe = ReaperPipe::new(&demo_dir)?;
        Ok(Self {
            demo_dir,
            reaper_pipe,
            processes,
            relay,
            options,
            nodes,
            service_ports: ports,
            services: Vec::new(),
            scenario: None,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        self.demo_dir.path()
    }

    /// Starts the nodes and, if requested, the services, and waits until all are healthy.
    pub(super) async fn start_and_wait(&mut self) -> anyhow::Result<DemoFile> {
        match self.start_nodes_and_services().await {
            Ok(()) => self.write_demo_file(),
            // A node that exited has left its reason only in its output.
            Err(error) => check_ports_were_free(self.dir()).and(Err(error)),
        }
    }

    async fn start_nodes_and_services(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let nodes = self.nodes.clone();
        let [first, others @ ..] = nodes.as_slice() else { bail!("a demo has at least one node") };
        self.write_node_files(first, None)?;
        self.processes.start_node(&first.name, &self.reaper_pipe)?;
        self.processes.wait_for_port(&first.name).await?;
        let token = self.wait_for_join_token(first, deadline).await?;
        for node in others {
            self.write_node_files(node, Some((&first.bind_address(), &token)))?;
            self.processes.start_node(&node.name, &self.reaper_pipe)?;
        }
        let names: Vec<String> = self.nodes.iter().map(|node| node.name.clone()).collect();
        self.wait_until_ready(deadline, |view| readiness::describe_unready_nodes(view, &names)).await?;
        if self.options.services {
            self.deploy_services(deadline).await?;
            let services = self.services.clone();
            let dir = self.dir().to_owned();
            // A service without its port would be restarted until the deadline.
            let describe_missing = |view: &ClusterView| {
                readiness::describe_unready_services(view, &services)
                    .filter(|_| check_ports_were_free(&dir).is_ok())
            };
            self.wait_until_ready(deadline, describe_missing).await?;
            check_ports_were_free(&dir)?;
            if self.options.is_busy {
                self.wait_for_copies(deadline).await?;
            }
        }
        Ok(())
    }

    /// Waits for the first standby copies, so that the cockpit's first screen says that any node may die. The demo also
    /// starts without them, for example on a disk that is nearly full.
    async fn wait_for_copies(&mut self, deadline: Instant) -> anyhow::Result<()> {
        let wanted = count_standbys(self.options.nodes);
        let give_up_at = deadline.min(Instant::now() + FIRST_COPIES_TIMEOUT);
        let describe_missing = |view: &ClusterView| {
            readiness::describe_missing_copies(view, wanted).filter(|_| Instant::now() < give_up_at)
        };
        self.wait_until_ready(deadline, describe_missing).await
    }

    /// The options with which the demo's own cockpit attaches.
    pub(super) fn cockpit_attachment(
        &self,
        sender: mpsc::Sender<ControlRequest>,
        line: Option<watch::Receiver<String>>,
    ) -> anyhow::Result<CockpitOptions> {
        let first = self.nodes.first().context("a demo has at least one node")?;
        Ok(CockpitOptions {
            endpoints: self.nodes.iter().map(NodePlan::api_address).collect(),
            secret: readiness::read_secret(self.dir(), &first.name)?,
            demo: Some(self.accept_cockpit_requests(sender)),
            status_line: line,
            leaving_ends_all: true,
            is_read_only: false,
            past: None,
        })
    }

    pub(super) fn write_node_files(&self, node: &NodePlan, join: Option<(&str, &str)>) -> anyhow::Result<()> {
        let text =
            node_configs::node_yaml(self.dir(), node, &self.options.profile, join, &self.options.fencing)?;
        self.demo_dir.write_file(&node_file(self.dir(), &node.name), &text)?;
        if !node.address_overrides.is_empty() {
            let text = serde_json::to_string_pretty(&node.address_overrides)?;
            self.demo_dir.write_file(&address_overrides_file(self.dir(), &node.name), &text)?;
        }
        Ok(())
    }

    async fn connect_client(&self) -> anyhow::Result<DemoClient> {
        let first = self.nodes.first().context("a demo has at least one node")?;
        DemoClient::connect(self.dir(), &first.name, &first.api_address()).await
    }

    async fn wait_for_join_token(&mut self, first: &NodePlan, deadline: Instant) -> anyhow::Result<String> {
        loop {
            let attempt = async {
                DemoClient::connect(self.dir(), &first.name, &first.api_address())
                    .await?
                    .create_join_token()
                    .await
            };
            match attempt.await {
                Ok(token) => return Ok(token),
                Err(error) => self.check_can_retry(error, deadline)?,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn build_files(&self, release: Option<ShopRelease>) -> anyhow::Result<SampleFiles> {
        build_sample_files(&self.service_ports, self.options.nodes, self.options.is_busy, release)
    }

    /// Starts the shop's tasks, if this demo has a shop. Dropping the result ends them.
    pub(super) fn start_shop(&self) -> anyhow::Result<JoinSet<()>> {
        if !self.options.has_shop {
            return Ok(JoinSet::new());
        }
        let links = self.relay.as_ref().map(|relay| relay.link_faults().clone());
        let cluster = VisitedCluster { dir: self.dir().to_owned(), nodes: self.nodes.clone(), links };
        Ok(cluster.start_tasks(self.build_files(Some(ShopRelease::Fast))?.shop))
    }

    async fn deploy_services(&mut self, deadline: Instant) -> anyhow::Result<()> {
        let files = self.build_files(self.options.has_shop.then_some(ShopRelease::Slow))?;
        let text = files.join();
        let defaults = quorate_model::spec::SpecDefaults::default();
        let specs = quorate_model::spec::parse_services(&text, &defaults)
            .map_err(|errors| anyhow::anyhow!("{errors}"))?;
        self.services =
            specs.iter().filter(|spec| spec.job.is_none()).map(|spec| spec.name.to_string()).collect();
        if !self.options.has_shop {
            return self.deploy_file(&text, None, deadline).await;
        }
        self.deploy_file(&files.shop, Some(SHOP), deadline).await?;
        self.deploy_file(&files.others, None, deadline).await
    }

    async fn deploy_file(
        &mut self,
        text: &str,
        project: Option<&str>,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        let client = readiness::draw_client_name();
        loop {
            let attempt =
                async { self.connect_client().await?.deploy_services(text, project, &client).await };
            match attempt.await {
                Ok(()) => return Ok(()),
                Err(error) => self.check_can_retry(error, deadline)?,
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Polls the cluster's view until `describe_missing` returns `None`.
    async fn wait_until_ready(
        &mut self,
        deadline: Instant,
        describe_missing: impl Fn(&ClusterView) -> Option<String>,
    ) -> anyhow::Result<()> {
        let mut api = None;
        loop {
            let read = async {
                if api.is_none() {
                    api = Some(self.connect_client().await?);
                }
                let api = api.as_mut().context("no connection")?;
                api.read_view().await
            };
            match read.await.map(|view| describe_missing(&view)) {
                Ok(None) => return Ok(()),
                Ok(Some(lack)) => self.check_can_retry(anyhow::Error::msg(lack), deadline)?,
                Err(error) => {
                    self.check_can_retry(error, deadline)?;
                    api = None;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Succeeds if the caller may retry: the error is transient, no node has exited, and the deadline has not passed.
    fn check_can_retry(&mut self, error: anyhow::Error, deadline: Instant) -> anyhow::Result<()> {
        self.processes.check_all_running()?;
        if is_final(&error) || Instant::now() >= deadline {
            let dir = self.dir().display().to_string();
            return Err(error.context(format!("the demo in {dir} did not come up")));
        }
        Ok(())
    }

    /// Starts a scenario, assigning its roles from the current state of the cluster.
    pub(super) async fn start_scenario(&mut self, scenario: &DemoScenario) -> anyhow::Result<()> {
        let deadline = Instant::now() + SCENARIO_START_TIMEOUT;
        let scenario_run = RefCell::new(None);
        let describe_missing = |view: &ClusterView| match ScenarioRun::start(scenario, view, Instant::now()) {
            Ok(begun) => {
                scenario_run.replace(Some(begun));
                None
            }
            Err(lack) => Some(format!("scenario {} cannot begin: {lack}", scenario.name)),
        };
        self.wait_until_ready(deadline, describe_missing).await?;
        self.scenario = scenario_run.into_inner();
        Ok(())
    }

    /// Writes the demo's description, for others to find.
    pub(super) fn write_demo_file(&self) -> anyhow::Result<DemoFile> {
        let nodes = self.processes.list_nodes().into_iter().map(|(node, pid)| DemoNode {
            pid: pid.unwrap_or(0),
            guard_pid: NodeProcessTree::new(self.dir(), &node.name).guard_pid().unwrap_or(0),
            endpoint: node.api_address(),
            name: node.name,
        });
        let file = DemoFile {
            schema: 1,
            dir: self.dir().to_path_buf(),
            endpoints: self.nodes.iter().map(NodePlan::api_address).collect(),
            http: self.nodes.iter().map(NodePlan::http_address).collect(),
            nodes: nodes.collect(),
            services: self.services.clone(),
        };
        self.demo_dir.write_file(&demo_file(self.dir()), &serde_json::to_string(&file)?)?;
        Ok(file)
    }

    /// Stops all processes and waits until they are gone.
    pub(super) async fn shut_down(mut self) -> anyhow::Result<()> {
        let _ = std::fs::remove_file(demo_file(self.dir()));
        let _ = std::fs::remove_file(socket_file(self.dir()));
        let ended = self.processes.stop_all().await;
        self.reaper_pipe.close_and_wait().await.and(ended)
    }
}
