//! Tests what the status lines advise, what they say on the narrowest screen, and that they always fit there.

mod scenes;

use std::sync::Arc;

use quorate_model::observation::ExitKind;
use quorate_model::text::is_unsafe_in_terminal;
use quorate_model::units::{Millis, WallMs};
use quorate_state::plan_report::{ChoiceAction, Question};
use quorate_state::{Act, DisplacedData, Hold};
use quorate_view::{
    ClusterView, DataFate, DataView, ExitView, FailoverTrigger, LostInstance, NodeLoss, NodeState, Outlook,
    PrimaryView, Problem, ProblemKind, Severity, VerdictWord,
};
use unicode_width::UnicodeWidthStr;

use self::scenes::{DB, FAULTS, LEDGER, build_cluster, node, service};
use crate::narrator::Narrator;
use crate::topics::hosts::HostTopic;
use crate::{
    ChoiceTable, NARROWEST_LINE, Remedy, RemedyInput, ShellVoice, Situation, TroubleCause, Voice,
    describe_tolerance,
};

/// Gives every remedy the same key.
struct OneKeyVoice(&'static str);

impl Voice for OneKeyVoice {
    fn find_input(&self, _: &Remedy) -> Option<RemedyInput> {
        Some(RemedyInput::Key(self.0.to_owned()))
    }

    fn format_clock(&self, at: WallMs) -> String {
        ShellVoice.format_clock(at)
    }
}

fn build_view(fault: fn(&mut ClusterView)) -> ClusterView {
    let mut view = build_cluster(0, 0);
    fault(&mut view);
    view
}

fn read_lines(view: &ClusterView, width: usize, age_ms: u64) -> [String; 4] {
    let lines = Situation::of(view).word_lines(view, None, age_ms, &OneKeyVoice("K"));
    [lines.word, lines.happened.fit(width), lines.cost.fit(width), lines.advice.fit(width)].map(str::to_owned)
}

fn read_narrow_lines(fault: fn(&mut ClusterView)) -> [String; 4] {
    read_lines(&build_view(fault), NARROWEST_LINE, 0)
}

#[test]
fn wording_of_a_split_and_of_a_lost_quorum() {
    assert_eq!(
        read_narrow_lines(scenes::split_as_majority),
        [
            "SPLIT-BRAIN",
            "You are on the majority side. n4 and n5 are cut off (0:23).",
            "In 9:52, n5 is powered off and db loses up to 10 min of writes.",
            "Repair the network to lose nothing, or press K to fence n5 now.",
        ]
    );
    assert_eq!(
        read_narrow_lines(scenes::split_as_minority),
        [
            "SPLIT-BRAIN",
            "You are on the minority side (n4 and n5), cut off for 0:23.",
            "THIS HOST (n5) will probably be powered off in 9:52, and n4 too.",
            "Repair the network, or press K to act from the majority.",
        ]
    );
    assert_eq!(read_narrow_lines(scenes::lose_quorum)[0], "NO QUORUM");
    let [word, _, _, advice] = read_narrow_lines(scenes::lose_leader);
    assert_eq!([word, advice], ["ELECTING", "Wait: an election usually takes a few seconds."]);
}

#[test]
fn a_silence_that_is_said_of_several_nodes_is_true_of_all() {
    let mut view = build_view(scenes::split_as_majority);
    let later = scenes::edit_node(&mut view, 3);
    later.state = NodeState::Suspect;
    later.heard_ms = Some(6_000);
    let [_, with_quorum, ..] = read_lines(&view, 200, 0);
    assert!(with_quorum.contains("n3") && with_quorum.contains("for 0:06"), "{with_quorum}");

    scenes::lose_quorum(&mut view);
    view.links.sides[0].nodes.pop();
    view.links.sides[0].voters = 2;
    let [_, without, ..] = read_lines(&view, 200, 0);
    assert!(without.starts_with("n3, n4 and n5 have been silent for 0:06."), "{without}");
}

#[test]
fn wording_of_a_lost_node_with_and_without_the_only_data() {
    assert_eq!(
        read_narrow_lines(scenes::lose_stateless_node),
        [
            "NODE LOST",
            "n5 has been silent for 0:37. It may be down, frozen or cut off.",
            "hello restarts on n3 in 0:04. Waiting loses no writes.",
            "Bring n5 back. No service needs a fence. Press K to see why.",
        ]
    );
    let view = build_view(scenes::lose_only_data);
    let [_, _, cost, advice] = read_lines(&view, NARROWEST_LINE, 1_000);
    assert_eq!(cost, "ledger is down: its only data are on n5. hello is back in 0:03.");
    assert_eq!(advice, "Bring n5 back, or press K to start ledger empty.");
    assert!(read_lines(&view, 100, 0)[3].ends_with("Runbook: Call the payments team."));
}

#[test]
fn wording_of_a_lost_node_names_the_writes_that_a_failover_left_behind() {
    let mut view = build_view(scenes::lose_stateless_node);
    scenes::leave_writes(&mut view);
    assert_eq!(
        read_lines(&view, 200, 0)[2],
        "hello restarts on n3 in 0:04. ledger left up to 84 s of writes on n5."
    );
}

#[test]
fn wording_an_accepted_loss_is_named_only_during_the_silence_that_caused_it() {
    let mut view = build_view(scenes::lose_stateless_node);
    scenes::leave_writes(&mut view);
    scenes::edit_service(&mut view, LEDGER).verdict.level = Severity::Ok;
    Arc::make_mut(view.data.get_mut("ledger/0").unwrap()).displaced[0].accepted = true;
    assert!(read_lines(&view, 200, 0)[2].contains("ledger left up to 84 s of writes on n5."));
    view.at = view.at + Millis(86_400_000);
    assert!(!read_lines(&view, 200, 0)[2].contains("ledger"));
}

#[test]
fn wording_every_instance_that_has_left_its_data_on_a_lost_node_is_named() {
    let mut view = build_view(scenes::lose_node);
    scenes::leave_writes(&mut view);
    scenes::edit_service(&mut view, LEDGER).verdict.word = VerdictWord::Displaced;
    let mut other = DataView::clone(&view.data["ledger/0"]);
    other.instance = "db/0".to_owned();
    other.service = "db".parse().unwrap();
    other.displaced[0].accepted = true;
    view.data.insert(other.instance.clone(), Arc::new(other));
    let cost = &read_lines(&view, 200, 0)[2];
    assert!(cost.contains("ledger and db continued without their newest data, which are on n5."), "{cost}");
}

#[test]
fn wording_a_change_of_the_replicas_promises_no_new_primary() {
    let read_news = |resizing: bool| {
        let mut view = build_view(|_| {});
        let mut lost = view.clone();
        scenes::lose_primary(&mut lost);
        let primary = scenes::edit_service(&mut lost, DB).primary.clone();
        scenes::edit_service(&mut view, DB).primary =
            primary.map(|primary| PrimaryView { switching: true, resizing, ..primary });
        read_lines(&view, 200, 0)[..2].join(" ")
    };
    assert!(read_news(false).contains("db is getting a new primary"), "{}", read_news(false));
    assert!(
        read_news(true).contains("db is putting a change of its replicas into effect"),
        "{}",
        read_news(true)
    );
}

#[test]
fn wording_a_copy_that_a_recovery_found_on_a_lost_node_is_not_called_the_newest() {
    let read_cost = |mut view: ClusterView| {
        scenes::leave_writes(&mut view);
        scenes::edit_service(&mut view, LEDGER).verdict.word = VerdictWord::Displaced;
        let left = &mut Arc::make_mut(view.data.get_mut("ledger/0").unwrap()).displaced[0];
        left.chosen_by = Some(DisplacedData::BY_RECOVERY.to_owned());
        left.lost_ms = None;
        read_lines(&view, 200, 0)[2].clone()
    };
    let cost = read_cost(build_view(scenes::lose_node));
    assert!(cost.contains("ledger may have continued without its data on n5."), "{cost}");
    let cost = read_cost(build_view(scenes::lose_stateless_node));
    assert!(cost.contains("ledger may have left writes on n5."), "{cost}");
}

#[test]
fn wording_an_outage_comes_before_a_missing_replica() {
    let mut view = build_view(scenes::lose_replica);
    let cost = |view: &ClusterView, width: usize| read_lines(view, width, 0)[2].clone();
    let replica = "hello/0 stays down: no other node fits it.";
    assert_eq!(cost(&view, 200), format!("{replica} Waiting loses no writes."));
    scenes::fail_attach(&mut view);
    scenes::leave_writes(&mut view);
    let rest = format!("db is probably unreachable. ledger left up to 84 s of writes on n5. {replica}");
    assert_eq!(cost(&view, 200), rest);
    assert_eq!(cost(&view, NARROWEST_LINE), "db is probably unreachable. Writes were left behind.");
    scenes::edit_service(&mut view, LEDGER).replicas.healthy = 0;
    assert_eq!(cost(&view, 200), format!("ledger is not serving. {rest}"));
}

#[test]
fn an_election_asks_only_for_the_nodes_that_it_needs() {
    let mut view = build_view(scenes::lose_two_members);
    let advice = |view: &ClusterView| read_lines(view, NARROWEST_LINE, 0)[3].clone();
    assert!(advice(&view).starts_with("Bring n4 or n5 back."), "{}", advice(&view));
    Arc::make_mut(&mut view.decisions[0]).choices.clear();
    assert!(advice(&view).starts_with("Bring n4 and n5 back."), "{}", advice(&view));
}

#[test]
fn wording_an_election_among_removed_nodes_is_not_waited_for() {
    let mut view = build_view(scenes::lose_two_members);
    view.decisions.clear();
    for name in [node(&view, 4), node(&view, 5)] {
        view.nodes.remove(&name);
    }
    let [_, happened, _, advice] = read_lines(&view, 200, 0);
    assert!(happened.contains("n4 and n5 are gone"), "{happened}");
    assert!(advice.starts_with("Press K to choose other data for db"), "{advice}");
}

#[test]
fn only_the_remedies_that_help_are_named() {
    let calm = build_cluster(0, 0);
    let remedies = |fault: fn(&mut ClusterView)| Situation::of(&build_view(fault)).remedies().to_vec();
    assert!(Situation::of(&calm).remedies().is_empty());
    assert_eq!(remedies(scenes::split_as_majority), [Remedy::Fence(node(&calm, 5))]);
    assert_eq!(remedies(scenes::split_as_minority), [Remedy::Attach(node(&calm, 1))]);
    assert_eq!(remedies(scenes::lose_only_data), [Remedy::ChooseData("ledger/0".to_owned())]);
    assert!(!remedies(scenes::lose_stateless_node).contains(&Remedy::Fence(node(&calm, 5))));
    assert_eq!(
        remedies(scenes::block_drain),
        [Remedy::Uncordon(node(&calm, 5)), Remedy::StopService(service(&calm, 0))]
    );
    assert_eq!(remedies(scenes::fail_rollout)[0], Remedy::RollBack(service(&calm, 1)));
    assert_eq!(remedies(scenes::lose_primary), [Remedy::ForcePrimary(service(&calm, 0))]);
}

#[test]
fn the_table_is_that_of_the_advice_and_never_advises_to_leave_something_down_or_stuck() {
    let list_marked = |situation: &Situation| {
        let table = ChoiceTable::of(situation.leading_decision().unwrap(), 0, &ShellVoice);
        table.rows.into_iter().filter(|row| row.is_advised).map(|row| row.choice).collect::<Vec<_>>()
    };
    let mut view = build_view(scenes::lose_only_data);
    let situation = Situation::of(&view);
    assert!(matches!(situation.leading_decision().unwrap().question, Question::MissingData { .. }));
    assert_eq!(list_marked(&situation), [ChoiceAction::BringBack { node: node(&view, 5) }]);
    assert_eq!(situation.more_decisions(), 1);
    let same_instance = view.decisions[1].choices.clone();
    Arc::make_mut(&mut view.decisions[0]).choices = same_instance;
    assert_eq!(Situation::of(&view).more_decisions(), 0);

    let mut view = build_view(scenes::block_drain);
    Arc::make_mut(&mut view.decisions[0]).advised = ChoiceAction::Wait;
    assert!(list_marked(&Situation::of(&view)).is_empty());
    let harmless = Situation::of(&build_view(scenes::lose_stateless_node));
    assert_eq!(list_marked(&harmless), [ChoiceAction::Wait]);
}

#[test]
fn wording_the_worst_topic_leads_and_the_others_are_counted() {
    let mut view = build_view(scenes::fill_disk);
    assert_eq!(read_lines(&view, NARROWEST_LINE, 0)[0], "DISK LOW");
    scenes::stop_engine(&mut view);
    let [word, happened, cost, _] = read_lines(&view, NARROWEST_LINE, 0);
    assert_eq!([word, happened], ["ENGINE DOWN", "Docker is unusable on n5. 1 more alert: press K"]);
    assert!(cost.starts_with("ledger is down."), "{cost}");
}

#[test]
fn a_second_copy_of_an_exclusive_unit_comes_before_an_outage() {
    let mut view = build_view(scenes::stop_engine);
    let row = scenes::edit_service(&mut view, scenes::HELLO);
    let cause = "hello.service runs on n1";
    let problem = Problem::of_service(&row.name, ProblemKind::StrayUnit, cause.to_owned());
    row.problems.push(problem.with_level(Severity::Critical));
    row.verdict.level = Severity::Critical;
    cause.clone_into(&mut row.verdict.sentence);
    let [_, happened, ..] = read_lines(&view, NARROWEST_LINE, 0);
    assert!(happened.contains(cause), "{happened}");
}

#[test]
fn a_rollback_that_has_succeeded_is_a_notice_for_a_minute() {
    let mut view = build_view(scenes::roll_back);
    let level = |view: &ClusterView| Situation::of(view).word_lines(view, None, 0, &ShellVoice).level;
    assert_eq!(level(&view), Severity::Notice);
    view.at = view.at + Millis(60_000);
    assert_eq!(level(&view), Severity::Ok);
}

#[test]
fn services_that_are_down_for_one_cause_are_one_trouble() {
    let mut view = build_cluster(0, 27);
    scenes::silence_guard(&mut view);
    scenes::edit_service(&mut view, LEDGER).priority = quorate_model::spec::Priority::Critical;
    let situation = Situation::of(&view);
    let [trouble] = situation.troubles() else { panic!("{:?}", situation.troubles()) };
    assert_eq!((&trouble.cause, trouble.down), (&TroubleCause::SilentGuard(node(&view, 5)), 30));
    assert_eq!(trouble.services[0], service(&view, LEDGER));
}

#[test]
fn wording_only_waiting_counts_down_and_the_loss_of_a_fence_grows() {
    let view = build_view(scenes::split_as_majority);
    let table = ChoiceTable::of(&view.decisions[0], 2_000, &ShellVoice);
    let rows: Vec<_> = table.rows.iter().map(|row| (&*row.comeback, &*row.loss, row.is_advised)).collect();
    assert_eq!(
        rows,
        [
            ("at once, on n5", "none", false),
            ("in about 5 s, on n3", "up to 11 s", true),
            ("in 9:55, on n3", "up to 10 min", false)
        ]
    );
}

#[test]
fn wording_lines_and_table_give_the_expected_loss_and_an_explanation_adds_the_worst_case() {
    let mut view = build_view(scenes::split_as_majority);
    Arc::make_mut(&mut view.decisions[0]).choices[1].outcomes[0].expected_loss_ms = Some(Millis(4_000));
    let advice = &read_lines(&view, 200, 2_000)[3];
    assert!(advice.contains("loses about 6 s of writes"), "{advice}");
    let table = ChoiceTable::of(&view.decisions[0], 2_000, &ShellVoice);
    assert_eq!(table.rows[1].loss, "about 6 s");
    assert_eq!(table.with_worst_cases(&view.decisions[0], 2_000).rows[1].loss, "about 6 s, at most 11 s");
}

#[test]
fn wording_any_node_may_die_only_if_every_forecast_is_current_and_harmless() {
    let view = build_cluster(0, 0);
    let forecast = |data: DataFate| {
        let instance = LostInstance {
            slot: "files/0".to_owned(),
            to: (data != DataFate::Waits).then(|| node(&view, 1)),
            obstacle: String::new(),
            after: FailoverTrigger::Fencing,
            back_in_ms: None,
            leaves_data: true,
            is_untried: false,
            data: Some(data),
            member: None,
        };
        Arc::new(NodeLoss { instances: vec![instance], ..NodeLoss::default() })
    };
    let judge = |outlook: &Outlook| describe_tolerance(outlook, &view).unwrap().richest().to_owned();
    let mut outlook = Outlook::default();
    for (number, ms) in [(2, 3_100), (3, 1_000)] {
        outlook.losses.insert(node(&view, number), forecast(DataFate::Standby { loss_ms: Some(Millis(ms)) }));
    }
    assert_eq!(judge(&outlook), "Any one node may die. About 4 s of writes to files would be lost.");
    outlook.outdated_losses.push(node(&view, 4));
    assert!(judge(&outlook).starts_with("Checking"));
    outlook.losses.insert(node(&view, 5), forecast(DataFate::Waits));
    assert_eq!(judge(&outlook), "Do not lose n5: files/0 would wait for its data.");
    let mut of_stack = outlook.clone();
    let mut loss = forecast(DataFate::Waits);
    Arc::make_mut(&mut loss).instances[0].slot = "album.stack/0".to_owned();
    of_stack.losses.insert(node(&view, 5), loss);
    assert_eq!(judge(&of_stack), "Do not lose n5: album would wait for its data.");
    outlook.losses.insert(node(&view, 3), forecast(DataFate::Waits));
    assert_eq!(
        judge(&outlook),
        "Do not lose n3 or n5. Without any one of them, files/0 would wait for its data."
    );
    outlook.losses.insert(node(&view, 3), Arc::new(NodeLoss { costs_quorum: true, ..NodeLoss::default() }));
    assert_eq!(
        judge(&outlook),
        "Do not lose n3 or n5. Without n3, the quorum would be lost. Without n5, files/0 would wait for its data."
    );
}

#[test]
fn wording_only_a_node_that_a_recovery_left_behind_is_told_to_rejoin() {
    let view = build_view(scenes::restore_snapshot);
    let [word, _, _, advice] = read_lines(&view, NARROWEST_LINE, 0);
    assert_eq!([word, advice], ["RECOVERING", "Run `sudo quorate join --rejoin` on n5."]);
    assert!(read_lines(&view, 400, 0)[3].contains("or was reinstalled"));
    let table = ChoiceTable::of(&view.decisions[0], 0, &ShellVoice).reword_return(&view);
    let actions: Vec<&str> = table.rows.iter().map(|row| row.action.as_str()).collect();
    assert_eq!(actions, ["bring n4 back", "rejoin n5"]);
    assert_eq!(table.rows[1].comeback, "once n4 and n5 are back");
}

#[test]
fn wording_the_return_of_one_member_after_a_recovery_names_the_others_too() {
    let view = build_view(scenes::lose_two_members);
    let mut table = ChoiceTable::of(&view.decisions[0], 0, &ShellVoice);
    // The decision about one lost node offers only the return of that node.
    table.rows.truncate(1);
    let mut recovery = build_view(scenes::restore_snapshot).cluster.recovery.unwrap();
    recovery.open = false;
    recovery.awaiting_rejoin = vec![node(&view, 4), node(&view, 5)];
    assert_eq!(table.clone().reword_for_recovery(Some(&recovery)).rows[0].comeback, "once n4 is back");
    recovery.awaited_members.insert("db".parse().unwrap(), recovery.awaiting_rejoin.clone());
    assert_eq!(table.reword_for_recovery(Some(&recovery)).rows[0].comeback, "once n4 and n5 are back");
}

#[test]
fn no_situation_advises_starting_a_node_that_a_recovery_left_behind() {
    let mut recovery = build_view(scenes::restore_snapshot).cluster.recovery.unwrap();
    recovery.open = false;
    recovery.left_behind.clear();
    let mut rejoins = 0;
    for fault in FAULTS {
        let mut view = build_view(*fault);
        // A recovery ends every shutdown.
        let silent =
            view.nodes.values().filter(|node| node.state != NodeState::Alive && node.shutdown.is_none());
        recovery.awaiting_rejoin = silent.map(|node| node.name.clone()).collect();
        view.cluster.recovery = Some(recovery.clone());
        for act in Situation::of(&view).acts() {
            assert!(!matches!(act, Act::BringBack(node) if view.awaits_rejoin(node)), "{act}");
            rejoins += usize::from(matches!(act, Act::Rejoin(_)));
        }
    }
    assert!(rejoins >= 4, "{rejoins}");
}

#[test]
fn a_node_that_the_cluster_would_refuse_is_not_to_be_started() {
    for obstacle in [scenes::clone_host, scenes::begin_fence] {
        let mut view = build_view(scenes::lose_only_data);
        let start = Act::BringBack(node(&view, 5));
        assert!(Situation::of(&view).acts().contains(&start));
        obstacle(&mut view);
        assert!(!Situation::of(&view).acts().contains(&start));

        let mut view = build_view(scenes::lose_quorum);
        obstacle(&mut view);
        assert!(Situation::of(&view).acts().contains(&start), "its vote is needed");
    }
}

#[test]
fn the_lines_always_fit_are_safe_to_print_and_are_never_calm_without_a_quorum() {
    let clusters = [build_cluster(0, 4), build_cluster(63, 0)];
    let voices: [&dyn Voice; 3] =
        [&OneKeyVoice("F"), &OneKeyVoice("ctrl-alt-shift-pagedown ctrl-alt-shift-backspace"), &ShellVoice];
    let mut seed = 0x9e37_79b9_7f4a_7c15_u64;
    let mut draw = |bound: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (seed >> 33) as usize % bound
    };
    let mut followed = Situation::default();
    for round in 0..1_500 {
        let mut view = clusters[draw(2)].clone();
        for _ in 0..draw(4) {
            FAULTS[draw(FAULTS.len())](&mut view);
        }
        let age_ms = [0, 5_000, 400_000_000][draw(3)];
        let voice = voices[draw(3)];
        let lines = Situation::of(&view).word_lines(&view, None, age_ms, voice);
        followed = followed.find_next(&view);
        assert_eq!(followed.word_lines(&view, None, age_ms, voice), lines, "{round}");
        assert!(
            lines.word.width() <= 11 && !lines.happened.is_empty() && !lines.cost.is_empty(),
            "{round}: {lines:?}"
        );
        assert!(view.standing.quorum || lines.level >= Severity::Warning, "{round}: {lines:?}");
        for text in [&lines.happened, &lines.cost, &lines.advice] {
            assert!(text.fit(NARROWEST_LINE).width() <= NARROWEST_LINE, "{round}: {text:?}");
            for form in text.forms() {
                let is_cut = form.ends_with('\u{2026}') || form.ends_with("..");
                assert!(!is_cut && !form.contains(is_unsafe_in_terminal), "{round}: {form:?}");
            }
        }
    }
}

#[test]
fn wording_an_instance_that_lost_its_lease_is_not_said_to_have_exited() {
    let view = build_cluster(0, 0);
    let mut instance = (**view.instances.values().next().unwrap()).clone();
    instance.state = quorate_view::InstanceState::Failed;
    instance.exit = Some(ExitView { kind: ExitKind::LeaseExpired, code: Some(0), signal: None, oom: false });
    instance.output = vec!["unrelated".to_owned()];
    let failure = crate::topics::services::word_failure(&instance);
    assert!(failure.richest().contains("the lease ran out") && !failure.richest().contains("unrelated"));
}

#[test]
fn wording_of_an_alarm_or_a_failing_backup_does_not_say_that_services_run() {
    let view = build_view(scenes::silence_guard);
    let narrator =
        Narrator { view: &view, outlook: None, age_ms: 0, voice: &ShellVoice, level: Severity::Critical };
    for (kind, cost) in [
        (ProblemKind::Alarm, "This is probably a bug. The alarm itself stops no service."),
        (ProblemKind::Backup, "A restore may lack recent changes."),
        (ProblemKind::Diverged, "That node no longer acts as leader. This stops no service."),
    ] {
        let problem = Problem::of_node(&node(&view, 2), kind, "it failed".to_owned());
        let lines = HostTopic::Plain(Box::new(problem)).word(&narrator).unwrap();
        assert_eq!(lines.cost.fit(200), cost);
    }
}

#[test]
fn wording_a_paused_machine_has_its_cause_and_its_remedy() {
    let mut view = build_cluster(0, 0);
    let key = view.instances.keys().next().unwrap().clone();
    let instance = Arc::make_mut(view.instances.get_mut(&key).unwrap());
    instance.health = quorate_view::Health::Unhealthy;
    instance.pause_reason = Some("the host's disk is full; free space there to let it continue".to_owned());
    let row = Arc::make_mut(view.services.get_mut(&instance.service).unwrap());
    row.replicas.healthy = 0;
    row.verdict.level = Severity::Critical;
    row.verdict.word = VerdictWord::Down;
    let [_, happened, _, advice] = read_lines(&view, NARROWEST_LINE, 0);
    assert_eq!(happened, "db/0 is paused on n5.");
    assert_eq!(advice, "The host's disk is full; free space there to let it continue.");
}

#[test]
fn wording_a_held_release_is_one_topic_that_advises_the_rollback_of_its_project() {
    let view = build_view(scenes::hold_release);
    let [_, happened, _, advice] = read_lines(&view, NARROWEST_LINE, 0);
    assert!(happened.starts_with("Release 2 of shop has failed and is held"), "{happened}");
    assert!(!happened.contains("more"), "{happened}");
    assert!(advice.starts_with("Press K to roll it back"), "{advice}");
    let in_shell = Situation::of(&view).word_lines(&view, None, 0, &ShellVoice);
    let advice = in_shell.advice.fit(NARROWEST_LINE);
    assert!(advice.starts_with("Run `quorate rollback shop`"), "{advice}");
    assert_eq!(Situation::of(&view).acts(), [Act::RollBack("shop".parse().unwrap(), None)]);
}

#[test]
fn a_held_service_without_a_primary_is_told_to_end_the_hold() {
    for mut view in [build_view(scenes::lose_primary), build_view(scenes::lose_two_members)] {
        let table = ChoiceTable::of(&view.decisions[0], 0, &ShellVoice);
        assert_eq!(table.describe_hold(&view), None);
        let hold = Hold { until: view.at, by: "ann".to_owned(), reason: String::new() };
        scenes::edit_service(&mut view, 0).relations.hold = Some(hold);
        let [_, happened, _, advice] = read_lines(&view, 200, 0);
        assert!(happened.contains("is held"), "{happened}");
        assert!(advice.starts_with("Run `quorate unhold db`"), "{advice}");
        assert!(table.describe_hold(&view).unwrap().ends_with("quorate unhold db"));
    }
}

#[test]
fn leave_is_advised_for_a_dead_node_once_it_has_no_vote() {
    for (attested, voter, is_advised) in [(true, false, true), (true, true, false), (false, false, false)] {
        let mut view = build_view(scenes::lose_node);
        let row = scenes::edit_node(&mut view, 5);
        row.state = NodeState::Fenced;
        row.fencing.attested = attested;
        row.voter = voter;
        let [.., advice] = read_lines(&view, 200, 0);
        assert_eq!(advice.contains("quorate leave n5"), is_advised, "{advice}");
    }
}
