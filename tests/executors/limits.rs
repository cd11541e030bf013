//! Resource limits are enforced through whichever version of control groups this host has.

use quorate_host::ports::Guard;
use quorate_host::system::has_raised_disk_priority;
use quorate_model::observation::{ExitKind, InstanceNote};
use quorate_rig::parts::require;
use rustix::process::{Pid, getpriority_process};
use serde_json::json;

use crate::rig::{QUORATE, Rig, group_file, service, slot, until};

/// Returns a rig. Fails the test if the guard cannot enforce this limit.
async fn able(what: &str) -> Rig {
    let rig = Rig::new().await;
    let facts = rig.guard().executor_fact().await.unwrap();
    let there = facts.capabilities.iter().any(|one| one.starts_with(&format!("limit:{what}:")));
    require("cgroups", there);
    rig
}

#[tokio::test]
async fn one_that_takes_too_much_memory_is_told_as_out_of_memory() {
    let rig = able("memory").await;
    let limit = json!({"memory_limit": 48});
    let start = service("hog", "1.5", &[QUORATE, "workload", "--memory", "200"], json!({}), limit.clone());
    rig.start(&start).await.unwrap();
    assert_eq!(rig.exited("hog").await.kind, ExitKind::OutOfMemory);
    // An instance below its limit keeps running, and its usage is reported.
    let start = service("lean", "1.5", &[QUORATE, "workload", "--memory", "20"], json!({}), limit);
    rig.start(&start).await.unwrap();
    until("its memory is seen", async || {
        let usage = rig.instance("lean").await?.usage;
        ((20..48).contains(&usage.memory.0) && usage.tasks >= 1).then_some(())
    })
    .await;
}

#[tokio::test]
async fn one_that_forks_without_end_is_held() {
    let rig = able("pids").await;
    let text = "i=0; while [ $i -lt 40 ]; do sleep 100 & i=$((i+1)); echo $i >forks; done; wait";
    let start = service("fork", "1.5", &["/bin/sh", "-c", text], json!({}), json!({"pids_limit": 10}));
    rig.start(&start).await.unwrap();
    // The shell exits at the first fork that fails. It is one of the ten tasks itself.
    assert_eq!(rig.exited("fork").await.kind, ExitKind::Failed);
    let forks = std::fs::read_to_string(rig.layout.instance_dir(&slot("fork")).join("forks")).unwrap();
    assert_eq!(forks, "9\n");
}

#[tokio::test]
async fn the_guard_comes_before_instances_which_do_not_inherit_its_priority() {
    let rig = able("cpu").await;
    rig.start(&service("web", "1.5", &["/bin/sleep", "100"], json!({}), json!({}))).await.unwrap();
    let both = [rig.guard_pid(), rig.running("web").await];
    let [guard_weight, instance_weight] = both.map(|pid| {
        let files = [group_file(pid, "cpu.weight"), group_file(pid, "cpu.shares")].concat();
        files[0].trim().parse::<u32>().unwrap()
    });
    assert_eq!(guard_weight, 100 * instance_weight);
    assert_eq!(both.map(|pid| getpriority_process(Pid::from_raw(pid.cast_signed())).unwrap()), [-10, 0]);
    assert_eq!(both.map(has_raised_disk_priority), [true, false]);
}

#[tokio::test]
async fn limits_this_host_cannot_keep_are_named() {
    let rig = Rig::with(&["--track", "processes"]).await;
    let limits = json!({"cpu_limit": 0.5, "memory_limit": 64, "pids_limit": 10});
    rig.start(&service("web", "1.5", &["/bin/sleep", "100"], json!({}), limits)).await.unwrap();
    rig.running("web").await;
    let report = rig.instance("web").await.unwrap();
    assert_eq!(
        report.notes,
        ["cpu_limit", "memory_limit", "pids_limit"].map(|key| InstanceNote::Unenforced(key.to_owned()))
    );
    assert!(report.usage.tasks >= 1);
    let facts = rig.guard().executor_fact().await.unwrap();
    assert!(facts.capabilities.contains(&"track:processes".to_owned()));
}

#[tokio::test]
async fn limits_are_set_and_last_over_a_restart_in_place() {
    let rig = Rig::new().await;
    let limits = json!({"cpu_limit": 0.5, "memory_limit": 64, "memory_high": 48, "pids_limit": 9});
    let mut start = service("web", "1.5", &["/bin/sleep", "100"], json!({}), limits);
    rig.start(&start).await.unwrap();
    let first = rig.running("web").await;
    let before = group_files(first);
    // Only cgroup v2 enforces the soft memory limit. Otherwise the instance reports the limit as unenforced.
    let unenforced = rig.instance("web").await.unwrap().notes;
    assert_eq!(
        before.get("memory.high").map(String::as_str) == Some("50331648"),
        !unenforced.contains(&InstanceNote::Unenforced("memory_high".to_owned()))
    );
    start.restart = 1;
    rig.start(&start).await.unwrap();
    until("the next run", async || (rig.instance("web").await?.restarts == 1).then_some(())).await;
    let second = rig.running("web").await;
    assert_ne!(first, second);
    assert_eq!(group_files(second), before);
}

/// Returns the limits of a process's control groups, by file name.
fn group_files(pid: u32) -> std::collections::BTreeMap<&'static str, String> {
    let names =
        ["cpu.max", "cpu.cfs_quota_us", "memory.max", "memory.high", "memory.limit_in_bytes", "pids.max"];
    let found =
        names.into_iter().filter_map(|name| Some((name, group_file(pid, name).first()?.trim().to_owned())));
    let all: std::collections::BTreeMap<_, _> = found.collect();
    assert!(all.values().any(|value| value == "9"), "{all:?}");
    all
}
