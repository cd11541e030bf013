//! What administrators do to a running database, and what the cluster then says and does.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use quorate_model::database::DatabaseKind;
use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::clients::CLIENT_HOST;
use super::connection::{Dbms, PASSWORD};
use super::replica_set::{ReplicaSet, assert_calm_start, describe_postgres, prepare_hosts};
use crate::partition::floating::site::ADDRESS;
use crate::partition::postgres::PROGRAMS;

fn start(dbms: Dbms, file: &Value) -> (ReplicaSet, usize) {
    let set = ReplicaSet::form(prepare_hosts(dbms), dbms);
    assert_calm_start(&set.deploy(file));
    let primary = set.await_whole();
    (set, primary)
}

fn list_tokens(set: &ReplicaSet) -> [Value; 3] {
    [0, 1, 2].map(|host| set.find_member(host)["token"].clone())
}

/// Checks Quorate's list of the parameters that need a restart against the server's.
fn assert_restart_parameters_are_known(set: &ReplicaSet) {
    let names =
        set.exec("db", &["psql", "-XAtc", "select name from pg_settings where context = 'postmaster'"]);
    let kind = DatabaseKind::Postgres;
    let unknown = BTreeSet::from_iter(
        names.lines().filter(|name| !kind.restarts_for(name) && !kind.owns_parameter(name)),
    );
    assert!(names.contains("shared_buffers") && unknown.is_empty(), "{unknown:?}");
}

#[track_caller]
fn deploy_connections(set: &ReplicaSet, file: &mut Value, count: u32) -> usize {
    file["database"]["parameters"]["max_connections"] = count.into();
    set.deploy(file);
    let primary = set.await_whole();
    set.await_answer(primary, "show max_connections;", &count.to_string());
    primary
}

#[test]
fn postgres_takes_each_parameter_up_and_down_and_keeps_the_last_settings_that_worked() {
    let mut file = describe_postgres();
    let (set, primary) = start(Dbms::Postgres, &file);
    assert_restart_parameters_are_known(&set);
    let facts = "select pg_is_in_recovery(), current_setting('default_text_search_config')";
    assert_eq!(set.exec("db", &["psql", "-XAtc", facts]), "f|pg_catalog.english");

    let tokens = list_tokens(&set);
    file["database"]["parameters"]["work_mem"] = "7MB".into();
    set.deploy(&file);
    set.execute(primary, "alter system set temp_buffers = '9MB'; select pg_reload_conf()");
    let settings = "select current_setting('work_mem'), current_setting('temp_buffers');";
    (0..3).for_each(|host| set.await_answer(host, settings, "7MB|9MB"));
    for (key, value, cause) in [
        ("access", json!(["host all all 10.0.0.0/8 guess"]), "invalid authentication method"),
        ("parameters", json!({"work_mem": "plenty"}), "invalid value for parameter"),
    ] {
        let mut wrong = file.clone();
        match value {
            Value::Object(more) => wrong["database"][key].as_object_mut().unwrap().extend(more),
            lines => wrong["database"][key] = lines,
        }
        let refusal = String::from_utf8(set.try_deploy(&wrong).stderr).unwrap();
        assert!(refusal.contains("error:") && refusal.contains(cause), "{refusal}");
    }
    assert_eq!(list_tokens(&set), tokens, "a reload restarts nothing");

    // A member still starts while the file has a wrong value.
    let replica = (primary + 1) % 3;
    set.site.0.done(0, &["restart", set.find_member(replica)["slot"].as_str().unwrap()]);
    await_some("only that member has restarted", || {
        let changed = Vec::from_iter((0..3).filter(|host| list_tokens(&set)[*host] != tokens[*host]));
        if changed == [replica] { Ok(()) } else { Err(format!("{changed:?}")) }
    });
    set.await_answer(replica, settings, "7MB|9MB");

    // An archive that has the timeline which the promotion with the lower limit would take.
    file["database"]["parameters"]["restore_command"] = "test %f = 00000004.history && touch %p".into();
    deploy_connections(&set, &mut file, 150);
    deploy_connections(&set, &mut file, 40);
    set.site.0.done(0, &["rollback", "db", "--wait"]);
    set.await_answer(set.await_whole(), "show max_connections;", "150");
}

#[test]
fn postgres_stays_up_and_names_a_change_with_which_it_cannot_work() {
    let mut file = describe_postgres();
    file["database"]["parameters"]["max_prepared_transactions"] = 2.into();
    let (set, primary) = start(Dbms::Postgres, &file);

    set.execute(primary, "alter system set session_preload_libraries = misspelt; select pg_reload_conf()");
    set.site.await_words(&["why", "db"], "lets no client log in");
    set.exec(
        "db",
        &[
            "psql",
            "-Xd",
            "replication=database",
            "-c",
            "alter system reset all",
            "-c",
            "select pg_reload_conf()",
        ],
    );
    set.await_whole();

    set.execute(primary, "alter system set shared_preload_libraries = misspelt; select pg_reload_conf()");
    let replica = set.find_member((primary + 1) % 3)["slot"].as_str().unwrap().to_owned();
    set.site.await_words(&["why", "db"], &format!("{replica} keeps its earlier shared_preload_libraries"));
    set.site.0.done(0, &["restart", &replica]);
    set.site
        .await_words(&["why", "db"], &format!("{replica} could not start with what ALTER SYSTEM has set"));
    set.execute(primary, "alter system reset all; select pg_reload_conf()");
    set.await_row("no restart is advised", |row| !row.to_string().contains("shared_preload_libraries"));
    set.await_whole();

    // Somebody makes room on a full disk.
    let wal = set.find_folder((primary + 1) % 3).join("data/pg/pg_wal");
    std::fs::write(wal.join("witness"), "").unwrap();
    for file in std::fs::read_dir(&wal).unwrap().flatten().filter(|file| file.file_name().len() == 24) {
        std::fs::remove_file(file.path()).unwrap();
    }
    set.site.0.done(0, &["restart", &replica]);
    await_some("the replica is cloned", || {
        (!wal.join("witness").exists()).then_some(()).ok_or_else(String::new)
    });
    set.await_whole();

    set.execute(primary, "begin; create table pending (); prepare transaction 'pending'");
    file["database"]["parameters"]["max_prepared_transactions"] = 0.into();
    set.try_deploy(&file);
    set.site.await_words(&["why", "db"], "could not start with a lower max_prepared_transactions");
    set.exec("db", &["psql", "-Xc", "commit prepared 'pending'", "-c", "table pending"]);
}

#[test]
fn postgres_is_healthy_only_while_a_failover_would_work() {
    let mut file = describe_postgres();
    let (set, primary) = start(Dbms::Postgres, &file);
    let replica = (primary + 1) % 3;
    let slot = set.find_member(replica)["slot"].as_str().unwrap().to_owned();
    set.execute(replica, "select pg_wal_replay_pause()");
    set.await_problem("replay");
    set.site.await_words(&["alerts"], &format!("{slot} has paused its replay"));
    set.site.await_words(&["catalogue", "db"], "does not apply the writes");
    await_some("the metrics have the problem and the lag", || {
        let mut curl = Command::new("curl");
        let leader = set.site.0.leader(0)?;
        let secret = std::fs::read_to_string(set.site.0.data(leader).join("secret")).unwrap();
        curl.args(["-sk", "--oauth2-bearer", secret.trim(), "https://127.0.0.1:7002/metrics"]);
        let text =
            String::from_utf8(set.site.0.lab.within(leader, || curl.output()).unwrap().stdout).unwrap();
        let labels = format!("{{service=\"db\",slot=\"{slot}\"");
        let lag = text.lines().find_map(|line| line.strip_prefix(&format!("quorate_member_lag{labels}}} ")));
        let has_problem = text.contains(&format!("quorate_member_problem{labels},kind=\"replay\"}} 1"));
        if has_problem && lag.is_some_and(|lag| lag != "0") { Ok(()) } else { Err(text) }
    });

    set.execute(primary, "select pg_create_physical_replication_slot('left') where not exists (select from pg_replication_slots where slot_name = 'left')");
    set.execute(primary, "revoke connect on database postgres from public, quorate");
    set.switch_to(replica);
    let primary = set.await_whole();
    (0..3).for_each(|host| set.await_answer(host, "select count(*) from pg_replication_slots;", "0"));

    let folder = super::replica_set::share_folder(&set.site, "tablespace").join("a");
    set.exec("db", &["mkdir", folder.to_str().unwrap()]);
    let create = format!("create tablespace a location '{}'", folder.display());
    let refusal = set.site.0.run(0, &["exec", "-n", "db", "--", "psql", "-Xc", &create]);
    assert!(
        String::from_utf8_lossy(&refusal.stderr).contains("could not create symbolic link"),
        "{refusal:?}"
    );

    set.execute(primary, "alter system set synchronous_commit = local");
    set.await_problem("durability");
    set.execute(primary, "alter system reset all");

    // A new secret changes the password without a restart.
    let tokens = list_tokens(&set);
    set.put_secret("db-password", "the next one");
    await_some("the new password works", || set.connect(primary, "the next one").ok_or_else(String::new));
    assert!(set.connect(primary, PASSWORD).is_none());
    set.put_secret("db-password", PASSWORD);
    set.await_whole();
    assert_eq!(list_tokens(&set), tokens);

    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=db -keyout -";
    let pem = Command::new("openssl").args(request.split(' ')).output().unwrap().stdout;
    set.put_secret("db-tls", &String::from_utf8(pem).unwrap());
    file["database"]["tls"] = "db-tls".into();
    set.deploy(&file);
    let encrypted = "select count(*) from pg_stat_replication join pg_stat_ssl using (pid) where ssl and state = 'streaming';";
    set.await_answer(set.await_whole(), encrypted, "2");
    let mut plain = Command::new(format!("{PROGRAMS}/psql"));
    plain
        .args(["-Xwc", "select", &format!("host={ADDRESS} user=postgres sslmode=disable")])
        .env("PGPASSWORD", PASSWORD);
    let refusal = set.site.0.lab.within(CLIENT_HOST, || plain.output()).unwrap();
    assert!(String::from_utf8_lossy(&refusal.stderr).contains("rejects connection"), "{refusal:?}");

    let lose_library = "update pg_proc set probin = '$libdir/gone' where proname = 'dsnowball_init'";
    set.exec("db", &["psql", "-Xc", lose_library]);
    set.await_problem("unfit");
}

#[test]
fn the_newest_postgres_fails_over_with_its_logical_slots() {
    let programs = parts().join("postgres-new/bin");
    require("postgres-new", programs.join("postgres").exists());
    let mut file = describe_postgres();
    file["spec"] = json!({"environment": {"PATH": format!("{}:/usr/bin:/bin", programs.display())}});
    file["database"]["parameters"]["wal_level"] = "logical".into();
    let (mut set, first) = start(Dbms::Postgres, &file);
    set.await_answer(first, "select current_setting('server_version_num')::int >= 180000;", "t");
    assert_restart_parameters_are_known(&set);

    let create = "select pg_create_logical_replication_slot('feed', 'test_decoding', failover => true)";
    set.exec("db", &["psql", "-Xc", create]);
    // A copy becomes usable only once the consumer has moved the slot past the replica's own position.
    await_some("both replicas have the slot", || {
        set.execute(
            first,
            "select pg_log_standby_snapshot(); select pg_logical_slot_get_changes('feed', null, null)",
        );
        let query = "select count(*) from pg_replication_slots where synced and not temporary;";
        let counts =
            [1, 2].map(|step| set.connect((first + step) % 3, PASSWORD).and_then(|mut it| it.ask(query)));
        if counts.iter().all(|count| count.as_deref() == Some("1")) {
            Ok(())
        } else {
            Err(format!("{counts:?}"))
        }
    });
    set.execute(first, "insert into numbers values (999999999)");
    set.site.kill_host(first);
    set.clients.await_primary(|host| host != first);
    set.site.boot_host(first);
    let changes = "select count(*) > 0 from pg_logical_slot_peek_changes('feed', null, null) where data like '%:999999999';";
    set.await_answer(set.await_whole(), changes, "t");

    let primary = deploy_connections(&set, &mut file, 40);
    set.execute(
        primary,
        "select pg_drop_replication_slot(slot_name) from pg_replication_slots where failover",
    );
    (0..3).for_each(|host| set.await_answer(host, "select count(*) from pg_replication_slots;", "0"));
}

#[test]
fn a_redis_that_serves_nobody_is_replaced_and_a_replica_from_outside_is_reported() {
    let file = json!({"name": "db", "address": ADDRESS, "database": "redis", "primary": {"timeout": "8s"}});
    let (set, first) = start(Dbms::Redis, &file);

    let mut outsider = Command::new("redis-server");
    outsider.args([
        "--replicaof",
        ADDRESS,
        "6379",
        "--masterauth",
        PASSWORD,
        "--port",
        "0",
        "--unixsocket",
        "outsider",
    ]);
    outsider.current_dir(set.site.0.dir.path()).stdout(Stdio::null());
    let mut outsider = set.site.0.lab.within(CLIENT_HOST, || outsider.spawn()).unwrap();
    set.await_problem("durability");
    outsider.kill().unwrap();
    outsider.wait().unwrap();
    set.await_whole();

    let mut connection = set.connect(first, PASSWORD).unwrap();
    for (change, undoing) in
        [("ACL SETUSER app on", "ACL DELUSER app"), ("CONFIG SET maxmemory 1gb", "CONFIG SET maxmemory 0")]
    {
        connection.ask(change).unwrap();
        set.await_problem("other");
        connection.ask(undoing).unwrap();
        set.await_whole();
    }
    assert_eq!(connection.ask("CONFIG SET busy-reply-threshold 100").as_deref(), Some("+OK"));
    connection.send("EVAL \"redis.call('set', 'a', 'b'); while true do end\" 0").unwrap();
    set.await_row("the cause is shown", |row| {
        row["verdict"]["word"] == "no writes"
            && row["verdict"]["sentence"].as_str().unwrap().contains("busy with a script")
    });
    set.await_whole();
    assert_eq!(set.clients.find_two_primaries(), None);
}
