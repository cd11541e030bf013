//! A release that takes a backup first, and the rollback that brings its code and data back together.

use super::await_file;
use super::containers::{form_cluster, make_image, write_project};

/// The step changes the schema, and each start of the server notes its code and the schema that it has found.
const PROJECT: &str = r#"name: shop
x-quorate: {pause: 5s, before_release: backup, backup: {repository: "STORAGE", schedule: "@yearly", keep: 1}}
services:
  migrate:
    IMAGE_KEYS
    volumes: [rows:/data]
    command: sh -c 'echo NUMBER > /data/schema; exit EXIT_CODE'
  web:
    IMAGE_KEYS
    restart: always
    volumes: [rows:/data]
    command: sh -c 'read found < /data/schema; echo NUMBER on $$found >> /data/starts; echo > /ready; exec sleep 999'
    healthcheck: {test: [CMD-SHELL, 'test -e /ready'], interval: 300ms, retries: 200}
    depends_on: {migrate: {condition: service_completed_successfully}}
volumes: {rows: {}}
"#;
const DEPLOY: &str = "deploy -f compose.yaml --wait";

#[test]
fn code_and_data_go_back_and_forward_together_and_neither_meets_the_other() {
    let storage = tempfile::tempdir().unwrap();
    let image = make_image(storage.path(), "with-data");
    let cluster = form_cluster();
    let write = |number: &str, exit_code: &str| {
        let project = PROJECT.replace("NUMBER", number).replace("EXIT_CODE", exit_code);
        write_project(&cluster, &project, storage.path(), &image);
    };
    let rows = cluster.data(0).join("instances/shop.stack.0/volumes/rows");
    write("1", "0");
    cluster.await_success(DEPLOY);
    write("2", "0");
    cluster.expect_text(DEPLOY, "release 2 has taken the backup");
    // With `keep: 1`, this would remove any other backup.
    cluster.await_success("backups shop --now");

    cluster.expect_text("rollback shop --dry-run", "quorate rollback shop --to 1 --with-data");
    cluster.expect_failure("rollback shop --with-data", "release 2 took that backup");
    let said = cluster.expect_text("rollback shop --with-data --confirm shop --wait", "to undo this");
    await_file(&rows.join("starts"), "1 on 1\n1 on 1\n");

    let copy = said.split(' ').skip_while(|word| *word != "--use-copy").nth(1).unwrap();
    cluster.await_text("state shop", "put aside");
    let undo = format!("state shop --use-copy {copy} --with-release --confirm shop --wait");
    cluster.expect_text(&undo, "shop will run release 2");
    await_file(&rows.join("starts"), "1 on 1\n2 on 2\n2 on 2\n");

    write("3", "1");
    cluster.expect_failure(DEPLOY, "quorate rollback shop --with-data");
    await_file(&rows.join("schema"), "3\n");
    cluster.expect_text("rollback shop --with-data --confirm shop --wait", "release 5 took that backup");
    await_file(&rows.join("starts"), "1 on 1\n2 on 2\n2 on 2\n2 on 2\n");
}
