//! Tests the verdicts of an HTTPS front and of its issuer.

use quorate_model::certificates::{CertificateState, CertificatesReport, NameCertificate};
use quorate_model::level::FeatureLevel;

use super::*;
use crate::{VerdictWord, ViewBuilder};

const COPIED: &str = "state: {dir: data, copies: 1, max_loss: all}";

fn deploy_front(nodes: &[&str]) -> Scene {
    let mut s = Scene::new(nodes);
    for name in nodes {
        let release = env!("CARGO_PKG_VERSION").to_owned();
        s.ok(Command::UpdateNode(NodeFacts { release, ..admission(name).facts }));
    }
    s.ok(Command::RaiseLevel { to: FeatureLevel::V0_11 });
    let text = "{name: front, replicas: 2, labels: {paired_with: issuer}, spec: {command: [a], ports: {https: 443}}, \
                health: {tcp: {port: https}, certificate_port: https}}";
    s.ok(Command::Deploy { spec: Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()) });
    s.deploy("issuer", COPIED);
    s
}

fn report_certificate(s: &mut Scene, at: &str, on: &str, state: CertificateState) {
    let certificate = NameCertificate { state, name: "shop.example".to_owned(), failure: None };
    let slots = &mut s.observed.nodes.get_mut(&id(on)).unwrap().report.slots;
    let mut report = slots.get(&slot(at)).unwrap().clone();
    report.instance.as_mut().unwrap().certificates =
        Some(Box::new(CertificatesReport::new(vec![certificate])));
    slots.insert(slot(at), report);
}

#[test]
fn a_host_that_cannot_get_the_certificates_of_the_others_degrades_the_front() {
    let mut s = deploy_front(&["n1", "n2", "n3"]);
    let mut builder = ViewBuilder::default();
    let mut is_degraded = |s: &Scene| {
        builder.next_view(&s.input(None)).services[&slot("front/0").service].verdict.word
            == VerdictWord::Degraded
    };
    for (at, on) in [("front/0", "n1"), ("front/1", "n2")] {
        s.runs(at, on, InstancePhase::Running, Health::Healthy);
        report_certificate(&mut s, at, on, CertificateState::Awaited);
    }
    assert!(!is_degraded(&s));
    report_certificate(&mut s, "front/0", "n1", CertificateState::Valid { until: WallMs(AT.0 * 2) });
    assert!(is_degraded(&s));
    let sentence = s.view(None).services[&slot("front/0").service].verdict.sentence.clone();
    assert!(sentence.starts_with("shop.example is waiting for its certificate"), "{sentence}");
    s.runs("issuer/0", "n3", InstancePhase::Running, Health::Healthy);
    assert!(!is_degraded(&s));
}

#[test]
fn an_expired_certificate_is_an_outage_of_its_service_and_one_that_never_came_is_not() {
    use super::recording::{RecordingNode, fold_records};
    use crate::SiteState::{Down, FailingInPart};

    let valid = CertificateState::Valid { until: WallMs(AT.0 * 2) };
    let expired = CertificateState::Expired { at: AT + Millis(10_000) };
    for (states, expected, seconds) in [
        ([expired, expired], Down, 60),
        ([expired, valid], FailingInPart, 30),
        ([CertificateState::Missing; 2], Down, 0),
    ] {
        let mut s = deploy_front(&["n1", "n2"]);
        s.deploy("web", "labels: {host: shop.example}");
        for (at, on) in [("front/0", "n1"), ("front/1", "n2"), ("web/0", "n1"), ("issuer/0", "n1")] {
            s.runs(at, on, InstancePhase::Running, Health::Healthy);
        }
        let mut record = RecordingNode::default();
        for second in 0..=70 {
            for ((at, on), state) in [("front/0", "n1"), ("front/1", "n2")].into_iter().zip(states) {
                report_certificate(&mut s, at, on, if second < 10 { valid } else { state });
            }
            s.at = AT + Millis(second * 1_000);
            record.add_view(&s.view(None));
        }
        let web = slot("web/0").service;
        assert_eq!(s.view(None).services[&web].sites[0].state, expected);
        assert_eq!(fold_records(&[record]).availability[&web].down_ms, Millis(seconds * 1_000), "{states:?}");
    }
}

#[test]
fn the_morning_has_the_earliest_expiry_of_a_site() {
    let mut s = deploy_front(&["n1", "n2"]);
    s.deploy("web", "labels: {host: 'new.example, shop.example'}");
    for (at, on, until) in [("front/0", "n1", 5_000_000), ("front/1", "n2", 9_000_000)] {
        s.runs(at, on, InstancePhase::Running, Health::Healthy);
        report_certificate(&mut s, at, on, CertificateState::Valid { until: WallMs(until) });
    }
    let expiries = Vec::from_iter(s.morning_of("web").sites.into_iter().map(|site| site.certificate_until));
    assert_eq!(expiries, [None, Some(WallMs(5_000_000))]);
}

#[test]
fn bad_lines_are_a_problem_of_their_service_and_not_of_the_front() {
    use quorate_model::front::FrontProblem;
    use quorate_model::observation::InstanceNote;

    let mut s = deploy_front(&["n1"]);
    let spec = parse_service(
        "{name: door, front: {role: every_node}, replicas: 1, spec: {ports: {https: 444, health: 81}}}",
        &SpecDefaults::default(),
    );
    s.ok(Command::Deploy { spec: Arc::new(spec.unwrap()) });
    s.deploy("web", "labels: {host: a.example}\nroute: {caddy: nonsense}");
    s.runs("door/0", "n1", InstancePhase::Running, Health::Healthy);
    let slots = &mut s.observed.nodes.get_mut(&id("n1")).unwrap().report.slots;
    let mut report = slots.get(&slot("door/0")).unwrap().clone();
    let problem = FrontProblem::BadLines { service: slot("web/0").service, reason: "unknown".to_owned() };
    report.instance.as_mut().unwrap().notes.push(InstanceNote::Front(problem));
    slots.insert(slot("door/0"), report);
    let view = s.view(None);
    let problems_of = |at: &str| &view.services[&slot(at).service].problems;
    assert!(
        problems_of("web/0")
            .iter()
            .any(|problem| problem.kind == crate::trouble::problem::ProblemKind::Route)
    );
    assert!(problems_of("door/0").is_empty());
}

#[test]
fn only_certificates_need_no_standby_on_a_single_node() {
    for nodes in [&["n1"][..], &["n1", "n2"][..]] {
        let mut s = deploy_front(nodes);
        s.deploy("db", COPIED);
        s.runs_with_data("issuer/0", "n1");
        s.runs_with_data("db/0", "n1");
        let view = s.view(None);
        assert_eq!(view.data["issuer/0"].standby_trouble.is_some(), nodes.len() > 1);
        assert!(view.data["db/0"].standby_trouble.is_some());
    }
}

#[test]
fn maintenance_is_shown_but_is_a_problem_only_behind_a_front_process_of_0_13() {
    use quorate_model::front::FrontProblem;
    use quorate_model::observation::InstanceNote;

    let mut s = deploy_front(&["n1"]);
    let text =
        "{name: door, front: {role: every_node}, replicas: 1, spec: {ports: {https: 444, health: 81}}}";
    s.ok(Command::Deploy { spec: Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()) });
    s.deploy("web", "labels: {host: a.example}\nroute: {maintenance: true}");
    for instance in ["door/0", "web/0"] {
        s.runs(instance, "n1", InstancePhase::Running, Health::Healthy);
    }
    let view = s.view(None);
    let web = &view.services[&slot("web/0").service];
    assert_eq!((&web.verdict.word, web.problems.len()), (&VerdictWord::Maintenance, 0));

    let slots = &mut s.observed.nodes.get_mut(&id("n1")).unwrap().report.slots;
    let mut report = slots.get(&slot("door/0")).unwrap().clone();
    let problem = FrontProblem::OtherRelease { release: "0.13.0-dev".to_owned() };
    report.instance.as_mut().unwrap().notes.push(InstanceNote::Front(problem));
    slots.insert(slot("door/0"), report);
    let problems = s.view(None).services[&slot("web/0").service].problems.clone();
    assert_eq!(
        Vec::from_iter(problems.into_iter().map(|it| it.kind)),
        [crate::trouble::problem::ProblemKind::Route]
    );
}
