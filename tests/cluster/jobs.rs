//! Jobs on real nodes, checked against what the jobs themselves write.

use std::collections::{BTreeMap, BTreeSet};

use quorate_rig::wait::await_some;

use crate::cluster::foreign::KilledAtEnd;
use crate::cluster::programs::ProgramAccess;
use crate::cluster::rig::Cluster;

#[test]
fn each_tick_runs_once_over_leader_kills_and_a_cut() {
    let mut cluster = Cluster::prepared(3).apart(&["main"]).form();
    let ticks = 40_usize;
    let record = cluster.write_text("ticks", "");
    let jobs = 2_usize;
    let script = format!("echo $QUORATE_JOB $(date -d $QUORATE_SCHEDULED_AT +%s) >> {}", record.display());
    // The jobs are critical, so that the leader waits for a run on the cut-off side instead of retrying it.
    let rest = format!(
        "schedule: every 1s\nmissed: {{all: 100}}\npriority: critical\nspec: {{command: [sh, -c, '{script}']}}\n"
    );
    cluster.deploy(0, &Vec::from_iter((0..jobs).map(|at| format!("job: tick{at}\n{rest}"))).join("---\n"));
    let read_record = || {
        let mut times: BTreeMap<String, Vec<u64>> = BTreeMap::new();
        for (job, at) in
            std::fs::read_to_string(&record).unwrap().lines().filter_map(|line| line.split_once(' '))
        {
            times.entry(job.to_owned()).or_default().push(at.parse().unwrap());
        }
        times
    };
    let await_more = || {
        let before = read_record();
        await_some("every job runs on", || {
            let now = read_record();
            let grown = now.iter().filter(|(job, times)| {
                times.len() >= before.get(*job).map_or(0, Vec::len) + ticks / jobs / 5
            });
            (grown.count() == jobs).then_some(()).ok_or(format!("{now:?}"))
        });
    };
    for fault in 0..4 {
        await_more();
        let leader = await_some("a leader", || cluster.leader(0));
        if fault == 3 {
            cluster.net().cut_off(&[leader]);
        } else {
            cluster.kill(leader);
        }
        await_some("it is lost", || {
            cluster
                .node((leader + 1) % 3, leader)
                .and_then(|node| (node["state"] == "lost").then_some(()).ok_or(node.to_string()))
        });
        if fault == 3 {
            cluster.net().heal();
        } else {
            cluster.start(leader, &[]);
        }
        cluster.ready(leader);
    }
    await_more();
    let all = read_record();
    for (job, times) in &all {
        assert_eq!(*times, Vec::from_iter((times[0]..).take(times.len())), "{job}");
    }
    println!(
        "{} runs of {jobs} jobs: every second once, in order",
        all.values().map(Vec::len).sum::<usize>()
    );
}

const TOUR: &str = "
job: report
schedule: 30 2 29 2 *
time_zone: Europe/Berlin
shards: 3
placement: {spread: require}
spec: {command: [sh, -c, 'echo part $QUORATE_SHARD of run $QUORATE_RUN']}
---
job: mail
after: report
retries: {max: 1, backoff: 100ms..1s}
spec: {command: [sh, -c, 'echo attempt $QUORATE_ATTEMPT; exit 3']}
---
job: slow
timeout: 500ms
spec: {command: [sleep, '600']}
---
job: endless
spec: {command: [sleep, '600']}
";

#[test]
fn a_job_is_made_run_paused_read_and_deleted() {
    let cluster = Cluster::formed(3);
    cluster.write_text("jobs.yaml", TOUR);
    cluster.expect_text("deploy -f jobs.yaml", "report runs next at");
    cluster.expect_text("job run report --wait", "part 2 of run 1");
    let runs = cluster.json(0, &["runs", "report"]).unwrap();
    assert_eq!(
        BTreeSet::from_iter(
            runs["items"][0]["attempts"].as_array().unwrap().iter().map(|it| it["node"].as_str())
        )
        .len(),
        3,
        "{runs}"
    );
    cluster.await_text("alerts", "job/mail");
    cluster.expect_text("job logs mail", "attempt 2");
    cluster.expect_text("why mail", "code 3");
    cluster.expect_failure("job run slow --wait", "500ms");

    cluster.expect_text("job pause report", "paused report");
    cluster.expect_text("jobs", "report paused");
    let next = cluster.run(0, &["job", "next", "report"]);
    assert!(String::from_utf8_lossy(&next.stderr).contains("report is paused"), "{next:?}");
    cluster.expect_text("job run report --wait", "part 0 of run 2");
    assert!(!cluster.expect_text("job logs report 1", "part 1 of run 1").contains("of run 2"));
    cluster.expect_text("job resume report", "resumed report");

    cluster.expect_text("job run endless", "run 1");
    let pid = cluster.running(0, "endless", 1)[0]["pid"].as_u64().unwrap();
    cluster.expect_text("job cancel endless", "cancelled");
    cluster.await_text("runs endless", "cancelled");
    await_some("its process has ended", || {
        (!crate::cluster::rig::runs(pid)).then_some(()).ok_or(pid.to_string())
    });

    // Between runs the guard does not report a job's slots, but their folders must still be removed.
    cluster.expect_text("delete report --purge --yes --wait", "report");
    let folders = || {
        (0..3)
            .flat_map(|at| std::fs::read_dir(cluster.data(at).join("instances")).unwrap())
            .map(|entry| entry.unwrap().file_name())
    };
    await_some("its folders are gone", || {
        folders()
            .find(|name| name.to_string_lossy().starts_with("report"))
            .map_or(Ok(()), |name| Err(format!("{name:?}")))
    });
}

#[test]
fn a_worker_takes_over_from_a_lost_one() {
    let cluster = Cluster::formed(1);
    let access = ProgramAccess::to_cluster(&cluster);
    let deploy = |letters: u32| {
        cluster.deploy(0, &format!("job: digest\nworkers: mail\nspec: {{command: [digest, staff], environment: {{LETTERS: {letters}}}}}"));
    };
    deploy(1);
    cluster.expect_text("job run digest", "run 1");
    cluster.await_text("why digest", "no worker");
    let python = KilledAtEnd(access.example("worker.py").arg("first").spawn().unwrap());
    cluster.expect_text("job logs digest 1 -f", "the digest for staff is sent");

    cluster.deploy(0, "job: long\nworkers: mail\ntimeout: 300ms\nspec: {command: [digest, all], environment: {LETTERS: 10000}}");
    cluster.expect_failure("job run long --wait", "300ms");

    deploy(10_000);
    cluster.expect_text("job run digest", "run 2");
    cluster.await_text("runs digest", "running");
    let _rust = KilledAtEnd(access.example("worker").spawn().unwrap());
    drop(python);
    cluster.expect_text("job logs digest 2 -f", "the digest for staff is sent");
    let attempts = cluster.json(0, &["runs", "digest"]).unwrap()["items"][0]["attempts"].take();
    assert_eq!(
        [&attempts[0]["worker"], &attempts[0]["outcome"], &attempts[1]["outcome"]],
        ["first", "lost", "succeeded"],
        "{attempts}"
    );
}
