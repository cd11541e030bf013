//! Tests the parts of a Compose import that a comparison with Compose cannot check: relations, data, notes and
//! refusals.

use super::{assert_has, default_options, describe, import, refuse, try_import};
use crate::{ImportOptions, Imported};

#[track_caller]
fn import_text(text: &str) -> Imported {
    import(&[("compose.yaml", text)])
}

fn find_document<'a>(imported: &'a Imported, name: &str) -> &'a str {
    imported.text.split("---\n").find(|text| text.starts_with(&format!("name: shop-{name}\n"))).unwrap()
}

#[test]
fn a_project_follows_its_database_and_waits_for_its_migration() {
    let imported = import_text(
        "services:
  web: {image: web, ports: ['80:80'], mem_limit: 1073741824, links: ['db:sql'],
        depends_on: {schema: {condition: service_completed_successfully}}}
  schema: {image: web, depends_on: [db]}
  cache: {image: redis, restart: always}
  db: {image: postgres, container_name: pg, volumes: ['data:/data'], healthcheck: {test: pg_isready}}
  agent: {image: agent, deploy: {mode: global}}
volumes: {data: }",
    );
    let web = [
        "after:\n  - shop-schema\n  - shop-db\n",
        "with: shop.stack",
        "memory_limit: 1024",
        "restart: always",
    ];
    assert_has(find_document(&imported, "web"), &web);
    assert_has(find_document(&imported, "schema"), &["restart: never", "with: shop.stack"]);
    assert_has(
        find_document(&imported, "db"),
        &["- db\n    - pg\n    - sql\n", "{name: data, target: /data}", "withdraw", "on_failure: hold"],
    );
    assert_eq!(imported.services[0].own_max_loss(), Some(quorate_model::data::MaxLoss::Nothing));
    assert_has(find_document(&imported, "agent"), &["replicas: every_node\nspec:"]);
}

#[test]
fn a_project_does_not_replace_a_service_of_another() {
    let first = import_text("services: {api-db: {image: a}}");
    let second = import_text("name: shop-api\nservices: {db: {image: a}}");
    assert_has(&second.compare_with(first.services.iter()).unwrap_err(), &["shop-api-db already exists"]);
    assert_has(&first.services[0].to_yaml(), &["on_failure: withdraw"]);
    assert_has(&describe(&first.notes), &["the container has no volume"]);
}

#[test]
fn an_image_keeps_its_volumes_and_its_check_unless_that_is_disabled() {
    for (check, is_off) in [("disable: true", true), ("test: [NONE]", true), ("interval: 5s", false)] {
        let imported = import_text(&format!("services: {{db: {{image: a, healthcheck: {{{check}}}}}}}"));
        let options = imported.services[0].container_options();
        assert_eq!((options.keep_image_volumes, options.no_healthcheck), (true, is_off), "{check}");
    }
}

#[test]
fn a_file_that_another_container_writes_is_not_copied() {
    let text = "services:\n  a: {image: a, volumes: ['./tls/key:/key:ro']}\n  b: {image: b, volumes: ['./tls:/tls']}";
    assert_has(&import(&[("compose.yaml", text), ("tls/key", "old")]).text, &["/srv/shop/tls/key:/key:ro"]);
}

#[test]
fn anchors_give_what_the_written_out_file_gives() {
    let plain = import_text("services:\n  a: {image: x, user: u}\n  b: {image: y, user: u}");
    let merged =
        import_text("x-base: &base {image: x, user: u}\nservices:\n  a: *base\n  b: {<<: *base, image: y}");
    assert_eq!(plain.services, merged.services);
}

#[test]
fn a_path_of_the_host_keeps_the_project_on_that_host() {
    let files = [(
        "compose.yaml",
        "services:\n  db: {image: db, volumes: ['./data:/data']}\n  web: {image: web, restart: always}",
    )];
    let first = import(&files);
    assert_eq!(first.text.matches("node == n1").count(), 2);
    assert_eq!(Vec::from_iter(&first.missing_folders), ["/srv/shop/data"]);
    let compare = |options| try_import(&files, &options).unwrap().compare_with(first.services.iter());
    assert_has(
        &compare(ImportOptions { local_node: "n2".into(), ..default_options() }).unwrap_err(),
        &["--node n1"],
    );
    assert_eq!(compare(ImportOptions { node: Some("n2".into()), ..default_options() }), Ok(Vec::new()));
    let without_path = import_text("services: {db: {image: db}}");
    assert_has(&without_path.compare_with(first.services.iter()).unwrap_err(), &["--any-node"]);
    let shared = try_import(&files, &ImportOptions { allows_any_node: true, ..default_options() }).unwrap();
    assert!(!shared.text.contains("node ==") && shared.missing_folders.is_empty());
}

#[test]
fn the_variables_of_compose_choose_the_files_of_a_folder() {
    let import_with = |env: &str| {
        let files = [
            ("compose.yaml", "services: {a: {image: main}}"),
            ("compose.override.yaml", "services: {a: {image: override}}"),
            ("live.yaml", "services: {a: {image: live}}"),
            (".env", env),
        ];
        let found = [files[0], files[1]].map(|(name, text)| crate::InputFile {
            path: format!("/srv/shop/{name}"),
            text: text.to_owned(),
        });
        let options = ImportOptions { is_folder: true, ..default_options() };
        let imported = crate::import_files(
            crate::ForeignFormat::Compose,
            &found,
            &options,
            Some(&super::ProjectFolder(&files)),
        );
        imported.map_or_else(|errors| describe(&errors), |imported| imported.text)
    };
    for (env, words) in [
        ("", "image: override"),
        ("COMPOSE_FILE=compose.yaml", "image: main"),
        ("COMPOSE_FILE=live.yaml:compose.yaml", "image: main"),
        ("COMPOSE_PATH_SEPARATOR=,\nCOMPOSE_FILE=compose.yaml,live.yaml", "image: live"),
        ("COMPOSE_FILE=gone.yaml", "does not exist"),
        ("COMPOSE_COMPATIBILITY=true", "not supported"),
    ] {
        assert_has(&import_with(env), &[words]);
    }
}

#[test]
fn files_become_shared_configurations_and_stay_out_of_the_text() {
    let text = "services:
  a: {image: a, env_file: app.env, secrets: [key], volumes: ['./a.conf:/a:ro', './b.conf:/b', './run.sh:/r:ro']}
  b: {image: b, env_file: [app.env]}
secrets: {key: {file: key.pem}}";
    let env = ("app.env", "PASSWORD=hunter2\nHOST=db\nURL=$HOST");
    let imported = import(&[
        ("compose.yaml", text),
        env,
        ("key.pem", "hunter2"),
        ("a.conf", ""),
        ("b.conf", ""),
        ("run.sh", ""),
    ]);
    let configs = Vec::from_iter(imported.configs.iter().map(|it| (it.name.as_str(), it.is_secret)));
    assert_eq!(configs, [("shop-app.env", true), ("shop-key.pem", true), ("shop-a.conf", false)]);
    assert_has(&imported.text, &["path: /run/secrets/key", "/srv/shop/b.conf:/b", "/srv/shop/run.sh:/r:ro"]);
    assert!(!imported.text.contains("hunter2") && !describe(&imported.notes).contains("hunter2"));
    assert!(!imported.text_without(&["shop-app.env".to_owned()]).contains("app.env"));
}

#[test]
fn what_cannot_be_translated_is_refused_at_its_line() {
    for (line, words) in [
        ("enviroment: {A: b}", "did you mean environment?"),
        ("ipc: host", "its own namespaces"),
        ("user: 'a b'", "services.a.user: \"a b\" is not an account"),
        ("deploy: {resources: {reservations: {devices: []}}}", "devices: this key is not supported"),
        ("networks: {default: {ipv4_address: 10.0.0.2}}", "by its name"),
        ("volumes: ['data:/data']", "not declared"),
        ("env_file: gone.env", "does not exist"),
        ("hostname: ${NAME:?choose one}", "choose one"),
        ("ports: ['1-65535:1-65535']", "more than 256"),
        ("depends_on: [b]", "no active service b"),
        ("extends: a", "cycle"),
    ] {
        assert_has(&refuse(&format!("services:\n  a:\n    image: a\n    {line}\n")), &["line 4: ", words]);
    }
    assert_has(&refuse("services:\n  a:\n    build:\n      context: ."), &["line 3: ", "build --push"]);
    assert_has(&refuse("include: [file]"), &["cycle"]);
    assert_has(&refuse("services: {a: {image: a, depends_on: [a]}}"), &["cycle"]);
}

#[test]
fn a_service_of_an_inactive_profile_is_still_in_the_file() {
    let all = import_text("services: {a: {image: a}, b: {image: b}, c: {image: c}}");
    let part = import_text("services: {a: {image: a}, b: {image: b}, c: {image: c, profiles: [debug]}}");
    assert_eq!(Vec::from_iter(&part.inactive_services), ["shop-c"]);
    assert_eq!(part.compare_with(all.services.iter()), Ok(Vec::new()));
}

#[test]
fn a_note_names_the_file_that_has_the_key() {
    let main = "services:\n  a:\n    extends: {file: base.yaml, service: b}\n  c: {profiles: [debug]}";
    let imported = import(&[("compose.yaml", main), ("base.yaml", "services:\n  b: {image: b, tty: true}")]);
    assert_has(
        &describe(&imported.notes),
        &["base.yaml, line 2: services.a.tty", "compose.yaml, line 4", "its profile: debug"],
    );
}

#[test]
fn variables_cannot_grow_without_a_limit() {
    let env = format!("A=aaaaaaaa\n{}", "A=$A$A$A$A\n".repeat(50));
    let files = [("compose.yaml", "services: {a: {image: a}}"), (".env", &env)];
    assert_has(&try_import(&files, &default_options()).unwrap_err(), &[".env, line ", "exceed"]);
    let nested = format!("services: {{a: {{image: '{}{}'}}}}", "${A:-".repeat(10_000), "}".repeat(10_000));
    assert_has(&refuse(&nested), &["nested"]);
}

#[test]
fn notes_of_one_kind_are_one_line() {
    let variables = Vec::from_iter((10..40).map(|number| format!("A{number}, 'B{number}=$C{number}'")));
    let imported =
        import_text(&format!("services: {{a: {{image: a, environment: [{}]}}}}", variables.join(", ")));
    let notes = describe(&imported.notes);
    assert_eq!(notes.matches("not set").count(), 2, "{notes}");
    assert_has(&notes, &["A10, A11", "C17 and 22 more"]);
}

#[test]
fn services_share_the_resolved_values_of_a_file() {
    let text = "services: {a: {image: a, env_file: app.env}, b: {image: b, env_file: app.env}}";
    let imported = import(&[("compose.yaml", text), ("app.env", "TZ\nA: it's\nB=$A")]);
    let [config] = &imported.configs[..] else { panic!("{:?}", imported.configs) };
    assert!(config.is_secret && config.is_generated);
    assert_eq!(config.bytes, b"A=\"it's\"\nB=\"it's\"\n");
}

#[test]
fn a_later_list_of_dependencies_replaces_their_conditions() {
    let text = "services:
  a: {image: a, depends_on: {b: {condition: service_completed_successfully}}}
  b: {image: b}
---
services: {a: {depends_on: [b]}}";
    assert_has(find_document(&import_text(text), "b"), &["restart: always"]);
}

#[test]
fn on_failure_marks_a_task_unless_a_server_has_it_too() {
    for (policy, expected) in [("always", "restart: on_failure"), ("on-failure", "restart: always")] {
        let text = format!(
            "services:\n  web: {{image: a, restart: {policy}, ports: ['80:80'], depends_on: [b]}}\n  b: {{image: b, restart: on-failure}}"
        );
        assert_has(find_document(&import_text(&text), "b"), &[expected]);
    }
}

#[test]
fn only_the_projects_own_absolute_folders_become_volumes() {
    let asked = ImportOptions { folders_as_volumes: true, ..default_options() };
    for (path, is_own) in [
        ("/data/shop-db", true),
        ("/mnt/user/appdata/db", true),
        ("/mnt/user/appdata", false),
        ("/mnt/media", false),
        ("/var/log/shop", false),
    ] {
        let text = format!("services: {{db: {{image: a, restart: always, volumes: ['{path}:/data']}}}}");
        let files = [("compose.yaml", text.as_str())];
        assert_has(&import(&files).text, &["node == n1"]);
        let first = try_import(&files, &asked).unwrap();
        assert_eq!(first.services.last().unwrap().borrowed_volumes().count(), usize::from(is_own), "{path}");
        let again = ImportOptions { deployed: first.services.clone(), ..default_options() };
        assert_eq!(try_import(&files, &again).unwrap().services, first.services, "{path}");
    }
}
