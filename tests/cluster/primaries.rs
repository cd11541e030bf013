//! The primary role on real nodes. The hooks are a shell script, and the test sets the offset that each member reports.

use quorate_rig::wait::await_some;
use rustix::process::Signal;
use serde_json::Value;

use crate::cluster::plans::{await_plan, list_steps};
use crate::cluster::rig::{Cluster, runs, send};

const HOOKS: &str = r#"
shared=$(dirname "$0")
term=$QUORATE_STATE_DIR/term
[ -e "$shared/mute-$QUORATE_MEMBER" ] && { echo "the server is mute" >/dev/stderr; exit 1; }
case $1 in
init) echo 0 >"$term"; echo init >>"$shared/journal" ;;
promote)
    rm "$shared/hang" 2>/dev/null && { echo $$ >"$shared/hung"; sleep 600; }
    echo "$QUORATE_TERM" >"$term"; echo "promote $QUORATE_MEMBERS" >>"$shared/journal" ;;
follow) [ -e "$term" ] || exit 10; echo "$QUORATE_TERM" >"$term" ;;
clone) [ -z "$QUORATE_PRIMARY_HOST" ] || [ -e "$term" ] || echo 0 >"$term" ;;
*) [ -e "$term" ] && echo "$(cat "$term") $(cat "$shared/offset-$QUORATE_MEMBER" 2>/dev/null || echo 100)" || echo empty ;;
esac
"#;

fn prepare_cluster() -> Cluster {
    let mut cluster = Cluster::prepared(3);
    for at in 0..3 {
        cluster.members[at].timing = "heartbeat: {interval: 500ms, timeout: 8s}\n\
            timing: {raft_heartbeat: 200ms, election_min: 1500ms, election_max: 2500ms}\nservice: {min_uptime: 0s}\n";
        cluster.append(at, "");
    }
    cluster
}

fn deploy_database(keys: &str) -> Cluster {
    let cluster = prepare_cluster().form();
    (0..3).for_each(|at| cluster.await_armed(at));
    deploy_members(&cluster, keys);
    cluster
}

fn deploy_members(cluster: &Cluster, keys: &str) {
    let hooks = cluster.write_text("hooks", HOOKS).display().to_string();
    let file = format!(
        "name: db\nreplicas: 3\nstate: data\nspec: {{command: [sleep, '600']}}\nstop: {{isolated_grace: 0s}}\n\
         before_start: [[sh, {hooks}, clone]]\nprimary: {{hooks: [sh, {hooks}], {keys}}}\n"
    );
    cluster.deploy(0, &file);
}

/// Waits until `ready` members are ready in this term, and returns the service's `primary`.
#[track_caller]
fn await_term(cluster: &Cluster, at: usize, term: u64, ready: usize) -> Value {
    await_some(&format!("{ready} ready members in term {term}"), || {
        let primary = cluster.list(at, "services")?["items"][0]["primary"].clone();
        let count =
            primary["members"].as_array().into_iter().flatten().filter(|it| it["ready"] == true).count();
        if primary["term"] == term && count == ready { Ok(primary) } else { Err(primary.to_string()) }
    })
}

#[track_caller]
fn await_words(cluster: &Cluster, at: usize, arguments: &[&str], words: &str) {
    await_some(words, || {
        let output = cluster.run(at, arguments);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        if text.contains(words) { Ok(()) } else { Err(text) }
    });
}

fn kill_member(cluster: &Cluster, slot: &str) {
    let instances = cluster.instances(0, "db").unwrap();
    let instance = instances.iter().find(|it| it["slot"] == slot).unwrap();
    send(instance["pid"].as_u64().unwrap() as u32, Signal::KILL);
}

#[test]
fn a_primary_serves_on_one_host_and_becomes_synchronous_when_two_more_join() {
    let mut cluster = prepare_cluster();
    cluster.start(0, &[]);
    cluster.ready(0);
    cluster.await_armed(0);
    deploy_members(&cluster, "failover: auto");
    assert_eq!(await_term(&cluster, 0, 1, 1)["sync"], 0);
    await_words(&cluster, 0, &["why", "db"], "once the cluster has 3 hosts");
    cluster.done(0, &["restart", "db", "--wait"]);
    await_term(&cluster, 0, 2, 1);

    cluster.join(1);
    cluster.join(2);
    assert_eq!(await_term(&cluster, 0, 3, 3)["sync"], 1);
}

#[test]
fn each_planned_change_switches_over_once() {
    let cluster = deploy_database("sync: 1");
    let first = await_term(&cluster, 0, 1, 3);
    let target = first["members"][2]["node"].as_str().unwrap();
    // The choice of a primary has a kind of its own only if writes may be lost.
    await_plan(&cluster, &format!("switchover db --to {target}"), |plan| {
        let mut choices =
            ["other", "gives_up_data"].into_iter().flat_map(|kind| list_steps(plan, kind, "db/2"));
        choices.any(|text| text.contains(target))
    });
    cluster.done(0, &["switchover", "db", "--to", target, "--wait"]);
    assert_eq!(await_term(&cluster, 0, 2, 3)["instance"], "db/2");
    await_words(&cluster, 0, &["catalogue", "db"], "primary");

    cluster.done(0, &["restart", "db", "--wait"]);
    let restarted = await_term(&cluster, 0, 3, 3);
    let drained = restarted["node"].as_str().unwrap();
    cluster.done(0, &["drain", drained, "--wait"]);
    assert_ne!(await_term(&cluster, 0, 4, 2)["node"], drained);
    cluster.done(0, &["uncordon", drained]);
    await_term(&cluster, 0, 4, 3);

    cluster.done(0, &["scale", "db", "2", "--wait"]);
    await_term(&cluster, 0, 5, 2);
    let journal = std::fs::read_to_string(cluster.dir.path().join("journal")).unwrap();
    assert_eq!(journal, format!("init\n{}promote 0 1\n", "promote 0 1 2\n".repeat(4)));
}

#[test]
fn a_failover_waits_for_enough_answers_and_promotes_the_furthest() {
    let mut cluster = deploy_database("sync: 1");
    let first = await_term(&cluster, 0, 1, 3);
    assert_eq!(first["instance"], "db/0");
    let at = cluster.place(&first["members"][1]["node"]);
    cluster.write_text("offset-1", "60");
    await_words(&cluster, at, &["why", "db"], "follows the primary, lag 40");
    await_words(
        &cluster,
        at,
        &["what-if", first["node"].as_str().unwrap()],
        "db/0 passes the role of primary to db/2",
    );

    let mute = cluster.write_text("mute-2", "");
    cluster.kill(cluster.place(&first["node"]));
    await_words(&cluster, at, &["why", "db"], "needs the positions of 2 of 3 members, and has 1");
    await_words(&cluster, at, &["why", "db"], "position ended with code 1: the server is mute");
    std::fs::remove_file(mute).unwrap();
    assert_eq!(await_term(&cluster, at, 2, 2)["instance"], "db/2");
}

#[test]
fn a_hook_dies_with_its_member_a_wiped_replica_is_rebuilt_and_a_loss_needs_an_operator() {
    let cluster = deploy_database("failover: by_hand");
    let first = await_term(&cluster, 0, 1, 3);
    cluster.write_text("hang", "");
    kill_member(&cluster, "db/0");
    let hook: u64 = await_some("a hanging promote", || {
        let text = std::fs::read_to_string(cluster.dir.path().join("hung")).unwrap_or_default();
        text.trim().parse().map_err(|_| text.clone())
    });
    await_words(&cluster, 0, &["why", "db"], "is being promoted");
    kill_member(&cluster, "db/0");
    assert_eq!(await_term(&cluster, 0, 3, 3)["instance"], "db/0");
    assert!(!runs(hook));

    let data = cluster.data(cluster.place(&first["members"][1]["node"]));
    std::fs::remove_dir_all(data.join("instances/db.1")).unwrap();
    await_words(&cluster, 0, &["events"], "db/1 will be rebuilt from the primary");
    await_term(&cluster, 0, 3, 3);

    cluster.write_text("mute-0", "");
    cluster.write_text("mute-2", "");
    kill_member(&cluster, "db/0");
    await_words(&cluster, 0, &["why", "db"], "quorate switchover db --accept-loss");
    assert!(!cluster.run(0, &["switchover", "db", "--wait"]).status.success());
    assert!(!cluster.run(0, &["switchover", "db", "--accept-loss"]).status.success());
    cluster.done(0, &["switchover", "db", "--accept-loss", "--yes"]);
    assert_eq!(await_term(&cluster, 0, 4, 1)["instance"], "db/1");

    // No replica is ready, so only an accepted loss can end this primary.
    cluster.done(0, &["switchover", "db", "--accept-loss", "--yes"]);
    await_term(&cluster, 0, 5, 1);
}

#[test]
fn a_primary_whose_host_shuts_down_switches_over_and_returns_as_a_replica() {
    // Without a synchronous replica, the election also needs the position of the former primary.
    for keys in ["sync: 1", "sync: 0"] {
        let mut cluster = deploy_database(keys);
        let host = cluster.place(&await_term(&cluster, 0, 1, 3)["node"]);
        let other = (host + 1) % 3;
        cluster.signal(host, Signal::POWER);
        assert_eq!(cluster.ended(host).0, 0, "{keys}");
        assert_ne!(cluster.place(&await_term(&cluster, other, 2, 2)["node"]), host, "{keys}");
        cluster.start(host, &[]);
        await_term(&cluster, other, 2, 3);
    }
}
