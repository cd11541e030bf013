//! Runs each scenario and compares its log byte for byte with the stored one, so that every change in a cluster's
//! behaviour is noticed and reviewed. `QUORATE_WRITE_LOGS=1` rewrites the stored logs.

#![expect(clippy::disallowed_methods, reason = "the scenarios and their logs are files")]

mod choices;
mod sites;

use std::fs;
use std::path::{Path, PathBuf};

use quorate_sim::{Scenario, run};

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/sim/scenarios")
}

#[track_caller]
fn plays(name: &str) {
    let folder = folder().join(name);
    let text = fs::read_to_string(folder.join("scenario.yaml")).unwrap();
    let scenario = Scenario::parse(&text).unwrap_or_else(|errors| panic!("{name}: {errors}"));
    let outcome = run(scenario.seed, &scenario.to_options());
    let log = scenario.format_log(&outcome);
    let golden = folder.join("log");
    if std::env::var_os("QUORATE_WRITE_LOGS").is_some() {
        fs::write(&golden, &log).unwrap();
    }
    assert!(outcome.violations.is_empty() && outcome.unmet.is_empty(), "{log}");
    assert!(!scenario.expect.is_empty(), "{name} expects nothing");
    let known = fs::read_to_string(&golden).unwrap_or_default();
    let differs = log.lines().zip(known.lines()).find(|(one, two)| one != two);
    assert!(
        log == known,
        "{name} goes otherwise than its log says; the first line that differs is\n  now   {}\n  before {}\n{log}",
        differs.map_or("(one is longer)", |(now, _)| now),
        differs.map_or("", |(_, before)| before),
    );
}

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(#[test]
        fn $name() {
            plays(&stringify!($name).replace('_', "-"));
        })*

        #[test]
        fn every_scenario_is_played() {
            let mut played: Vec<String> = [$(stringify!($name)),*].map(|name| name.replace('_', "-")).into();
            let mut there: Vec<String> = fs::read_dir(folder())
                .unwrap()
                .map(|entry| entry.unwrap().file_name().into_string().unwrap())
                .collect();
            played.sort();
            there.sort();
            assert_eq!(played, there);
        }
    };
}

scenarios! {
    all_hosts_shut_down
    attested_node_returns
    cloned_host
    cloned_host_is_left_behind
    copied_disk
    critical_attested
    cut_off_but_not_stopped
    drain_during_a_partition
    drain_moves_idle_data
    empty_start_is_lost
    engine_hangs_at_kill
    engine_hangs_at_start
    even_split_with_witness
    even_split_without_witness
    every_node_deployed_again
    exclusive_during_a_cut
    fence_device_down
    fence_races_recovery
    flapping_link
    frozen_both
    frozen_guard
    frozen_node
    heal_during_a_grant
    isolated_after_an_election
    leader_isolated
    leave_during_a_recovery
    link_flaps_then_dies
    lost_data_are_given_up
    majority_lost
    minority_of_two
    newer_copy_returns_late
    node_fenced
    older_copy_for_another_member
    older_copy_for_the_chosen_member
    one_way_cut
    paused_guest
    only_voter_shuts_down
    reboot_keeps_the_node
    rebuild_after_a_failed_move
    recovery_during_a_delete
    recovery_during_a_live_migration
    recovery_finds_unknown_work
    recovery_hides_a_revert
    recovery_replays_the_log
    restore
    reverted_data_are_left_behind
    reverted_log
    rolling_reboot
    rolling_restart
    rolling_shutdown
    rolling_upgrade
    scaled_to_zero_in_a_full_group
    scaled_up_and_back
    segment_lost
    suspended_host
    terms_changed_while_cut_off
    transfer_during_a_cut
    two_nodes_apart
    unmarked_folders_after_an_upgrade
    wiped_voter
}
