//! Each trouble is announced and resolved by itself, and trouble that keeps coming back sends few messages.

use quorate_model::level::FeatureLevel;
use quorate_state::incident::IncidentStatus::{self, Better, Firing, Resolved, Worse};
use quorate_state::incident::{Delivery, Incident};

use super::incidents::WatchingNode;
use super::*;
use crate::{NodeState, Problem, ProblemKind, ProblemSubject};

fn lack_certificate(name: &str) -> Problem {
    let cause = format!("api: {name} has no certificate");
    Problem::of_service(&slot("api/0").service, ProblemKind::Certificate, cause).with_item(name)
}

fn fill_disk(path: &str) -> Problem {
    Problem::of_node(&id("n3"), ProblemKind::LowDisk, format!("The disk of {path} is 94% full"))
        .with_item(path)
}

#[test]
fn wording_a_standing_alert_hides_no_new_trouble_under_the_same_key() {
    let backup =
        Problem::new("backup", ProblemSubject::Cluster, ProblemKind::Backup, "backup fails".to_owned());
    let pruning = Problem { cause: "pruning fails".to_owned(), ..backup.clone() }.with_item("pruning");
    for (standing, new, fall, recovery) in [
        (
            lack_certificate("old.example"),
            lack_certificate("shop.example"),
            "shop.example has no",
            "the certificate of shop.example is in order",
        ),
        (fill_disk("/"), fill_disk("/srv"), "/srv is 94% full", "the disk of /srv on n3 is in order"),
        (pruning, backup, "backup fails", "the cluster's backup is in order"),
    ] {
        let mut node = WatchingNode::new();
        node.view.cluster_problems.push(standing);
        assert_eq!(node.watch(600), [Firing]);
        node.view.cluster_problems.push(new);
        assert_eq!(node.watch(60), [Worse]);
        assert!(node.title().contains(fall), "{}", node.title());
        node.view.cluster_problems.pop();
        assert_eq!(node.watch(120), [Better]);
        assert!(node.title().starts_with(recovery), "{}", node.title());
        node.view.cluster_problems.pop();
        assert_eq!(node.watch(120), [Resolved]);
    }
}

#[test]
fn wording_names_that_fail_together_share_a_message_that_names_each() {
    let mut node = WatchingNode::new();
    node.view.cluster_problems.extend(["a.example", "b.example", "c.example"].map(lack_certificate));
    assert_eq!(node.watch(60), [Firing]);
    let notification = &node.last().incident.notification;
    let text = format!("{} {}", notification.summary, notification.details);
    assert!(["a.example", "b.example", "c.example"].iter().all(|name| text.contains(name)), "{text}");
}

#[test]
fn the_end_of_an_upgrade_announces_no_standing_trouble_again() {
    let mut node = WatchingNode::new();
    node.view.cluster.level = FeatureLevel::V0_13;
    node.view.cluster_problems.push(fill_disk("/"));
    assert_eq!(node.watch(60), [Firing]);
    assert_eq!(node.state.incident_ledger.as_ref().unwrap().find_level(), FeatureLevel::V0_13);
    node.view.cluster.level = FeatureLevel::V0_14;
    assert_eq!(node.watch(600), []);
    node.view.cluster_problems.clear();
    assert_eq!(node.watch(60), [Resolved]);
}

fn flap(
    node: &mut WatchingNode,
    times: usize,
    set_failing: impl Fn(&mut WatchingNode, bool),
) -> Vec<IncidentStatus> {
    let mut sent = Vec::new();
    for (is_failing, seconds) in [(true, 50), (false, 130)].repeat(times) {
        set_failing(node, is_failing);
        sent.extend(node.watch(seconds));
    }
    sent
}

#[test]
fn wording_a_service_that_flaps_is_one_message_and_one_when_it_has_settled() {
    let mut node = WatchingNode::new();
    let sent = flap(&mut node, 20, |node, is_down| node.set_down("web", is_down));
    assert_eq!(sent, [Firing, Resolved, Firing, Resolved, Firing]);
    assert!(node.title().contains("flapping, 3 times"), "{}", node.title());
    assert_eq!(node.watch(200), [Resolved]);
    assert_eq!((node.title(), node.last_news()), ("web has settled", [String::new(), "web".to_owned()]));
    assert!(node.last().incident.notification.details.contains("20 times"));
}

#[test]
fn a_host_that_flaps_with_its_services_is_as_quiet() {
    let mut node = WatchingNode::new();
    let sent = flap(&mut node, 8, |node, is_away| {
        node.set_state_of_n2(if is_away { NodeState::Lost } else { NodeState::Alive });
        node.set_down("web", is_away);
        node.service("api").verdict.level = if is_away { Severity::Warning } else { Severity::Ok };
    });
    assert_eq!(sent, [Firing, Resolved, Firing, Resolved, Firing]);
    assert_eq!(node.watch(200), [Resolved]);
}

#[test]
fn flapping_hides_no_lasting_outage_no_other_service_and_no_failed_deploy() {
    let mut node = WatchingNode::new();
    flap(&mut node, 3, |node, is_down| node.set_down("web", is_down));
    node.set_down("api", true);
    assert_eq!(node.watch(40), [Worse]);
    assert_eq!(node.last_news(), ["api", ""]);

    node = WatchingNode::new();
    flap(&mut node, 4, |node, is_down| node.set_down("web", is_down));
    node.set_down("web", true);
    assert_eq!(node.watch(900), [Worse]);
    assert_eq!(node.last_news(), ["web", ""]);

    node = WatchingNode::new();
    flap(&mut node, 3, |node, is_down| node.set_down("web", is_down));
    let failing =
        Problem::of_service(&slot("web/0").service, ProblemKind::FailedRequests, "60 % fail".to_owned());
    node.view.cluster_problems.push(failing.with_item("shop.example"));
    assert_eq!(node.watch(40), [Worse]);

    node = WatchingNode::new();
    flap(&mut node, 4, |node, is_down| node.set_down("web", is_down));
    node.service("web").version.0 += 1;
    assert_eq!(flap(&mut node, 1, |node, is_down| node.set_down("web", is_down)), [Worse, Resolved]);
}

#[test]
fn a_receiver_that_fails_is_a_problem_only_while_another_one_works() {
    let mut told = WatchingNode::new();
    told.set_down("web", true);
    told.watch(40);
    for (reached, expected) in [(vec![], vec![]), (vec!["chat".to_owned()], vec![Some("mail".to_owned())])] {
        let mut scene = Scene::new(&["n1"]);
        scene.ok(Command::UpdateNode(NodeFacts { has_receivers: true, ..admission("n1").facts }));
        let errors = [("mail".to_owned(), "n1 did not reach mail".to_owned())].into();
        let delivery =
            Delivery { sender: Some(id("n1")), reached: reached.into_iter().collect(), failures: 1, errors };
        scene.state.incident = Some(Arc::new(Incident { delivery, ..told.last().incident.clone() }));
        let problems = crate::find_problems(&scene.view(None)).into_iter();
        assert_eq!(
            Vec::from_iter(problems.filter(|it| it.kind == ProblemKind::Receiver).map(|it| it.item)),
            expected
        );
    }
}

#[test]
fn a_name_that_fails_together_with_another_service_has_its_own_recovery() {
    let mut node = WatchingNode::new();
    let failing =
        Problem::of_service(&slot("api/0").service, ProblemKind::FailedRequests, "60 % fail".to_owned());
    node.view.cluster_problems.push(failing.with_item("api.example"));
    node.set_down("web", true);
    assert_eq!(node.watch(60), [Firing]);
    node.view.cluster_problems.clear();
    assert_eq!(node.watch(120), [Better]);
    assert!(node.title().contains("api.example"), "{}", node.title());
}
