//! A cluster that runs the services of a small shop, and takes pictures of its own cockpit.
//!
//! | node | what it has, besides instances of `api`, `web` and `batch` |
//! | --- | --- |
//! | n1 | a replica of `orders` |
//! | n2 | the primary of `orders` |
//! | n3 | `ledger`, with its only data |
//! | n4 | a replica of `orders`, and `worker` |
//! | n5 | the critical `db`, which has two standby copies |

use std::error::Error;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use quorate_cockpit::node_channel::{NodeChannel, connect_node};
use quorate_proto::view_service_client::ViewServiceClient;
use quorate_proto::{GetOutlookRequest, GetViewRequest};
use quorate_rig::wait::await_some;
use quorate_transport::{ClusterSecret, SecretInterceptor};
use quorate_view::{ClusterView, JsonAnswer, NodeView, Outlook, ServiceView, Severity};
use serde_json::{Value, json};

use super::pictures::{CockpitPicture, CockpitWall};
use crate::cluster::rig::{Cluster, QUORATE};

/// The default heartbeat and lease, with elections that tolerate a busy machine.
const TIMING: &str = "timing: {profile: wan}\nservice: {min_uptime: 1s, handover_timeout: 10m}\n";
/// The delay holds an incident still. No test confirms a fence, so the device only has to report its state.
const FENCING: &str = "fencing: {delay: 10m, methods: [[{name: power, exec: [/bin/sh, -c, 'echo on']}]]}\n";
/// The members of `orders` keep only their term, and are never behind.
const HOOKS: &str = r#"
term=$QUORATE_STATE_DIR/term
case $1 in
init) echo 0 >"$term" ;;
promote | follow) echo "$QUORATE_TERM" >"$term" ;;
*) [ -e "$term" ] && echo "$(cat "$term") 100" || echo empty ;;
esac
"#;

/// Shorter than the timeout of `await_some`, which would end the test before the pictures are taken.
const MAX_TIME_TO_STATE: Duration = Duration::from_secs(45);
/// The API's limit on the subjects of each kind in one outlook.
const MAX_ASKED: usize = 256;
const MAX_VIEW_BYTES: usize = 64 << 20;
const STANDBY_COPIES: usize = 2;

pub struct ShopCluster {
    pub cluster: Cluster,
    runtime: tokio::runtime::Runtime,
    /// These are reported by `finish`, so that one wrong screen does not cost the pictures of later states.
    failures: Vec<String>,
}

impl ShopCluster {
    /// Starts three nodes with the services that have no data.
    pub fn start_small() -> Self {
        let shop = Self::form(Cluster::prepared(3));
        shop.deploy(&list_stateless_services());
        shop
    }

    /// Starts five nodes with all services.
    pub fn start() -> Self {
        Self::form(Cluster::prepared(5)).with_all_services()
    }

    /// Like [`Self::start`], with links that can be cut.
    pub fn start_apart() -> Self {
        Self::form(Cluster::prepared(5).apart(&["main"])).with_all_services()
    }

    fn form(mut cluster: Cluster) -> Self {
        for at in 0..cluster.members.len() {
            // The nodes must not find the engines of this machine.
            let absent = cluster.dir.path().join("absent");
            cluster.members[at].wrapper = vec![
                "env".to_owned(),
                format!("DOCKER_HOST=unix://{}", find_docker_socket(&cluster, at).display()),
                format!("CONTAINER_HOST=unix://{}", absent.display()),
                format!("DBUS_SYSTEM_BUS_ADDRESS=unix:path={}", absent.display()),
            ];
            cluster.members[at].timing = TIMING;
            cluster.members[at].is_demo = false;
            cluster.append(at, FENCING);
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let shop = Self { cluster: cluster.form(), runtime, failures: Vec::new() };
        // An affinity does not wait for a node that has not yet probed its executors.
        shop.await_view("every node can start instances", |view| {
            view.nodes.values().all(|node| node.armed && !node.executors.is_empty())
        });
        shop
    }

    fn with_all_services(self) -> Self {
        let mut services = list_placed_services(&self.cluster.write_text("hooks", HOOKS));
        services.extend(list_stateless_services());
        self.deploy(&services);
        let view = self.await_view("the shop is calm", is_calm);
        let primary = find_service(&view, "orders").and_then(|orders| orders.primary.as_ref()?.node.as_ref());
        if primary.is_none_or(|node| node.as_str() != "n2") {
            self.cluster.done(0, &["switchover", "orders", "--to", "n2", "--wait"]);
            self.await_view("the shop is calm again", is_calm);
        }
        self
    }

    pub fn deploy(&self, services: &[Value]) {
        self.cluster.deploy(0, &json!(services).to_string());
    }

    /// Waits until the view of n1 is as wanted.
    #[track_caller]
    pub fn await_view(&self, what: &str, is_wanted: impl Fn(&ClusterView) -> bool) -> ClusterView {
        await_some(what, || {
            let (view, _) = self.fetch_view(0).map_err(|error| error.to_string())?;
            if is_wanted(&view) { Ok(view) } else { Err(view.verdict.sentence) }
        })
    }

    /// Waits until n1 has this many samples of every node's load, and a forecast for every node's death.
    pub fn await_graphs(&self, samples: usize) {
        let view = self.await_view("a view", |_| true);
        // Each sample has its own timeout, because a full graph takes ten minutes.
        for wanted in 1..=samples {
            await_some(&format!("{wanted} samples of the load"), || {
                let (outlook, _) = self.fetch_outlook(0, &view).map_err(|error| error.to_string())?;
                let taken = outlook.node_loads.values().map(|loads| loads.iter().flatten().count()).min();
                let is_complete = taken >= Some(wanted) && outlook.losses.len() == view.nodes.len();
                if is_complete { Ok(()) } else { Err(format!("{taken:?}, {:?}", outlook.losses.keys())) }
            });
        }
    }

    /// Waits until the node `at` sees a state, and saves and checks the screens of cockpits that are attached to it.
    pub fn photograph(
        &mut self,
        state: &str,
        at: usize,
        word: &str,
        is_reached: impl Fn(&ClusterView) -> bool,
    ) -> CockpitWall {
        let began = Instant::now();
        let was_reached = await_some("the node answers", || {
            let (view, _) = self.fetch_view(at).map_err(|error| error.to_string())?;
            let is_there = is_reached(&view);
            if is_there || began.elapsed() > MAX_TIME_TO_STATE {
                Ok(is_there)
            } else {
                Err(view.verdict.sentence)
            }
        });
        if !was_reached {
            self.fail(&format!("{state}: the cluster did not reach this state"));
        }
        let wall = CockpitWall::attach(&self.cluster.data(at));
        for picture in wall.await_pictures(|picture| picture.has_status(word)) {
            save_picture(state, &picture);
            let breaches = picture.list_breaches(word).join("; ");
            if !breaches.is_empty() {
                self.fail(&format!(
                    "{state}-{} ({word}) breaks: {breaches}\n{}",
                    picture.label, picture.text
                ));
            }
        }
        // A connection has two seconds for its handshake, which a node that serves six cockpits may miss.
        let (view, view_json) = await_some("the node sends its view", || {
            self.fetch_view(at).map_err(|error| format!("{error:?}"))
        });
        let (_, outlook_json) = await_some("the node sends its outlook", || {
            self.fetch_outlook(at, &view).map_err(|error| format!("{error:?}"))
        });
        save_file(
            &format!("{state}.json"),
            &format!("{{\"view\":{view_json},\"outlook\":{outlook_json}}}\n"),
        );
        println!("{state} took {:.0?}", began.elapsed());
        wall
    }

    /// Checks that the status lines advise this key, and saves the dialog that it opens.
    pub fn photograph_advice(&mut self, wall: &CockpitWall, name: &str, key: &str) {
        // The instruction may begin a sentence, and so have a capital.
        let instruction = format!("ress {key}");
        let has_advice = |picture: &CockpitPicture| picture.row(4).contains(&instruction);
        for picture in wall.await_pictures(has_advice).iter().filter(|picture| !has_advice(picture)) {
            self.fail(&format!("{name}-{}: the advice does not name {key}\n{}", picture.label, picture.text));
        }
        self.photograph_popup(wall, name, key);
    }

    /// Saves the popup that a key opens, and closes it again.
    pub fn photograph_popup(&mut self, wall: &CockpitWall, name: &str, key: &str) {
        let is_open = |picture: &CockpitPicture| {
            !picture.has_footer()
                && picture.text.contains('╭')
                && !picture.text.contains("waiting for the preview")
        };
        wall.press(key);
        for picture in wall.await_pictures(is_open) {
            save_picture(name, &picture);
            if !is_open(&picture) {
                self.fail(&format!("{name}-{}: {key} opens no popup\n{}", picture.label, picture.text));
            }
        }
        wall.press("Escape");
        wall.await_pictures(CockpitPicture::has_footer);
    }

    /// Fails the test if any state or screen was wrong.
    #[track_caller]
    pub fn finish(self) {
        assert!(self.failures.is_empty(), "{:#?}", self.failures);
    }

    /// Prints a failure at once, and keeps its first line.
    fn fail(&mut self, message: &str) {
        println!("{message}");
        self.failures.extend(message.lines().next().map(str::to_owned));
    }

    async fn connect(&self, at: usize) -> Result<ViewServiceClient<NodeChannel>, Box<dyn Error>> {
        let secret = std::fs::read_to_string(self.cluster.data(at).join("secret"))?;
        let interceptor = SecretInterceptor::new(ClusterSecret::new(secret.trim())?);
        let channel =
            connect_node(&format!("127.0.0.1:{}", self.cluster.members[at].grpc), &interceptor).await?;
        Ok(ViewServiceClient::new(channel).max_decoding_message_size(MAX_VIEW_BYTES))
    }

    /// Returns a node's own view, which needs no quorum, and the JSON in which it came.
    fn fetch_view(&self, at: usize) -> Result<(ClusterView, String), Box<dyn Error>> {
        let mut client = self.runtime.block_on(self.connect(at))?;
        let answer = self.runtime.block_on(client.get(GetViewRequest { local: true, selection: None }))?;
        let json = answer.into_inner().json;
        Ok((ClusterView::from_json(&json)?.0, String::from_utf8_lossy(&json).into_owned()))
    }

    /// Returns a node's outlook on everything in a view, and the JSON in which it came.
    fn fetch_outlook(&self, at: usize, view: &ClusterView) -> Result<(Outlook, String), Box<dyn Error>> {
        let request = GetOutlookRequest {
            nodes: view.nodes.keys().map(ToString::to_string).collect(),
            services: view.services.keys().take(MAX_ASKED).map(ToString::to_string).collect(),
            slots: view.instances.values().take(MAX_ASKED).map(|instance| instance.slot.clone()).collect(),
            zones: view
                .nodes
                .values()
                .filter_map(|node| node.labels.get("zone").cloned())
                .take(MAX_ASKED)
                .collect(),
        };
        let mut client = self.runtime.block_on(self.connect(at))?;
        let json = self.runtime.block_on(client.get_outlook(request))?.into_inner().json;
        Ok((Outlook::from_json(&json)?.0, String::from_utf8_lossy(&json).into_owned()))
    }
}

fn save_picture(name: &str, picture: &CockpitPicture) {
    save_file(&format!("{name}-{}.ansi", picture.label), &picture.ansi);
}

fn save_file(name: &str, text: &str) {
    if let Some(folder) = std::env::var_os("QUORATE_PICTURES") {
        std::fs::create_dir_all(&folder).unwrap();
        std::fs::write(Path::new(&folder).join(name), text).unwrap();
    }
}

/// Returns the only socket at which a node looks for Docker.
pub fn find_docker_socket(cluster: &Cluster, at: usize) -> PathBuf {
    cluster.dir.path().join(format!("{}.sock", cluster.members[at].name))
}

pub fn find_node<'a>(view: &'a ClusterView, name: &str) -> &'a NodeView {
    view.nodes.values().find(|node| node.name.as_str() == name).unwrap()
}

pub fn find_service<'a>(view: &'a ClusterView, name: &str) -> Option<&'a ServiceView> {
    view.services.values().find(|service| service.name.as_str() == name).map(|service| &**service)
}

pub fn is_healthy(service: &ServiceView) -> bool {
    service.replicas.healthy == service.replicas.wanted
}

/// True if everything is healthy, every standby has a copy, and nothing is in progress.
pub fn is_calm(view: &ClusterView) -> bool {
    let is_settled = |service: &ServiceView| {
        is_healthy(service) && service.primary.iter().flat_map(|it| &it.members).all(|member| member.ready)
    };
    let has_copies = view.data.values().filter(|data| data.service.as_str() == "db").all(|data| {
        data.standbys.iter().filter(|standby| standby.taken_at.is_some()).count() == STANDBY_COPIES
    });
    view.verdict.level < Severity::Warning
        && !view.services.is_empty()
        && view.services.values().all(|service| is_settled(service))
        && view.operations.values().all(|operation| operation.result.is_some())
        && has_copies
}

/// Returns the `spec` of a program that prints a line every few seconds. `$n` counts the lines.
pub fn build_logger(line: &str) -> Value {
    json!({"command": ["sh", "-c", format!("while :; do n=$((n + 1)); echo \"{line}\"; sleep 5; done")]})
}

/// Returns the `spec` of a program whose load rises and falls with this period.
fn build_waves(seconds: u32) -> Value {
    json!({"command": [QUORATE, "workload", format!("--wave={seconds}")]})
}

pub fn prefer_node(name: &str) -> Value {
    json!({"affinity": [{"constraint": format!("node == {name}"), "weight": 100}]})
}

pub fn build_api(spec: &Value) -> Value {
    json!({"name": "api", "priority": "high", "replicas": 3, "spec": spec, "update": {"on_failure": "hold"},
        "resources": {"cpu": 0.1, "memory_mib": 128}})
}

fn list_stateless_services() -> Vec<Value> {
    vec![
        build_api(&build_logger("GET /orders/$((4710 + n)) 200 $((7 + n % 9)) ms")),
        json!({"name": "web", "priority": "high", "replicas": 2, "spec": build_waves(45),
            "resources": {"cpu": 0.1, "memory_mib": 64}}),
        json!({"name": "batch", "priority": "low", "exclusive": false, "spec": build_logger("resized $n images"),
            "resources": {"cpu": 0.1, "memory_mib": 64}}),
    ]
}

fn list_placed_services(hooks: &Path) -> Vec<Value> {
    vec![
        json!({"name": "db", "priority": "critical", "spec": build_waves(70), "placement": prefer_node("n5"),
            "state": {"dir": "data", "copies": STANDBY_COPIES, "every": "5s", "max_loss": "all"},
            "resources": {"cpu": 0.2, "memory_mib": 256}}),
        json!({"name": "orders", "priority": "high", "replicas": 3, "state": {"dir": "data"},
            "spec": build_logger("checkpoint complete: wrote $((100 + n * 7 % 40)) buffers"),
            "primary": {"hooks": ["sh", hooks], "sync": 1}, "stop": {"isolated_grace": "0s"},
            "placement": {"constraints": ["node != n3", "node != n5"], "affinity": ["node == n2"]},
            "resources": {"cpu": 0.2, "memory_mib": 256}}),
        json!({"name": "ledger", "priority": "high", "state": {"dir": "data"}, "placement": prefer_node("n3"),
            "spec": {"command": [QUORATE, "workload"]}, "stop": {"grace": "1s"},
            "runbook": "Call the payments team before you start it empty.",
            "resources": {"cpu": 0.1, "memory_mib": 128}}),
        json!({"name": "worker", "spec": build_waves(100), "placement": prefer_node("n4"), "stop": {"grace": "1s"},
            "resources": {"cpu": 0.1, "memory_mib": 64}}),
    ]
}
