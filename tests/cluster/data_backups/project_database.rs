//! The database of a project in its backups, with the real PostgreSQL: one moment, whole or not at all, and without
//! delaying a migration.

use std::fs::{self, Permissions};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use quorate_model::project_database::roles::name_owner_role;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::Value;

use super::containers::{form_cluster, make_image, write_project};
use super::{await_first_backup, list_backups, restic_command, run_restic};
use crate::cluster::foreign::run_to_success;
use crate::cluster::rig::{Cluster, free_ports};
use crate::cluster::state_folders::Image;

const PROGRAMS: &str = "/usr/lib/postgresql/15/bin";
const STACK: &str = "shop.stack/0";

/// The container adds a numbered line to its file without pause.
const PROJECT: &str = r#"name: shop
x-quorate: {database: db, pause: 5s, backup: {repository: "STORAGE", schedule: "@yearly", keep: 2}}
services:
  web:
    IMAGE_KEYS
    environment: {RELEASE: first}
    volumes: [files:/data]
    command: sh -c 'COMMAND'
volumes: {files: {}}
"#;
const WRITER: &str = "while :; do echo >> /data/lines; sleep 0.01; done";

/// The sessions of `pg_dump` that wait for a lock.
const BLOCKED_DUMPS: &str = "SELECT pid FROM pg_stat_activity JOIN pg_locks USING (pid) \
                             WHERE application_name LIKE 'quorate backup %' AND NOT granted";

struct Shop {
    cluster: Cluster,
    storage: tempfile::TempDir,
    image: Image,
    port: u16,
}

impl Shop {
    fn deploy(tag: &str, command: &str) -> Self {
        require("postgres", Path::new(PROGRAMS).join("postgres").exists());
        let storage = tempfile::tempdir().unwrap();
        let image = make_image(storage.path(), tag);
        let cluster = form_cluster();
        fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
        let port = free_ports(1)[0];
        cluster.write_text("password", "secret");
        cluster.await_success("config put db-password --secret -f password");
        cluster.write_text(
            "db.yaml",
            &format!("name: db\nreplicas: 1\nspec: {{port: {port}}}\ndatabase: postgres\n"),
        );
        cluster.expect_text("deploy -f db.yaml --wait", "");
        let shop = Self { cluster, storage, image, port };
        shop.release("first", command);
        await_first_backup(&shop.cluster, STACK);
        shop
    }

    fn release(&self, name: &str, command: &str) {
        let project = PROJECT.replace("first", name).replace("COMMAND", command);
        write_project(&self.cluster, &project, self.storage.path(), &self.image);
        self.cluster.expect_text("deploy -f compose.yaml --wait", "");
    }

    fn repository(&self) -> String {
        format!("{}/shop.stack.0", self.storage.path().display())
    }

    fn locate_lines(&self) -> PathBuf {
        self.cluster.data(0).join("instances/shop.stack.0/volumes/files/lines")
    }

    /// The program acts as the superuser.
    fn client(&self, program: &str) -> Command {
        let mut command = Command::new(Path::new(PROGRAMS).join(program));
        command.env("PGHOST", "127.0.0.1").env("PGPORT", self.port.to_string());
        command.env("PGUSER", "postgres").env("PGPASSWORD", "secret").env("PGDATABASE", "shop");
        command
    }

    fn psql(&self) -> Command {
        let mut command = self.client("psql");
        command.args(["-XAtq", "--set=ON_ERROR_STOP=1"]);
        command.env("PGOPTIONS", format!("-c role={}", name_owner_role(&"shop".parse().unwrap())));
        command
    }

    fn try_sql(&self, sql: &str) -> Result<String, String> {
        let output = self.psql().args(["-c", sql]).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    }

    #[track_caller]
    fn sql(&self, sql: &str) -> String {
        self.try_sql(sql).unwrap()
    }

    /// Returns a session that holds the lock, and gets further statements on its input.
    fn lock(&self, table: &str) -> Child {
        let mut session = self.psql().stdin(Stdio::piped()).spawn().unwrap();
        writeln!(session.stdin.as_ref().unwrap(), "BEGIN; LOCK {table};").unwrap();
        let held = format!(
            "SELECT count(*) FROM pg_locks WHERE relation = '{table}'::regclass AND mode = 'AccessExclusiveLock' AND granted"
        );
        await_some("the table is locked", || {
            assert!(session.try_wait().unwrap().is_none());
            (self.sql(&held) == "1").then_some(()).ok_or_else(String::new)
        });
        session
    }

    /// Waits until a `pg_dump` other than the `earlier` one waits for a lock, and returns its process id.
    #[track_caller]
    fn await_blocked_dump(&self, earlier: &str) -> String {
        await_some("a dump waits for a lock", || {
            let found = self.sql(BLOCKED_DUMPS);
            if found.is_empty() || found == earlier {
                Err(self.cluster.expect_text("backups", ""))
            } else {
                Ok(found)
            }
        })
    }

    /// The rows of a table in the newest backup, as plain restic and `pg_restore` give them.
    fn read_rows(&self, table: &str) -> Vec<String> {
        let snapshots: Value =
            serde_json::from_str(&run_restic(&self.repository(), &["snapshots", "--json", "latest"]))
                .unwrap();
        let mut tags = snapshots[0]["tags"].as_array().unwrap().iter().filter_map(Value::as_str);
        let tag = format!("dump={}", tags.find_map(|tag| tag.strip_prefix("database=")).unwrap());
        let arguments = ["dump", "--no-lock", "--tag", &tag, "latest", "/database.dump"];
        let dump = self.storage.path().join("database.dump");
        fs::write(&dump, restic_command(&self.repository(), &arguments).output().unwrap().stdout).unwrap();
        let output = self
            .client("pg_restore")
            .args(["--data-only", "--file=-", "--table", table])
            .arg(dump)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        let rows = text.lines().skip_while(|line| !line.starts_with("COPY ")).skip(1);
        rows.take_while(|line| *line != "\\.").map(str::to_owned).collect()
    }

    fn count_snapshots(&self, host: &str) -> usize {
        let listed = run_restic(&self.repository(), &["snapshots", "--json", "--host", host]);
        serde_json::from_str::<Vec<Value>>(&listed).unwrap().len()
    }
}

fn end_session(mut session: Child, sql: &str) {
    writeln!(session.stdin.take().unwrap(), "{sql};").unwrap();
    assert!(session.wait().unwrap().success());
}

#[test]
fn a_backup_has_the_rows_and_the_files_of_one_moment_or_fails() {
    let shop = Shop::deploy("one-moment", WRITER);
    let cluster = &shop.cluster;
    shop.sql("CREATE TABLE seen (lines int); INSERT INTO seen VALUES (0)");
    let is_over = AtomicBool::new(false);
    let mut reader = shop.psql().stdin(Stdio::piped()).spawn().unwrap();
    let mut input = reader.stdin.take().unwrap();
    let lines = shop.locate_lines();
    let outcomes = std::thread::scope(|scope| {
        // Each row follows its line, so a dump from after the freeze would have more lines than the file.
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let length = fs::metadata(&lines).map_or(0, |file| file.len());
                writeln!(input, "UPDATE seen SET lines = {length};").unwrap();
                std::thread::sleep(std::time::Duration::from_millis(10));
            }
        });
        let back_up = || {
            [(); 2].map(|()| {
                let before: usize = shop.sql("SELECT lines FROM seen").parse().unwrap();
                cluster.expect_text("backups shop --now", "made the backup");
                let in_file = run_restic(&shop.repository(), &["dump", "latest", "/state/files/lines"]).len();
                (before, shop.read_rows("seen")[0].parse::<usize>().unwrap(), in_file)
            })
        };
        let outcomes = std::panic::catch_unwind(std::panic::AssertUnwindSafe(back_up));
        is_over.store(true, Ordering::Relaxed);
        outcomes.unwrap()
    });
    drop(input);
    assert!(reader.wait().unwrap().success());
    for (before, in_row, in_file) in outcomes {
        assert!(0 < in_row && before <= in_row && in_row <= in_file, "{outcomes:?}");
    }
    assert_eq!(
        ["quorate", "quorate-database"].map(|host| shop.count_snapshots(host)),
        [2, 2],
        "a dump goes with its backup"
    );

    let listed = cluster.json(0, &["backups"]).unwrap();
    let item =
        listed["data"].as_array().unwrap().iter().find(|item| item["kind"] == "project_database").unwrap();
    assert_eq!([&item["name"], &item["server"], &item["backup"]["status"]], ["shop", "db", "covered"]);
    let state = cluster.json(0, &["state", "shop"]).unwrap();
    let database = &state["items"][0]["backups"]["backups"][0]["database"];
    assert!(database["major"] == 15 && database["bytes"].as_u64().unwrap() > 1 << 20, "{state}");
    for line in ["backups", "state shop"] {
        println!("{}", String::from_utf8_lossy(&cluster.typed_command(line).output().unwrap().stdout));
    }

    cluster.await_success("stop shop --wait");
    shop.sql("UPDATE seen SET lines = -1");
    cluster.expect_text("backups shop --now", "made the backup");
    assert_eq!(shop.read_rows("seen"), ["-1"]);

    let made = list_backups(cluster, STACK, true).unwrap();
    shop.sql("SET ROLE NONE; CREATE TABLE by_admin ()");
    cluster.expect_failure("backups shop --now", "ALTER TABLE public.by_admin OWNER TO");
    cluster.await_success("stop db --wait");
    cluster.expect_failure("backups shop --now", "the database server db does not answer");
    assert_eq!(list_backups(cluster, STACK, true).unwrap(), made);
}

#[test]
fn a_dump_gives_way_without_an_alert_but_not_forever() {
    let shop = Shop::deploy("giving-way", "exec sleep 999");
    let cluster = &shop.cluster;
    shop.sql("CREATE TABLE early (n int); CREATE TABLE late (n int)");
    // pg_dump locks the older table, and then waits for this one.
    let holder = shop.lock("late");
    let mut request = cluster.typed_command("backups shop --now").stdout(Stdio::null()).spawn().unwrap();
    let first = shop.await_blocked_dump("");
    shop.release("second", "exec sleep 999");
    assert_ne!(shop.sql(BLOCKED_DUMPS), first, "the dump has ended for the release");
    let after_release = shop.await_blocked_dump(&first);

    let migrate =
        |patience: &str| shop.try_sql(&format!("SET lock_timeout = '{patience}'; BEGIN; LOCK early; COMMIT"));
    let mut dump = after_release;
    for _ in 0..3 {
        migrate("10s").unwrap();
        dump = shop.await_blocked_dump(&dump);
    }
    assert!(migrate("1s").unwrap_err().contains("lock timeout"), "the fourth attempt keeps its locks");

    // This dump's snapshot sees neither the old rows nor the new one.
    end_session(holder, "TRUNCATE late; INSERT INTO late VALUES (7); COMMIT");
    assert!(request.wait().unwrap().success(), "no attempt is reported as failed");
    assert_eq!(shop.read_rows("late"), ["7"]);
    assert_eq!(shop.count_snapshots("quorate-database"), 2);
}

/// Returns the seconds that the command took.
fn time_command(command: &mut Command) -> f64 {
    let began = Instant::now();
    run_to_success(command);
    began.elapsed().as_secs_f64()
}

fn read_peak_mib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() >> 10
}

#[test]
#[ignore = "long: tests/long.sh large-database"]
fn timed_a_large_database_is_backed_up_and_restored_nearly_as_fast_as_by_hand() {
    /// What a row takes with its indexes.
    const ROW_BYTES: u64 = 360;
    let megabytes: u64 = std::env::var("QUORATE_MEGABYTES").map_or(2_048, |text| text.parse().unwrap());
    let shop = Shop::deploy("large-database", "exec sleep 999");
    let cluster = &shop.cluster;
    let rows = (megabytes << 20) / ROW_BYTES;
    shop.sql(&format!(
        "CREATE TABLE orders AS SELECT n AS id, n % 100000 AS customer, now() - n * interval '1 s' AS placed, \
         md5(n::text) AS token, 'Order ' || n || ' for ' || md5((n % 100000)::text) || \
         repeat(' to be delivered on a working day, please ring twice;', 3) AS note \
         FROM generate_series(1, {rows}::bigint) AS n; \
         ALTER TABLE orders ADD PRIMARY KEY (id); CREATE INDEX ON orders (customer, placed)"
    ));
    shop.sql("VACUUM (FREEZE, ANALYZE) orders");
    let as_superuser = |sql: &str| run_to_success(shop.client("psql").args(["-Xqc", sql]));
    as_superuser("CHECKPOINT");
    let size = shop.sql("SELECT pg_database_size('shop') >> 20");
    let digest = "SELECT count(*), sum(hashtext(orders::text)) FROM orders";
    let contents = shop.sql(digest);
    let memory_before = read_peak_mib(cluster.pid(0));

    let file = shop.storage.path().join("by-hand.dump");
    let plain = time_command(shop.client("pg_dump").args(["-Fc", "-Z0", "-f"]).arg(&file));
    let dump = time_command(shop.client("pg_dump").args(["-Fc", "-f"]).arg(&file));
    let backup = time_command(&mut cluster.typed_command("backups shop --now"));
    as_superuser("CREATE DATABASE by_hand");
    let load = time_command(shop.client("pg_restore").args(["-d", "by_hand"]).arg(&file));
    as_superuser("DROP DATABASE by_hand");
    shop.sql("DELETE FROM orders WHERE id = 1");
    let restore = time_command(
        &mut cluster.typed_command("state shop --restore latest --confirm shop --wait --timeout 1h"),
    );
    let memory = read_peak_mib(cluster.pid(0));

    println!("a database of {size} MiB; the load is {}", fs::read_to_string("/proc/loadavg").unwrap().trim());
    println!("backup: {backup:.1} s, {:.2} times pg_dump -Fc ({dump:.1} s)", backup / dump);
    println!("        {:.2} times pg_dump -Fc -Z0 ({plain:.1} s)", backup / plain);
    println!("restore: {restore:.1} s, {:.2} times pg_restore ({load:.1} s)", restore / load);
    println!("the node's peak memory: {memory} MiB, and {memory_before} MiB before");
    assert_eq!(shop.sql(digest), contents);
    assert!(memory < memory_before + 64);
    // The seconds that restic and a restart always take would outweigh a small database.
    let fixed = if megabytes < 2_048 { 20.0 } else { 0.0 };
    assert!(backup <= 1.5 * dump + fixed && restore <= 1.5 * load + fixed);
}
