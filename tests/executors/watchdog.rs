//! The watchdog resets a host on which no process is left to enforce deadlines. The reset is tested in an emulated
//! guest.

use std::path::Path;
use std::time::Duration;

use quorate_guard::GuardStatus;
use quorate_host::ports::Guard;
use quorate_host::system::boot_now;
use quorate_model::effect::Isolation;
use quorate_model::lease::LeaseTerms;
use quorate_model::settings::ClusterSettings;
use quorate_model::units::{BootMs, Millis};
use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;
use rustix::process::Signal;

use crate::guest::Guest;
use crate::rig::{Rig, alive, script, signal_process, until_so};

/// The guest's paths of the drivers for softdog, a watchdog in the kernel. `holders_are_killed_at_once` runs only where
/// they exist.
const DRIVERS: [&str; 2] = ["/watchdog.ko", "/softdog.ko"];

/// The margin for a deadline that must be met. A kill takes longer under emulation, and the device's timeout during the
/// kill is about half of this.
const MARGIN: Millis = Millis(8_000);

/// How long before the deadline node, guard and twin die.
const KILL_LEAD: Millis = Millis(200);

#[test]
fn a_host_whose_holders_are_all_killed_is_reset_in_time() {
    let guest = Guest::new();
    for driver in DRIVERS {
        guest.put(&parts().join("guest-kernel/watchdog").join(&driver[1..]), Path::new(driver));
    }
    let before = DRIVERS.map(|driver| format!("insmod {driver}\n")).concat();
    let said = guest.boot(&before, &["watchdog::holders_are_killed_at_once"]);
    let times = |word: &str| -> Vec<u64> {
        let values = said.lines().filter_map(|line| line.strip_prefix(word)?.trim().parse().ok());
        values.collect()
    };
    let [deadline, killed, may_start, last] = ["DEADLINE", "KILLED", "MAY_START", "ALIVE"].map(|word| {
        *times(word).last().unwrap_or_else(|| panic!("the guest did not come as far as {word}:\n{said}"))
    });
    let after = |time: u64| time.cast_signed() - deadline.cast_signed();
    println!(
        "from the deadline: killed at {} ms, reset at {} ms, another node may start at {} ms",
        after(killed),
        after(last),
        after(may_start)
    );
    assert!(!said.contains("OVER"), "it was never reset:\n{said}");
    assert!(
        last >= deadline,
        "the instance did not outlive its deadline, so the device was not tested:\n{said}"
    );
    assert!(last < may_start, "the instance still ran when another node could start it:\n{said}");
}

#[tokio::test]
async fn a_node_whose_watchdog_cannot_be_used_is_not_armed_and_says_why() {
    let rig = Rig::with(&["--watchdog=/no/such/watchdog"]).await;
    let facts = rig.guard().executor_fact().await.unwrap();
    require("cgroups", !facts.capabilities.contains(&"track:processes".to_owned()));
    let mut status = rig.guard().subscribe_status();
    let told = |status: &GuardStatus| status.unarmed.as_ref().is_some_and(|why| why.why.contains("watchdog"));
    let told = status.wait_for(told).await.unwrap().unarmed.clone().unwrap();
    assert!(told.why.contains("/no/such/watchdog: No such file"), "{told:?}");
    rig.start(&script("web", "1.5", "exec sleep 100")).await.unwrap();
    rig.running("web").await;
    assert!(!rig.instance("web").await.unwrap().armed);
}

/// Renews the lease as a node does, and returns its expiry.
async fn renew(rig: &Rig, ms: u64) -> BootMs {
    let until = boot_now() + Millis(ms);
    rig.guard().renew_lease(until, Some(MARGIN)).await.unwrap();
    until
}

/// Runs only inside the guest of the test above. The reset of the guest ends it.
#[tokio::test]
async fn holders_are_killed_at_once() {
    require("watchdog", Path::new(DRIVERS[0]).exists());
    let rig = Rig::with(&["--watchdog=/dev/watchdog"]).await;
    let run = async |rig: &Rig, token: &str| {
        let mut start = script("low", token, "trap '' TERM; while :; do sleep 0.1; done");
        start.isolation = Isolation::Kill;
        rig.start(&start).await.unwrap();
        rig.running("low").await
    };
    let mut status = rig.guard().subscribe_status();
    status.wait_for(|status| status.unarmed.is_none()).await.unwrap();
    println!("the device is open");
    // A deadline that is met must not reset the host.
    let pid = run(&rig, "1.5").await;
    let expiry = renew(&rig, 2_500).await;
    until_so("the deadline was met", || !alive(pid) && boot_now() > expiry + MARGIN + Millis(500)).await;
    println!("the first deadline was met");
    renew(&rig, 60_000).await;
    let pid = run(&rig, "1.6").await;
    // The last lease is long, so that a device which kept its first timeout would reset the host far too late.
    let terms = LeaseTerms { lease: Millis(9_000), ..ClusterSettings::default().terms };
    let deadline = rig.renew_for(terms.lease.0).await;
    // The leader waits this long after the last heartbeat, if its clock runs as fast as this one.
    let may_start = deadline + (terms.silence_wait(rig.guard().watchdog_delay()) - terms.lease);
    println!("DEADLINE {}\nMAY_START {}", deadline.0, may_start.0);
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    tokio::time::sleep(Duration::from_millis((boot_now().duration_until(deadline) - KILL_LEAD).0)).await;
    // A running guard would start another twin, so it is frozen first. The node cannot start another guard, because its
    // task runs on this thread, which never yields again.
    signal_process(guard, Signal::STOP);
    signal_process(twin, Signal::KILL);
    signal_process(guard, Signal::KILL);
    println!("KILLED {}", boot_now().0);
    while alive(pid) {
        println!("ALIVE {}", boot_now().0);
        std::thread::sleep(Duration::from_millis(20));
    }
}
