//! Tests that a single host gets screens about its sites, logs and backups, and none about a cluster.

use std::sync::Arc;

use quorate_model::ids::{OperationId, Revision};
use quorate_tui::{CockpitRequest, Msg, PlanPreview, plain_text};
use quorate_view::{ClusterView, NodeState, Outlook, RolloutView, Severity, VerdictWord};

use crate::fixtures::morning::morning;
use crate::fixtures::one_host::{one_host, one_host_with_failed_release, one_host_without_backups};
use crate::fixtures::{edit_node, edit_service, node, node_id, service_name};
use crate::keys::Keys;
use crate::names::assert_has_row;

const SIZES: [(u16, u16); 3] = [(80, 24), (120, 36), (200, 50)];
const CLUSTER_WORDS: [&str; 18] = [
    "quorum",
    "voter",
    "leader",
    "fails over",
    "dies",
    "died",
    "links",
    "priority",
    "high",
    "norm",
    "add hosts",
    "cut off",
    "move",
    "drain",
    "fenc",
    "exclusive",
    ".stack",
    "replica",
];

/// Returns the screen after these keys, once all answers have arrived.
fn show(view: &ClusterView, (width, height): (u16, u16), keys: &[&str]) -> String {
    let mut cockpit = Keys::over(view.clone(), width, height);
    cockpit.all(keys).looks_out(view).wait(400);
    cockpit.looks_out(view).screen()
}

fn find_footer(screen: &str) -> &str {
    screen.lines().last().expect("a footer")
}

#[test]
fn no_screen_of_one_host_is_about_a_cluster() {
    let journeys: [&[&str]; 13] = [
        &["G", "k", "enter"],
        &["k", "enter"],
        &[],
        &["j"],
        &["G"],
        &["G", "k"],
        &["k"],
        &["w"],
        &["G", "k", "w"],
        &["k", "w"],
        &["2"],
        &["?"],
        &["2", "?"],
    ];
    for size in SIZES {
        for keys in journeys {
            let screen = show(&one_host(), size, keys);
            let lower = screen.to_lowercase().replace("the arrows move", "");
            for word in CLUSTER_WORDS {
                assert!(!lower.contains(word), "{word:?} after {keys:?}:\n{screen}");
            }
        }
    }
}

#[test]
fn home_opens_on_the_application_with_its_log_and_its_backup() {
    for size in SIZES {
        let screen = show(&one_host(), size, &[]);
        assert_has_row(&screen, &["✓ HEALTHY", "4 services, 4 of 4 instances healthy."]);
        assert_has_row(&screen, &["Its last backup is 5 h old."]);
        assert_has_row(&screen, &["app-01", "cpu 12%", "memory 41%", "disk 48%"]);
        assert_has_row(&screen, &["›", "▾ shop", "2/2", "#41  2 h ago", "21/s", "5 h", "running"]);
        assert_has_row(&screen, &["GET /checkout 200"]);
        insta::assert_snapshot!(format!("home_{}x{}", size.0, size.1), screen);
    }
}

#[test]
fn every_screen_says_that_there_is_no_backup() {
    for tab in ["1", "2", "3", "5"] {
        let screen = show(&one_host_without_backups(), (80, 24), &[tab]);
        assert_has_row(&screen, &["If this server is lost, there is no backup."]);
    }
    let mut partly = one_host();
    partly
        .services
        .insert(service_name("db"), one_host_without_backups().services[&service_name("db")].clone());
    assert_has_row(&show(&partly, (80, 24), &[]), &["there is no full backup of db."]);
}

#[test]
fn the_footer_and_the_help_have_the_keys_of_a_service() {
    let screen = show(&one_host(), (80, 24), &["j"]);
    assert_has_row(find_footer(&screen), &["l logs", "r restart", "s stop", "$ shell"]);
    let help = show(&one_host(), (80, 24), &["j", "?"]);
    for words in ["restart it", "stop it", "open a shell", "follow its log"] {
        assert_has_row(&help, &[words]);
    }
}

#[test]
fn the_menu_of_a_project_names_the_project() {
    let screen = show(&one_host(), (80, 24), &["enter"]);
    let mut words = screen.lines().filter_map(|line| line.split("quorate ").next());
    assert!(screen.contains("restart shop ") && words.all(|words| !words.contains(".stack")), "{screen}");
}

#[test]
fn a_log_offers_its_own_keys() {
    assert!(!find_footer(&show(&one_host(), (200, 50), &["l"])).contains("[ earlier"));
    let help = show(&one_host(), (80, 24), &["l", "?"]);
    assert_has_row(&help, &["n ", "match"]);
    assert!(!help.contains("back up now"), "{help}");
}

#[test]
fn a_failed_release_that_was_not_rolled_back_is_the_one_that_home_names() {
    for size in SIZES {
        let screen = show(&one_host_with_failed_release(), size, &[]);
        assert_has_row(&screen, &["Release 42 of shop failed and was not rolled back"]);
        assert_has_row(&screen, &["▾ shop", "1/2", "#42 failed", "100%", "web is down"]);
        assert_has_row(&screen, &["web has failed on app-01."]);
        assert!(!screen.contains("#41") && !screen.contains("held"), "{screen}");
    }
}

#[test]
fn a_new_instance_has_the_number_of_its_release() {
    let mut view = one_host();
    view.cluster.releases = one_host_with_failed_release().cluster.releases;
    view.cluster.releases[0].failure = None;
    edit_service(&mut view, "shop-web", |web| {
        web.rollout = Some(RolloutView { operation: Some(OperationId(9)), ..RolloutView::default() });
    });
    let screen = show(&view, (120, 36), &["j"]);
    assert_has_row(&screen, &["shop", "#42 deploying"]);
    assert_has_row(&screen, &["web", "running #42"]);
    assert!(!screen.contains("running v") && !screen.contains("version"), "{screen}");
}

#[test]
fn a_stopped_service_says_so_in_the_column_of_states() {
    let mut view = one_host();
    view.instances.remove("db/0@1.100");
    edit_service(&mut view, "db", |database| {
        database.stopped = true;
        database.replicas.running = 0;
        database.verdict.word = VerdictWord::Stopped;
    });
    let screen = show(&view, (80, 24), &["G", "k"]);
    assert_has_row(&screen, &["db", "#2  30 d ago", "5 h     stopped"]);
    assert_has_row(find_footer(&screen), &["a start"]);
}

#[test]
fn the_errors_stay_in_an_outage_on_a_small_screen() {
    let mut view = morning();
    edit_node(&mut view, "app-03", |node| node.state = NodeState::Lost);
    edit_service(&mut view, "wiki-web", |web| {
        Arc::make_mut(web.traffic.as_mut().unwrap()).last_minute.front_failures = 30;
    });
    assert_has_row(&show(&view, (80, 24), &[]), &["wiki", "50%"]);
}

#[test]
fn home_has_the_output_of_the_front_only_in_trouble() {
    let mut view = one_host();
    for size in SIZES {
        let screen = show(&view, size, &["G"]);
        assert!(screen.contains("front is running") && !screen.contains("ERROR"), "{screen}");
    }
    edit_service(&mut view, "front", |front| {
        front.verdict.level = Severity::Warning;
        front.verdict.word = VerdictWord::Degraded;
    });
    assert_has_row(&show(&view, (80, 24), &["g"]), &["HTTP challenge"]);
}

#[test]
fn the_cordon_of_the_only_host_says_what_it_costs() {
    let mut cockpit = Keys::over(one_host(), 80, 24);
    let asked = cockpit.all(&["2", "c"]).app.take_queries();
    let Some(&CockpitRequest::PreviewCommands { id, .. }) = asked.first() else { panic!("{asked:?}") };
    let plan = PlanPreview { revision: Revision(812), lines: Vec::new(), digest: String::new() };
    cockpit.take(Msg::PlanPreview { id, outcome: Ok(plan) });
    let screen = cockpit.screen();
    assert!(
        screen.contains("deploys fail until you uncordon") && !screen.contains("nothing to do"),
        "{screen}"
    );
}

#[test]
fn a_second_host_brings_the_quorum_and_the_forecasts() {
    let mut view = one_host();
    let mut cockpit = Keys::over(view.clone(), 120, 36);
    view.nodes.insert(node_id("app-02"), Arc::new(node("app-02", 2)));
    cockpit.take(Msg::View(Arc::new(view.clone())));
    let screen = cockpit.looks_out(&view).screen();
    for words in ["quorum ◉", "if it dies", "priority", "HIGH", "m move"] {
        assert_has_row(&screen, &[words]);
    }
}

#[test]
fn the_only_host_reports_a_lost_quorum_and_plain_lines_keep_their_words() {
    let mut view = one_host();
    assert!(plain_text("home", &view, &Outlook::default()).contains("Nothing fails over"));
    view.standing.quorum = false;
    view.standing.leader = None;
    view.standing.voters_heard = 0;
    assert!(show(&view, (80, 24), &[]).lines().next().unwrap().contains("NO QUORUM"));
}
