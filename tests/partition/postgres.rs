//! PostgreSQL as a service of the lab's cluster, and a client that inserts numbered rows. The client reaches each host
//! through a Unix socket, so it can also write to a host that is cut off.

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

/// The folder in which Debian's package installs the programs.
pub const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";

/// Starts PostgreSQL. Like a container's entry point, the script silently creates a new database in an empty folder.
/// `$0` is the folder of the programs, and `$1` that of the sockets. It removes lock files, because those of a killed
/// server may name a process id that has been reused.
const ENTRY_POINT: &str = r#"export PGDATA="$QUORATE_STATE_DIR"; sockets="$1/$QUORATE_NODE"; mkdir -p "$sockets"
[ -e "$PGDATA/PG_VERSION" ] || "$0/initdb" --no-sync --auth=trust --wal-segsize=1 || exit
rm -f "$PGDATA/postmaster.pid" "$sockets/.s.PGSQL.5432.lock"
exec "$0/postgres" -k "$sockets" -c listen_addresses= -c shared_buffers=4MB -c dynamic_shared_memory_type=mmap \
  -c min_wal_size=2MB -c max_wal_size=4MB"#;

/// Inserts a row, and returns its number and the count of the rows before it.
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
    /// The socket folder of each host.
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

    /// Inserts rows on every host that accepts them, and records each answer that shows a lost row.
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
            // The pause leaves CPU time for the cluster.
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

    /// Pauses the client while `choose` switches the database to data with this many rows. Returns the previous number
    /// of rows.
    pub fn expect_rows(&self, rows: u64, choose: impl FnOnce()) -> u64 {
        let mut ledger = self.ledger.lock().unwrap();
        choose();
        std::mem::replace(&mut ledger.rows, rows)
    }
}
