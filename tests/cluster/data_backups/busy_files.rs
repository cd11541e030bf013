//! A large file that is written all the time. `QUORATE_MEGABYTES` sets its size.

use std::fs::File;
use std::os::unix::fs::FileExt;

use quorate_rig::wait::await_some;
use serde_json::json;

use super::{await_file, await_first_backup, put_secret, run_restic};
use crate::cluster::rig::Cluster;

/// Writes a counter to the beginning of the file, and then to its end.
const WRITER: &str = r#"
import itertools, os, sys, time
os.chdir(os.environ["QUORATE_STATE_DIR"])
table = os.open("table", os.O_RDWR | os.O_CREAT)
size = sum(os.write(table, b"x" * 2**20) for _ in range(int(sys.argv[1])))
for count in itertools.count():
    for offset in (0, size - 8):
        os.pwrite(table, count.to_bytes(8, "little"), offset)
    if count == 0:
        print("yes", file=open("ready", "w"), flush=True)
    time.sleep(0.02)
"#;

#[test]
fn a_busy_file_gets_a_backup_by_default_and_a_pause_that_is_too_short_names_it() {
    let megabytes: u64 = std::env::var("QUORATE_MEGABYTES").map_or(96, |text| text.parse().unwrap());
    let storage = tempfile::tempdir().unwrap();
    let cluster = Cluster::prepared(1);
    // With the trace, even the short pause would do.
    let file = std::fs::read_to_string(cluster.file(0)).unwrap();
    std::fs::write(cluster.file(0), file.replace("service: {", "service: {trace_writes: false, ")).unwrap();
    let cluster = cluster.form();
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(&cluster);
    let deploy = |backup| {
        let spec = json!({"command": ["python3", "-c", WRITER, megabytes.to_string()]});
        cluster.deploy(
            0,
            &json!({"name": "db", "state": {"dir": "data", "backup": backup}, "spec": spec}).to_string(),
        );
    };
    deploy(json!(null));
    await_file(&cluster.data(0).join("instances/db.0/data/ready"), "yes\n");
    deploy(json!({"repository": storage.path(), "pause": "15ms"}));
    cluster.await_text("alerts", &format!("table with {megabytes} MiB; large files are read in full"));
    cluster.await_text("alerts", "service.trace_writes is false. Raise state.backup.pause from 15ms to");

    deploy(json!(storage.path()));
    let id = await_first_backup(&cluster, "db/0");
    let freeze = await_some("the freeze is shown", || {
        let state = cluster.json(0, &["state", "db/0"])?;
        state["items"][0]["freeze_ms"].as_u64().ok_or_else(|| state.to_string())
    });
    println!("{megabytes} MiB were frozen for {freeze} ms");
    let folder = storage.path().to_str().unwrap();
    run_restic(&format!("{folder}/db.0"), &["restore", &id, "--target", folder]);
    let table = File::open(storage.path().join("state/table")).unwrap();
    let [first, last] = [0, (megabytes << 20) - 8].map(|offset| {
        let mut bytes = [0; 8];
        table.read_exact_at(&mut bytes, offset).unwrap();
        u64::from_le_bytes(bytes)
    });
    assert!(first == last || first == last + 1, "{first} and {last} are not of one moment");
}
