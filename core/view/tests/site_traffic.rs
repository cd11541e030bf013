//! Plays drawn traffic through the fronts' own bookkeeping into views, messages and incidents.

use quorate_model::config::NotifyConfig;
use quorate_model::front::{
    FrontCounts, RecentStreaks, SiteWatch, TrafficLedger, VisitMark, VisitProof, VisitRequest, VisitResult,
};
use quorate_model::level::FeatureLevel;
use quorate_model::probes::{EntranceKind, FAILURE_PATIENCE, NoAnswer, ProbeReport};
use quorate_state::entrances::find_probe_duty;
use quorate_state::incident_ledger::IncidentMessage;

use super::*;
use crate::incidents::{IncidentList, TroubleRecord, fold_incidents};
use crate::{IncidentStep, IncidentTracker, SiteState, SiteView, ViewBuilder};

pub(super) const HOSTS: [&str; 3] = ["n1", "n2", "n3"];
pub(super) const NAME: &str = "shop.example";

/// SplitMix64.
pub(super) struct Draw(pub u64);

impl Draw {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % bound
    }
}

pub(super) struct DrawnRequest {
    pub front: usize,
    pub address: u64,
    /// Tells the visitors behind one address apart.
    pub cookie: u64,
    pub method: &'static str,
    pub target: String,
    pub result: VisitResult,
    pub took: Millis,
}

#[derive(Default)]
struct PlayedFront {
    watch: SiteWatch,
    streaks: RecentStreaks,
    requests: u64,
    ledger: TrafficLedger,
}

impl PlayedFront {
    fn add_request(&mut self, request: &VisitRequest<'_>, result: VisitResult, at: WallMs) {
        match self.watch.add_request(request, result, at) {
            Some(VisitProof::Serves) => self.streaks.add_answer(at),
            Some(VisitProof::Fails) => self.streaks.add_failure(request.took, at),
            None => {}
        }
    }
}

/// The service `web` behind three fronts, as the leader sees it with the default times for messages.
pub(super) struct PlayedSite {
    pub scene: Scene,
    pub view: ClusterView,
    /// Each message, with its time.
    pub inbox: Vec<(WallMs, IncidentMessage)>,
    fronts: [PlayedFront; 3],
    builder: ViewBuilder,
    tracker: IncidentTracker,
    record: TroubleRecord,
    probes_fail_since: Option<WallMs>,
}

fn web() -> ServiceName {
    slot("web/0").service
}

impl PlayedSite {
    pub fn new() -> Self {
        let mut scene = Scene::new(&HOSTS);
        for name in HOSTS {
            let facts = NodeFacts { release: env!("CARGO_PKG_VERSION").to_owned(), ..admission(name).facts };
            scene.ok(Command::UpdateNode(NodeFacts { has_receivers: true, ..facts }));
        }
        scene.ok(Command::RaiseLevel { to: FeatureLevel::V0_14 });
        let front = "{name: front, replicas: 3, spec: {command: [a], ports: {https: 443}}, \
                     health: {tcp: {port: https}, certificate_port: https}}";
        let web = "{name: web, labels: {host: shop.example}, spec: {command: [a], port: 80}, health: {http: {path: /health}}}";
        for text in [front, web] {
            scene.ok(Command::Deploy {
                spec: Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()),
            });
        }
        for (number, host) in HOSTS.into_iter().enumerate() {
            scene.runs(&format!("front/{number}"), host, InstancePhase::Running, Health::Healthy);
            scene.observed.nodes.get_mut(&id(host)).unwrap().report.probes = Some(Arc::default());
        }
        scene.runs("web/0", "n2", InstancePhase::Running, Health::Healthy);
        Self {
            view: scene.view(None),
            scene,
            inbox: Vec::new(),
            fronts: Default::default(),
            builder: ViewBuilder::default(),
            tracker: IncidentTracker::new(&NotifyConfig::default(), None, None),
            record: TroubleRecord::default(),
            probes_fail_since: None,
        }
    }

    pub fn verdict(&self) -> &SiteView {
        &self.view.services[&web()].sites[0]
    }

    /// True if no message is on its way.
    pub fn is_steady(&self) -> bool {
        let is_told = self.scene.state.incident.as_ref().is_some_and(|incident| incident.is_open());
        let has_trouble = self.verdict().state != SiteState::Serving;
        has_trouble == is_told && (has_trouble || self.probes_fail_since.is_none())
    }

    pub fn fold(&self) -> IncidentList {
        fold_incidents(std::slice::from_ref(&self.record), Vec::new())
    }

    pub fn measure_downtime(&self) -> Millis {
        self.fold().availability[&web()].down_ms
    }

    pub fn send(&mut self, request: &DrawnRequest, at: WallMs) {
        let (path, query) = request.target.split_once('?').unwrap_or((&request.target, ""));
        let address = VisitMark::of(request.address.to_le_bytes());
        let visitor = address.and(request.cookie.to_le_bytes());
        let visit = VisitRequest {
            method: request.method,
            path,
            query,
            address,
            visitor,
            is_probe: false,
            took: request.took,
        };
        let front = &mut self.fronts[request.front];
        front.requests += 1;
        front.add_request(&visit, request.result, at);
    }

    /// Lets each node probe the pages that it would choose. `fails` gets the node of the front, and the path.
    pub fn probe(&mut self, fails: impl Fn(&str, &str) -> bool) {
        let now = self.scene.at;
        let mut has_failed = false;
        for prober in HOSTS {
            let observed = Observed { me: id(prober), ..self.scene.observed.clone() };
            let mut report = ProbeReport::default();
            for entrance in find_probe_duty(&self.scene.state, &observed).entrances {
                let EntranceKind::Route { path, .. } = &entrance.kind else { continue };
                let is_failing = fails(entrance.node.as_str(), path);
                let address = VisitMark::of(prober);
                let visit = VisitRequest {
                    method: "GET",
                    path,
                    query: "",
                    address,
                    visitor: address,
                    is_probe: true,
                    took: Millis(0),
                };
                let front =
                    &mut self.fronts[HOSTS.iter().position(|host| entrance.node == id(host)).unwrap()];
                front.add_request(
                    &visit,
                    if is_failing { VisitResult::Failed } else { VisitResult::Answered },
                    now,
                );
                has_failed |= is_failing;
                if is_failing && now >= *self.probes_fail_since.get_or_insert(now) + FAILURE_PATIENCE {
                    report.unanswered.push((entrance, NoAnswer::Status(500)));
                }
            }
            self.scene.observed.nodes.get_mut(&id(prober)).unwrap().report.probes = Some(Arc::new(report));
        }
        self.probes_fail_since.take_if(|_| !has_failed);
    }

    fn report_traffic(&mut self) {
        for (host, front) in HOSTS.into_iter().zip(&mut self.fronts).filter(|(_, front)| front.requests > 0) {
            let mut reading = FrontCounts::default();
            reading.services.entry(web()).or_default().requests = front.requests;
            reading.streaks.insert(web(), front.streaks.clone());
            reading.sites.insert(web(), [(NAME.to_owned(), front.watch.visits.clone())].into());
            front.ledger.advance([reading], |_| true, self.scene.at);
            self.scene.observed.nodes.get_mut(&id(host)).unwrap().report.traffic =
                Some(Arc::new(front.ledger.services.clone()));
        }
    }

    /// Lets this many seconds pass, and takes one look.
    pub fn advance(&mut self, seconds: u64) {
        self.scene.at = self.scene.at + Millis(seconds * 1_000);
        self.report_traffic();
        self.view = self.builder.next_view(&self.scene.input(Some(&self.view)));
        self.record.add_view(&self.view);
        // A node looks for alerts every second. Nothing is due during a longer step.
        for age in (0..seconds.min(5)).rev().step_by(2) {
            self.notify(BootMs(self.view.at.0 - age * 1_000));
        }
    }

    fn notify(&mut self, now: BootMs) {
        while let Some(step) = self.tracker.next_step(&self.view, &self.scene.state, now) {
            match step {
                IncidentStep::Record(command) => drop(self.scene.ok(*command)),
                IncidentStep::Deliver(mut round) => {
                    while let Some(message) = round.next_message() {
                        self.inbox.push((self.view.at, message));
                        round.note_outcomes(vec![("pager".to_owned(), Ok(()))]);
                    }
                    self.tracker.note_delivery(&self.view, *round);
                }
            }
        }
    }
}
