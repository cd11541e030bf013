//! Many moves: migrations whose nodes are killed halfway, and a long drain that is compared with its dry run.

use std::collections::BTreeMap;
use std::fs;
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

use crate::cluster::rig::Cluster;

/// Increments a counter in the state folder, and appends each value to the record `$0`. Each start also records the
/// checksum of a larger file.
const COUNTER: &str = r#"cd "$QUORATE_STATE_DIR"; trap 'go=' TERM; go=1
[ -e "$0" ] || { head -c 8000000 /dev/urandom > blob; echo 0 > count; }
(trap '' TERM; cksum < blob >> "$0.sums"); read -r n < count
while [ "$go" ]; do n=$((n + 1)); echo "$n" > count; echo "$n" >> "$0"; sleep 0.02; done"#;
/// Adds 1 to the record `$0` when it starts, and -1 when it stops.
const PRESENCE: &str = r#"trap 'echo -1 >> "$0"; exit' TERM; echo 1 >> "$0"; sleep 100000 & wait"#;

fn read_number(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

/// Forms a cluster with a long lease, so that neither a restart nor a busy machine gets a node declared lost. A
/// failover would leave the state behind.
fn form_patient_cluster() -> Cluster {
    let cluster = Cluster::formed(3);
    cluster.done(0, &["settings", "set", "heartbeat.timeout=30s"]);
    cluster
}

fn find_operation(cluster: &Cluster, id: &Value) -> Result<Value, String> {
    let all = cluster.list(0, "operations")?;
    all["items"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["id"] == *id)
        .cloned()
        .ok_or_else(|| format!("no operation {id}"))
}

#[test]
fn a_migration_whose_nodes_are_killed_ends_with_one_owner_and_all_of_its_state() {
    let rounds = read_number("QUORATE_ROUNDS", 3);
    let seed = read_number("QUORATE_SEED", 1);
    let mut cluster = form_patient_cluster();
    let mut random = StdRng::seed_from_u64(seed);
    let record = cluster.dir.path().join("record");
    let spec = json!({"command": ["sh", "-c", COUNTER, record]});
    cluster.deploy(
        0,
        &json!({"name": "db", "spec": spec, "state": "data", "health": {"min_uptime": "200ms"}}).to_string(),
    );
    let read_record = || fs::read_to_string(&record).unwrap_or_default();
    let mut results = BTreeMap::<String, u32>::new();
    let mut undisturbed = Duration::ZERO;
    // The first round measures how long a move takes.
    for round in 0..=rounds {
        let source = cluster.place(&cluster.running(0, "db", 1)[0]["node"]);
        let counted = read_record().len();
        await_some("it counts on", || {
            if read_record().len() > counted { Ok(()) } else { Err(format!("round {round}")) }
        });
        let target = (source + random.random_range(1..3)) % 3;
        let leader = await_some("a leader", || cluster.leader(0));
        let id = await_some("the move begins", || {
            cluster.json(0, &["migrate", "db", "--to", &cluster.members[target].name])
        })["operation"]
            .clone();
        let began = Instant::now();
        let victim = [source, target, leader][round as usize % 3];
        if round > 0 {
            std::thread::sleep(undisturbed.mul_f64(random.random()));
            cluster.kill(victim);
            cluster.start(victim, &[]);
            cluster.ready(victim);
        }
        let result = await_some("the move ends", || {
            let operation = find_operation(&cluster, &id)?;
            operation["result"].as_str().map(str::to_owned).ok_or_else(|| operation.to_string())
        });
        let owner = cluster.place(&cluster.running(0, "db", 1)[0]["node"]);
        assert_eq!(
            owner,
            if result == "done" { target } else { source },
            "seed {seed}, round {round}: {result}"
        );
        match round {
            0 => undisturbed = began.elapsed(),
            _ => *results.entry(result.split(':').next().unwrap().to_owned()).or_default() += 1,
        }
    }
    cluster.done(0, &["stop", "db", "--wait"]);
    println!("seed {seed}: {results:?}");
    // Two owners, or one with an older state, would count a number twice.
    assert_eq!(read_record().lines().zip(1_u64..).find(|(line, count)| line.parse() != Ok(*count)), None);
    let sums = fs::read_to_string(record.with_extension("sums")).unwrap();
    assert!(sums.lines().count() > 1 && sums.lines().all(|sum| sums.starts_with(sum)), "{sums}");
}

#[test]
fn timed_a_long_drain_keeps_every_minimum_and_ends_where_and_when_it_was_foretold() {
    const REPLICAS: u64 = 5;
    let cluster = form_patient_cluster();
    let services = 20 / REPLICAS;
    let record_of = |number| cluster.dir.path().join(format!("record-{number}"));
    let service = |number| {
        json!({
            "name": format!("s{number}"),
            "replicas": REPLICAS,
            "spec": {"command": ["sh", "-c", PRESENCE, record_of(number)]},
            "health": {"min_uptime": "1s"},
            "stop": {"grace": "1s"},
        })
    };
    let file = cluster.dir.path().join("all.json");
    fs::write(&file, (0..services).map(service).collect::<Value>().to_string()).unwrap();
    ["n1", "n3"].into_iter().for_each(|node| cluster.done(0, &["cordon", node]));
    cluster.done(0, &["deploy", "-f", file.to_str().unwrap(), "--wait"]);
    ["n1", "n3"].into_iter().for_each(|node| cluster.done(0, &["uncordon", node]));

    let plan = cluster.json(2, &["drain", "n2", "--max-in-flight", "8", "--dry-run"]).unwrap();
    let worst_case = Duration::from_millis(plan["worst_case_ms"].as_u64().unwrap());
    let began = Instant::now();
    let mut writes = 0;
    let drain =
        ["drain", "n2", "--max-in-flight", "8", "--wait", "--expect", plan["digest"].as_str().unwrap()];
    std::thread::scope(|scope| {
        let drain = scope.spawn(|| cluster.run(0, &drain));
        while !drain.is_finished() {
            cluster.put(writes % 3, "load", &writes.to_string());
            writes += 1;
        }
        let output = drain.join().unwrap();
        assert!(output.status.success(), "{output:?}");
    });
    println!(
        "{} instances in {:?} beside {writes} writes; foretold at worst: {worst_case:?}",
        services * REPLICAS,
        began.elapsed()
    );
    assert!(began.elapsed() <= worst_case);

    let list_places = |rows: &Value, key: &str| {
        rows.as_array()
            .unwrap()
            .iter()
            .map(|row| (row["slot"].to_string(), row[key].clone()))
            .collect::<BTreeMap<_, _>>()
    };
    assert_eq!(
        list_places(&cluster.list(0, "instances").unwrap()["items"], "node"),
        list_places(&plan["slots"], "to")
    );
    for number in 0..services {
        let one_at_a_time = "1\n".repeat(REPLICAS as usize) + &"-1\n1\n".repeat(REPLICAS as usize);
        assert_eq!(fs::read_to_string(record_of(number)).unwrap(), one_at_a_time, "s{number}");
    }
}
