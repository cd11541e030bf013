//! Releases of a site with a server and a backend, judged by its home page and by what its visitors get.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_detect::HomePageLog;
use quorate_model::front::{HostTraffic, SiteWatch, VisitMark, VisitRequest, VisitResult};
use quorate_model::image::WantedImage;
use quorate_model::level::FeatureLevel;
use quorate_model::observation::Health;
use quorate_model::spec::{ExecutorKind, OnFailure, SpecDefaults, parse_services};
use quorate_model::trials::{PageAnswer, TrialReport};
use quorate_model::units::Millis;
use quorate_state::ReleaseFate::{self, Done, Held, Running, TakenBack};
use quorate_state::command::{Command, ReleaseOrder};

use crate::world::{World, node};

const HOST: &str = "shop.example";
const START_FIRST: &str = "order: overlap, healthy_for: 0s";
const STOP_FIRST: &str = "healthy_for: 0s";
const MONITORED: &str = "order: overlap, healthy_for: 5s, on_failure: roll_back";

struct Site {
    world: World,
    update: &'static str,
    pages: HomePageLog,
    front: SiteWatch,
    /// The status of the home page for each image of the server that does not answer 200.
    statuses: BTreeMap<&'static str, u16>,
    /// What the server's own check says.
    health: Health,
}

impl Site {
    fn new(update: &'static str) -> Self {
        let mut world = World::of_this_release(&["n1"]);
        world.executor("n1", ExecutorKind::Docker, None);
        world.ask(Command::RaiseLevel { to: FeatureLevel::NEWEST });
        world.ask(Command::SetOnFailure(OnFailure::RollBack));
        let (pages, front, statuses) = Default::default();
        let mut site = Self { world, update, pages, front, statuses, health: Health::Healthy };
        site.release(1, 1);
        assert_eq!(site.pass(1), Done);
        site
    }

    fn release(&mut self, web: u32, api: u32) {
        let text = format!(
            "{{name: web, group: shop, executor: docker, labels: {{host: {HOST}}}, update: {{canary: 0, {}}}, \
             spec: {{image: 'web:{web}', ports: ['auto:80']}}}}\n---\n\
             {{name: api, group: shop, executor: docker, spec: {{image: 'api:{api}'}}}}",
            self.update
        );
        let specs =
            parse_services(&text, &SpecDefaults::default()).unwrap().into_iter().map(Arc::new).collect();
        let order = Box::new(ReleaseOrder::new("shop".parse().unwrap()));
        self.world.ask(Command::DeployRelease { specs, order });
    }

    /// Does what the node does between two plans.
    fn report(&mut self) {
        self.world.obey();
        let (state, now) = (self.world.state.clone(), self.world.observed.now);
        let mut slots = self.world.observed.nodes[&node("n1")].report.slots.clone();
        for instance in slots.values_mut().filter_map(|it| it.instance.as_mut()) {
            instance.health =
                if instance.id.slot.service.as_str() == "web" { self.health } else { Health::Healthy };
        }
        for question in self.pages.begin_round(&state, &node("n1"), &slots, now) {
            let slot = &question.instance.slot;
            let version = self.world.claim(&slot.to_string()).version;
            let image = WantedImage::of_service(state.services.get(&slot.service).unwrap().spec_of(version));
            let status = self.statuses.get(&*image.unwrap().name).copied().unwrap_or(200);
            self.pages.record(&state, question, PageAnswer::of_status(status), now);
        }
        self.pages.withhold_unproven(&state, &node("n1"), &mut slots);
        let trials = TrialReport { pages: self.pages.list_findings(), data: Vec::new() };
        let sites = Some(BTreeMap::from([(HOST.to_owned(), self.front.visits.clone())]));
        let traffic =
            BTreeMap::from([("web".parse().unwrap(), HostTraffic { sites, ..HostTraffic::default() })]);
        self.world.reports("n1", |report| {
            (report.slots, report.trials, report.traffic) =
                (slots, Some(trials.into()), Some(traffic.into()));
        });
    }

    fn pass(&mut self, seconds: u64) -> ReleaseFate {
        self.pass_with(seconds, &[])
    }

    /// Each request is made once a second. It has a client, a path and a result.
    fn pass_with(&mut self, seconds: u64, requests: &[(&str, &str, VisitResult)]) -> ReleaseFate {
        for _ in 0..seconds {
            self.world.at = self.world.at + Millis(1_000);
            self.world.pass(1_000);
            for instance in self.world.state.clone().slots.keys().map(ToString::to_string) {
                if !self.world.at(&instance).is_empty() {
                    self.world.instance_on("n1", &instance, |it| it.phase_age = it.phase_age + Millis(1_000));
                }
            }
            for &(client, path, result) in requests {
                let address = VisitMark::of(client);
                let (visitor, took) = (address, Millis(5));
                let request =
                    VisitRequest { method: "GET", path, query: "", address, visitor, is_probe: false, took };
                self.front.add_request(&request, result, self.world.at);
            }
            self.report();
            while !self.world.step().is_empty() {
                self.report();
            }
        }
        self.world.state.releases_of(&"shop".parse().unwrap()).next().unwrap().1.fate
    }

    fn list_healthy(&self) -> Vec<String> {
        let (state, report) = (&self.world.state, &self.world.observed.nodes[&node("n1")].report);
        let web = state.services.get(&"web".parse().unwrap()).unwrap();
        let claims = state.claims_of(&web.spec.name);
        let healthy = claims.filter(|(slot, _)| report.slots[*slot].instance.as_ref().unwrap().is_healthy());
        healthy.map(|(_, claim)| WantedImage::of_service(web.spec_of(claim.version)).unwrap().name).collect()
    }
}

#[test]
fn a_version_that_fails_where_its_predecessor_served_gets_no_visitor_and_is_taken_back() {
    for (update, meanwhile) in [(START_FIRST, &["web:1"][..]), (STOP_FIRST, &[])] {
        let mut site = Site::new(update);
        site.statuses.insert("web:2", 500);
        site.release(2, 1);
        assert_eq!(site.pass(10), Running);
        assert_eq!(site.list_healthy(), meanwhile);
        assert_eq!(site.pass(10), TakenBack);
        assert_eq!(site.list_healthy(), ["web:1"]);
    }
}

#[test]
fn a_refusal_a_redirect_a_warm_up_and_the_errors_of_the_predecessor_fail_no_release() {
    for (before, after) in [(200, 401), (200, 404), (200, 302), (500, 500), (500, 200)] {
        let mut site = Site::new(START_FIRST);
        site.statuses.extend([("web:1", before), ("web:2", after)]);
        site.release(2, 1);
        assert_eq!(site.pass(1), Done, "{before} and {after}");
    }
    let mut site = Site::new(START_FIRST);
    site.statuses.insert("web:2", 503);
    site.release(2, 1);
    assert_eq!(site.pass(50), Running);
    site.statuses.clear();
    assert_eq!(site.pass(1), Done);
}

#[test]
fn the_same_file_gets_no_further_after_its_release_was_held() {
    let mut site = Site::new("healthy_for: 0s, on_failure: hold");
    site.statuses.insert("web:2", 500);
    for _ in 0..2 {
        site.release(2, 1);
        assert_eq!(site.pass(20), Held);
        assert_eq!(site.list_healthy(), ["web:2"]);
    }
}

#[test]
fn a_backend_that_breaks_the_home_page_of_another_service_is_taken_back() {
    let mut site = Site::new(START_FIRST);
    site.release(1, 2);
    site.report();
    site.world.step();
    site.statuses.insert("web:1", 500);
    assert_eq!(site.pass(10), Running);
    assert_eq!(site.pass(10), TakenBack);
}

#[test]
fn a_monitored_release_fails_for_a_page_that_has_worked_but_not_for_a_scanner_or_an_old_fault() {
    use VisitResult::{Answered, Failed};
    let visit = |cart| {
        [("ann", "/", Answered), ("bob", "/", Answered), ("ann", "/cart", cart), ("bob", "/cart", cart)]
    };
    let scan =
        [("ann", "/", Answered), ("bob", "/", Answered), ("eve", "/.env", Failed), ("eve", "/cart", Failed)];
    for (before, after, fate) in
        [(Answered, visit(Failed), TakenBack), (Answered, scan, Done), (Failed, visit(Failed), Done)]
    {
        let mut site = Site::new(MONITORED);
        site.pass_with(5, &visit(Answered));
        site.pass_with(30, &visit(before));
        site.release(2, 1);
        assert_eq!(site.pass(1), Running);
        assert_eq!(site.pass_with(20, &after), fate);
    }
}

#[test]
fn the_errors_of_a_version_that_was_just_replaced_excuse_no_later_one() {
    use VisitResult::{Answered, Failed};
    let visit = |cart| {
        [("ann", "/", Answered), ("bob", "/", Answered), ("ann", "/cart", cart), ("bob", "/cart", cart)]
    };
    let mut site = Site::new(MONITORED);
    site.pass_with(5, &visit(Answered));
    site.pass_with(30, &visit(Failed));
    site.release(2, 1);
    site.pass_with(3, &visit(Failed));
    assert_eq!(site.pass(4), Done);
    site.release(3, 1);
    site.pass(1);
    assert_eq!(site.pass_with(20, &visit(Failed)), TakenBack);
}

#[test]
fn a_site_that_its_backend_makes_unhealthy_has_to_recover_before_the_release_is_done() {
    for (erring_seconds, recovers) in [(0, false), (5, false), (5, true)] {
        let mut site = Site::new(START_FIRST);
        site.release(1, 2);
        site.report();
        site.world.step();
        site.statuses.insert("web:1", 500);
        site.pass(erring_seconds);
        site.health = Health::Unhealthy;
        assert_eq!(site.pass(30), Running);
        if recovers {
            site.statuses.clear();
            site.health = Health::Healthy;
        }
        assert_eq!(site.pass(if recovers { 1 } else { 280 }), if recovers { Done } else { TakenBack });
    }
}
