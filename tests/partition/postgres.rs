//! PostgreSQL as a service of the lab's cluster, and a client that numbers its rows. The client reaches each host by a
//! unix socket, so it also writes to a host that is cut off.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::json;

use crate::partition::rig::Cluster;

/// Where Debian's package has the programs.
pub const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";

/// Like a container's entry point, it makes a new database in an empty folder without a word. `$0` holds the programs and
/// `$1` the sockets. Lock files of a killed server may name a process id that is in use again.
const ENTRY_POINT: &str = r#"export PGDATA="$QUORATE_STATE_DIR"; sockets="$1/$QUORATE_NODE"; mkdir -p "$sockets"
[ -e "$PGDATA/PG_VERSION" ] || "$0/initdb" --no-sync --auth=trust --wal-segsize=1 || exit
rm -f "$PGDATA/postmaster.pid" "$sockets/.s.PGSQL.5432.lock"
exec "$0/postgres" -k "$sockets" -c listen_addresses= -c shared_buffers=4MB -c dynamic_shared_memory_type=mmap \
  -c min_wal_size=2MB -c max_wal_size=4MB"#;

/// Answers with the number of the new row and the count of the rows before it.
const INSERT: &str = "create table if not exists numbers (n int primary key); \
    insert into numbers select coalesce(max(n), 0) + 1 from numbers returning n, (select count(*) from numbers)";

#[derive(Default)]
struct Ledger {
    /// The highest row that the database has acknowledged and must have.
    rows: u64,
    writes: u64,
    last_host: usize,
    losses: Vec<String>,
}

pub struct Database {
    /// One folder for each host.
    sockets: Vec<PathBuf>,
    ledger: Mutex<Ledger>,
}

impl Database {
    /// Deploys the service `pg`.
    pub fn deploy(cluster: &Cluster) -> Self {
        require("postgres", fs::exists(format!("{PROGRAMS}/postgres")).unwrap());
        let root = cluster.dir.path().join("sockets");
        fs::create_dir(&root).unwrap();
        fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
        fs::set_permissions(&root, Permissions::from_mode(0o777)).unwrap();
        let service = json!({
            "name": "pg",
            "state": {"dir": "data"},
            "spec": {"command": ["sh", "-c", ENTRY_POINT, PROGRAMS, root], "user": "postgres"},
            "stop": {"signal": "SIGINT", "grace": "2s"},
            "health": {"min_uptime": "1s"},
            "restart": {"backoff": "100ms..1s"},
        });
        let file = cluster.dir.path().join("pg.json");
        fs::write(&file, service.to_string()).unwrap();
        cluster.done(0, &["deploy", "-f", file.to_str().unwrap()]);
        let sockets = (0..cluster.count()).map(|at| root.join(cluster.name(at))).collect();
        Self { sockets, ledger: Mutex::default() }
    }

    /// Inserts rows at whichever host takes them, and notes every answer that lacks an acknowledged row.
    pub fn insert_until(&self, is_over: &AtomicBool) {
        while !is_over.load(Ordering::Relaxed) {
            for (host, folder) in self.sockets.iter().enumerate() {
                if std::os::unix::net::UnixStream::connect(folder.join(".s.PGSQL.5432")).is_err() {
                    continue;
                }
                let mut ledger = self.ledger.lock().unwrap();
                let mut psql = Command::new(format!("{PROGRAMS}/psql"));
                psql.args(["-XAtq", "-U", "postgres", "-c", INSERT, "-h"])
                    .arg(folder)
                    .env("PGCONNECT_TIMEOUT", "2");
                let output = psql.output().unwrap();
                let answer = String::from_utf8(output.stdout).unwrap();
                let Some((row, before)) = answer.trim().split_once('|').filter(|_| output.status.success())
                else {
                    continue;
                };
                let row: u64 = row.parse().unwrap();
                let before: u64 = before.parse().unwrap();
                if row <= ledger.rows || before + 1 != row {
                    let loss =
                        format!("host {host} has {before} rows, and {} were acknowledged", ledger.rows);
                    ledger.losses.push(loss);
                }
                (ledger.rows, ledger.writes, ledger.last_host) = (row, ledger.writes + 1, host);
            }
            // The pace of the client: it leaves the processors to the cluster.
            std::thread::sleep(Duration::from_millis(30));
        }
    }

    /// Waits for the next acknowledged row, and returns the host that took it. Fails if any row was ever missing.
    #[track_caller]
    pub fn await_write(&self) -> usize {
        let before = self.ledger.lock().unwrap().writes;
        let (host, losses) = await_some("PostgreSQL takes a row", || {
            let ledger = self.ledger.lock().unwrap();
            let found = (ledger.writes > before).then(|| (ledger.last_host, ledger.losses.clone()));
            found.ok_or_else(|| format!("{} rows", ledger.rows))
        });
        assert_eq!(losses, Vec::<String>::new());
        host
    }

    /// Holds the client while an operator chooses data with this many rows. Returns how many there were before.
    pub fn expect_rows(&self, rows: u64, choose: impl FnOnce()) -> u64 {
        let mut ledger = self.ledger.lock().unwrap();
        choose();
        std::mem::replace(&mut ledger.rows, rows)
    }
}
