//! Shows what each rule of the safety model prevents: a world that passes with the rule breaks when the rule is
//! switched off. Most cases are found in random worlds, and rare ones are scripted. Two rules are backed up by other
//! rules, and are tested together with those.

use std::sync::Arc;

use quorate_model::patience::IsolationDefault;
use quorate_model::settings::{SettingChange, TimingProfile};
use quorate_model::spec::{MaxLoss, SpecDefaults, parse_service};
use quorate_state::command::Command;

use crate::faults::{FenceDeviceFault, SimFault};
use crate::planted_bugs::SafetyRule;
use crate::script::{ClusterShape, Script};
use crate::tests::without_disasters;
use crate::{Invariant, PlantedBugs, SimOptions, Violation, run};

/// The invariants that detect a double run, or a state that becomes one if another node is fast enough.
const DOUBLE_RUN_KIN: [Invariant; 5] = [
    Invariant::NoExclusiveSlotRunsTwice,
    Invariant::NoClaimEndsWhileItsInstanceRuns,
    Invariant::NothingStartsWithoutALiveLease,
    Invariant::NothingStartsUnderATokenThatIsNotCurrent,
    Invariant::WhatLostItsLeaseIsDeadByItsDeadline,
];

/// Checks that without these rules, a random or scripted world breaks one of `invariants` within `seeds` seeds.
#[track_caller]
pub(super) fn assert_breaks(
    rules: &[SafetyRule],
    script: Option<Script>,
    seeds: u64,
    invariants: &[Invariant],
) {
    let options =
        SimOptions { script: script.map(Arc::new), ..without_disasters(PlantedBugs::without_rules(rules)) };
    let expected = |found: &Violation| invariants.contains(&found.invariant);
    let found = (0..seeds).find_map(|seed| run(seed, &options).violations.into_iter().find(expected));
    let Some(found) = found else { panic!("{seeds} worlds without {rules:?} do not break so") };
    println!("without {rules:?}: seed {}: {}: {}", found.seed, found.invariant, found.detail);
}

/// Checks the same as [`assert_breaks`], but accepts only a double run.
#[track_caller]
fn assert_double_run(rules: &[SafetyRule], script: Option<Script>, seeds: u64) {
    let broken = PlantedBugs::without_rules(rules).judged_only_by(Invariant::NoExclusiveSlotRunsTwice);
    let options = SimOptions { script: script.map(Arc::new), ..without_disasters(broken) };
    let doubled = |found: &Violation| found.invariant == Invariant::NoExclusiveSlotRunsTwice;
    let found = (0..seeds).find_map(|seed| run(seed, &options).violations.into_iter().find(doubled));
    let Some(found) = found else { panic!("nothing runs twice in {seeds} worlds without {rules:?}") };
    println!("without {rules:?}: seed {}: {}", found.seed, found.detail);
}

/// Checks that the scripted world breaks no invariant with all rules in place.
#[track_caller]
pub(super) fn assert_whole(script: Script, seeds: u64) {
    assert_whole_without(&[], script, seeds);
}

/// Checks that the scripted world breaks no invariant even without these rules, because other rules protect it.
#[track_caller]
pub(super) fn assert_whole_without(rules: &[SafetyRule], script: Script, seeds: u64) {
    let broken = PlantedBugs::without_rules(rules);
    let options =
        SimOptions { script: Some(Arc::new(script)), planted_bugs: broken, ..SimOptions::default() };
    for seed in 0..seeds {
        assert_eq!(run(seed, &options).violations, [], "seed {seed}");
    }
}

#[test]
fn an_expired_lease_that_returns_without_a_committed_rejoin_is_found() {
    assert_breaks(&[SafetyRule::RejoinAfterExpiry], None, 30, &DOUBLE_RUN_KIN);
}

#[test]
fn a_start_by_a_token_or_an_epoch_that_is_not_current_is_found() {
    assert_double_run(&[SafetyRule::CurrentToken], None, 700);
}

/// Cuts off and fences the node of a critical instance. The node is a container, so its guard's records survive the
/// fencing. Afterwards the node is still cut off, and its snapshot says that it owns the instance.
fn fenced_container() -> Script {
    let shape = ClusterShape {
        fencing: Some(FenceDeviceFault::None),
        containers: vec![0, 1, 2],
        ..ClusterShape::default()
    };
    let mut script =
        Script::new(shape, &["vital"]).with_fault(3_000, SimFault::Isolate { host: 0, ms: 16_000 });
    for at in 0..70 {
        script = script.with_request(1_000 + at * 25, put_command(at));
    }
    script
}

#[test]
fn a_restart_by_a_node_that_never_had_a_lease_is_found() {
    assert_double_run(&[SafetyRule::RestartAfterOwnLease], Some(fenced_container()), 200);
    assert_whole(fenced_container(), 10);
}

#[test]
fn heartbeats_answered_without_a_quorum_round_are_found() {
    assert_double_run(&[SafetyRule::QuorumBeforeAnswer], None, 700);
}

#[test]
fn deadlines_with_one_holder_only_are_found() {
    assert_double_run(&[SafetyRule::GuardTwin], None, 700);
}

#[test]
fn evidence_by_the_newer_and_laxer_terms_is_found() {
    assert_double_run(&[SafetyRule::StricterTerms], Some(shorter_leases()), 100);
}

/// Cuts off each node in turn while a change of the lease terms reaches it late. The node's State has the new terms,
/// but its guard still holds a lease under the old terms.
fn leases_changed_behind_a_slow_link(from: &str, to: &str) -> Script {
    let timeout = |value: &str| {
        let name = "heartbeat.timeout".to_owned();
        let value = value.to_owned();
        Command::ChangeSettings(vec![SettingChange { name, value }])
    };
    let mut script = Script::new(ClusterShape::default(), &["db", "batch", "cache", "ledger"]);
    for host in 0..3 {
        let at = 3_000 + host as u64 * 7_000;
        script = script.with_request(at, timeout(from)).with_request(at + 2_000, timeout(to));
        for other in (0..3).filter(|other| *other != host) {
            let slow = SimFault::Slow { from: other, to: host, most_ms: 900, ms: 500 };
            script = script.with_fault(at + 1_990, slow);
        }
        script = script.with_fault(at + 2_200, SimFault::Isolate { host, ms: 4_500 });
    }
    script
}

fn shorter_leases() -> Script {
    leases_changed_behind_a_slow_link("5s", "750ms")
}

fn longer_leases() -> Script {
    leases_changed_behind_a_slow_link("750ms", "5s")
}

#[test]
fn terms_that_count_before_the_guard_holds_them_are_found() {
    assert_double_run(&[SafetyRule::TermsHeldByGuard], Some(shorter_leases()), 100);
    assert_whole(shorter_leases(), 10);
}

#[test]
fn terms_that_take_force_without_a_renewal_are_found() {
    assert_breaks(&[SafetyRule::TermsByRenewal], Some(longer_leases()), 50, &DOUBLE_RUN_KIN);
    assert_whole(longer_leases(), 10);
}

/// Makes an engine hang while it starts a new instance, until long after the node's lease has expired.
fn start_that_comes_late() -> Script {
    let mut script = Script::new(ClusterShape::default(), &["db"]);
    for host in 0..3 {
        let at = 3_000 + host as u64 * 7_000;
        let text = format!(
            "name: pump{host}
executor: process
priority: low
replicas: 2
exclusive: true
spec: {{command: [run]}}
"
        );
        let spec = Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap());
        script = script
            .with_fault(at, SimFault::EngineHangs { host, ms: 4_000 })
            .with_request(at, Command::Deploy { spec })
            .with_fault(at + 300, SimFault::Isolate { host, ms: 5_000 });
    }
    script
}

#[test]
fn a_start_that_passes_the_guard_by_is_found() {
    assert_double_run(&[SafetyRule::StartGate], Some(start_that_comes_late()), 50);
    assert_whole(start_that_comes_late(), 10);
}

/// Cuts off the leader just as the other nodes restart, so that the next leader has never heard the old one. One node
/// has been lost for a long time by then.
fn new_leader_that_never_heard_the_old_one() -> Script {
    let shape = ClusterShape { hosts: 5, max_loss: MaxLoss::All, ..ClusterShape::default() };
    let script = Script::new(shape, &["db", "cache", "ledger", "batch"])
        .with_fault(2_000, SimFault::Crash { host: 4, ms: 12_000 })
        .with_fault(8_000, SimFault::IsolateLeader { ms: 5_000 });
    (1..4).fold(script, |script, host| script.with_fault(8_001, SimFault::Restart { host }))
}

#[test]
fn waits_counted_from_the_stored_lost_entry_are_found() {
    assert_double_run(
        &[SafetyRule::CountFromOwnElection],
        Some(new_leader_that_never_heard_the_old_one()),
        30,
    );
    assert_whole(new_leader_that_never_heard_the_old_one(), 3);
}

fn put_command(at: u64) -> Command {
    let value = vec![u8::try_from(at % 200).unwrap_or(0)];
    Command::KvPut { key: vec![b'a'], value, ttl: None, if_revision: None }
}

/// Lets two voters commit entries while the third is cut off. Then one of the two loses its disk, so only the other
/// still has the entries.
fn voter_wiped_behind_a_cut() -> Script {
    let mut script = Script::new(ClusterShape::default(), &["db", "batch"])
        .with_fault(3_000, SimFault::Isolate { host: 2, ms: 3_000 });
    for at in 35..58 {
        script = script.with_request(at * 100, put_command(at));
    }
    script
        .with_fault(6_000, SimFault::Isolate { host: 0, ms: 6_000 })
        .with_fault(6_000, SimFault::Wipe { host: 1, ms: 300 })
}

#[test]
fn a_wiped_disk_that_comes_back_as_the_same_voter_is_found() {
    // Two different logs are both committed, so every claim in them exists twice.
    let kin = [Invariant::EqualRevisionMeansEqualStateHash, Invariant::AcknowledgedCommandsAreNeverLost];
    assert_breaks(&[SafetyRule::WipedIsNewVoter], Some(voter_wiped_behind_a_cut()), 20, &kin);
    assert_whole(voter_wiped_behind_a_cut(), 3);
}

/// Reboots a node and lets it rejoin, while the log entries about its old claims reach it late. The node's State is
/// then older than the answer to its heartbeat, and still has the claims of the previous boot.
fn reboot_behind_a_slow_link() -> Script {
    let mut script = Script::new(ClusterShape::default(), &["db", "batch", "cache", "ledger"]);
    for round in 0..4 {
        let at = 3_000 + round * 5_000;
        for host in 0..3 {
            let from = (host + 1) % 3;
            script = script.with_fault(at, SimFault::Slow { from, to: host, most_ms: 700, ms: 4_000 });
            script = script
                .with_fault(at, SimFault::Slow { from: (from + 1) % 3, to: host, most_ms: 700, ms: 4_000 });
        }
        script = script.with_fault(
            at + 100,
            SimFault::Reboot { host: usize::try_from(round).unwrap_or(0) % 3, ms: 300 },
        );
    }
    script
}

#[test]
fn a_claim_without_a_boot_and_a_start_before_the_revision_of_the_answer_are_found_together() {
    let rules = [SafetyRule::ClaimNamesBoot, SafetyRule::AppliedRevision];
    assert_breaks(&rules, Some(reboot_behind_a_slow_link()), 200, &DOUBLE_RUN_KIN);
    assert_whole(reboot_behind_a_slow_link(), 3);
}

/// Kills the twin and delays the report of its death. Then freezes the guard and cuts the node off.
fn promise_broken_on_a_slow_link() -> Script {
    let mut script = Script::new(ClusterShape::default(), &["db", "batch", "cache", "ledger"]);
    for host in 0..3 {
        let at = 4_000 + host as u64 * 6_000;
        for to in (0..3).filter(|to| *to != host) {
            script = script.with_fault(at - 10, SimFault::Slow { from: host, to, most_ms: 900, ms: 600 });
        }
        script = script
            .with_fault(at, SimFault::KillTwin { host, ms: 5_500 })
            .with_fault(at + 500, SimFault::FreezeBoth { host, ms: 5_000 })
            .with_fault(at + 500, SimFault::Isolate { host, ms: 5_000 });
    }
    script
}

#[test]
fn a_promise_that_is_not_taken_back_in_state_first_is_found() {
    assert_double_run(&[SafetyRule::PromiseInState], Some(promise_broken_on_a_slow_link()), 200);
    assert_whole(promise_broken_on_a_slow_link(), 3);
}

/// Lets the majority make grants that the minority never receives. Then the majority's node processes die while their
/// critical instances keep running. The minority continues without those nodes and grants the same slots again.
fn critical_granted_in_what_is_gone() -> Script {
    let text = "name: pump\nexecutor: process\npriority: critical\nexclusive: true\nspec: {command: [run]}\n";
    let spec = Arc::new(parse_service(text, &SpecDefaults::default()).unwrap());
    Script::new(ClusterShape { hosts: 5, ..ClusterShape::default() }, &["db"])
        .with_fault(3_000, SimFault::ForcedQuorum { first: 0, ms: 6_000, crash: true })
        .with_request(3_200, Command::Deploy { spec: spec.clone() })
        .with_request(6_500, Command::Deploy { spec })
}

#[test]
fn an_exclusive_grant_before_every_inventory_is_in_is_found() {
    assert_double_run(&[SafetyRule::InventoriesFirst], Some(critical_granted_in_what_is_gone()), 50);
    assert_whole(critical_granted_in_what_is_gone(), 10);
}

/// Lets the majority change a setting, and the minority continue without knowing that. The minority stops hearing
/// the other nodes just after they have rejoined, before their guards hold a lease from the minority.
fn change_in_what_is_gone(services: &[&str], change: &Command, deaf_at: u64) -> Script {
    let shape = ClusterShape { profile: TimingProfile::Fast, ..ClusterShape::default() };
    Script::new(shape, services)
        .with_fault(2_000, SimFault::ForcedQuorum { first: 0, ms: 1_500, crash: true })
        .with_request(2_900, change.clone())
        .with_fault(deaf_at, SimFault::Deaf { host: 0, ms: 4_000 })
}

/// Checks that some such world breaks without these rules, and that the first of them alone protects it.
#[track_caller]
fn assert_lost_change_needs(services: &[&str], change: &Command, rejoins_from: u64, rules: &[SafetyRule]) {
    let mut worlds =
        (14..30).flat_map(|seed| (rejoins_from..rejoins_from + 300).step_by(40).map(move |at| (seed, at)));
    let is_broken = |rules: &[SafetyRule], (seed, at): (u64, u64)| {
        let script = Some(Arc::new(change_in_what_is_gone(services, change, at)));
        let options =
            SimOptions { script, planted_bugs: PlantedBugs::without_rules(rules), ..SimOptions::default() };
        run(seed, &options).violations.iter().any(|found| DOUBLE_RUN_KIN.contains(&found.invariant))
    };
    let world = worlds.find(|world| is_broken(rules, *world));
    assert!(!is_broken(&rules[1..], world.expect("no world breaks without the rule")));
}

#[test]
fn a_lease_by_terms_that_a_recovery_has_lost_is_found() {
    let longer = SettingChange { name: "heartbeat.timeout".to_owned(), value: "8s".to_owned() };
    // The second rule waits for a new lease too, but a cluster of an earlier level does not have it.
    let rules = [SafetyRule::OldLeaseEndsFirst, SafetyRule::PatienceDoubtedAfterRecovery];
    assert_lost_change_needs(
        &["db", "batch", "cache", "ledger"],
        &Command::ChangeSettings(vec![longer]),
        5_600,
        &rules,
    );
}

#[test]
fn a_patience_that_a_recovery_has_lost_is_found() {
    let change = Command::SetIsolationDefault(IsolationDefault::Auto);
    assert_lost_change_needs(&["web"], &change, 3_750, &[SafetyRule::PatienceDoubtedAfterRecovery]);
}

/// Lets the majority write many entries that the minority never receives. One majority node returns with its old data.
fn former_member_that_has_applied_what_is_gone() -> Script {
    let mut script = Script::new(ClusterShape { hosts: 5, ..ClusterShape::default() }, &["db", "batch"])
        .with_fault(3_000, SimFault::ForcedQuorum { first: 0, ms: 2_500, crash: true });
    for at in 0..60 {
        script = script.with_request(3_500 + at * 25, put_command(at));
    }
    script
}

#[test]
fn a_former_member_that_is_taken_for_one_is_found() {
    let kin = [
        Invariant::EqualRevisionMeansEqualStateHash,
        Invariant::AcknowledgedCommandsAreNeverLost,
        Invariant::NoExclusiveSlotRunsTwice,
    ];
    assert_breaks(
        &[SafetyRule::FormerMembersStayOut],
        Some(former_member_that_has_applied_what_is_gone()),
        50,
        &kin,
    );
    assert_whole(former_member_that_has_applied_what_is_gone(), 10);
}
