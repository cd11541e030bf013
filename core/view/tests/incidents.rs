//! Tests which messages the incident tracker sends, and when.

use quorate_model::config::NotifyConfig;
use quorate_model::level::FeatureLevel;
use quorate_state::incident::IncidentStatus::{self, Better, Firing, Resolved, Worse};
use quorate_state::incident_ledger::IncidentMessage;

use super::recording::continue_log;
use super::*;
use crate::{IncidentStep, IncidentTracker, NodeState, NodeView, Problem, ProblemKind, ServiceView};

/// The leader n1 of three nodes with receivers. The services `api` and `web` are healthy.
pub(super) struct WatchingNode {
    pub view: ClusterView,
    pub state: State,
    tracker: IncidentTracker,
    is_receiver_broken: bool,
    pub inbox: Vec<IncidentMessage>,
}

impl WatchingNode {
    pub fn new() -> Self {
        let mut scene = Scene::new(&["n1", "n2", "n3"]);
        for name in ["api", "web"] {
            scene.deploy(name, "");
            scene.runs(&format!("{name}/0"), "n2", InstancePhase::Running, Health::Healthy);
        }
        scene.state.level = FeatureLevel::V0_14;
        let mut view = scene.view(None);
        // Only the counts of replicas say what serves.
        view.instances.clear();
        view.events.clear();
        for name in ["n1", "n2", "n3"] {
            let node = Arc::make_mut(&mut view.nodes[&id(name)]);
            node.has_receivers = true;
            node.voter = true;
            node.release = env!("CARGO_PKG_VERSION").to_owned();
        }
        let tracker = IncidentTracker::new(&NotifyConfig::default(), None, None);
        let mut node =
            Self { view, state: scene.state, tracker, is_receiver_broken: false, inbox: Vec::new() };
        assert_eq!(node.watch(2), []);
        node
    }

    /// Shows the view to the tracker once a second, and returns the statuses of the messages that arrive.
    pub fn watch(&mut self, seconds: u64) -> Vec<IncidentStatus> {
        let known = self.inbox.len();
        for _ in 0..seconds {
            self.view.at.0 += 1_000;
            self.view = continue_log(&mut self.view.problem_log.clone(), &self.view);
            while let Some(step) = self.tracker.next_step(&self.view, &self.state, BootMs(self.view.at.0)) {
                self.take_step(step);
            }
        }
        self.inbox[known..].iter().map(|message| message.incident.notification.status).collect()
    }

    fn take_step(&mut self, step: IncidentStep) {
        match step {
            IncidentStep::Record(command) => match *command {
                Command::TrackIncident(record) => {
                    self.state.incident = Some(record.incident.into());
                    self.state.incident_ledger = Some(record.ledger.into());
                }
                Command::RecordIncident(incident) => self.state.incident = Some(Arc::new(*incident)),
                other => panic!("{other:?}"),
            },
            IncidentStep::Deliver(mut round) => {
                while let Some(message) = round.next_message() {
                    let mut outcomes = Vec::new();
                    if self.is_receiver_broken {
                        outcomes.push(("pager".to_owned(), Err("it is off".to_owned())));
                    } else if message.incident.delivery.reached.is_empty() {
                        outcomes.push(("pager".to_owned(), Ok(())));
                        self.inbox.push(message);
                    }
                    round.note_outcomes(outcomes);
                }
                self.tracker.note_delivery(&self.view, *round);
                self.tracker.keep_retry_here(&self.view);
            }
        }
    }

    pub fn service(&mut self, name: &str) -> &mut ServiceView {
        Arc::make_mut(&mut self.view.services[&name.parse::<ServiceName>().unwrap()])
    }

    pub fn set_down(&mut self, name: &str, is_down: bool) {
        let service = self.service(name);
        service.replicas.healthy = u32::from(!is_down);
        service.verdict.level = if is_down { Severity::Critical } else { Severity::Ok };
    }

    pub fn set_state_of_n2(&mut self, state: NodeState) {
        Arc::make_mut(&mut self.view.nodes[&id("n2")]).state = state;
    }

    pub fn set_cut_off(&mut self, is_cut_off: bool) {
        self.view.standing.quorum = !is_cut_off;
        self.view.standing.others_may_decide = is_cut_off;
        if is_cut_off {
            self.change_peers(|peer| peer.lease_epoch.0 += 1);
        }
    }

    fn change_peers(&mut self, change: fn(&mut NodeView)) {
        for name in ["n2", "n3"] {
            change(Arc::make_mut(&mut self.view.nodes[&id(name)]));
        }
    }

    /// Reboots n1, while the other nodes lose their leases.
    fn reboot(&mut self, seconds: u64) {
        self.reboot_alone(seconds);
        self.change_peers(|peer| peer.lease_epoch.0 += 1);
    }

    /// Shows an instance of `web` that has only just started.
    fn restart_web_on(&mut self, host: &str) {
        let mut scene = Scene::new(&["n1", "n2", "n3"]);
        scene.deploy("web", "");
        scene.runs("web/0", host, InstancePhase::Running, Health::Healthy);
        for (key, mut row) in scene.view(None).instances {
            Arc::make_mut(&mut row).started_at = Some(self.view.at);
            self.view.instances.insert(key, row);
        }
        self.service("web").nodes = vec![id(host)];
    }

    fn reboot_alone(&mut self, seconds: u64) {
        self.tracker =
            IncidentTracker::new(&NotifyConfig::default(), None, self.tracker.last_sight().cloned());
        self.view.problem_log = Default::default();
        self.view.at.0 += seconds * 1_000;
        Arc::make_mut(&mut self.view.nodes[&id("n1")]).boot_id = BootId("next".to_owned());
    }

    pub fn last(&self) -> &IncidentMessage {
        self.inbox.last().unwrap()
    }

    pub fn title(&self) -> &str {
        &self.last().incident.notification.summary
    }

    fn add_problem(&mut self, name: &str, kind: ProblemKind, cause: &str) {
        let service = self.service(name);
        service.problems.push(Problem::of_service(&service.name, kind, format!("{name}: {cause}")));
    }

    /// The services that the last message calls down, and those that it calls recovered.
    pub fn last_news(&self) -> [String; 2] {
        let news = &self.last().news;
        [&news.down, &news.recovered]
            .map(|names| Vec::from_iter(names.iter().map(ServiceName::as_str)).join(" "))
    }
}

#[test]
fn wording_a_dead_host_is_one_message_and_its_services_recover_without_it() {
    let mut node = WatchingNode::new();
    node.set_state_of_n2(NodeState::Lost);
    node.set_down("web", true);
    node.watch(10);
    node.set_down("api", true);
    assert_eq!(node.watch(40), [Firing]);
    assert_eq!(node.last().incident.notification.summary, "api and web are down: n2 is lost");
    node.set_down("web", false);
    node.watch(5);
    node.set_down("api", false);
    assert_eq!(node.watch(100), [Better]);
    assert_eq!(node.last().incident.notification.summary, "api and web are up again after 50 s");
    assert_eq!(node.last_news(), ["", "api web"]);
    node.set_state_of_n2(NodeState::Alive);
    assert_eq!(node.watch(100), [Resolved]);
    assert_eq!(node.last_news(), ["", ""]);
}

#[test]
fn wording_the_messages_of_a_failover_name_its_lost_writes_and_later_ones_do_not() {
    let mut scene = data::recording_cluster();
    scene.ok(Command::SetMaxLoss(quorate_model::data::MaxLoss::All));
    scene.deploy("web", data::STATEFUL);
    let first = scene.runs_with_data("web/0", "n2");
    scene.ends("web/0", first);
    scene.runs_with_data("web/0", "n3");
    let mut data = scene.view(None).data["web/0"].clone();

    let mut node = WatchingNode::new();
    let details = |node: &WatchingNode| node.last().incident.notification.details.clone();
    node.set_state_of_n2(NodeState::Lost);
    node.set_down("web", true);
    node.watch(15);
    let left = &mut Arc::make_mut(&mut data).displaced[0];
    (left.at, left.started_empty, left.lost_ms) = (node.view.at, false, Some(Millis(55_000)));
    node.view.data.insert(data.instance.clone(), data);
    assert_eq!(node.watch(25), [Firing]);
    assert!(details(&node).contains("web/0 lost up to 55 s of writes."), "{}", details(&node));
    node.set_down("web", false);
    node.set_state_of_n2(NodeState::Alive);
    assert_eq!(node.watch(100), [Resolved]);
    assert!(details(&node).contains("web/0 lost up to 55 s of writes."), "{}", details(&node));

    node.set_down("api", true);
    assert_eq!(node.watch(40), [Firing]);
    assert!(!details(&node).contains("writes"), "{}", details(&node));
}

#[test]
fn each_outage_is_told_while_a_warning_of_the_same_service_is_open() {
    for level in [FeatureLevel::V0_12, FeatureLevel::V0_13] {
        let mut node = WatchingNode::new();
        node.state.level = level;
        node.view.cluster.level = level;
        let web = node.service("web");
        web.problems.push(Problem::of_service(&web.name, ProblemKind::UnfitStandby, "no room".to_owned()));
        assert_eq!(node.watch(40), [Firing]);
        for _ in 0..2 {
            node.set_down("web", true);
            assert_eq!(node.watch(70), [Worse]);
            assert_eq!(node.last_news(), ["web", ""]);
            node.set_down("web", false);
            assert_eq!(node.watch(70), [Better]);
            assert_eq!(node.last_news(), ["", "web"]);
        }
        assert_eq!(node.state.incident_ledger.is_some(), level == FeatureLevel::V0_13);
    }
}

#[test]
fn a_planned_stop_is_told_only_if_clients_wait_too_long() {
    let mut node = WatchingNode::new();
    node.service("web").traffic = Some(Arc::default());
    for (name, seconds, expected) in
        [("api", 60, vec![]), ("web", 20, vec![]), ("web", 40, vec![Firing, Resolved])]
    {
        node.service(name).replicas.healthy = 0;
        let mut sent = node.watch(seconds);
        node.service(name).replicas.healthy = 1;
        sent.extend(node.watch(60));
        assert_eq!(sent, expected);
    }
}

#[test]
fn an_open_alert_is_repeated_once_a_day() {
    let mut node = WatchingNode::new();
    node.set_down("web", true);
    assert_eq!(node.watch(40), [Firing]);
    node.view.at.0 += 86_300_000;
    assert_eq!(node.watch(60), []);
    assert_eq!(node.watch(100), [Firing]);
    assert!(node.last().news.reminder);
    assert_eq!(node.last_news(), ["", ""]);
}

#[test]
fn undelivered_messages_arrive_later_in_their_order() {
    let mut node = WatchingNode::new();
    node.is_receiver_broken = true;
    for name in ["web", "api"] {
        node.set_down(name, true);
        node.watch(40);
    }
    node.is_receiver_broken = false;
    assert_eq!(node.watch(100), [Firing, Worse]);
    assert_eq!(node.last_news(), ["api", ""]);
}

#[test]
fn an_outage_during_which_nobody_could_send_is_one_report() {
    let mut node = WatchingNode::new();
    node.is_receiver_broken = true;
    node.set_down("web", true);
    node.watch(40);
    node.is_receiver_broken = false;
    node.set_down("web", false);
    assert_eq!(node.watch(200), [Resolved]);
    assert!(node.last().news.afterwards);
    assert_eq!(node.last_news(), ["web", "web"]);
}

#[test]
fn wording_a_blackout_is_one_report_with_its_length() {
    let mut node = WatchingNode::new();
    node.reboot(60);
    node.set_down("web", true);
    assert_eq!(node.watch(40), []);
    node.set_down("web", false);
    assert_eq!(node.watch(200), [Resolved]);
    assert!(node.last().news.afterwards);
    assert_eq!(
        node.last().incident.notification.summary,
        "web was down for about 1 min 40 s: n1 was off or restarting"
    );
}

#[test]
fn a_quick_reboot_and_the_return_of_one_node_are_no_blackout() {
    for (seconds, leader) in [(15, "n1"), (600, "n2")] {
        let mut node = WatchingNode::new();
        node.reboot(seconds);
        node.view.standing.leader = Some(id(leader));
        node.watch(2);
        node.view.standing.leader = Some(id("n1"));
        assert_eq!(node.watch(100), []);
    }
}

#[test]
fn a_rollout_at_the_return_of_one_node_is_no_outage() {
    for first_leader in ["n1", "n2"] {
        let mut node = WatchingNode::new();
        node.reboot_alone(60);
        node.restart_web_on("n2");
        node.view.standing.leader = Some(id(first_leader));
        assert_eq!(node.watch(2), []);
        node.view.standing.leader = Some(id("n1"));
        assert_eq!(node.watch(200), []);
    }
}

#[test]
fn a_blackout_is_reported_before_the_other_nodes_have_rejoined() {
    let changes: [fn(&mut NodeView); 2] = [|peer| peer.isolated = true, |peer| peer.lease_left_ms = 0];
    for change in changes {
        let mut node = WatchingNode::new();
        node.reboot_alone(60);
        node.change_peers(change);
        node.restart_web_on("n2");
        assert_eq!(node.watch(20), [Resolved]);
        assert_eq!(node.last_news(), ["web", "web"]);
    }
}

#[test]
fn the_only_node_with_receivers_reports_just_what_was_down_with_it() {
    for (host, expected) in [("n1", vec![Resolved]), ("n2", vec![])] {
        let mut node = WatchingNode::new();
        node.change_peers(|peer| peer.has_receivers = false);
        node.reboot_alone(60);
        node.restart_web_on(host);
        assert_eq!(node.watch(20), expected);
    }
}

#[test]
fn wording_a_loss_of_the_quorum_has_one_recovery_that_names_the_services() {
    let mut node = WatchingNode::new();
    node.set_cut_off(true);
    assert_eq!(node.watch(35), [Firing]);
    node.set_cut_off(false);
    node.set_down("web", true);
    assert_eq!(node.watch(20), []);
    node.set_down("web", false);
    assert_eq!(node.watch(31), [Resolved]);
    assert_eq!(node.last_news(), ["web", "web"]);
    assert_eq!(
        node.inbox[0].incident.notification.summary,
        "n1 has no quorum; api and web stop unless the other nodes have a quorum"
    );
}

#[test]
fn an_outage_that_the_fronts_report_only_after_a_loss_of_the_quorum_is_named() {
    let mut node = WatchingNode::new();
    let since = node.view.at;
    node.set_cut_off(true);
    assert_eq!(node.watch(50), [Firing]);
    node.set_cut_off(false);
    assert_eq!(node.watch(2), []);
    let site = serde_json::json!({
        "name": "shop.example", "state": "down", "cause": "requests", "level": Severity::Critical,
        "sentence": "shop.example is down", "since": since, "failed_percent": 96,
    });
    node.service("web").sites.push(serde_json::from_value(site).unwrap());
    assert_eq!(node.watch(3), []);
    node.service("web").sites.clear();
    assert_eq!(node.watch(100), [Resolved]);
    assert_eq!(node.last_news(), ["web", "web"]);
}

#[test]
fn isolated_nodes_leave_the_first_message_to_one_of_them() {
    for (others_may_decide, wait) in [(true, 90), (false, 30)] {
        let mut node = WatchingNode::new();
        node.view.me = id("n3");
        node.set_cut_off(true);
        node.view.standing.others_may_decide = others_may_decide;
        assert_eq!(node.watch(wait), []);
        assert_eq!(node.watch(3), [Firing]);
    }
}

#[test]
fn a_healing_split_is_not_told_as_worse_when_the_log_arrives_before_the_heartbeats() {
    let mut majority = WatchingNode::new();
    majority.set_state_of_n2(NodeState::Lost);
    assert_eq!(majority.watch(35), [Firing]);
    for (stays_cut_off, expected) in [(false, Resolved), (true, Worse)] {
        let mut node = WatchingNode::new();
        node.set_cut_off(true);
        assert_eq!(node.watch(35), [Firing]);
        node.state = majority.state.clone();
        assert_eq!(node.watch(5), []);
        node.set_cut_off(stays_cut_off);
        node.view.standing.leader = Some(id("n3"));
        assert_eq!(node.watch(2), []);
        node.view.standing.leader = Some(id("n1"));
        assert_eq!(node.watch(100), [expected]);
    }
}

#[test]
fn a_warning_is_told_again_as_critical_unless_it_was_critical_a_moment_before() {
    for (calm_seconds, expected) in [(2, vec![Firing]), (15, vec![Firing, Worse])] {
        let mut node = WatchingNode::new();
        let mut sent = Vec::new();
        for (level, seconds) in [
            (Severity::Critical, 32 - calm_seconds),
            (Severity::Warning, calm_seconds),
            (Severity::Critical, 60),
        ] {
            node.service("web").verdict.level = level;
            sent.extend(node.watch(seconds));
        }
        assert_eq!(sent, expected);
        assert_eq!(node.last().incident.notification.level, Severity::Critical);
    }
}

#[test]
fn the_silence_of_a_project_covers_its_services() {
    let mut node = WatchingNode::new();
    Arc::make_mut(&mut node.service("web").spec).group = Some("shop".parse().unwrap());
    let silence = quorate_state::incident::Silence {
        until: WallMs(u64::MAX),
        by: String::new(),
        reason: String::new(),
    };
    node.view.cluster.silences.insert("service/shop.stack".to_owned(), silence);
    node.set_down("web", true);
    node.set_down("api", true);
    assert_eq!(node.watch(60), [Firing]);
    assert_eq!(node.last_news(), ["api", ""]);
    node.set_down("web", false);
    assert_eq!(node.watch(200), []);
}

#[test]
fn an_outage_within_a_silence_is_not_reported_when_the_silence_is_lifted() {
    let mut node = WatchingNode::new();
    let silence = quorate_state::incident::Silence {
        until: WallMs(u64::MAX),
        by: String::new(),
        reason: String::new(),
    };
    node.view.cluster.silences.insert("service/web".to_owned(), silence);
    node.set_down("web", true);
    assert_eq!(node.watch(55), []);
    node.set_down("web", false);
    node.watch(1);
    node.view.cluster.silences.clear();
    assert_eq!(node.watch(200), []);
}

#[test]
fn a_recovery_waits_for_no_other_and_the_next_fall_is_told() {
    let mut node = WatchingNode::new();
    node.set_down("web", true);
    node.set_down("api", true);
    assert_eq!(node.watch(50), [Firing]);
    node.set_down("web", false);
    node.watch(25);
    node.set_down("api", false);
    assert_eq!(node.watch(6), [Better]);
    assert!(node.title().ends_with("; api is recovering"), "{}", node.title());
    node.set_down("web", true);
    node.watch(35);
    assert_eq!(node.last_news(), ["web", ""]);
}

#[test]
fn a_job_that_keeps_failing_is_told_three_times_and_then_hourly() {
    let mut scene = Scene::new(&["n1"]);
    scene.state.level = FeatureLevel::V0_13;
    let text = "job: report\nschedule: '* * * * *'\nspec: {command: [run]}\n";
    scene.ok(Command::Deploy { spec: Arc::new(parse_service(text, &SpecDefaults::default()).unwrap()) });
    let mut node = WatchingNode::new();
    node.view.jobs = scene.view(None).jobs;
    for expected in [vec![Firing], vec![Worse], vec![Worse], vec![]] {
        let job = Arc::make_mut(&mut node.view.jobs[&slot("report/0").service]);
        job.verdict.level = Severity::Warning;
        job.failed += 1;
        assert_eq!(node.watch(60), expected);
    }
    node.view.at.0 += 3_600_000;
    assert_eq!(node.watch(60), [Worse]);
}

#[test]
fn wording_outages_with_one_cause_share_a_line_and_titles_leave_nothing_out() {
    let mut node = WatchingNode::new();
    node.service("web").traffic = Some(Arc::default());
    for name in ["api", "web"] {
        node.service(name).verdict.level = Severity::Warning;
        node.add_problem(name, ProblemKind::NoAnswer, &format!("{name}/0 hangs"));
    }
    node.view.cluster_problems.push(Problem::of_node(
        &id("n3"),
        ProblemKind::LowDisk,
        "n3 is 94% full".to_owned(),
    ));
    assert_eq!(node.watch(40), [Firing]);
    assert_eq!(node.title(), "web and api are down: web/0 hangs; also: n3 is 94% full");
    let details = &node.last().incident.notification.details;
    assert!(
        details.starts_with("web and api have been down since") && !details.contains("hangs"),
        "{details}"
    );
    assert!(details.contains("quorate why web") && details.lines().count() == 2, "{details}");
    node.service("web").problems.clear();
    assert_eq!(node.watch(40), [Better]);
    assert!(node.title().ends_with("; api is still down"), "{}", node.title());
}

#[test]
fn wording_a_short_absence_leads_the_message_about_its_consequences() {
    let mut node = WatchingNode::new();
    node.add_problem("web", ProblemKind::Degraded, "web/1 starts on n2");
    node.set_state_of_n2(NodeState::Lost);
    node.watch(20);
    node.set_state_of_n2(NodeState::Alive);
    assert_eq!(node.watch(20), [Firing]);
    assert_eq!(node.title(), "n2 was away; web is degraded");
    node.service("web").problems.clear();
    assert_eq!(node.watch(200), [Resolved]);
}

#[test]
fn wording_a_short_absence_is_the_cause_of_an_outage_that_began_with_it() {
    let mut node = WatchingNode::new();
    node.watch(5);
    node.set_down("web", true);
    node.set_state_of_n2(NodeState::Lost);
    node.watch(15);
    node.set_state_of_n2(NodeState::Alive);
    assert_eq!(node.watch(25), [Firing]);
    assert_eq!(node.title(), "web is down: n2 was away");
}

#[test]
fn an_outage_does_not_reach_back_into_the_deploy_before_it() {
    let mut node = WatchingNode::new();
    for healthy in [0, 1] {
        node.service("web").replicas.healthy = healthy;
        node.watch(5);
    }
    let deployed_at = node.view.at;
    node.service("web").version.0 += 1;
    node.set_down("web", true);
    assert_eq!(node.watch(40), [Firing]);
    assert!(node.last().incident.began_at >= deployed_at);
}

#[test]
fn the_alert_of_a_service_that_was_told_as_down_is_critical() {
    let mut node = WatchingNode::new();
    node.service("web").traffic = Some(Arc::default());
    node.add_problem("web", ProblemKind::NoAnswer, "web/0 hangs");
    node.service("web").problems[0].quiet = true;
    assert_eq!(node.watch(40), [Firing]);
    node.view.cluster.incident = Some(Arc::new(node.last().incident.clone()));
    let alert = crate::find_alerts(&node.view).remove(0);
    assert_eq!((alert.level, alert.quiet), (Severity::Critical, false));
}
