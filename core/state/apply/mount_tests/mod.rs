//! Every edit between two kinds of mount: which are refused, that the remedies work, and that the way back is open.

use std::sync::Arc;

use quorate_model::ids::GroupName;
use quorate_model::level::FeatureLevel;
use quorate_model::mounts::{EMPTY_LABEL, ImageChange, ImagePaths, check_image_start};
use quorate_model::spec::{ServiceSpec, SpecDefaults, parse_service};
use quorate_model::stack_volumes::FoundVolumes;

use super::testkit::{Cluster, service};
use crate::command::{Command, DataChange, ReleaseOrder, ReleaseStep};

mod newest;

const NAMED: &str = "volumes: ['rows:/data']";
const ANONYMOUS: &str = "volumes: ['db-data:/data']";
const FOLDER: &str = "mounts: ['/srv/a:/data']";
const OTHER_FOLDER: &str = "mounts: ['/srv/b:/data']";
const EXTERNAL: &str = "mounts: [{source: old, target: /data, external: true}]";
const TMPFS: &str = "tmpfs: [/data]";
const NOTHING: &str = "mounts: []";
const KINDS: [&str; 7] = [NAMED, ANONYMOUS, FOLDER, OTHER_FOLDER, EXTERNAL, TMPFS, NOTHING];

/// A project with one container.
#[derive(Debug, Clone, Copy)]
struct File {
    name: &'static str,
    mounts: &'static str,
    image_volume: Option<&'static str>,
    is_stack: bool,
    empty: Option<&'static str>,
}

const PLAIN: File =
    File { name: "shop-db", mounts: NOTHING, image_volume: None, is_stack: false, empty: None };

impl File {
    fn has_stack(self) -> bool {
        self.is_stack || self.mounts.starts_with("volumes")
    }

    fn list_paths(self) -> ImagePaths {
        self.image_volume.into_iter().map(str::to_owned).collect()
    }

    fn list_specs(self, tag: u32) -> Vec<Arc<ServiceSpec>> {
        let Self { name, mounts, .. } = self;
        let labels =
            self.empty.map(|path| format!("labels: {{{EMPTY_LABEL}: '{path}'}}\n")).unwrap_or_default();
        let head = format!("name: {name}\ngroup: shop\nexecutor: docker\n{labels}");
        let keys = format!("image: 'db:{tag}', keep_image_volumes: true, {mounts}");
        let texts = if self.has_stack() {
            vec![
                format!("name: shop.stack\ngroup: shop\nstack: {{services: [{name}]}}"),
                format!(
                    "{head}needs: shop.stack\nplacement: {{with: shop.stack}}\nspec: {{{keys}, volumes_in: shop.stack}}"
                ),
            ]
        } else {
            vec![format!("{head}spec: {{{keys}}}")]
        };
        texts.iter().map(|text| Arc::new(parse_service(text, &SpecDefaults::default()).unwrap())).collect()
    }
}

fn shop() -> GroupName {
    "shop".parse().unwrap()
}

/// A project that has filled all the volumes of its first file.
struct Project {
    cluster: Cluster,
    first: File,
    found: FoundVolumes,
}

impl Project {
    fn start(first: File) -> Self {
        Self::start_at(FeatureLevel::V0_13, first)
    }

    fn start_at(level: FeatureLevel, first: File) -> Self {
        let mut cluster = Cluster::of(&["n1"]);
        cluster.ok(Command::RaiseLevel { to: level });
        cluster.ok(Command::DeployServices { specs: first.list_specs(1) });
        let mut project = Self { cluster, first, found: FoundVolumes::new() };
        project.fill(first);
        if !first.has_stack() && !project.found.is_empty() {
            let token = project.cluster.grant("shop-db/0", "n1");
            let adopt = DataChange::AdoptImageVolumes(token);
            project.cluster.ok(Command::ChangeData(service(first.name).first_slot(), adopt));
        }
        project
    }

    fn find_spec(&self, file: File) -> Arc<ServiceSpec> {
        self.cluster.state.services.get(&service(file.name)).unwrap().spec.clone()
    }

    fn fill(&mut self, file: File) {
        let spec = self.find_spec(file);
        let path = file.image_volume.filter(|path| spec.may_get_image_volume(path));
        let of_image = path.map(|path| spec.build_image_volume(path));
        let volumes = spec.container_options().volumes.iter().chain(&of_image);
        self.found.extend(volumes.map(|volume| (volume.name.clone(), true)));
        self.cluster
            .state
            .stacks
            .update(&service("shop.stack"), |stack| stack.ledger.record_found(&self.found));
    }

    /// Goes as far as the end of the node's preparation.
    fn deploy(&mut self, file: File) -> Result<(), String> {
        let mut order = Box::new(ReleaseOrder::new(shop()));
        order.pruned.extend((file.name != self.first.name).then(|| service(self.first.name)));
        let deploy = Command::DeployRelease { specs: file.list_specs(2), order };
        self.cluster.try_to(deploy).map_err(|refusal| refusal.to_string())?;
        let new = self.find_spec(file);
        self.check_on_node(self.cluster.state.find_compared_spec(&new).unwrap(), file)
    }

    fn check_on_node(&self, earlier: &ServiceSpec, file: File) -> Result<(), String> {
        ImageChange {
            earlier,
            earlier_paths: &self.first.list_paths(),
            new: &self.find_spec(file),
            paths: &file.list_paths(),
            found: &self.found,
            ledger: self.cluster.state.stacks.get(&service("shop.stack")).map(|stack| &stack.ledger),
        }
        .check()
    }

    fn roll_back(&mut self) -> Result<(), String> {
        let command = Command::RollBack { service: service("shop.stack"), to: None };
        self.cluster.try_to(command).map_err(|refusal| refusal.to_string())?;
        self.check_on_node(&self.find_spec(self.first), self.first)
    }
}

fn check_edit(first: File, second: File, is_refused: bool) {
    let outcome = Project::start(first).deploy(second);
    assert_eq!(outcome.is_err(), is_refused, "{first:?} to {second:?}: {outcome:?}");
    let mut project = Project::start(first);
    // A service with data of its own cannot leave in the deploy that makes its project a stack.
    if first.name != second.name && first.has_stack() != second.has_stack() && !project.found.is_empty() {
        return;
    }
    let allowed = File { empty: is_refused.then_some("/").or(second.empty), ..second };
    assert_eq!(project.deploy(allowed), Ok(()), "{first:?} to {allowed:?}");
    project.fill(allowed);
    assert_eq!(project.roll_back(), Ok(()), "{allowed:?} back to {first:?}");
}

#[test]
fn no_edit_between_two_kinds_of_mount_empties_a_path_unasked() {
    for (is_stack, image_volume) in
        [(false, None), (false, Some("/data")), (true, None), (true, Some("/data"))]
    {
        for (from, to) in KINDS.into_iter().flat_map(|from| KINDS.map(|to| (from, to))) {
            for name in ["shop-db", "shop-store"] {
                let first = File { mounts: from, image_volume, is_stack, ..PLAIN };
                let second = File { name, mounts: to, is_stack: first.has_stack(), ..first };
                let is_mount = |kind: &str| kind != NOTHING || image_volume.is_some();
                let is_other = from != to || (from == NOTHING && name != first.name);
                check_edit(first, second, from != TMPFS && is_mount(from) && is_mount(to) && is_other);
            }
        }
    }
}

#[test]
fn a_mount_may_move_but_not_hide_data() {
    for (from, to, image_volume, is_refused) in [
        (NAMED, "volumes: ['rows:/new']", None, false),
        (NAMED, "volumes: ['rows:/new']", Some("/data"), true),
        (FOLDER, "mounts: ['/srv/a:/new']", None, false),
        (FOLDER, "mounts: ['/srv/a:/new']", Some("/data"), true),
        (NAMED, "volumes: ['rows:/data', 'part:/data/part']", None, true),
        ("volumes: ['part:/data/part']", NAMED, None, true),
        ("mounts: ['/srv/a/part:/data/part']", FOLDER, None, false),
        ("mounts: ['/srv/a:/data:ro']", OTHER_FOLDER, None, false),
        (FOLDER, "volumes: [{name: folder-a, target: /data, no_copy: true}]", None, false),
        (NOTHING, "volumes: ['db.image-data:/data']", Some("/data"), false),
    ] {
        let first = File { mounts: from, image_volume, ..PLAIN };
        check_edit(first, File { mounts: to, ..first }, is_refused);
    }
}

#[test]
fn a_new_image_abandons_no_volume() {
    for is_stack in [false, true] {
        let first = File { image_volume: Some("/data"), is_stack, ..PLAIN };
        let moved = File { image_volume: Some("/new"), ..first };
        check_edit(first, moved, true);
        check_edit(first, File { image_volume: None, ..first }, true);
        check_edit(File { mounts: NAMED, ..first }, File { mounts: NAMED, ..moved }, true);
        check_edit(first, File { mounts: "volumes: ['db.image-data:/new']", ..moved }, false);
        check_edit(first, File { empty: Some("/data"), ..moved }, false);
        check_edit(first, File { empty: Some("/other"), ..moved }, true);

        let project = Project::start(first);
        let refusal =
            check_image_start(&project.find_spec(first), &moved.list_paths(), &project.found).unwrap_err();
        assert!(
            refusal.contains("{was: db.image-data}") && refusal.contains("{empty: [/data]}"),
            "{refusal}"
        );
    }
}

#[test]
fn a_rollback_keeps_the_volume_of_a_path_that_had_none() {
    for mounts in [TMPFS, NOTHING] {
        let first = File { mounts, is_stack: true, ..PLAIN };
        let second = File { mounts: NAMED, ..first };
        let mut project = Project::start(first);
        project.deploy(second).unwrap();
        project.fill(second);
        for step in [ReleaseStep::Prepared, ReleaseStep::Through(vec![service(first.name)])] {
            project.cluster.ok(Command::AdvanceRelease { project: shop(), number: 2, step });
        }
        project.roll_back().unwrap();
        let spec = project.find_spec(first);
        assert_eq!(spec.workload, first.list_specs(1)[1].workload);
        assert!(spec.uses_stack_volume("rows") && spec.container_options().tmpfs.is_empty());
    }
}

#[test]
fn a_rollback_keeps_the_host_folder_or_external_volume_of_a_path_that_had_none() {
    for (from, to, expected) in [
        (NOTHING, FOLDER, FOLDER),
        (TMPFS, EXTERNAL, EXTERNAL),
        (OTHER_FOLDER, FOLDER, OTHER_FOLDER),
        (FOLDER, "mounts: ['/srv/a:/new']", FOLDER),
        (NOTHING, "mounts: ['/srv/a:/data:ro']", NOTHING),
    ] {
        for is_stack in [false, true] {
            let first = File { mounts: from, is_stack, ..PLAIN };
            let mut project = Project::start(first);
            project.deploy(File { mounts: to, empty: Some("/"), ..first }).unwrap();
            for step in [ReleaseStep::Prepared, ReleaseStep::Through(vec![service(first.name)])] {
                project.cluster.ok(Command::AdvanceRelease { project: shop(), number: 2, step });
            }
            project.roll_back().unwrap();
            let spec = project.find_spec(first);
            let wanted = File { mounts: expected, ..first }.list_specs(1).pop().unwrap();
            assert_eq!(
                (&spec.workload, &spec.container),
                (&wanted.workload, &wanted.container),
                "{from} to {to}"
            );
        }
    }
}

/// Renames `db` to `postgres`, on which a step depends, and adds another `db`.
fn rename_and_reuse(db_waits: bool) -> Command {
    let build = |name: &'static str, mounts: &'static str| {
        Arc::unwrap_or_clone(
            File { name, mounts, is_stack: true, empty: Some("/"), ..PLAIN }.list_specs(2).remove(1),
        )
    };
    let parse = |text: &str| parse_service(text, &SpecDefaults::default()).unwrap();
    let owner = parse(
        "name: shop.stack\ngroup: shop\nstack: {services: [shop-db, shop-migrate, shop-postgres, shop-web]}",
    );
    let postgres = build("shop-postgres", NAMED);
    let mut db = build("shop-db", "volumes: ['other:/data']");
    db.relations.after.extend(db_waits.then(|| postgres.name.clone()));
    let mut step = build("shop-migrate", NOTHING);
    step.restart = parse("name: once\nrestart: never\nspec: {command: [a]}").restart;
    step.relations.after.push(postgres.name.clone());
    let mut web = build("shop-web", NOTHING);
    web.relations.after.push(step.name.clone());
    let specs = [owner, db, postgres, step, web].map(Arc::new).to_vec();
    Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(shop())) }
}

#[test]
fn a_renamed_database_waits_for_its_old_container_although_the_old_name_is_reused() {
    let mut cluster = Project::start(File { mounts: NAMED, ..PLAIN }).cluster;
    cluster.grant("shop.stack/0", "n1");
    cluster.grant("shop-db/0", "n1");
    let refusal = cluster.refused(rename_and_reuse(true));
    assert!(refusal.contains("while shop-db has the volume rows"), "{refusal}");
    cluster.ok(rename_and_reuse(false));
    cluster.ok(Command::AdvanceRelease { project: shop(), number: 2, step: ReleaseStep::Prepared });
    assert!(cluster.state.awaits_release_turn(&service("shop-migrate")));
    assert!(!cluster.state.awaits_release_turn(&service("shop-db")));
    let refusal = cluster.refused(cluster.grant_of("shop-postgres/0", "n1", None));
    assert!(refusal.contains("shop-db may still write"), "{refusal}");
}

#[test]
fn a_stack_takes_back_its_last_deploy_from_before_the_upgrade() {
    let file = File { mounts: NAMED, ..PLAIN };
    let mut cluster = Cluster::of(&["n1"]);
    cluster.ok(Command::RaiseLevel { to: FeatureLevel::V0_12 });
    for tag in [1, 2] {
        cluster.ok(Command::DeployServices { specs: file.list_specs(tag) });
    }
    cluster.ok(Command::RaiseLevel { to: FeatureLevel::V0_13 });
    cluster.ok(Command::RollBack { service: service("shop.stack"), to: None });
    let restored = &cluster.state.services.get(&service(file.name)).unwrap().spec;
    assert_eq!(restored.workload, file.list_specs(1)[1].workload);
}
