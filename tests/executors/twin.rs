//! The twin enforces deadlines by itself while the guard is frozen or dead and the node is gone. The guard reports
//! whether both of them hold the deadlines, and no instance starts until they do.

use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::Duration;

use quorate_guard::GuardStatus;
use quorate_host::layout::guard_name;
use quorate_host::ports::Guard;
use quorate_host::system::boot_now;
use quorate_model::effect::Isolation;
use quorate_model::observation::{ExitKind, InstancePhase};
use quorate_model::patience::{KeepReason, Patience, PatienceTable, PatienceVersion};
use quorate_model::units::{BootMs, Millis};
use quorate_rig::parts::require;
use rustix::process::Signal;
use serde_json::json;

use crate::rig::{MARGIN, PATIENCE, QUORATE, Rig, alive, script, service, signal_process, stop, until_so};

/// The longest allowed delay after a deadline, even on a busy machine. The kill itself takes tens of milliseconds.
const LATE: Millis = Millis(1_000);

/// A script that ignores SIGTERM and starts a child in a separate session.
const DEAF: &str = "trap '' TERM; setsid sleep 300 & while :; do sleep 0.01; done";

/// Returns a rig once its guard and twin are armed. Fails the test if the host has no control groups.
async fn armed(arguments: &[&str]) -> Rig {
    let rig = Rig::with(arguments).await;
    let facts = rig.guard().executor_fact().await.unwrap();
    let groups = !facts.capabilities.contains(&"track:processes".to_owned());
    require("cgroups", groups);
    comes_to(&rig, "both hold", |status| status.unarmed.is_none()).await;
    rig
}

/// Waits until the guard answers with a status that satisfies `is`, and returns that status.
async fn comes_to(rig: &Rig, what: &str, is: impl Fn(&GuardStatus) -> bool) -> GuardStatus {
    let status = rig.guard().subscribe_status();
    until_so(what, || {
        let status = status.borrow();
        status.answering && is(&status)
    })
    .await;
    status.borrow().clone()
}

/// Starts one instance for each isolation policy, all of which ignore SIGTERM. Returns their process ids.
async fn one_of_each(rig: &Rig) -> [u32; 3] {
    let mut pids = [0; 3];
    let kinds = [
        ("low", Isolation::Kill),
        ("normal", Isolation::Stop { grace: Millis(600) }),
        ("critical", Isolation::Keep),
    ];
    for (at, (name, isolation)) in kinds.into_iter().enumerate() {
        let mut start = script(name, "1.5", DEAF);
        start.isolation = isolation;
        rig.start(&start).await.unwrap();
        pids[at] = rig.running(name).await;
        assert!(rig.instance(name).await.unwrap().armed, "{name}");
    }
    pids
}

/// Waits until a process is gone, and checks that it ended soon after its deadline and not before.
async fn gone_at(what: &str, pid: u32, deadline: BootMs) {
    until_so(&format!("{what} is gone"), || !alive(pid)).await;
    let gone = boot_now();
    assert!(gone >= deadline && gone < deadline + LATE, "{what} went at {gone:?}, deadline {deadline:?}");
    println!("{what} was gone {} after its deadline", gone.duration_since(deadline));
}

/// Checks that an ended rig has left no control group and no folder in /run.
fn nothing_is_left(rig: &Rig) {
    let name = guard_name(rig.layout.root());
    for tree in std::fs::read_dir("/sys/fs/cgroup").unwrap().flatten() {
        let left = tree.path().join("quorate").join(&name);
        assert!(!left.exists(), "{} is left", left.display());
    }
    assert!(!Path::new("/run/quorate").join(&name).exists());
}

/// True if a slot's control group has no processes, in whichever hierarchy the host has.
fn group_is_empty(rig: &Rig, name: &str) -> bool {
    let folder = format!("quorate/{}/{name}.0/cgroup.procs", guard_name(rig.layout.root()));
    ["", "unified/", "freezer/"].iter().all(|tree| {
        let path = Path::new("/sys/fs/cgroup").join(tree).join(&folder);
        std::fs::read_to_string(path).unwrap_or_default().is_empty()
    })
}

#[tokio::test]
async fn timed_the_twin_ends_what_is_past_its_deadline_with_the_guard_frozen_or_dead() {
    for (track, signal) in
        [("auto", Signal::STOP), ("auto", Signal::KILL), ("cgroup1", Signal::STOP), ("cgroup1", Signal::KILL)]
    {
        let mut rig = armed(&["--track", track]).await;
        let [low, normal, critical] = one_of_each(&rig).await;
        let guard = rig.guard_pid();
        let twin = rig.guard().subscribe_status().borrow().twin_pid;
        let expiry = rig.renew_for(700).await;
        rig.node_goes().await;
        signal_process(guard, signal);
        gone_at(&format!("{track} {signal:?} low"), low, expiry).await;
        assert!(alive(normal), "the grace of a normal one was cut short");
        gone_at(&format!("{track} {signal:?} normal"), normal, expiry + Millis(600)).await;
        until_so("what they left behind is gone", || {
            group_is_empty(&rig, "low") && group_is_empty(&rig, "normal")
        })
        .await;
        assert!(alive(critical), "a critical one was ended");
        if signal == Signal::STOP {
            signal_process(guard, Signal::CONT);
        }
        rig.node_comes().await;
        comes_to(&rig, "both hold again", |status| status.unarmed.is_none()).await;
        assert_eq!(rig.guard().subscribe_status().borrow().twin_pid, twin, "the twin that held all the time");
        assert_eq!(rig.running("critical").await, critical);
        if signal == Signal::STOP {
            assert_eq!(rig.exited("low").await.kind, ExitKind::LeaseExpired);
        }
    }
}

#[tokio::test]
async fn timed_guard_and_twin_each_follow_the_newest_patience() {
    let unlimited = Patience::Unlimited(KeepReason::OnlyData);
    let table = |of_low| {
        let rows = [("low/0", of_low), ("normal/0", unlimited)];
        let token = "1.5".parse().unwrap();
        PatienceTable(rows.map(|(slot, patience)| (slot.parse().unwrap(), [(token, patience)].into())).into())
    };
    for (is_guard, signal) in [(true, Signal::STOP), (true, Signal::KILL), (false, Signal::STOP)] {
        let mut rig = armed(&[]).await;
        let [low, normal, _] = one_of_each(&rig).await;
        for patience in [unlimited, Patience::For(Millis(1_500))] {
            rig.guard().hold_patience(PatienceVersion::default(), table(patience)).await.unwrap();
        }
        let holder =
            if is_guard { rig.guard_pid() } else { rig.guard().subscribe_status().borrow().twin_pid };
        let expiry = rig.renew_for(300).await;
        rig.node_goes().await;
        signal_process(holder, signal);
        gone_at("the patient one", low, expiry + Millis(1_500)).await;
        assert!(alive(normal), "an instance without a deadline was ended");
        if signal == Signal::STOP {
            signal_process(holder, Signal::CONT);
        }
    }
}

#[tokio::test]
async fn timed_the_guard_alone_meets_deadlines_while_its_twin_is_frozen_or_dead() {
    for signal in [Signal::STOP, Signal::KILL] {
        let rig = armed(&[]).await;
        let [low, ..] = one_of_each(&rig).await;
        let expiry = rig.renew_for(300).await;
        signal_process(rig.guard().subscribe_status().borrow().twin_pid, signal);
        gone_at(&format!("{signal:?} low"), low, expiry).await;
    }
}

#[tokio::test]
async fn timed_guard_and_twin_outlive_every_signal_and_exit_once_nothing_runs() {
    let mut rig = armed(&[]).await;
    let [low, normal, critical] = one_of_each(&rig).await;
    let holders = [rig.guard_pid(), rig.guard().subscribe_status().borrow().twin_pid];
    let expiry = rig.renew_for(700).await;
    rig.node_goes().await;
    let standard = (1..32).filter(|signal| ![libc::SIGKILL, libc::SIGSTOP].contains(signal));
    for signal in standard.chain(libc::SIGRTMIN()..=libc::SIGRTMAX()) {
        holders.into_iter().for_each(|pid| quorate_host::signal::send(pid, signal));
    }
    gone_at("low", low, expiry).await;
    gone_at("normal", normal, expiry + Millis(600)).await;
    assert!(alive(critical), "a critical instance was stopped although the host is not shutting down");
    assert!(holders.into_iter().all(alive), "a signal ended the guard or the twin");
    signal_process(critical, Signal::KILL);
    let emptied = boot_now();
    until_so("both have exited", || !holders.into_iter().any(alive)).await;
    assert!(boot_now() < emptied + Millis(5_000), "they would hold up a shutdown");
}

#[tokio::test]
async fn a_guard_that_is_let_go_ends_a_frozen_twin_too() {
    let mut rig = armed(&[]).await;
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    signal_process(twin, Signal::STOP);
    rig.node_goes().await;
    rig.let_go();
    until_so("both are gone", || !alive(guard) && !alive(twin)).await;
    nothing_is_left(&rig);
}

#[tokio::test]
async fn timed_a_twin_that_is_gone_or_silent_is_told_and_replaced() {
    let rig = armed(&[]).await;
    rig.start(&script("web", "1.5", "exec sleep 100")).await.unwrap();
    let pid = rig.running("web").await;
    for signal in [Signal::KILL, Signal::STOP] {
        let twin = rig.guard().subscribe_status().borrow().twin_pid;
        let mut status = rig.guard().subscribe_status();
        signal_process(twin, signal);
        // A killed twin can be replaced too quickly for the test to see the unarmed state. With a frozen twin that
        // state lasts long enough.
        let replaced =
            |status: &GuardStatus| status.twin_pid != 0 && status.twin_pid != twin && signal == Signal::KILL;
        let told = status.wait_for(|status| status.unarmed.is_some() || replaced(status));
        let told = tokio::time::timeout(PATIENCE, told).await.unwrap().unwrap().clone();
        match &told.unarmed {
            Some(why) => assert!(why.why.contains("twin") && !why.remedy.is_empty(), "{why:?}"),
            None => assert!(replaced(&told), "{told:?}"),
        }
        if signal == Signal::STOP {
            let report = rig.guard().guard_report();
            assert!(!report.armed && report.answering);
            assert!(!rig.instance("web").await.unwrap().armed);
        }
        let is = |status: &GuardStatus| status.unarmed.is_none() && status.twin_pid != twin;
        comes_to(&rig, "another holds", is).await;
        assert!(!alive(twin));
        assert!(rig.instance("web").await.unwrap().armed);
    }
    assert_eq!(rig.running("web").await, pid);
}

#[tokio::test]
async fn timed_renewals_by_a_new_guard_reach_the_twin_of_the_old_one() {
    let rig = armed(&[]).await;
    let mut start = script("web", "1.5", "exec sleep 100");
    start.isolation = Isolation::Kill;
    rig.start(&start).await.unwrap();
    let pid = rig.running("web").await;
    let guard = rig.guard_pid();
    let first = rig.renew_for(1_500).await;
    signal_process(guard, Signal::KILL);
    comes_to(&rig, "another guard is armed", |status| status.pid != guard && status.unarmed.is_none()).await;
    let second = rig.renew_for(2_500).await;
    until_so("the first lease is over", || boot_now() > first + MARGIN).await;
    assert!(boot_now() < second && alive(pid), "the older deadline was enforced");
    gone_at("web", pid, second).await;
}

#[tokio::test]
async fn timed_with_no_holder_left_the_next_one_enforces_first() {
    let mut rig = armed(&[]).await;
    let [low, ..] = one_of_each(&rig).await;
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    let expiry = rig.renew_for(400).await;
    rig.node_goes().await;
    // This is the documented residual risk: no process is left to enforce the deadline. The guard is frozen first, or
    // it would start another twin.
    signal_process(guard, Signal::STOP);
    signal_process(twin, Signal::KILL);
    signal_process(guard, Signal::KILL);
    until_so("the deadline passes", || boot_now() > expiry + Millis(300)).await;
    assert!(alive(low), "with no holder nobody could have ended it");
    // A twin that is started alone reads the stored deadlines, and needs neither guard nor node.
    let args = ["guard", "--twin", "--idle-exit", "200", "--data-dir"];
    let alone = tokio::process::Command::new(QUORATE).args(args).arg(rig.layout.root()).status().await;
    assert!(alone.unwrap().success());
    assert!(!alive(low), "the twin ended with a late one running");
    rig.node_comes().await;
    assert_eq!(rig.exited("low").await.kind, ExitKind::LeaseExpired);
}

#[tokio::test]
async fn timed_holders_that_die_one_after_the_other_start_one_another() {
    let mut rig = armed(&[]).await;
    let [low, normal, _] = one_of_each(&rig).await;
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    let expiry = rig.renew_for(12_000).await;
    rig.node_goes().await;
    signal_process(guard, Signal::KILL);
    let journal = |name: &str| std::fs::read_to_string(rig.layout.guard_dir().join(name)).unwrap_or_default();
    // The node is gone, so guard and twin have to restart each other.
    until_so("the twin started a guard", || journal("guard.log").matches("listens").count() == 2).await;
    until_so("which found it", || journal("guard.log").matches("the twin is here").count() == 2).await;
    let both = || journal("guard.log").matches("armed, the twin").count();
    until_so("both hold", || both() == 2).await;
    signal_process(twin, Signal::KILL);
    until_so("that guard started a twin", || both() == 3).await;
    assert!(alive(low) && boot_now() < expiry, "too late to tell");
    gone_at("low", low, expiry).await;
    gone_at("normal", normal, expiry + Millis(600)).await;
    rig.node_comes().await;
    assert_eq!(rig.exited("low").await.kind, ExitKind::LeaseExpired);
}

#[tokio::test]
async fn without_control_groups_a_node_is_never_armed_and_says_why() {
    let rig = Rig::with(&["--track", "processes"]).await;
    rig.start(&script("web", "1.5", "exec sleep 100")).await.unwrap();
    rig.running("web").await;
    let report = rig.guard().guard_report();
    let why = report.unarmed.clone().unwrap();
    assert!(!report.armed && report.twin_pid == 0 && why.why.contains("control groups"), "{report:?}");
    assert!(why.remedy.contains("root"), "{why:?}");
    assert!(!rig.instance("web").await.unwrap().armed);
}

#[tokio::test]
async fn one_that_leaves_its_control_group_disarms_the_node_and_is_named() {
    let rig = armed(&[]).await;
    let text = "for tree in /sys/fs/cgroup /sys/fs/cgroup/*; do echo 0 > $tree/cgroup.procs; done 2>/dev/null; \
                while :; do sleep 0.01; done";
    rig.start(&script("sly", "1.5", text)).await.unwrap();
    let pid = rig.running("sly").await;
    let status = comes_to(&rig, "it is not armed", |status| status.unarmed.is_some()).await;
    let why = status.unarmed.unwrap().why;
    assert!(why.contains("sly/0") && why.contains(&pid.to_string()), "{why}");
    // A process that left its control group cannot be killed through the group, so the test kills it.
    signal_process(pid, Signal::KILL);
    rig.stop(stop("sly", "1.6", 0)).await;
    rig.emptied("sly").await;
    comes_to(&rig, "both hold again", |status| status.unarmed.is_none()).await;
}

/// A program whose `exec` blocks while this value lives. The test holds a lease on the file, so opening the file waits.
struct Hung(std::fs::File);

impl Hung {
    #[expect(unsafe_code, reason = "file leases are reached only through the C library")]
    fn program(path: &Path) -> Self {
        std::fs::copy("/bin/sleep", path).unwrap();
        let file = std::fs::File::open(path).unwrap();
        // SAFETY: both calls take only integers. SIGIO is ignored, because a lease break would otherwise kill this
        // process.
        let leased = unsafe {
            libc::signal(libc::SIGIO, libc::SIG_IGN);
            libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_WRLCK)
        };
        assert_eq!(leased, 0, "{}", std::io::Error::last_os_error());
        Self(file)
    }
}

#[tokio::test]
async fn timed_a_start_that_hangs_holds_up_no_deadline_and_never_runs_past_its_own() {
    for alone in [true, false] {
        let arguments: &[&str] = if alone { &["--alone"] } else { &[] };
        let rig = Rig::with(arguments).await;
        if !alone {
            comes_to(&rig, "both hold", |status| status.unarmed.is_none()).await;
        }
        let program = rig.layout.root().join("hung");
        let hung = Hung::program(&program);
        let mut low = script("low", "1.5", DEAF);
        low.isolation = Isolation::Kill;
        rig.start(&low).await.unwrap();
        let low = rig.running("low").await;
        let mut start = service("stuck", "1.6", &[program.to_str().unwrap(), "100"], json!({}), json!({}));
        start.isolation = Isolation::Stop { grace: Millis(500) };
        // A start can take arbitrarily long, so the test does not wait for the answer.
        let asked = tokio::time::timeout(Duration::from_millis(300), rig.start(&start)).await;
        assert!(asked.is_err(), "{asked:?}");
        assert_eq!(rig.instance("stuck").await.unwrap().phase, InstancePhase::Starting);
        // The hanging start does not block another one.
        let mut other = script("next", "1.7", "exec sleep 100");
        other.isolation = Isolation::Keep;
        rig.start(&other).await.unwrap();
        let next = rig.running("next").await;
        let expiry = rig.renew_for(500).await;
        gone_at("low", low, expiry).await;
        assert_eq!(rig.exited("stuck").await.kind, ExitKind::LeaseExpired);
        let over = boot_now();
        assert!(over >= expiry + Millis(500) && over < expiry + Millis(500) + LATE);
        assert!(alive(next), "one that may stay");
        drop(hung.0);
        let ran = |pid: &u32| std::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe == program);
        assert_eq!(quorate_host::system::process_ids().into_iter().filter(ran).count(), 0);
        // The slot accepts a start with the next token.
        rig.renew_for(30_000).await;
        start.id.token = "1.8".parse().unwrap();
        rig.start(&start).await.unwrap();
        rig.running("stuck").await;
    }
}

#[tokio::test]
async fn a_stop_ends_a_start_that_hangs() {
    let rig = armed(&[]).await;
    let program = rig.layout.root().join("hung");
    let _hung = Hung::program(&program);
    let start = service("stuck", "1.6", &[program.to_str().unwrap(), "100"], json!({}), json!({}));
    let asked = tokio::time::timeout(Duration::from_millis(300), rig.start(&start)).await;
    assert!(asked.is_err(), "{asked:?}");
    rig.stop(stop("stuck", "1.7", 100)).await;
    rig.emptied("stuck").await;
    assert!(group_is_empty(&rig, "stuck"));
}

#[tokio::test]
async fn nothing_starts_while_the_twin_that_should_hold_it_does_not_answer() {
    let rig = armed(&[]).await;
    signal_process(rig.guard().subscribe_status().borrow().twin_pid, Signal::STOP);
    let error = rig.start(&script("web", "1.5", "exec sleep 100")).await.unwrap_err().to_string();
    assert!(error.contains("twin"), "{error}");
    assert!(rig.instance("web").await.is_none());
    comes_to(&rig, "another holds", |status| status.unarmed.is_none()).await;
    rig.start(&script("web", "1.5", "exec sleep 100")).await.unwrap();
    assert!(rig.instance("web").await.unwrap().armed);
}

#[tokio::test]
async fn a_twin_leaves_nothing_behind_when_it_is_let_go_with_its_guard_frozen() {
    let mut rig = armed(&[]).await;
    let [.., critical] = one_of_each(&rig).await;
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    signal_process(guard, Signal::STOP);
    rig.node_goes().await;
    rig.let_go();
    until_so("the twin ended everything", || !alive(critical) && !alive(twin)).await;
    signal_process(guard, Signal::CONT);
    until_so("the guard is gone", || !alive(guard)).await;
    nothing_is_left(&rig);
}

#[tokio::test]
async fn a_twin_that_is_slower_to_leave_than_its_guard_leaves_nothing_behind_either() {
    let mut rig = armed(&[]).await;
    let guard = rig.guard_pid();
    let twin = rig.guard().subscribe_status().borrow().twin_pid;
    signal_process(twin, Signal::STOP);
    rig.node_goes().await;
    signal_process(guard, Signal::KILL);
    until_so("the guard is gone", || !alive(guard)).await;
    // A guard that exits before it has met its twin removes this folder.
    std::fs::remove_dir_all(Path::new("/run/quorate").join(guard_name(rig.layout.root()))).unwrap();
    rig.let_go();
    signal_process(twin, Signal::CONT);
    until_so("the twin is gone", || !alive(twin)).await;
    nothing_is_left(&rig);
}

#[tokio::test]
async fn a_guard_that_ends_before_it_met_its_twin_takes_it_along() {
    drop(armed(&[]).await);
    for _ in 0..5 {
        let mut rig = Rig::new().await;
        let guard = rig.guard_pid();
        rig.node_goes().await;
        rig.let_go();
        until_so("the guard is gone", || !alive(guard)).await;
        nothing_is_left(&rig);
    }
}

#[tokio::test]
async fn a_damaged_record_disarms_the_node_while_its_instance_runs() {
    let rig = armed(&[]).await;
    let mut start = script("low", "1.5", DEAF);
    start.isolation = Isolation::Kill;
    rig.start(&start).await.unwrap();
    let pid = rig.running("low").await;
    let boot = quorate_host::system::boot_id().unwrap().0;
    let record = Path::new("/run/quorate").join(guard_name(rig.layout.root())).join(boot).join("low.0");
    assert!(record.exists(), "{}", record.display());
    std::fs::write(&record, "damaged").unwrap();
    // Kill the twin, because its replacement cannot read the deadline from the damaged record.
    signal_process(
        comes_to(&rig, "there is a twin", |status| status.twin_pid > 0).await.twin_pid,
        Signal::KILL,
    );
    let names_record = |status: &GuardStatus| {
        status.unarmed.as_ref().is_some_and(|it| it.why.contains("low/0") && it.why.contains("is damaged"))
    };
    comes_to(&rig, "the damaged record is named", names_record).await;
    assert!(alive(pid) && !rig.instance("low").await.unwrap().armed);
    rig.stop(stop("low", "1.6", 0)).await;
    comes_to(&rig, "both hold again", |status| status.unarmed.is_none()).await;
}
