//! PostgreSQL begins with data from elsewhere, by the manual's commands: from a backup, and from Debian's own server.

use std::fs;
use std::process::Command;

use quorate_rig::parts::require;
use quorate_rig::unit_host::parts;
use serde_json::json;

use super::archive::{Archive, ArchiveHealth};
use super::clients::DatabaseClients;
use super::connection::Dbms;
use super::replica_set::{ReplicaSet, describe_postgres, prepare_hosts, share_folder};

#[test]
fn postgres_is_restored_to_a_named_second_after_all_hosts_are_wiped() {
    let site = prepare_hosts(Dbms::Postgres);
    let archive = Archive::create(&site);
    let mut set = ReplicaSet::form(site, Dbms::Postgres);
    set.deploy(&archive.describe_database());
    set.take_first_backup();
    let first = set.await_whole();

    // The first primary leaves whole files of WAL that the archive lacks.
    archive.set_health(ArchiveHealth::Failing);
    for _ in 0..3 {
        set.execute(first, "select pg_switch_wal()");
        set.clients.await_write();
    }
    set.await_problem("archive");
    // A replica leaves a file without this mark if the primary dies before it has sent the end of the file.
    for step in [1, 2] {
        let statuses = set.find_folder((first + step) % 3).join("data/pg/pg_wal/archive_status");
        fs::read_dir(statuses).unwrap().for_each(|mark| fs::remove_file(mark.unwrap().path()).unwrap());
    }
    set.site.kill_host(first);
    archive.set_health(ArchiveHealth::Sound);
    set.clients.await_primary(|host| host != first);
    set.site.boot_host(first);
    let second = set.await_whole();

    let before = set.clients.confirmed_numbers();
    let next_second = "select date_trunc('second', now() + interval '1 s')";
    let target = set.exec("db", &["psql", "-XAtc", next_second]);
    set.execute(
        second,
        &format!("select pg_sleep_until('{target}'::timestamptz + interval '0.1 s'); drop table numbers"),
    );
    set.await_archived(second);

    // The clients would fill the restored table before it has been read.
    set.clients = DatabaseClients::start(&set.site.0.lab, Dbms::Postgres, &[]);
    let site = set.site.0.dir.path().to_owned();
    let mut wiped = ReplicaSet::form(prepare_hosts(Dbms::Postgres), Dbms::Postgres);
    for host in 0..3 {
        set.site.kill_host(host);
        fs::remove_dir_all(set.site.0.data(host)).unwrap();
    }
    assert!(site.join("archive/repo").is_dir());
    wiped.clients = DatabaseClients::start(&wiped.site.0.lab, Dbms::Postgres, &[]);
    wiped.deploy(&archive.describe_restore(&["--type=time", &format!("--target={target}")]));
    let restored = wiped.read_numbers_of("db");
    assert_eq!(before.difference(&restored).count(), 0, "of {} rows", before.len());

    // The restored database archives to the same repository, on timelines of its own.
    let primary = wiped.clients.await_primary(|_| true);
    wiped.switch_to((primary + 1) % 3);
    wiped.await_archived((primary + 1) % 3);
}

#[test]
fn a_postgres_that_debian_created_is_adopted_once_its_server_has_stopped() {
    let site = prepare_hosts(Dbms::Postgres);
    let folder = share_folder(&site, "debian");
    let data = folder.join("main");
    let run = |command: &str| {
        let mut shell = Command::new("sh");
        shell.args(["-ec", command]).current_dir(&folder).env("PG_CLUSTER_CONF_ROOT", folder.join("etc"));
        let output = site.0.lab.within(1, || shell.output()).unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run("pg_createcluster 15 main -d $PWD/main -l $PWD/log -s $PWD -p 5499 --locale C.UTF-8 \
           -o timezone=Asia/Tokyo -o dynamic_shared_memory_type=mmap -o external_pid_file=$PWD/pid -- --wal-segsize=1
         printf 'work_mem = 7MB\nmax_connections = 33\n' >etc/15/main/conf.d/tuning.conf
         pg_ctlcluster --skip-systemctl-redirect 15 main start
         runuser -u postgres -- psql -h $PWD -p 5499 -c 'create table adopted as select generate_series(1, 1000) n'");
    let set = ReplicaSet::form(site, Dbms::Postgres);
    let mut file = describe_postgres();
    let parameters = file["database"]["parameters"].take();
    file["database"] =
        json!({"kind": "postgres", "parameters": parameters, "adopt": format!("n2:{}", data.display())});
    set.site.0.done(0, &["deploy", "-f", &set.write_file(&file)]);
    set.site.await_words(&["why", "db"], "its server is still running");

    let mut stop = Command::new("pg_ctlcluster");
    stop.args(["--skip-systemctl-redirect", "15", "main", "stop"])
        .env("PG_CLUSTER_CONF_ROOT", folder.join("etc"));
    assert!(stop.status().unwrap().success());
    assert_eq!(set.await_whole(), 1);
    set.switch_to(2);
    set.await_whole();
    for host in 0..3 {
        set.await_answer(
            host,
            "select sum(n), current_setting('timezone') from adopted;",
            "500500|Asia/Tokyo",
        );
    }
    set.await_answer(2, "select current_setting('work_mem'), current_setting('max_connections');", "7MB|33");
    assert!(data.join("PG_VERSION").exists(), "the original stays");
}

#[test]
fn a_database_is_upgraded_to_the_newest_postgres_by_the_commands_of_the_manual() {
    let programs = parts().join("postgres-new/bin");
    require("postgres-new", programs.join("postgres").exists());
    let old_programs = parts().join("postgres-old/bin");
    require("postgres-old", old_programs.join("postgres").exists());
    let set = ReplicaSet::form(prepare_hosts(Dbms::Postgres), Dbms::Postgres);
    let mut file = describe_postgres();
    file["database"].as_object_mut().unwrap().remove("initdb");
    file["spec"] = json!({"environment": {"PATH": format!("{}:/usr/bin:/bin", old_programs.display())}});
    set.deploy(&file);
    let primary = set.await_whole();
    let old = set.exec("db", &["printenv", "PGDATA"]);
    set.site.0.done(0, &["stop", "db", "--wait"]);

    let manual = include_str!("../../../docs/postgresql.md").lines();
    let commands =
        manual.skip_while(|line| !line.contains("$BIN/initdb")).take_while(|line| !line.is_empty());
    let folder = share_folder(&set.site, "upgrade");
    let mut shell = Command::new("runuser");
    shell.args(["-u", "postgres", "--", "sh", "-ec", &Vec::from_iter(commands).join("\n")]);
    shell.current_dir(&folder).env("OLD", old).env("NEW", folder.join("new")).env("BIN", &programs);
    shell.env("OLD_BIN", &old_programs);
    let output = set.site.0.lab.within(primary, || shell.output()).unwrap();
    assert!(output.status.success(), "{output:?}");

    set.site.0.done(0, &["delete", "db", "--wait"]);
    file["name"] = "db18".into();
    file["spec"] = json!({"environment": {"PATH": format!("{}:/usr/bin:/bin", programs.display())}});
    file["database"]["password"] = "db-password".into();
    file["database"]["adopt"] = format!("{}:{}/new", set.site.0.name(primary), folder.display()).into();
    set.deploy(&file);
    set.await_answer((primary + 1) % 3, "select current_setting('server_version_num')::int >= 180000;", "t");
    set.clients.await_write();
    assert_eq!(set.clients.confirmed_numbers().difference(&set.read_numbers_of("db18")).count(), 0);
}
