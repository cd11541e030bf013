//! The life of a project's database in the real PostgreSQL: what a deploy refuses, a new password, a deletion, a loss and a purge.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use quorate_rig::parts::require;

use super::containers::{form_cluster, make_image, write_project};
use crate::cluster::rig::{Cluster, free_ports};

const PSQL: &str = "/usr/lib/postgresql/15/bin/psql";
const PROJECT: &str = "name: shop
x-quorate: {database: DATABASE_KEY}
services:
  web:
    IMAGE_KEYS
    restart: always
    environment: {PGUSER: '${DATABASE_USER}', PGPASSWORD: '${DATABASE_PASSWORD}', PGDATABASE: '${DATABASE_NAME}'}
    command: sleep 1000
";
const DEPLOY: &str = "deploy -f compose.yaml --wait";

/// The variables with which `psql` logs in.
type Login = BTreeMap<String, String>;

fn read_login(cluster: &Cluster, service: &str) -> Login {
    let pid = &cluster.running(0, service, 1)[0]["pid"];
    let variables = fs::read_to_string(format!("/proc/{pid}/environ")).unwrap();
    let pairs = variables.split('\0').filter(|it| it.starts_with("PG")).filter_map(|it| it.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn a_database_is_checked_created_kept_and_purged_with_its_project() {
    require("postgres", Path::new(PSQL).exists());
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "owned");
    let cluster = form_cluster();
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    let port = free_ports(1)[0].to_string();
    let run_sql = |login: &Login, sql: &str| {
        let arguments = ["-XAtqw", "-h", "127.0.0.1", "-p", &port, "-c", sql];
        let output = Command::new(PSQL).args(arguments).envs(login).output().unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
        if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
    };
    let write_key =
        |key: &str| write_project(&cluster, &PROJECT.replace("DATABASE_KEY", key), storage.path(), &image);
    let say = |line: &str, words: &str| println!("$ {line}\n{}", cluster.expect_text(line, words));
    let admin = Login::from(
        [("PGUSER", "postgres"), ("PGPASSWORD", "secret")].map(|(name, value)| (name.into(), value.into())),
    );
    cluster.write_text("password", "secret");
    cluster.await_success("config put db-password --secret -f password");
    cluster.write_text(
        "db.yaml",
        &format!("name: db\nreplicas: 1\nspec: {{port: {port}}}\ndatabase: postgres\n"),
    );
    say("deploy -f db.yaml --wait", "");

    run_sql(&admin, "CREATE DATABASE legacy").unwrap();
    for (key, words) in [
        ("{server: db, name: legacy}", "adopt: true"),
        ("{server: db, name: other, adopt: true}", "does not have the database other"),
        ("{server: db, extensions: [no_such]}", "no_such is not installed"),
    ] {
        write_key(key);
        cluster.expect_failure("deploy -f compose.yaml --dry-run", words);
        cluster.expect_failure(DEPLOY, words);
    }
    assert_eq!(cluster.instances(0, "shop-web"), Ok(Vec::new()));
    write_key("db");
    say("deploy -f compose.yaml --dry-run", "the database shop will be created in db");
    say(DEPLOY, "the database shop will be created in db");
    let first = read_login(&cluster, "shop-web");
    run_sql(&first, "CREATE TABLE rows AS SELECT 7 AS n").unwrap();
    cluster.expect_failure("delete db", "shop");

    say("restart shop --new-password --dry-run", "shop-web");
    say("restart shop --new-password --wait", "refuses the old password");
    let second = read_login(&cluster, "shop-web");
    assert_ne!(first["PGPASSWORD"], second["PGPASSWORD"]);
    assert!(run_sql(&first, "SELECT 1").is_err());
    assert_eq!(run_sql(&second, "UPDATE rows SET n = 8 RETURNING n").as_deref(), Ok("8"));
    for line in ["events", "configs", "status -o json", "services -o json"] {
        assert!(!cluster.expect_text(line, "").contains(&second["PGPASSWORD"]), "{line}");
    }

    say("delete shop --wait", "is kept as long as");
    say("deleted", "database shop in db");
    cluster.expect_failure("delete db --purge --yes", "deleted project shop");
    say(DEPLOY, "back, with its data");
    assert_eq!(run_sql(&read_login(&cluster, "shop-web"), "SELECT n FROM rows").as_deref(), Ok("8"));

    run_sql(&admin, "DROP DATABASE shop").unwrap();
    say("restart db --wait", "");
    println!("{}", cluster.await_text("status", "no longer has the database shop"));
    say("why shop", "--empty-database");
    let count = "SELECT count(*) FROM pg_database WHERE datname = 'shop'";
    assert_eq!(run_sql(&admin, count).as_deref(), Ok("0"));
    say("state shop --empty-database --confirm shop", "");
    cluster.await_text("status", "healthy");
    quorate_rig::wait::await_some("the database is created", || {
        run_sql(&second, "CREATE TABLE rows (n int)")
    });

    say("delete shop --wait", "");
    let renamed = PROJECT
        .replace("name: shop", "name: store")
        .replace("DATABASE_KEY", "{server: db, name: shop, adopt: true}");
    write_project(&cluster, &renamed, storage.path(), &image);
    cluster.expect_failure(DEPLOY, "--disown-database");
    say("state shop --disown-database --wait", "");
    assert!(run_sql(&second, "SELECT 1").is_err());
    say(DEPLOY, "store will adopt");
    assert_eq!(
        run_sql(&read_login(&cluster, "store-web"), "INSERT INTO rows VALUES (9) RETURNING n").as_deref(),
        Ok("9")
    );

    say("delete store --wait", "");
    say("delete store --purge --yes --wait", "will be erased");
    assert_eq!(run_sql(&admin, count).as_deref(), Ok("0"));
    say("delete db --purge --yes --wait", "");
}
