//! Tests the list of all data: what it has, when a backup counts, and what is a problem.

use quorate_model::asset::ConfigBody;
use quorate_model::data_backup::{BackupNews, DataBackup};
use quorate_model::env_file::EnvSyntax;
use quorate_model::level::FeatureLevel;
use quorate_model::spec::parse_services;
use quorate_state::command::{AssetChange, ClusterBackupStep, DataChange};

use super::data::{STATEFUL, recording_cluster};
use super::*;
use crate::data::list::repository_problems::find_snapshot_problem;
use crate::{
    BackupStanding, CoverStatus, DataRemains, OutsideNeedKind, ProblemKind, ViewBuilder, find_problems,
};

/// A cluster, and a builder that has seen each of its views.
struct ListedSite {
    scene: Scene,
    builder: ViewBuilder,
}

impl ListedSite {
    fn new() -> Self {
        let mut scene = recording_cluster();
        scene.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
        let bytes = b"RESTIC_PASSWORD=a".to_vec();
        let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
        let put = AssetChange::PutConfig { body, replaces: None, is_held: false };
        scene.ok(Command::ChangeAsset("backup".parse().unwrap(), put));
        Self { scene, builder: ViewBuilder::default() }
    }

    fn deploy(&mut self, text: &str) {
        let specs = parse_services(text, &SpecDefaults::default()).unwrap();
        self.scene.ok(Command::DeployServices { specs: specs.into_iter().map(Arc::new).collect() });
    }

    fn look(&mut self) -> ClusterView {
        let kept = self.builder.next_view(&self.scene.input(None));
        assert_eq!(kept, self.scene.view(None));
        kept
    }

    /// `NAME STANDBY BACKUP` for each entry.
    fn list(&mut self) -> Vec<String> {
        let all = self.look().list_data().into_iter().map(|item| item.data);
        all.map(|data| format!("{} {} {}", data.name, data.standby.status, data.backup.status)).collect()
    }

    fn has_problem(&mut self) -> bool {
        find_problems(&self.look()).iter().any(|problem| problem.kind == ProblemKind::UnprotectedData)
    }

    fn set_repository(&mut self) {
        Arc::make_mut(&mut self.scene.state.cluster_backup).repository = Some("/b".to_owned());
    }

    fn back_up(&mut self, instance: &str, generation: Token, at: WallMs) {
        let repository = format!("/b/{}.0", slot(instance).service);
        let backup =
            DataBackup { id: "0000000a".parse().unwrap(), at, bytes: 1, generation, other_cluster: None };
        let news = BackupNews::Made { backups: vec![backup], is_final: false, pruning_failure: None };
        self.scene.ok(Command::ChangeData(
            slot(instance),
            DataChange::RecordBackups { generation, repository, news },
        ));
    }
}

fn write_container(state: &str) -> String {
    let mounts = "['/srv/photos:/photos', '/srv/logo:/logo:ro', '/run/docker.sock:/docker.sock']";
    format!(
        "name: app\nexecutor: docker\nspec: {{image: a, pull: never, mounts: {mounts}}}\nstate: {{{state}}}"
    )
}

fn write_stack(keys: &str) -> String {
    format!(
        "name: shop.stack\ngroup: shop\nstack: {{services: [shop-web], volumes: [cache, rows]{keys}}}\n\
         state: {{backup: {{repository: /b, exclude: [cache]}}}}\n---\n\
         name: shop-web\ngroup: shop\nneeds: shop.stack\nplacement: {{with: shop.stack}}\n\
         executor: docker\nspec: {{image: a, volumes_in: shop.stack, \
         volumes: ['cache:/cache', 'rows:/rows'], mounts: ['/srv/photos:/photos']}}"
    )
}

#[test]
fn a_backup_covers_data_only_once_it_is_made() {
    let mut site = ListedSite::new();
    site.scene.deploy("db", STATEFUL);
    let generation = site.scene.runs_with_data("db/0", "n1");
    assert_eq!(site.list(), ["data none none"]);
    assert!(!site.has_problem());
    site.set_repository();
    assert_eq!(site.list(), ["data none planned"]);
    assert_eq!(site.look().list_data()[0].find_remains(&[id("n1")]), Some(DataRemains::Nothing));
    site.back_up("db/0", generation, AT);
    let item = site.look().list_data().remove(0);
    assert_eq!(item.data.backup.status, CoverStatus::Covered);
    assert_eq!(["n1", "n2"].map(|node| item.find_remains(&[id(node)])), [Some(DataRemains::Backup), None]);
}

#[test]
fn the_morning_follows_a_backup_from_none_to_late() {
    let mut site = ListedSite::new();
    site.scene.deploy("db", STATEFUL);
    site.scene.deploy("wiki", "state: {dir: data, backup: false}");
    let generation = site.scene.runs_with_data("db/0", "n1");
    assert_eq!(site.scene.morning_of("db").backup, BackupStanding::NotSet);
    site.set_repository();
    assert_eq!(site.scene.morning_of("wiki").backup, BackupStanding::NotSet);
    assert_eq!(site.scene.morning_of("db").backup, BackupStanding::Pending);
    site.back_up("db/0", generation, AT);
    assert_eq!(site.scene.morning_of("db").backup, BackupStanding::Taken { at: AT });
    site.scene.at = AT + Millis(72 * 3_600_000);
    assert_eq!(site.scene.morning_of("db").backup, BackupStanding::Late { at: Some(AT) });
}

#[test]
fn a_mount_that_lacks_what_its_file_asks_for_is_a_problem_until_the_file_excludes_it() {
    for (state, listed, is_problem) in [
        ("dir: data", "/srv/photos none none", false),
        ("dir: data, backup: /b", "/srv/photos none left_out", true),
        ("dir: data, copies: 1", "/srv/photos left_out none", true),
    ] {
        let mut site = ListedSite::new();
        site.set_repository();
        site.deploy(&write_container(state));
        assert_eq!(site.list()[1..], [listed]);
        assert_eq!(site.has_problem(), is_problem, "{state}");
        site.deploy(&write_container(&format!("{state}, shared: [/srv/photos]")));
        assert_eq!(site.list()[1..], ["/srv/photos excluded excluded"]);
        assert!(!site.has_problem(), "{state}");
    }
}

#[test]
fn a_folder_that_joins_a_stack_is_not_covered_by_earlier_backups() {
    let mut site = ListedSite::new();
    site.deploy(&write_stack(""));
    let generation = site.scene.runs_with_data("shop.stack/0", "n1");
    site.back_up("shop.stack/0", generation, WallMs(AT.0 - 60_000));
    assert_eq!(site.list(), ["cache none excluded", "rows none covered", "/srv/photos none left_out"]);
    assert_eq!(site.scene.morning_of("shop-web").backup, BackupStanding::NotSet);
    assert!(site.has_problem());
    site.deploy(&write_stack(", folders: [{name: photos, path: /srv/photos}]"));
    assert_eq!(site.list()[1..], ["rows none covered", "/srv/photos none planned"]);
    assert_eq!(site.scene.morning_of("shop-web").backup, BackupStanding::Pending);
    assert!(!site.has_problem());
    site.back_up("shop.stack/0", generation, AT);
    assert_eq!(site.list()[2], "/srv/photos none covered");
}

#[test]
fn what_no_repository_has_is_named_beforehand() {
    let mut site = ListedSite::new();
    site.set_repository();
    site.deploy(&write_container("dir: data, backup: 'sftp:ann@host:/srv'"));
    site.scene.deploy("web", "");
    let needs = site.look().list_outside_needs();
    let expected = [
        (OutsideNeedKind::FolderRepository, "/b"),
        (OutsideNeedKind::SftpKey, "sftp:ann@host:/srv"),
        (OutsideNeedKind::Image, "a"),
        (OutsideNeedKind::HostFile, "/srv/logo"),
        (OutsideNeedKind::Program, "run"),
    ];
    assert_eq!(Vec::from_iter(needs.iter().map(|need| (need.kind, need.name.as_str()))), expected);
}

#[test]
fn a_snapshot_of_the_cluster_is_a_problem_once_it_is_overdue_or_pruning_has_failed_for_an_hour() {
    let mut site = ListedSite::new();
    site.set_repository();
    let hour = |count: u64| WallMs(count * 3_600_000);
    let rows = [
        (1, None, 30, false),
        (1, None, 32, true),
        (40, Some("locked"), 42, false),
        (42, Some("locked"), 42, true),
        (43, None, 43, false),
    ];
    for (stored, why, now, is_problem) in rows {
        site.scene.ok(Command::AdvanceClusterBackup(ClusterBackupStep::RecordSnapshot {
            repository: "/b".to_owned(),
            stored_at: Some(hour(stored)),
            failure: None,
            pruning_failure: why.map(str::to_owned),
        }));
        let problem = find_snapshot_problem(&site.scene.state, hour(now));
        assert_eq!(problem.is_some(), is_problem, "stored in hour {stored}, seen in hour {now}");
    }
}

#[test]
fn a_rebuilt_cluster_with_too_few_hosts_names_the_command_that_ends_its_wait() {
    let mut site = ListedSite::new();
    let lost_nodes = (0..9).map(|number| format!("old{number}").parse().unwrap()).collect();
    let record = quorate_state::RebuildRecord { at: WallMs(0), ancestors: Vec::new(), lost_nodes };
    site.scene.state.rebuild = Some(Arc::new(record));
    let find_wait = |view: ClusterView| {
        find_problems(&view).into_iter().find(|problem| problem.kind == ProblemKind::AwaitedHosts)
    };
    let first = site.scene.state.list_hosts_by_age().remove(0);
    site.scene.state.nodes.update(&first, |record| record.cordoned = true);
    let remedy = find_wait(site.scene.view(None)).unwrap().remedy.unwrap();
    assert!(remedy.contains(&quorate_state::Act::Uncordon(first.clone()).to_string()), "{remedy}");
    site.scene.ok(Command::Uncordon { node: first });
    assert_eq!(find_wait(site.scene.view(None)), None);
}

#[test]
fn a_front_needs_caddy_and_a_built_image_needs_its_source() {
    let text = "name: front\nfront: {role: single}\n---\n\
                name: web\nexecutor: docker\nspec: {image: 'localhost/quorate-build/shop/web:1', pull: never}";
    let specs = parse_services(text, &SpecDefaults::default()).unwrap();
    let needs = crate::group_outside_needs(specs.iter(), None, &|_, _| false);
    let [image, program] = &needs[..] else { panic!("{needs:?}") };
    assert!(image.advise().starts_with("it was built on the cluster"), "{}", image.advise());
    assert_eq!((program.kind, program.name.as_str()), (OutsideNeedKind::Program, "caddy"));
}

#[test]
fn standby_copies_count_once_a_second_host_has_joined() {
    let mut site = ListedSite { scene: Scene::new(&["n1"]), builder: ViewBuilder::default() };
    let [first, second] = ["n1", "n2"].map(|name| {
        let mut node = admission(name);
        env!("CARGO_PKG_VERSION").clone_into(&mut node.facts.release);
        node
    });
    site.scene.ok(Command::UpdateNode(first.facts));
    site.scene.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    site.scene.deploy("db", "state: {dir: data, copies: 1}");
    assert_eq!(site.list(), ["data none none"]);
    site.scene.ok(Command::AdmitNode(second));
    assert_eq!(site.list(), ["data planned none"]);
}
