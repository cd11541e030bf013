//! The key `database`, and the variables that come with it.

use quorate_model::env_file::{EnvSyntax, Variables};
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::access::ProjectLogin;
use quorate_model::project_database::orders::DatabasePassword;
use quorate_model::project_database::{BeforeRelease, ProjectDatabase};
use quorate_model::spec::{ServiceSpec, SpecDefaults, Workload, parse_services};

use super::archives::import_archive;
use super::{assert_has, default_options, try_import};
use crate::{DeployRestriction, ImportOptions, Imported};

const URL: &str = "postgresql://app:hush@db.quorate.internal:5432/shop";
const ADOPTING: &str = "{server: db, name: old, adopt: true}";

/// The options for a cluster with a PostgreSQL, a Redis and these services.
pub(super) fn on_cluster(others: &[ServiceSpec]) -> ImportOptions {
    let text = "name: db\ndatabase: postgres\n---\nname: spare\ndatabase: postgres\n---\nname: cache\ndatabase: redis";
    let mut deployed = parse_services(text, &SpecDefaults::default()).unwrap();
    deployed.extend_from_slice(others);
    ImportOptions { deployed, level: Some(FeatureLevel::V0_14), ..default_options() }
}

fn write_file(database: &str, web: &str) -> String {
    format!("services:\n  web: {{image: web, restart: always, {web}}}\nx-quorate:\n  database: {database}\n")
}

fn translate(database: &str, web: &str, env: &str, others: &[ServiceSpec]) -> Result<Imported, String> {
    try_import(&[("compose.yaml", &write_file(database, web)), (".env", env)], &on_cluster(others))
}

fn find_database(imported: &Imported) -> &ProjectDatabase {
    imported.services[0].project_database.as_ref().unwrap()
}

/// The command and the variables that a node would give to the last service.
fn start(imported: &Imported) -> (Vec<String>, Variables) {
    let spec = imported.services.last().unwrap();
    let login = ProjectLogin {
        server: "db".parse().unwrap(),
        port: 5432,
        database: "shop".parse().unwrap(),
        user: "app".to_owned(),
        password: DatabasePassword::new("hush".to_owned()),
    };
    let mut values = login.list_values();
    let mut environment = Variables::new();
    for used in &spec.assets.configs {
        let stored = imported.configs.iter().find(|config| config.name == used.name.as_str()).unwrap();
        let variables = EnvSyntax::Dotenv.parse(&stored.bytes).unwrap();
        if used.is_inserted { values.extend(variables) } else { environment.extend(variables) }
    }
    let Workload::Container(container) = spec.clone().insert_values(&values).unwrap().workload else {
        unreachable!()
    };
    environment.extend(container.environment);
    (container.command, environment)
}

#[test]
fn the_key_makes_a_stack_whose_containers_all_use_the_database() {
    let text = "services:
  web: {image: web, restart: always}
  migrate: {image: web, restart: 'no'}
  mail: {image: web, x-quorate: {schedule: '@daily'}}
x-quorate: {database: {server: db, extensions: [pg_trgm], shared_with: [reports]}, before_release: backup}";
    let imported = try_import(&[("compose.yaml", text)], &on_cluster(&[])).unwrap();
    let database = find_database(&imported);
    assert_eq!((database.server.as_str(), database.name.as_str(), database.adopts), ("db", "shop", false));
    assert_eq!((database.extensions.len(), database.shared_with.len()), (1, 1));
    assert_eq!(imported.services[0].before_release, BeforeRelease::Backup);
    assert_eq!(imported.services.len(), 4);
    for spec in &imported.services[1..] {
        assert_eq!(spec.uses_database, spec.group);
        assert_eq!(spec.stack_owner(), Some(&imported.services[0].name));
        assert_eq!(spec.relations().after.contains(&database.server), spec.job.is_none());
    }

    let options = ImportOptions { name: Some("reports".into()), ..on_cluster(&imported.services) };
    let reports = try_import(&[("compose.yaml", &write_file("{of: shop}", ""))], &options).unwrap();
    let [web] = &reports.services[..] else { panic!("{}", reports.text) };
    assert_eq!(web.uses_database, imported.services[0].group);
    assert_eq!(web.relations().after, std::slice::from_ref(&database.server));
}

#[test]
fn the_variables_stay_references_beside_secrets_and_dollar_signs() {
    let web = "command: 'run $DATABASE_URL $$HOME', env_file: .env, environment: \
               {DSN: '${DATABASE_USER}:${DATABASE_PASSWORD:-x}@${DATABASE_HOST}/${KEY}', DATABASE_PORT: , KEPT: '$${DATABASE_URL}'}";
    let imported = translate("db", web, "KEY=a$$b\nDATABASE_USER=old", &[]).unwrap();
    let (command, environment) = start(&imported);
    assert_eq!(command, ["run", URL, "$HOME"]);
    let expected = [
        ("DATABASE_PORT", "5432"),
        ("DATABASE_URL", URL),
        ("DATABASE_USER", "app"),
        ("DSN", "app:hush@db.quorate.internal/a$b"),
        ("KEPT", "${DATABASE_URL}"),
        ("KEY", "a$b"),
    ];
    assert_eq!(environment, expected.map(|(name, value)| (name.to_owned(), value.to_owned())).into());

    let own =
        translate("db", "environment: ['DATABASE_URL=${DATABASE_URL}?sslmode=disable']", "", &[]).unwrap();
    assert_eq!(start(&own).1["DATABASE_URL"], format!("{URL}?sslmode=disable"));
    let plain = translate("db", "command: [sh, -c, 'echo $${A}']", "", &[]).unwrap();
    assert_eq!(start(&plain).0[2], "echo ${A}");
}

#[test]
fn a_variable_is_refused_where_no_node_inserts_it() {
    for (web, env) in
        [("hostname: '${DATABASE_NAME}'", ""), ("env_file: .env", "DATABASE_URL=\nB=${DATABASE_URL}")]
    {
        let refusal = translate("db", web, env, &[]).map(drop).unwrap_err();
        assert_has(&refusal, &["compose.yaml, line 2", "have no value"]);
    }
}

#[test]
fn an_own_url_is_refused_until_its_database_is_adopted() {
    let old = "postgres://app:se/cr@et@db.quorate.internal:5432/old?sslmode=disable";
    let in_file = format!("environment: {{DATABASE_URL: '{old}'}}");
    let env = format!("A=1\nDATABASE_URL={old}");
    for (web, env, place) in [
        (in_file.as_str(), "", "compose.yaml, line 2"),
        ("environment: [DATABASE_URL]", &env, ".env, line 2"),
        ("env_file: .env", &env, ".env, line 2"),
    ] {
        let refusal = translate("db", web, env, &[]).map(drop).unwrap_err();
        assert_has(&refusal, &[place, &format!("database: {ADOPTING}")]);
        assert!(!refusal.contains("se/cr"), "{refusal}");
        assert!(translate("{server: spare, name: old, adopt: true}", web, env, &[]).is_err());
        assert!(translate("{server: db, name: old}", web, env, &[]).is_err());

        let adopting = translate(ADOPTING, web, env, &[]).unwrap();
        assert_eq!(start(&adopting).1["DATABASE_URL"], URL);
        let mut stored = adopting.configs.iter().map(|config| String::from_utf8_lossy(&config.bytes));
        assert!(!adopting.text.contains("se/cr") && stored.all(|text| !text.contains("se/cr")));
        assert!(translate("{server: db, name: old}", web, env, &adopting.services).is_ok());
    }
}

#[test]
fn a_mistake_in_the_key_is_refused_at_its_line() {
    for (database, words) in [
        ("absent", "no PostgreSQL named absent; name one of its servers: db, spare"),
        ("cache", "no PostgreSQL named cache"),
        ("web", "a container of this project"),
        ("{name: shop}", "has no server"),
        ("{server: db, name: postgres}", "reserved"),
        ("{server: db, extensions: ['a b']}", "not the name of an extension"),
        ("{server: db, adopts: true}", "did you mean adopt"),
        ("{of: blog}", "no project blog"),
        ("{of: blog, name: a}", "only the file of the database's owner"),
    ] {
        let refusal = translate(database, "", "", &[]).map(drop).unwrap_err();
        assert_has(&refusal, &["line 4: x-quorate.database", words]);
    }
    let options = ImportOptions { level: Some(FeatureLevel::V0_13), ..on_cluster(&[]) };
    assert_has(&try_import(&[("compose.yaml", &write_file("db", ""))], &options).unwrap_err(), &["upgrade"]);
}

#[test]
fn an_empty_key_leaves_the_project_its_own_variables() {
    let imported =
        translate("${SERVER:-}", "environment: [DATABASE_URL]", "DATABASE_URL=sqlite:///a", &[]).unwrap();
    assert_eq!(imported.services.len(), 1);
    assert_eq!(start(&imported).1["DATABASE_URL"], "sqlite:///a");
}

#[test]
fn the_same_file_under_another_name_gets_another_database() {
    let text =
        write_file("{server: db, name: old, adopt: true, extensions: [citext], shared_with: [reports]}", "");
    let env = "DATABASE_URL=postgres://app:x@db.quorate.internal/old";
    let original = try_import(&[("compose.yaml", &text), (".env", env)], &on_cluster(&[])).unwrap();
    let from = format!("{text}  backup: {{repository: /mnt/backups, from: shop}}\n");
    // The original need not have adopted its database yet.
    for (text, deployed) in [(&text, &original.services[..]), (&from, &original.services), (&from, &[])] {
        let options = ImportOptions { name: Some("staging".into()), ..on_cluster(deployed) };
        let copy = try_import(&[("compose.yaml", text), (".env", env)], &options).unwrap();
        let database = find_database(&copy);
        assert_eq!((database.name.as_str(), database.adopts), ("staging", false));
        assert_eq!((database.extensions.len(), database.shared_with.len()), (1, 0));
    }
}

#[test]
fn a_restricted_deploy_keeps_the_database_as_the_admin_has_set_it() {
    let blog = ImportOptions { name: Some("blog".into()), ..on_cluster(&[]) };
    let blog =
        try_import(&[("compose.yaml", &write_file("{server: db, shared_with: [shop]}", ""))], &blog).unwrap();
    let judge = |before: &str, after: &str| {
        let mut deployed = blog.services.clone();
        deployed.extend(import_archive(before, on_cluster(&deployed)).unwrap().services);
        let options = on_cluster(&deployed);
        let deployed = options.deployed.clone();
        let restriction =
            DeployRestriction { project: "shop".into(), deployed, ..DeployRestriction::default() };
        import_archive(after, ImportOptions { restriction: Some(restriction), ..options }).map(drop)
    };
    let before = write_file("db", "labels: {price: $$1}");
    let worker = "services:\n  worker: {image: web, restart: always, command: 'run $DATABASE_URL'}\n";
    assert_eq!(judge(&before, &before.replace("services:\n", worker)), Ok(()));
    for database in [
        "spare",
        "false",
        "{of: blog}",
        "{server: db, name: other}",
        "{server: db, adopt: true}",
        "{server: db, extensions: [dblink]}",
        "{server: db, shared_with: [blog]}",
    ] {
        let refusal =
            judge(&before, &before.replace("database: db", &format!("database: {database}"))).unwrap_err();
        assert_has(&refusal, &["may not add, change or remove database under x-quorate"]);
    }
    assert_has(
        &judge(&before, &format!("{before}  before_release: backup")).unwrap_err(),
        &["before_release"],
    );
    for database in ["db", "{of: blog}"] {
        let refusal = judge(&write_file("false", ""), &write_file(database, "")).unwrap_err();
        assert_has(&refusal, &["database under x-quorate"]);
    }
}
