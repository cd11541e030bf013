//! A project goes back to a backup with its files and its database, on a real PostgreSQL that another project uses too.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use quorate_model::project_database::roles::name_owner_role;
use quorate_rig::parts::require;
use quorate_rig::wait::await_some;
use serde_json::{Value, json};

use super::containers::{make_image, write_project};
use super::put_secret;
use crate::cluster::rig::{Cluster, free_ports};
use crate::partition::postgres::PROGRAMS;

const PROJECT: &str = r#"name: shop
x-quorate: {database: db, pause: 5s, backup: {repository: "STORAGE", schedule: "@yearly"}}
services:
  web:
    IMAGE_KEYS
    volumes: ["files:/files"]
    command: sleep 999
volumes: {files: {}}
"#;

fn form_with_server() -> Cluster {
    require("postgres", Path::new(PROGRAMS).join("postgres").exists());
    let cluster = Cluster::prepared(1).also(0, "exec: {allow: admin}\n");
    fs::set_permissions(cluster.dir.path(), Permissions::from_mode(0o711)).unwrap();
    let cluster = cluster.form();
    cluster.done(0, &["settings", "set", "heartbeat.timeout=60s"]);
    put_secret(&cluster);
    cluster.write_text("password", "a-password\n");
    cluster.await_success("config put db-password --secret -f password");
    let parameters = json!({"shared_buffers": "8MB", "dynamic_shared_memory_type": "mmap"});
    let database = json!({"kind": "postgres", "initdb": ["--wal-segsize=1"], "parameters": parameters});
    cluster.write_text(
        "db.json",
        &json!({"name": "db", "spec": {"port": free_ports(1)[0]}, "database": database}).to_string(),
    );
    cluster.await_success("deploy -f db.json --wait");
    cluster
}

#[track_caller]
fn run_sql(cluster: &Cluster, database: &str, sql: &str) -> String {
    let output = cluster.run(0, &["exec", "-n", "db", "--", "psql", "-XAtq", "-d", database, "-c", sql]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn locate_note(cluster: &Cluster, project: &str) -> PathBuf {
    cluster.data(0).join(format!("instances/{project}.stack.0/volumes/files/note"))
}

/// Writes the same word into a file of the project and into its database.
fn write_notes(cluster: &Cluster, project: &str, word: &str) {
    fs::write(locate_note(cluster, project), word).unwrap();
    let owner = name_owner_role(&project.parse().unwrap());
    let sql =
        format!("set role {owner}; drop table if exists note; create table note as select '{word}' word");
    run_sql(cluster, project, &sql);
}

/// The word in the project's file, and the one in its database.
fn read_notes(cluster: &Cluster, project: &str) -> [String; 2] {
    [fs::read_to_string(locate_note(cluster, project)).unwrap(), run_sql(cluster, project, "table note")]
}

/// Waits until the server has reported the size of each replaced database of the shop, and returns the last one.
#[track_caller]
fn await_replaced(cluster: &Cluster, count: usize) -> Value {
    await_some(&format!("{count} databases are replaced"), || {
        let state = cluster.json(0, &["state", "shop"])?;
        let replaced = state["items"][0]["database_versions"]["replaced"].as_array();
        let measured = replaced.filter(|all| all.len() == count && all.iter().all(|it| it["bytes"].is_u64()));
        measured.and_then(|all| all.last().cloned()).ok_or_else(|| state.to_string())
    })
}

#[test]
fn a_project_is_restored_with_its_database_and_can_return_while_its_neighbour_keeps_its_writes() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "project-database");
    let cluster = form_with_server();
    write_project(&cluster, PROJECT, storage.path(), &image);
    for project in ["shop", "blog"] {
        cluster.expect_text(&format!("deploy -f compose.yaml --name {project} --wait"), project);
        write_notes(&cluster, project, "saved");
    }
    cluster.expect_text("backups shop --now", "made the backup");
    for project in ["shop", "blog"] {
        write_notes(&cluster, project, "later");
    }
    let list_neighbours = || cluster.running(0, "blog-web", 1).remove(0)["id"].clone();
    let neighbour = list_neighbours();
    assert!(!neighbour.is_null());

    cluster.expect_text("state shop --restore latest --confirm shop --wait", "will get the backup");
    assert_eq!(read_notes(&cluster, "shop"), ["saved", "saved"]);

    write_notes(&cluster, "shop", "restored");
    let before = await_replaced(&cluster, 1)["copy"].as_str().unwrap().to_owned();
    cluster.expect_text(&format!("state shop --use-copy {before} --confirm shop --wait"), "will get");
    assert_eq!(read_notes(&cluster, "shop"), ["later", "later"]);
    let undone = await_replaced(&cluster, 1);

    let plan = cluster
        .expect_text("state shop --restore latest --database --confirm shop --wait", "only the database");
    assert!(plan.contains("may no longer fit the files"), "{plan}");
    assert_eq!(read_notes(&cluster, "shop"), ["later", "saved"]);
    let with_later_rows = await_replaced(&cluster, 2)["copy"].as_str().unwrap().to_owned();
    let version = undone["version"].as_str().unwrap();
    cluster.expect_text(&format!("state shop --use-database {version} --confirm shop --wait"), "will get");
    assert_eq!(read_notes(&cluster, "shop"), ["later", "restored"]);

    cluster.expect_failure("state shop --keep", "confirmation is required");
    cluster.expect_text("state shop --keep --confirm shop", "will be erased");
    await_some("only the live databases are left", || {
        let sql =
            "select string_agg(datname, ' ' order by datname) from pg_database where datname ~ 'shop|blog'";
        let names = run_sql(&cluster, "postgres", sql);
        if names == "blog shop" { Ok(()) } else { Err(names) }
    });
    cluster
        .expect_failure(&format!("state shop --use-copy {with_later_rows} --confirm shop"), "no longer kept");
    assert_eq!(read_notes(&cluster, "shop"), ["later", "restored"]);
    assert_eq!(read_notes(&cluster, "blog"), ["later", "later"]);
    assert_eq!(list_neighbours(), neighbour);

    write_project(&cluster, &PROJECT.replace("schedule:", "from: shop, schedule:"), storage.path(), &image);
    cluster.expect_text("deploy -f compose.yaml --name staging --wait", "staging");
    assert_eq!(read_notes(&cluster, "staging"), ["saved", "saved"]);
}

#[test]
fn a_deleted_project_without_files_returns_to_its_database_and_not_to_its_backup() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "kept-database");
    let cluster = form_with_server();
    let project =
        PROJECT.replace("    volumes: [\"files:/files\"]\n", "").replace("volumes: {files: {}}\n", "");
    write_project(&cluster, &project, storage.path(), &image);
    cluster.expect_text("deploy -f compose.yaml --wait", "shop");
    let owner = name_owner_role(&"shop".parse().unwrap());
    run_sql(&cluster, "shop", &format!("set role {owner}; create table note as select 'saved' word"));
    cluster.expect_text("backups shop --now", "made the backup");
    run_sql(&cluster, "shop", "update note set word = 'later'");

    cluster.expect_text("delete shop --wait", "is kept as long as");
    cluster.expect_text("deploy -f compose.yaml --wait", "back, with its data");
    assert_eq!(run_sql(&cluster, "shop", "table note"), "later");
    cluster.expect_text("state shop --restore latest --confirm shop --wait", "will get the backup");
    cluster.expect_text("backups shop --now", "made the backup");

    // The replaced database must not keep its name from the next owner.
    cluster.expect_text("delete shop --wait", "is kept as long as");
    cluster.expect_text("state shop --disown-database --wait", "");
    let adopting = project.replace("database: db", "database: {server: db, name: shop, adopt: true}");
    write_project(&cluster, &adopting.replacen("name: shop", "name: store", 1), storage.path(), &image);
    cluster.expect_text("deploy -f compose.yaml --wait", "store will adopt");
    cluster.expect_text("backups store --now", "made the backup");
    cluster.expect_text("state store --restore latest --confirm store --wait", "will get the backup");
    assert_eq!(run_sql(&cluster, "shop", "table note"), "saved");
}

#[test]
fn a_deleted_project_with_an_empty_volume_returns_to_its_database_and_not_to_its_backup() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "empty-volume");
    let cluster = form_with_server();
    write_project(&cluster, PROJECT, storage.path(), &image);
    cluster.expect_text("deploy -f compose.yaml --wait", "shop");
    let owner = name_owner_role(&"shop".parse().unwrap());
    // A dump has an empty search path, in which the check would not find the function `trimmed`.
    let schema = "create function trimmed(text) returns text language sql immutable as 'select trim($1)';
        create function is_word(text) returns bool language plpgsql immutable as 'begin return trimmed($1) = $1; end';
        create table note (word text check (is_word(word))); insert into note values ('saved')";
    run_sql(&cluster, "shop", &format!("set role {owner}; {schema}"));
    cluster.expect_text("backups shop --now", "made the backup");
    run_sql(&cluster, "shop", "update note set word = 'later'");

    cluster.expect_text("delete shop --wait", "is kept as long as");
    let said = cluster.expect_text("deploy -f compose.yaml --wait", "back, with its data");
    assert!(!said.contains("started from"), "{said}");
    assert_eq!(run_sql(&cluster, "shop", "table note"), "later");

    // With files in the backup, the cluster cannot tell an emptied volume from a lost one.
    run_sql(&cluster, "shop", "update note set word = 'saved'");
    fs::write(locate_note(&cluster, "shop"), "saved").unwrap();
    cluster.expect_text("backups shop --now", "made the backup");
    run_sql(&cluster, "shop", "update note set word = 'later'");
    fs::remove_file(locate_note(&cluster, "shop")).unwrap();
    cluster.expect_text("delete shop --wait", "is kept as long as");
    cluster.expect_text("deploy -f compose.yaml", "back, with its data");
    await_some("the project waits for a choice", || {
        let said = cluster.expect_text("why shop", "");
        if said.contains("its database was kept") { Ok(()) } else { Err(said) }
    });
    assert_eq!(run_sql(&cluster, "shop", "table note"), "later");

    cluster.expect_text("state shop --restore latest --confirm shop --wait", "the backup");
    assert_eq!(run_sql(&cluster, "shop", "table note"), "saved");
    assert_eq!(
        run_sql(&cluster, "shop", "select proconfig is null from pg_proc where proname = 'is_word'"),
        "t"
    );
}
