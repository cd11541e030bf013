//! The picture of a split, from both sides and in its first seconds.

use quorate_model::spec::Priority;
use quorate_tui::Msg;
use quorate_view::{ClusterView, InstanceState, NodeState, Severity, WaitingView};

use crate::keys::Keys;
use crate::{SIZES, fixtures};

/// Returns the fixture's split as n1 sees it, with the critical database on the other side.
fn seen_by_the_majority() -> ClusterView {
    let mut view = fixtures::split();
    view.me = fixtures::node_id("n1");
    view.standing = quorate_view::QuorumStatus {
        voters: 5,
        voters_needed: 3,
        voters_spare: 0,
        ..fixtures::healthy().standing
    };
    for side in &mut view.links.sides {
        (side.mine, side.observed, side.heard_ms) = (side.quorum, side.quorum, Some(7_400));
    }
    let database =
        std::sync::Arc::make_mut(view.instances.get_mut("orders-db/0@1.110").expect("the database"));
    (database.node, database.state) = (Some(fixtures::node_id("n4")), InstanceState::RunningUnconfirmed);
    database.waiting = vec![WaitingView {
        tag: None,
        kind: "evidence".into(),
        reason: String::new(),
        until_ms: None,
        own_port_taken: false,
    }];
    fixtures::edit_service(&mut view, "orders-db", |service| service.verdict.level = Severity::Critical);
    fixtures::edit_node(&mut view, "n2", |node| node.instances -= 1);
    fixtures::edit_node(&mut view, "n4", |node| (node.state, node.instances) = (NodeState::Lost, 1));
    view.countdowns = vec![fixtures::countdown(
        None,
        "orders-db/0",
        Some(Priority::Critical),
        "stays blocked",
        "it may still run on n4",
        "",
    )];
    view
}

#[test]
fn three_whole_lines_say_what_happened_where_you_are_and_what_to_do() {
    type Side = (fn() -> ClusterView, [&'static str; 4]);
    let sides: [Side; 2] = [
        (
            fixtures::split,
            [
                "You are on the minority side",
                "Repair the network",
                "─ MINORITY ",
                "THIS HOST (n4) will probably be powered off in 0:53",
            ],
        ),
        (
            seen_by_the_majority,
            ["You are on the majority side", "fence n4", "─ MAJORITY ", "n4 will be powered off in 0:53"],
        ),
    ];
    for (view, [position, advice, own_box, countdown]) in sides {
        for (width, height) in SIZES {
            let screen = Keys::over(view(), width, height).screen();
            let lines: Vec<&str> = screen.lines().collect();
            assert!(
                lines[2].contains("SPLIT-BRAIN") && lines[2].contains(position) && lines[4].contains(advice),
                "{screen}"
            );
            assert!(lines[2..5].iter().all(|line| !line.ends_with('…')), "{screen}");
            let before_mark =
                lines.iter().find_map(|line| line.split_once("YOU ARE HERE")).map(|(before, _)| before);
            assert!(
                before_mark.is_some_and(|text| text.contains(own_box) && text.matches('╭').count() == 1),
                "{screen}"
            );
            assert!(screen.contains(countdown) && screen.contains("home"), "{screen}");
        }
    }
    crate::shown("overview_majority", seen_by_the_majority, &[]);
}

#[test]
fn a_minority_has_only_the_table_of_what_stops() {
    for (width, height) in SIZES {
        let screen = Keys::over(fixtures::split(), width, height).screen();
        assert!(screen.contains("WHAT STOPS"), "{screen}");
        assert!(!screen.contains("[3] SERVICES") && !screen.contains("TIMELINE"), "{screen}");
    }
    assert!(Keys::over(seen_by_the_majority(), 200, 50).screen().contains("TIMELINE"));
}

#[test]
fn a_minority_that_still_claims_a_quorum_is_never_drawn_with_one() {
    let mut view = fixtures::split();
    (view.standing.quorum, view.standing.lease_left_ms) = (true, 2_000);
    view.links.sides.iter_mut().for_each(|side| side.quorum = true);
    let mut cockpit = Keys::over(view, 120, 40);
    let screen = cockpit.screen();
    assert!(
        screen.contains("LOSING QUORUM ●●○│○○  2 of 5") && screen.contains("lease of n4 will expire in 0:02"),
        "{screen}"
    );
    assert!(!screen.contains("✓ has quorum") && !screen.contains("quorum ◉"), "{screen}");
    assert_eq!(cockpit.press("7").screen().matches("YES").count(), 1);
    assert!(cockpit.press("8").screen().contains("You cannot fence from here"));
}

#[test]
fn a_split_of_a_large_cluster_builds_only_the_rows_that_are_seen() {
    let mut view = fixtures::big(100, 5_000);
    let split = fixtures::split();
    (view.standing, view.links) = (split.standing, split.links);
    let names: Vec<_> = view.nodes.keys().cloned().collect();
    (view.links.sides[0].nodes, view.links.sides[1].nodes) = (names[30..].to_vec(), names[..30].to_vec());
    let cockpit = Keys::over(view, 200, 50);
    assert!(cockpit.draw().1.rows_built <= 120);
    assert!(cockpit.screen().contains("n0001 (you)"), "{}", cockpit.screen());
}

#[test]
fn an_older_node_warns_that_a_fence_may_lose_writes() {
    let mut view = seen_by_the_majority();
    view.links.verdicts.clear();
    fixtures::edit_service(&mut view, "orders-db", |service| {
        std::sync::Arc::make_mut(&mut service.spec).state.dir = Some("data".into());
    });
    let screen = Keys::over(view, 120, 35).screen();
    let lines: Vec<&str> = screen.lines().collect();
    assert!(lines[2].contains("NODE LOST") && lines[3].contains("until n4 is proven off"), "{screen}");
    assert!(lines[4].contains("fence n4, which may lose writes"), "{screen}");
    assert!(screen.contains("n4 LOST") && !screen.contains("YOU ARE HERE"), "{screen}");
}

#[test]
fn a_lost_quorum_is_timed_from_the_last_node_that_fell_silent() {
    let mut view = fixtures::split();
    view.links.verdicts.clear();
    let far = view.links.sides.remove(0);
    view.links.sides.extend(far.nodes.iter().zip([600_000, 23_000, 40_000]).map(|(node, ms)| {
        quorate_view::SideView {
            nodes: vec![node.clone()],
            voters: 1,
            quorum: false,
            heard_ms: Some(ms),
            ..far.clone()
        }
    }));
    let screen = Keys::over(view, 120, 35).screen();
    assert!(screen.contains("silent for 0:23"), "{screen}");
}

#[test]
fn the_cursor_follows_the_worst_service_until_a_key_is_pressed() {
    let with_worst = |worst: &str| {
        let mut view = seen_by_the_majority();
        for name in ["web", "billing", "orders-db", "batch-west"] {
            let level = if name == worst { Severity::Critical } else { Severity::Warning };
            fixtures::edit_service(&mut view, name, |service| service.verdict.level = level);
        }
        view
    };
    let is_on_billing = |cockpit: &Keys| {
        cockpit.screen().lines().any(|line| line.starts_with('›') && line.contains("billing"))
    };
    let mut cockpit = Keys::over(with_worst("web"), 120, 40);
    cockpit.take(Msg::View(with_worst("billing").into()));
    assert!(is_on_billing(&cockpit), "{}", cockpit.screen());
    cockpit.press("k").take(Msg::View(with_worst("web").into()));
    assert!(is_on_billing(&cockpit), "{}", cockpit.screen());
}

#[test]
fn a_service_that_runs_on_this_node_is_not_unknown_without_a_quorum() {
    let mut view = fixtures::split();
    fixtures::edit_service(&mut view, "orders-db", |service| service.nodes = vec![fixtures::node_id("n4")]);
    let screen = Keys::over(view, 120, 40).press("3").screen();
    assert!(screen.contains("! running   orders-db") && screen.contains("! unknown?  web"), "{screen}");
}
