//! nginx behind a floating address, under random faults: two hosts must never answer at once. QUORATE_FAULTS sets the
//! number of faults, and QUORATE_SEED selects them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Resource, Rlimit, Signal, prlimit};
use serde_json::json;

use super::site::{ADDRESS, ADDRESS_V6, NGINX, Site, signal_all};
use super::witnesses::{HTTP_HOST, Witnesses};
use crate::partition::rig::setting;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Move,
    Cut,
    /// Freezes this many processes, in the order node, guard, twin.
    Freeze(usize),
    /// Kills node, guard and twin. nginx keeps running.
    KillAll,
    Reboot,
    /// Pulls the cable of the address's segment. Heartbeats take the other segment.
    Unplug,
    DeleteAddress,
    /// Leaves the guard without a descriptor with which to renew the address.
    ExhaustGuard,
}

/// The first faults, which include every kind so that a short run covers them all.
const FAULTS: [Fault; 10] = [
    Fault::Move,
    Fault::Cut,
    Fault::KillAll,
    Fault::Freeze(1),
    Fault::Freeze(2),
    Fault::Freeze(3),
    Fault::Reboot,
    Fault::Unplug,
    Fault::DeleteAddress,
    Fault::ExhaustGuard,
];

/// Injects a fault on the host with the address. The fault lasts until `outage` returns.
fn inflict(site: &mut Site, fault: Fault, holder: usize, outage: impl Fn(&Site)) {
    match fault {
        Fault::Move => site.0.done(holder, &["migrate", "web", "--wait"]),
        Fault::Cut => {
            site.0.lab.cut(|way| way.from.max(way.to) < HTTP_HOST && [way.from, way.to].contains(&holder));
            outage(site);
            site.0.lab.heal();
        }
        Fault::Freeze(count) => {
            let processes = site.find_deadline_holders(holder);
            signal_all(&processes[..count], Signal::STOP);
            outage(site);
            signal_all(&processes[..count], Signal::CONT);
        }
        Fault::KillAll => {
            // The processes are frozen first, or they would restart each other.
            let processes = site.find_deadline_holders(holder);
            signal_all(&processes, Signal::STOP);
            signal_all(&processes, Signal::KILL);
            site.0.buried(holder);
            outage(site);
            site.0.start(holder, &[]);
        }
        Fault::Reboot => {
            site.kill_host(holder);
            outage(site);
            site.boot_host(holder);
        }
        Fault::Unplug => {
            site.0.lab.plug(holder, 0, false);
            outage(site);
            site.0.lab.plug(holder, 0, true);
        }
        Fault::ExhaustGuard => {
            let find_guard = || site.find_deadline_holders(holder)[1];
            let guard = find_guard();
            let is_open =
                |number: &u64| std::fs::symlink_metadata(format!("/proc/{guard}/fd/{number}")).is_ok();
            let first_free = Some((0..).take_while(is_open).count() as u64);
            prlimit(Some(guard), Resource::Nofile, Rlimit { current: first_free, maximum: first_free })
                .unwrap();
            await_some("the guard is replaced", || {
                (find_guard() != guard).then_some(()).ok_or_else(String::new)
            });
        }
        Fault::DeleteAddress => drop(site.ip(holder, &format!("addr flush to {ADDRESS}"))),
    }
}

#[test]
fn never_do_two_hosts_answer_for_an_address() {
    let mut site = Site::formed();
    // nginx binds to the floating address, so the address has to be configured before nginx starts.
    let spec = json!({"command": ["sh", "-c", NGINX], "environment": {"LISTEN": format!("{ADDRESS}:80")}});
    site.deploy(json!({"address": [ADDRESS, ADDRESS_V6], "spec": spec}));
    let witnesses = Witnesses::start(&site.0.lab, ADDRESS);
    let by_ipv6 = Witnesses::start(&site.0.lab, ADDRESS_V6);
    let count = setting("QUORATE_FAULTS").map_or(FAULTS.len(), |count| count as usize);
    let seed = setting("QUORATE_SEED").unwrap_or(1);
    let mut random = SmallRng::seed_from_u64(seed);
    let mut done = BTreeMap::<Fault, u32>::new();
    for round in 0..count {
        site.await_calm();
        let holder = witnesses.await_holder();
        let fault = *FAULTS.get(round).unwrap_or_else(|| &FAULTS[random.random_range(0..FAULTS.len())]);
        // Half of the random faults end at a random time, before or during the failover.
        let is_cut_short = round >= FAULTS.len() && random.random_bool(0.5);
        let length = is_cut_short.then(|| Duration::from_millis(random.random_range(0..5_500)));
        println!("QUORATE_SEED={seed}, fault {round}: {fault:?} for {length:?} on {}", site.0.name(holder));
        inflict(&mut site, fault, holder, |site| match length {
            Some(length) => std::thread::sleep(length),
            None => {
                let began = Instant::now();
                let [(_, by_v4), (_, by_v6)] =
                    [&witnesses, &by_ipv6].map(|it| it.await_answer(began, |host| host != holder));
                assert!(
                    by_v4.abs_diff(by_v6) < Duration::from_secs(5),
                    "one was not announced: {by_v4:?}, {by_v6:?}"
                );
                assert!(!site.has_address(holder, ADDRESS) && !site.has_address(holder, ADDRESS_V6));
            }
        });
        witnesses.await_holder();
        assert_eq!(witnesses.count_double_answers(), 0);
        *done.entry(fault).or_default() += 1;
    }
    site.await_calm();
    assert_eq!(witnesses.count_double_answers(), 0);
    println!("{count} faults: {done:?}; {}", witnesses.describe());

    site.ip((witnesses.await_holder() + 1) % 3, &format!("addr add {ADDRESS}/24 dev mgmt"));
    await_some("the witness notices a second holder", || {
        (witnesses.count_double_answers() > 0).then_some(()).ok_or_else(|| witnesses.describe())
    });
}
