//! Measures how long clients are interrupted when the host with the primary and both addresses reboots, beside a cut of
//! its power. Timings are the defaults, and there is no fence method. QUORATE_ROUNDS sets the number of each.

use std::time::{Duration, Instant};

use super::fleet::Fleet;
use super::stack::{DATABASE, SITE, Stack};
use crate::partition::rig::{measure, setting};

/// Returns the longest interruption of either kind of client, from the start of `take_down` until all is whole again.
fn measure_interruption(stack: &mut Stack, take_down: impl FnOnce(&mut Fleet, usize)) -> Duration {
    let at = stack.await_holder(DATABASE);
    stack.move_address("front", SITE, at);
    let began = Instant::now();
    take_down(&mut stack.fleet, at);
    // A test host boots within a second, and its return would end a failover sooner than that of a real host.
    stack.await_served();
    stack.fleet.boot(&[at]);
    stack.await_whole(at);
    let commits = stack.database.longest_gap_since(began);
    let pages = stack.addresses.longest_gap_since(began);
    println!("no commit for {commits:.2?}, no page for {pages:.2?}");
    stack.await_commits_everywhere();
    commits.max(pages)
}

#[test]
#[ignore = "long: tests/long.sh reboot"]
fn timed_a_reboot_interrupts_clients_for_less_time_than_a_cut_of_the_power() {
    let fleet = Fleet::with_package();
    fleet.form("");
    let mut stack = Stack::deploy(fleet, &[]);
    let reboot = measure("a clean reboot", || measure_interruption(&mut stack, Fleet::shut_down_for_reboot));
    let cut = measure("a cut of the power", || measure_interruption(&mut stack, Fleet::cut_power));
    // A single round varies with the load, since three hosts share the processors. The goal is for the median.
    let limit = if setting("QUORATE_ROUNDS").is_some() { 1.5 } else { 5.0 };
    assert!(reboot <= limit && reboot < cut, "a reboot took {reboot} s, and a cut {cut} s");
}
