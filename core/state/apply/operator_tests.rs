//! Tests which commands a non-admin may submit in a cluster whose nodes have different rules for operators.

use std::sync::Arc;

use quorate_model::asset::ConfigBody;
use quorate_model::config;
use quorate_model::env_file::EnvSyntax;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service, parse_services};
use quorate_model::units::WallMs;

use super::testkit::{Cluster, facts, service, slot};
use crate::command::{AssetChange, Command};
use crate::{Reply, ReportedData};

fn allow(cluster: &mut Cluster, node: &str, users: &str) {
    let file = config::parse(&format!("node_id: {node}\noperators: {{users: [{users}]}}")).unwrap();
    let mut facts = facts(node);
    facts.operator_rules = file.operators;
    cluster.ok(Command::UpdateNode(facts));
}

fn deploy_as(cluster: &Cluster, user: &str, is_admin: bool) -> Command {
    let text = format!("name: web\nspec: {{command: [run], user: {user}}}");
    let mut spec: ServiceSpec = parse_service(&text, &SpecDefaults::default()).unwrap();
    cluster.state.mark_restricted(&mut spec, is_admin);
    Command::Deploy { spec: Arc::new(spec) }
}

#[test]
fn without_rules_an_operator_deploys_the_same_bytes_as_an_admin() {
    let cluster = Cluster::of(&["n1"]);
    let command = deploy_as(&cluster, "root", false);
    assert_eq!(command, deploy_as(&cluster, "root", true));
    assert_eq!(cluster.state.check_operator_command(&command), Ok(()));
}

#[test]
fn an_operators_service_needs_one_node_that_allows_it_and_an_admins_needs_all() {
    let mut cluster = Cluster::of(&["n1", "n2"]);
    let may = |cluster: &Cluster, command: &Command| cluster.state.check_operator_command(command).is_ok();
    allow(&mut cluster, "n1", "app");
    assert!(may(&cluster, &deploy_as(&cluster, "root", false)), "n2 has no rules");
    allow(&mut cluster, "n2", "other");
    assert!(!may(&cluster, &deploy_as(&cluster, "root", false)));
    let of_operator = deploy_as(&cluster, "app", false);
    assert!(may(&cluster, &of_operator));
    assert_eq!(of_operator.required_level(), FeatureLevel::V0_6);

    // The same file from an admin may run on n2 as well, where an operator may not use that account.
    cluster.ok(deploy_as(&cluster, "app", true));
    assert!(!may(&cluster, &Command::Restart { service: service("web") }));
    let unchanged = deploy_as(&cluster, "app", false);
    assert!(may(&cluster, &unchanged) && unchanged == deploy_as(&cluster, "app", true));
    cluster.ok(Command::StopService { service: service("web") });
    assert!(!may(&cluster, &unchanged), "it would start the service");
}

#[test]
fn the_name_of_an_admins_deleted_service_is_reserved_while_its_data_may_exist() {
    let mut cluster = Cluster::of(&["n1"]);
    allow(&mut cluster, "n1", "app");
    let web = service("web");
    let kept = ReportedData { services: [web.clone()].into(), is_complete: true };
    let unknown = ReportedData::default();
    let gone = ReportedData { is_complete: true, ..Default::default() };
    let may = |cluster: &Cluster, reported: &ReportedData, now: u64| {
        cluster.state.check_name_reuse(&web, reported, WallMs(now)).is_ok()
    };
    let later = 1_000_000;
    assert!(may(&cluster, &unknown, later), "a name that was never used");
    assert!(!may(&cluster, &kept, later), "data from before the rules");

    cluster.ok(deploy_as(&cluster, "app", false));
    cluster.ok(Command::DeleteService { service: web.clone() });
    assert!(may(&cluster, &kept, 1_000), "an operator's own data");

    cluster.ok(deploy_as(&cluster, "root", true));
    cluster.ok(Command::DeleteService { service: web.clone() });
    let purge = Command::PurgeService { service: web.clone() };
    for command in [&purge, &deploy_as(&cluster, "app", false)] {
        assert_eq!(cluster.state.list_reused_names(command), [&web]);
    }
    assert!(!may(&cluster, &kept, later) && !may(&cluster, &unknown, later) && !may(&cluster, &gone, 1_000));
    assert!(may(&cluster, &gone, later));
    cluster.ok(purge);
    assert!(may(&cluster, &unknown, 1_000), "an admin has erased the data");
}

#[test]
fn a_new_container_with_backups_has_a_state_folder_and_its_file_stays_unchanged() {
    let mut cluster = Cluster::of(&["n1"]);
    allow(&mut cluster, "n1", "app");
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    cluster.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
    let container = |name: &str, more: &str| -> ServiceSpec {
        let text =
            format!("name: {name}\nexecutor: docker\nspec: {{image: a, keep_image_volumes: true}}\n{more}");
        parse_service(&text, &SpecDefaults::default()).unwrap()
    };
    cluster.ok(Command::Deploy { spec: Arc::new(container("web", "")) });
    assert!(cluster.state.services.get(&service("web")).unwrap().spec.state.dir.is_none());

    let mut db = container("db", "state: {from_image: true, backup: {repository: /b}}");
    cluster.ok(Command::Deploy { spec: Arc::new(db.clone()) });
    assert!(cluster.state.backup_policy(&slot("db/0")).is_some(), "its first start looks for a backup");

    cluster.state.mark_restricted(&mut db, false);
    assert!(!db.origin.restricted);
    let again = Command::Deploy { spec: Arc::new(db) };
    assert_eq!(cluster.state.check_operator_command(&again), Ok(()));
    assert!(matches!(cluster.ok(again), Reply::Unchanged));
}

#[test]
fn an_operator_releases_a_stack_whose_backups_stay_unchanged() {
    let text = "name: shop.stack\ngroup: shop\nstack: {services: [shop-web], volumes: [rows]}\n\
                state: {backup: {repository: /mnt/a, secret: vault, keep: 9}}\n---\n\
                name: shop-web\ngroup: shop\nexecutor: docker\nneeds: shop.stack\nplacement: {with: shop.stack}\n\
                spec: {image: one, user: '7:7', keep_image_volumes: true, volumes_in: shop.stack}";
    let deploy = |cluster: &Cluster, text: &str, is_admin: bool| {
        let mut specs = parse_services(text, &SpecDefaults::default()).unwrap();
        for spec in &mut specs {
            cluster.state.mark_restricted(spec, is_admin);
        }
        Command::DeployServices { specs: specs.into_iter().map(Arc::new).collect() }
    };
    let mut cluster = Cluster::of(&["n1"]);
    cluster.state.level = FeatureLevel::V0_13;
    let mut facts = facts("n1");
    facts.operator_rules =
        config::parse("node_id: n1\noperators: {users: ['7'], executors: [docker]}").unwrap().operators;
    cluster.ok(Command::UpdateNode(facts));
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
    cluster.ok(Command::ChangeAsset("vault".parse().unwrap(), put));
    cluster.ok(deploy(&cluster, text, true));
    let may = |cluster: &Cluster, old: &str, new: &str| {
        cluster.state.check_operator_command(&deploy(cluster, &text.replace(old, new), false)).is_ok()
    };
    for (old, new, is_allowed) in [
        ("one", "two", true),
        ("[rows]", "[rows, files]", true),
        ("[rows]", "[files]", false),
        ("keep: 9", "keep: 1", false),
        ("/mnt/a", "/mnt/b", false),
        ("7:7", "0:0", false),
    ] {
        assert_eq!(may(&cluster, old, new), is_allowed, "{new}");
    }
    cluster.state.level = FeatureLevel::V0_12;
    assert!(!may(&cluster, "one", "two"));
}

fn put(name: &str) -> Command {
    let sealed_by = Some(quorate_model::asset::Digest([1; 32]));
    let body = Arc::new(ConfigBody { bytes: vec![1], sealed_by, env_syntax: EnvSyntax::Literal });
    Command::ChangeAsset(
        name.parse().unwrap(),
        AssetChange::PutConfig { body, replaces: None, is_held: false },
    )
}

fn deploy(cluster: &Cluster, text: &str, is_admin: bool) -> Command {
    let mut spec = parse_service(text, &SpecDefaults::default()).unwrap();
    cluster.state.mark_restricted(&mut spec, is_admin);
    Command::Deploy { spec: Arc::new(spec) }
}

#[test]
fn the_variables_of_a_reserved_project_are_reserved_too() {
    let mut cluster = Cluster::of(&["n1"]);
    allow(&mut cluster, "n1", "app");
    for (project, user) in [("shop", "root"), ("blog", "app")] {
        let name = format!("{project}.env");
        cluster.ok(put(&name));
        let member = format!("name: {project}-web\ngroup: {project}\nspec: {{command: [run], user: {user}}}");
        cluster.ok(deploy(&cluster, &member, true));
        let reader = format!("name: reader\nspec: {{command: [run], user: app}}\nconfigs: [{name}]");
        let delete = Command::ChangeAsset(name.parse().unwrap(), AssetChange::DeleteConfig);
        for command in [put(&name), delete, deploy(&cluster, &reader, false)] {
            assert_eq!(cluster.state.check_operator_command(&command).is_ok(), user == "app", "{command:?}");
        }
    }
}

#[test]
fn an_admins_variables_are_reserved_before_their_project_is_deployed() {
    let mut cluster = Cluster::of(&["n1"]);
    allow(&mut cluster, "n1", "app");
    let reader = "name: reader\nspec: {command: [run], user: app}\nconfigs: [shop.env]";
    let member = "name: shop-web\ngroup: shop\nspec: {command: [run], user: app}";
    let delete = Command::ChangeAsset("shop.env".parse().unwrap(), AssetChange::DeleteConfig);
    let list_allowed = |cluster: &Cluster| {
        let commands = [put("shop.env"), delete.clone(), deploy(cluster, reader, false)];
        commands.map(|command| cluster.state.check_operator_command(&command).is_ok())
    };
    cluster.ok(put("shop.env"));
    assert_eq!(list_allowed(&cluster), [true; 3], "an operator may have stored it");
    cluster.ok(Command::ReserveVariables("shop.env".parse().unwrap()));
    assert_eq!(list_allowed(&cluster), [false; 3]);
    cluster.ok(deploy(&cluster, member, false));
    assert_eq!(list_allowed(&cluster), [false; 3], "an operator has only taken the project's name");
    cluster.ok(deploy(&cluster, &member.replace("[run]", "[serve]"), true));
    assert_eq!(list_allowed(&cluster), [true; 3]);
    cluster.ok(delete.clone());
    assert!(cluster.state.reserved_variables.is_empty());
}

#[test]
fn an_operator_releases_a_project_with_a_database_but_reaches_no_other() {
    let describe = |project: &str, user: &str| {
        format!(
            "name: {project}.stack\nstack: {{services: [{project}-web]}}\nproject_database: {{server: db, name: {project}}}\n---\n\
             name: {project}-web\ngroup: {project}\nexecutor: docker\nneeds: {project}.stack\n\
             placement: {{with: {project}.stack}}\nuses_database: {project}\n\
             spec: {{image: one, user: '{user}', volumes_in: {project}.stack}}"
        )
    };
    let deploy_all = |cluster: &Cluster, text: &str, is_admin: bool| {
        let mut specs = parse_services(text, &SpecDefaults::default()).unwrap();
        for spec in &mut specs {
            cluster.state.mark_restricted(spec, is_admin);
        }
        Command::DeployServices { specs: specs.into_iter().map(Arc::new).collect() }
    };
    let mut cluster = Cluster::of(&["n1"]);
    cluster.state.level = FeatureLevel::V0_14;
    let mut facts = facts("n1");
    facts.operator_rules =
        config::parse("node_id: n1\noperators: {users: ['7'], executors: [docker]}").unwrap().operators;
    cluster.ok(Command::UpdateNode(facts));
    cluster.ok(put("vault"));
    let server = "name: db\ndatabase: {kind: postgres, password: vault}";
    let mut server = parse_service(server, &SpecDefaults::default()).unwrap();
    server.assets.configs.iter_mut().for_each(|config| config.version = 1);
    cluster.ok(Command::Deploy { spec: Arc::new(server) });
    let shop = describe("shop", "7:7");
    cluster.ok(deploy_all(&cluster, &shop, true));
    cluster.ok(deploy_all(
        &cluster,
        &describe("bank", "0:0").replace("name: bank}", "name: bank, shared_with: [audit]}"),
        true,
    ));
    let reader = |project: &str| {
        format!(
            "name: reader\ngroup: {project}\nexecutor: docker\nuses_database: {project}\nspec: {{image: a, user: '7:7'}}"
        )
    };
    for (text, is_allowed) in [
        (shop.replace("one", "two"), true),
        (reader("shop"), true),
        (reader("bank"), false),
        (reader("bank").replace("group: bank", "group: audit"), false),
        (shop.replace("uses_database: shop", "uses_database: bank"), false),
        (shop.replace("name: shop}", "name: other, adopt: true}"), false),
        (shop.replace("name: shop}", "name: shop, extensions: [dblink]}"), false),
        (shop.replace("name: shop}", "name: shop, shared_with: [blog]}"), false),
        (describe("blog", "7:7"), false),
    ] {
        let judged = cluster.state.check_operator_command(&deploy_all(&cluster, &text, false));
        assert_eq!(judged.is_ok(), is_allowed, "{text}\n{judged:?}");
    }
}
