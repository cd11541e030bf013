//! Every kind of rollback mounts the place in which a path was last written, or is refused and names both places.

use quorate_model::ids::Version;
use quorate_model::mounts::MOVED_LABEL;
use quorate_model::own_folders::OwnFolder;
use quorate_model::spec::Constraint;

use super::*;
use crate::command::RolloutAction;
use crate::{ReleaseFate, RolloutStage};

const OTHER_NAMED: &str = "volumes: ['large:/data']";
const THIRD_FOLDER: &str = "mounts: ['/srv/c:/data']";
const DB: &str = "shop-db";

fn with(mounts: &'static str) -> File {
    File { mounts, is_stack: true, empty: Some("/"), ..PLAIN }
}

fn start(first: File) -> Project {
    Project::start_at(FeatureLevel::NEWEST, File { empty: None, ..first })
}

fn roll_back(name: &str, to: Option<u64>) -> Command {
    Command::RollBack { service: service(name), to: to.map(Version) }
}

fn list_places(spec: &ServiceSpec) -> Vec<String> {
    let mut places = Vec::from_iter(
        spec.list_data_mounts().iter().map(|(path, place)| format!("{}:{path}", place.name())),
    );
    places.sort();
    places
}

/// No instance runs here, so no planner ends the rollouts of a release.
fn finish_rollouts(cluster: &mut Cluster) {
    for name in cluster.state.rollouts.clone().keys() {
        cluster.state.rollouts.update(name, |progress| progress.stage = RolloutStage::Done);
    }
}

impl Project {
    /// Returns the number of the release.
    fn begin(&mut self, file: File, edit: impl Fn(&mut ServiceSpec)) -> u64 {
        let number = self.cluster.state.releases_of(&shop()).next().map_or(2, |(newest, _)| newest + 1);
        let mut specs = file.list_specs(number as u32);
        specs.iter_mut().for_each(|spec| edit(Arc::make_mut(spec)));
        let mut order = Box::new(ReleaseOrder::new(shop()));
        order.pruned.extend((file.name != DB).then(|| service(DB)));
        self.cluster.ok(Command::DeployRelease { specs, order });
        self.advance(number, ReleaseStep::Prepared);
        number
    }

    fn advance(&mut self, number: u64, step: ReleaseStep) {
        self.cluster.ok(Command::AdvanceRelease { project: shop(), number, step });
    }

    fn release_with(&mut self, file: File, edit: impl Fn(&mut ServiceSpec)) {
        let number = self.begin(file, edit);
        self.fill(file);
        self.advance(number, ReleaseStep::Through(vec![service(file.name)]));
        assert_eq!(self.cluster.state.current_release(&shop()).unwrap().0, number);
        finish_rollouts(&mut self.cluster);
    }

    fn release(&mut self, file: File) {
        self.release_with(file, |_| {});
    }

    fn mark_started(&mut self) {
        self.cluster
            .state
            .candidates
            .update(&shop(), |candidate| candidate.changes.get_mut(&service(DB)).unwrap().has_started = true);
    }

    /// The mounts of the database, which has to run the image of the first release.
    #[track_caller]
    fn list_returned_places(&self) -> Vec<String> {
        let spec = self.find_spec(self.first);
        assert!(spec.to_yaml().contains("db:1"), "{}", spec.to_yaml());
        list_places(&spec)
    }
}

#[test]
fn every_rollback_keeps_the_place_that_has_replaced_another_of_any_kind() {
    let kinds = [NAMED, OTHER_NAMED, FOLDER, OTHER_FOLDER, EXTERNAL];
    let undo = Command::SteerRollout { service: service(DB), action: RolloutAction::Undo };
    let commands =
        [roll_back("shop.stack", None), roll_back("shop.stack", Some(1)), roll_back(DB, Some(1)), undo];
    for (from, to) in kinds.into_iter().flat_map(|from| kinds.map(|to| (from, to))) {
        for command in &commands {
            let mut project = start(with(from));
            project.release(with(to));
            let newest = list_places(&project.find_spec(with(to)));
            project.cluster.ok(command.clone());
            assert_eq!(project.list_returned_places(), newest, "{from} to {to}, {command:?}");
        }
    }
}

#[test]
fn a_rollback_follows_the_data_through_several_releases() {
    for (later, expected) in [
        (&[OTHER_FOLDER, THIRD_FOLDER][..], &["/srv/c:/data"][..]),
        (&[OTHER_FOLDER, FOLDER], &["/srv/a:/data"]),
        (&[OTHER_FOLDER, NOTHING], &["/srv/b:/data"]),
        (&[NOTHING, OTHER_FOLDER], &["/srv/b:/data"]),
        (&[OTHER_FOLDER, "mounts: ['/srv/b:/new']"], &["/srv/b:/data"]),
        (&["mounts: ['/srv/a:/new']", "mounts: ['/srv/b:/new']"], &["/srv/b:/data"]),
        (&[NAMED, EXTERNAL], &["old:/data"]),
        (&["mounts: ['/srv/a:/old:ro', '/srv/b:/data']"], &["/srv/b:/data"]),
        (&["mounts: ['/srv/a:/data', '/srv/b:/data/part']"], &["/srv/a:/data", "/srv/b:/data/part"]),
        (&["mounts: ['/srv/a/part:/data/part']"], &["/srv/a:/data"]),
        (&[TMPFS], &["/srv/a:/data"]),
    ] {
        let mut project = start(with(FOLDER));
        later.iter().for_each(|mounts| project.release(with(mounts)));
        project.cluster.ok(roll_back("shop.stack", Some(1)));
        assert_eq!(project.list_returned_places(), expected, "{later:?}");
    }
}

#[test]
fn a_rollback_follows_a_service_that_was_renamed_as_its_data_moved() {
    let mut project = start(with(FOLDER));
    project.release(File { name: "shop-store", ..with(OTHER_FOLDER) });
    let rollback = project.cluster.state.plan_project_rollback(&shop(), None).unwrap();
    assert_eq!(list_places(&rollback.members[&service(DB)].spec), ["/srv/b:/data"]);
}

#[test]
fn a_rollback_is_refused_where_either_place_may_have_the_newest_data() {
    for later in ["mounts: ['/srv/b:/new']", "mounts: ['/srv/a:/old', '/srv/b:/data']"] {
        let mut project = start(with(FOLDER));
        project.release(with(later));
        let refusal = project.cluster.refused(roll_back("shop.stack", None));
        assert!(refusal.contains("/srv/a") && refusal.contains("/srv/b"), "{refusal}");
    }
}

#[test]
fn a_failed_release_leaves_its_mount_only_if_that_may_have_the_newest_data() {
    for (from, to, has_started, is_moved, expected) in [
        (FOLDER, OTHER_FOLDER, true, false, "/srv/b:/data"),
        (FOLDER, OTHER_FOLDER, false, false, "/srv/a:/data"),
        (FOLDER, OTHER_FOLDER, false, true, "/srv/b:/data"),
        (NAMED, EXTERNAL, true, false, "old:/data"),
        (NAMED, OTHER_NAMED, true, false, "rows:/data"),
    ] {
        let mut project = start(with(from));
        let number = project.begin(with(to), |spec| {
            spec.labels.extend(is_moved.then(|| (MOVED_LABEL.to_owned(), "/data".to_owned())));
        });
        if has_started {
            project.mark_started();
        }
        project.advance(number, ReleaseStep::Fail { service: service(DB), because: "it crashes".to_owned() });
        project.advance(number, ReleaseStep::Conclude);
        if project.cluster.state.find_release(&shop(), number).unwrap().fate == ReleaseFate::Held {
            project.cluster.ok(roll_back("shop.stack", None));
        }
        assert_eq!(project.list_returned_places(), [expected], "{from} to {to}, {has_started}");
    }
}

#[test]
fn the_backups_and_the_pin_of_a_stack_follow_the_folder_that_is_kept() {
    let place = |path: &'static str, node: &'static str| {
        move |spec: &mut ServiceSpec| {
            let pin = Constraint { attribute: "node".to_owned(), equal: true, value: node.to_owned() };
            if let Some(stack) = &mut spec.stack {
                let folder =
                    OwnFolder { name: "data".to_owned(), path: path.to_owned(), ..OwnFolder::default() };
                Arc::make_mut(stack).folders = vec![folder];
                spec.placement.constraints = vec![pin];
            }
        }
    };
    for (mounts, path) in [(OTHER_FOLDER, "/srv/b"), (FOLDER, "/srv/a")] {
        let mut project = start(with(FOLDER));
        project.release_with(with(FOLDER), place("/srv/a", "n1"));
        project.release_with(with(mounts), place(path, "n2"));
        project.cluster.ok(roll_back("shop.stack", None));
        let owner = &project.cluster.state.services.get(&service("shop.stack")).unwrap().spec;
        let folders = Vec::from_iter(owner.stack.as_ref().unwrap().folders.iter().map(|it| it.path.as_str()));
        assert_eq!((folders, owner.placement.constraints[0].value.as_str()), (vec![path], "n2"));
    }
}

/// Deploys each list of services and their mounts as a release, and rolls back to the first. Returns that file of `name`.
fn return_to_first(releases: &[&[(&str, &str)]], name: &str) -> String {
    let mut cluster = Cluster::of(&["n1"]);
    cluster.ok(Command::RaiseLevel { to: FeatureLevel::NEWEST });
    for (number, members) in (1..).zip(releases) {
        let specs = Vec::from_iter(members.iter().map(|(name, mounts)| {
            let keys = format!("image: '{name}:{number}', mounts: [{mounts}]");
            let text = format!("name: {name}\ngroup: shop\nexecutor: docker\nspec: {{{keys}}}");
            Arc::new(parse_service(&text, &SpecDefaults::default()).unwrap())
        }));
        if number == 1 {
            cluster.ok(Command::DeployServices { specs });
            continue;
        }
        cluster.ok(Command::DeployRelease { specs, order: Box::new(ReleaseOrder::new(shop())) });
        let through = ReleaseStep::Through(members.iter().map(|(name, _)| service(name)).collect());
        for step in [ReleaseStep::Prepared, through] {
            cluster.ok(Command::AdvanceRelease { project: shop(), number, step });
        }
        finish_rollouts(&mut cluster);
    }
    cluster.ok(roll_back("shop", Some(1)));
    let file = cluster.state.services.get(&service(name)).unwrap().spec.to_yaml();
    assert!(file.contains(&format!("{name}:1")), "{file}");
    file
}

#[test]
fn a_service_that_only_reads_the_data_follows_their_writer() {
    let first = [("db", "'/srv/a:/data'"), ("report", "'/srv/a/out:/in:ro'")];
    let second = [("db", "'/srv/b:/data'"), ("report", "'/srv/b/out:/in:ro'")];
    let file = return_to_first(&[&first, &second], "report");
    assert!(file.contains("/srv/b/out") && !file.contains("/srv/a"), "{file}");
}

#[test]
fn data_return_to_their_earlier_writer_from_where_another_one_has_moved_them() {
    let first = [("db", "'/srv/a:/data'"), ("web", "")];
    let passed = [("db", ""), ("web", "'/srv/a:/files'")];
    let moved = [("db", ""), ("web", "'/srv/b:/files'")];
    let file = return_to_first(&[&first, &passed, &moved], "db");
    assert!(file.contains("/srv/b") && !file.contains("/srv/a"), "{file}");
    let file = return_to_first(&[&first, &passed, &moved], "web");
    assert!(!file.contains("/srv/"), "{file}");
}

#[test]
fn only_a_mount_that_returns_has_to_be_looked_for() {
    for (later, expected) in [(NOTHING, &["the path /srv/a"][..]), (OTHER_FOLDER, &[]), (FOLDER, &[])] {
        let mut project = start(with(FOLDER));
        project.release(with(later));
        let before = project.cluster.state.clone();
        project.cluster.ok(roll_back("shop.stack", None));
        let mounts = before.list_returning_mounts(&project.cluster.state);
        assert_eq!(Vec::from_iter(mounts.iter().map(|mount| mount.source.describe())), expected, "{later}");
    }
}
