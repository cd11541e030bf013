//! Three hosts with a database as the service `db`, and its clients.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::clients::{CLIENT_HOST, DatabaseClients};
use super::connection::{DatabaseConnection, Dbms, PASSWORD};
use crate::cluster::rig::{QUORATE, program};
use crate::partition::floating::site::{ADDRESS, Site};
use crate::partition::lab::address;
use crate::partition::postgres::PROGRAMS;

pub struct ReplicaSet {
    pub dbms: Dbms,
    pub clients: DatabaseClients,
    pub site: Site,
}

/// Prepares hosts whose folders the database's account can enter.
pub fn prepare_hosts(dbms: Dbms) -> Site {
    let server = match dbms {
        Dbms::Postgres => format!("{PROGRAMS}/postgres"),
        Dbms::Redis => "/usr/bin/redis-server".to_owned(),
    };
    require(dbms.recipe(), fs::exists(server).unwrap());
    let site = Site::without_nginx();
    fs::set_permissions(site.0.dir.path(), Permissions::from_mode(0o711)).unwrap();
    (0..3).for_each(|host| site.0.edit_file(host, |file| format!("{file}\nexec: {{allow: admin}}\n")));
    site
}

/// Creates a folder that every account on every host may write.
pub fn share_folder(site: &Site, name: &str) -> PathBuf {
    let folder = site.0.dir.path().join(name);
    fs::create_dir(&folder).unwrap();
    fs::set_permissions(&folder, Permissions::from_mode(0o777)).unwrap();
    folder
}

/// The file of a small PostgreSQL. Each promotion starts a new WAL file, so small files limit the disk use of a long run.
/// With `mmap`, killed servers leave nothing in /dev/shm.
pub fn describe_postgres() -> Value {
    let parameters = json!({
        "wal_keep_size": "32MB",
        "min_wal_size": "32MB",
        "max_wal_size": "32MB",
        "shared_buffers": "8MB",
        "dynamic_shared_memory_type": "mmap",
    });
    let database = json!({"kind": "postgres", "initdb": ["--wal-segsize=1"], "parameters": parameters});
    json!({"name": "db", "address": ADDRESS, "database": database})
}

/// What `quorate recipe` of this program prints.
pub fn print_recipe(by: &Path, dbms: Dbms) -> String {
    let output = program(by).args(["recipe", dbms.recipe(), "--name", "db", "--address", ADDRESS]).output();
    String::from_utf8(output.unwrap().stdout).unwrap()
}

impl ReplicaSet {
    /// Forms the cluster, stores the password and starts the clients.
    pub fn form(mut site: Site, dbms: Dbms) -> Self {
        site.0.form_of(&[0, 1, 2]);
        let clients = DatabaseClients::start(&site.0.lab, dbms, &[ADDRESS.parse().unwrap()]);
        let set = Self { dbms, clients, site };
        set.put_secret("db-password", &format!("\u{feff}{PASSWORD}\r\n"));
        set
    }

    /// Runs the unchanged recipe, with the README's commands.
    pub fn of_recipe(site: Site, dbms: Dbms) -> Self {
        let set = Self::form(site, dbms);
        set.deploy(&print_recipe(Path::new(QUORATE), dbms));
        set
    }

    pub fn put_secret(&self, name: &str, text: &str) {
        let file = self.site.0.dir.path().join("secret.txt");
        fs::write(&file, text).unwrap();
        self.site.0.done(0, &["config", "put", name, "--secret", "-f", file.to_str().unwrap()]);
    }

    pub fn write_file(&self, text: &impl ToString) -> String {
        let file = self.site.0.dir.path().join("db.yaml");
        fs::write(&file, text.to_string()).unwrap();
        file.to_str().unwrap().to_owned()
    }

    /// Deploys a file and waits. The deploy is repeated while there is no quorum.
    pub fn try_deploy(&self, text: &impl ToString) -> Output {
        let file = self.write_file(text);
        await_some("a deploy has an outcome", || {
            let output = self.site.0.run(0, &["deploy", "-f", &file, "--wait", "--timeout", "4m"]);
            if !matches!(output.status.code(), Some(3 | 7)) { Ok(output) } else { Err(format!("{output:?}")) }
        })
    }

    /// Deploys a file, and returns the progress that `--wait` has printed.
    #[track_caller]
    pub fn deploy(&self, text: &impl ToString) -> String {
        let output = self.try_deploy(text);
        let progress = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success(), "{progress}");
        progress
    }

    pub fn connect(&self, host: usize, password: &str) -> Option<DatabaseConnection> {
        let dbms = self.dbms;
        self.site.0.lab.within(CLIENT_HOST, || {
            DatabaseConnection::open(dbms, address(host, 0), password, Duration::from_secs(10))
        })
    }

    /// Waits until the member on a host answers a request with this line.
    #[track_caller]
    pub fn await_answer(&self, host: usize, request: &str, wanted: &str) {
        await_some(&format!("{} answers {request} with {wanted}", self.site.0.name(host)), || {
            let answer = self.connect(host, PASSWORD).and_then(|mut it| it.ask(request));
            if answer.as_deref() == Some(wanted) { Ok(()) } else { Err(format!("{answer:?}")) }
        });
    }

    /// Runs statements that may be repeated.
    #[track_caller]
    pub fn execute(&self, host: usize, statements: &str) {
        self.await_answer(host, &format!("\\o /dev/null\n{statements};\n\\o\nselect 'done';"), "done");
    }

    /// Runs a command in the primary of a service until it succeeds, and returns its output.
    #[track_caller]
    pub fn exec(&self, service: &str, command: &[&str]) -> String {
        await_some(&format!("{command:?} succeeds"), || {
            let output = self.site.0.run(0, &[&["exec", "-n", service, "--"], command].concat());
            let printed = String::from_utf8_lossy(&output.stdout).trim().to_owned();
            if output.status.success() { Ok(printed) } else { Err(format!("{output:?}")) }
        })
    }

    /// Waits until the row of `db` in `quorate services` satisfies a condition, and returns the row.
    #[track_caller]
    pub fn await_row(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        await_some(what, || {
            let services = self.site.0.list(0, "services")?;
            let row =
                services["items"].as_array().unwrap().iter().find(|it| it["name"] == "db").ok_or("no db")?;
            if holds(row) { Ok(row.clone()) } else { Err(format!("{} {}", row["verdict"], row["primary"])) }
        })
    }

    /// Waits until a member has a problem of this kind, and the service counts as degraded.
    #[track_caller]
    pub fn await_problem(&self, kind: &str) {
        self.await_row(&format!("a problem of the kind {kind}"), |row| {
            let members = row["primary"]["members"].as_array().into_iter().flatten();
            let mut problems = members.flat_map(|member| member["problems"].as_array().unwrap());
            problems.any(|problem| problem["kind"] == kind) && row["verdict"]["word"] == "degraded"
        });
    }

    /// Waits until a primary takes writes, both replicas are ready, and the service is healthy. Returns the primary's host.
    #[track_caller]
    pub fn await_whole(&self) -> usize {
        self.clients.await_write();
        self.await_confirmed_writes_everywhere();
        self.site.0.await_voters(0, 3);
        let row = self.await_row("a primary serves two ready replicas", |row| {
            let ready =
                row["primary"]["members"].as_array().into_iter().flatten().filter(|it| it["ready"] == true);
            // A test may kill the same member again and again.
            let only_repeats = row["problems"].as_array().is_some_and(|all| {
                all.iter().all(|it| it["kind"] == "repeated_exits" || it["kind"] == "suspect_change")
            });
            ready.count() == 3
                && row["primary"]["phase"] == "serving"
                && (row["verdict"]["word"] == "healthy" || only_repeats)
        });
        (0..3).find(|host| row["primary"]["node"] == self.site.0.name(*host)).unwrap()
    }

    /// Waits until every host has every confirmed write. No number is written twice, so a lost write makes the wait
    /// fail.
    #[track_caller]
    pub fn await_confirmed_writes_everywhere(&self) {
        let confirmed = self.clients.confirmed_numbers();
        for host in 0..3 {
            await_some(&format!("{} has every confirmed write", self.site.0.name(host)), || {
                let stored =
                    self.connect(host, PASSWORD).and_then(|mut it| it.read_numbers()).ok_or("no answer")?;
                let missing = Vec::from_iter(confirmed.difference(&stored));
                missing
                    .first()
                    .map_or(Ok(()), |first| Err(format!("{} are missing, from {first} on", missing.len())))
            });
        }
    }

    /// The row of the member on a host in `quorate instances`, once it has a process.
    #[track_caller]
    pub fn find_member(&self, host: usize) -> Value {
        let cluster = &self.site.0;
        await_some("the member has a process", || {
            let rows = cluster.instances(host)?;
            let is_alive = |row: &Value| row["pid"].as_u64().is_some_and(crate::cluster::rig::runs);
            let found = rows
                .iter()
                .find(|it| it["service"] == "db" && it["node"] == cluster.name(host) && is_alive(it));
            found.cloned().ok_or_else(|| format!("{rows:?}"))
        })
    }

    /// Drops the packets to a host that match a rule of nftables.
    pub fn drop_packets(&self, host: usize, rule: &str) {
        self.run_nft(
            host,
            &format!("table inet lag {{ chain c {{ type filter hook input priority 0; {rule} drop; }}; }}"),
        );
    }

    pub fn pass_packets(&self, host: usize) {
        self.run_nft(host, "delete table inet lag");
    }

    fn run_nft(&self, host: usize, rules: &str) {
        let output = self.site.0.lab.within(host, || Command::new("nft").arg(rules).output()).unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// Switches over to the member on a host.
    #[track_caller]
    pub fn switch_to(&self, host: usize) {
        self.site.0.done(host, &["switchover", "db", "--to", self.site.0.name(host), "--wait"]);
        self.clients.await_primary(|primary| primary == host);
    }
}

impl Drop for ReplicaSet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let logs = ["db/0", "db/1", "db/2"].map(|slot| ["logs", slot, "--tail", "25"]);
            for command in [&["why", "db"][..], &["instances"], &["events"], &logs[0], &logs[1], &logs[2]] {
                let answer =
                    (0..3).map(|host| self.site.0.run(host, command)).find(|it| !it.stdout.is_empty());
                let text =
                    String::from_utf8_lossy(&answer.map(|it| it.stdout).unwrap_or_default()).into_owned();
                eprintln!("--- {}\n{text}", command.join(" "));
            }
        }
    }
}

/// Checks that the progress of a first start names only its stages.
#[track_caller]
pub fn assert_calm_start(progress: &str) {
    println!("{progress}");
    let alarming = ["fail", "error", "FATAL", "raise", "ended", "cannot"];
    assert!(!alarming.iter().any(|word| progress.contains(word)), "{progress}");
    // A short stage may pass between two views, so any of them will do.
    let stages =
        ["choosing the primary", "becomes the primary", "prepares the first data", "the replicas catch up"];
    assert!(stages.iter().any(|stage| progress.contains(stage)), "{progress}");
}
