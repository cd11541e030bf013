//! Tests the backup that a release takes first, and the rollback that brings code and data back together.

use quorate_model::data_backup::{BackupId, BackupNews, WantedBackup};
use quorate_model::ids::Version;
use quorate_model::spec::Workload;
use quorate_model::stack_volumes::RestoreScope;

use super::step_history_tests::{STACK, Shop, project};
use super::testkit::{node, service, slot};
use crate::command::{Command, DataChange, DataRollbackOrder, ReleaseStep};
use crate::{DataRollbackStage, ReleaseFate, ReleaseTurn, RolloutStage};

const TAKES_BACKUP: &str = ", before_release: backup";

impl Shop {
    fn with_backups_first() -> Self {
        let mut shop = Self::new("shop-db", STACK);
        shop.owner_keys = TAKES_BACKUP;
        shop
    }

    /// Deploys this tag, and makes the backup that its release asks for.
    fn deploy_after_backup(&mut self, tag: u32) {
        self.deploy(tag);
        self.advance(ReleaseStep::BackUp);
        self.make_requested_backup();
    }

    fn make_requested_backup(&mut self) {
        self.now.0 += 2_000;
        self.back_up();
        let news = BackupNews::Made { backups: self.backups.clone(), is_final: false, pruning_failure: None };
        self.report(self.generation(), news);
    }

    fn release_after_backup(&mut self, tag: u32) {
        self.deploy_after_backup(tag);
        self.finish_with_rollouts();
    }

    /// No planner promotes the rollouts here, so the services would keep their earlier versions.
    fn finish_with_rollouts(&mut self) {
        self.finish_release();
        for name in self.cluster.state.rollouts.clone().keys() {
            self.cluster.state.rollouts.update(name, |progress| progress.stage = RolloutStage::Done);
        }
    }

    /// The image that the web server would start in now.
    fn web_image(&self) -> String {
        let state = &self.cluster.state;
        let web = state.service_to_start(&slot("shop-web/0")).unwrap();
        assert!(!state.is_start_early(&web.spec.name, web.version));
        let Workload::Container(container) = &web.spec.workload else { panic!("no container") };
        container.image.to_string()
    }

    fn plan_with_data(&self, to: Option<u64>) -> DataRollbackOrder {
        self.cluster.state.plan_data_rollback(&project(), to, None).unwrap()
    }

    fn report_images(&mut self, failure: Option<String>) {
        let number = self.cluster.state.find_data_rollback(&project()).unwrap().release;
        let step = ReleaseStep::FetchedForData(failure);
        self.ask(Command::AdvanceRelease { project: project(), number, step });
    }

    fn build_answer(&self, found: Result<BackupId, String>) -> Command {
        let request = self.cluster.state.find_open_restore(&slot(STACK)).unwrap().token;
        Command::ChangeData(slot(STACK), DataChange::AnswerRestore { request, found })
    }

    /// Takes a rollback with data up to the stop of the project, and returns its backup.
    fn download_for_rollback(&mut self, to: Option<u64>) -> BackupId {
        self.ask(Command::RollBackWithData(Box::new(self.plan_with_data(to))));
        let Some(WantedBackup::Id(id)) = self.cluster.state.find_wanted_backup(&slot(STACK)) else {
            panic!("no backup is wanted");
        };
        self.report_images(None);
        self.ask(self.build_answer(Ok(id)));
        id
    }

    fn start_on_backup(&mut self, id: BackupId) {
        self.start_on("n1", None, self.backups.iter().find(|backup| backup.id == id).cloned());
    }

    fn rollback_stage(&self) -> DataRollbackStage {
        self.cluster.state.data_rollbacks.get(&project()).unwrap().stage
    }
}

#[test]
fn a_release_changes_nothing_before_a_backup_from_after_its_request() {
    let mut shop = Shop::with_backups_first();
    shop.deploy(2);
    shop.back_up();
    shop.advance(ReleaseStep::BackUp);
    let earlier = BackupNews::Made { backups: shop.backups.clone(), is_final: false, pruning_failure: None };
    shop.report(shop.generation(), earlier);
    assert!(shop.cluster.state.awaits_release_backup(&project()));
    let prepared = Command::AdvanceRelease { project: project(), number: 2, step: ReleaseStep::Prepared };
    assert!(shop.cluster.refused(prepared).contains("has not taken its backup"));
    let candidate = shop.cluster.state.candidates.get(&project()).unwrap();
    assert!(candidate.changes.values().all(|change| change.turn == ReleaseTurn::Waiting));
    shop.make_requested_backup();
    shop.finish_release();
    assert_eq!(shop.cluster.state.find_release_backup(&project(), 2), Some(BackupId(2)));
}

#[test]
fn a_release_whose_backup_fails_is_taken_back_with_the_reason() {
    let mut shop = Shop::with_backups_first();
    shop.deploy(2);
    shop.advance(ReleaseStep::BackUp);
    shop.report(shop.generation(), BackupNews::Failed("wrong password".to_owned()));
    shop.advance(ReleaseStep::Conclude);
    let release = shop.cluster.state.find_release(&project(), 2).unwrap();
    assert_eq!(release.fate, ReleaseFate::TakenBack);
    assert!(release.failure.as_ref().unwrap().because.contains("wrong password"));
    assert_eq!((shop.web_image().as_str(), shop.judge()), ("app:1", None));
}

#[test]
fn only_a_deploy_that_replaces_something_takes_a_backup_and_the_newest_five_stay() {
    let mut shop = Shop::with_backups_first();
    shop.deploy(1);
    assert!(shop.cluster.state.release_backups.is_empty());
    (2..=8).for_each(|tag| shop.release_after_backup(tag));
    shop.roll_back(3);
    let ids = shop.cluster.state.list_release_backups(&slot(STACK));
    assert_eq!(ids.kept, [7, 6, 5, 4, 3].map(BackupId));
    assert_eq!(ids.expired, [2, 1].map(BackupId));
}

#[test]
fn code_and_data_change_in_one_entry_and_can_be_brought_back() {
    let mut shop = Shop::with_backups_first();
    shop.release_after_backup(2);
    shop.back_up();
    let replaced = shop.generation();
    assert_eq!(shop.cluster.state.offer_data_rollback(&project(), None).unwrap().1.taken_by, Some(2));
    let id = shop.download_for_rollback(None);
    assert_eq!((id, shop.web_image().as_str()), (BackupId(1), "app:2"));
    let plain = Command::RollBack { service: service("shop"), to: None };
    assert!(shop.cluster.refused(plain).contains("is returning to release 1"));
    shop.start_on_backup(id);
    assert_eq!((shop.web_image().as_str(), shop.judge()), ("app:1", None));
    assert_eq!(shop.rollback_stage(), DataRollbackStage::Done);
    let (number, release) = shop.cluster.state.current_release(&project()).unwrap();
    assert_eq!((number, release.restores), (3, Some(1)));
    assert!(shop.cluster.state.candidates.is_empty(), "a failure would start the later code again");

    let back = DataChange::UseCopy { node: node("n1"), generation: replaced };
    let undo = shop.cluster.state.plan_data_with_release(&slot(STACK), back).unwrap();
    shop.ask(Command::RollBackWithData(Box::new(undo)));
    assert_eq!(shop.web_image(), "app:1");
    shop.start_on("n1", Some(replaced), None);
    assert_eq!((shop.web_image().as_str(), shop.judge()), ("app:2", None));
}

#[test]
fn a_release_that_has_failed_after_its_step_is_undone_whether_held_or_taken_back() {
    for is_held in [false, true] {
        let mut shop = Shop::with_backups_first();
        shop.deploy_after_backup(2);
        shop.advance(ReleaseStep::Prepared);
        shop.run_step();
        shop.advance(ReleaseStep::Through(vec![service("shop-migrate")]));
        if is_held {
            let token = shop.cluster.grant("shop-web/0", "n1");
            shop.cluster.stop("shop-web/0", token);
            shop.cluster.acknowledge("shop-web/0", token);
        }
        shop.advance(ReleaseStep::Fail { service: service("shop-web"), because: "it crashes".to_owned() });
        shop.advance(ReleaseStep::Conclude);
        assert_eq!(shop.cluster.state.find_held_release(&project()).is_some(), is_held);
        assert_eq!(shop.cluster.state.offer_data_rollback(&project(), None).unwrap().0, 1);
        let id = shop.download_for_rollback(None);
        shop.start_on_backup(id);
        assert_eq!((shop.web_image().as_str(), shop.judge()), ("app:1", None));
        assert!(shop.cluster.state.candidates.is_empty());
        assert_eq!(shop.cluster.state.offer_data_rollback(&project(), None), None);
    }
}

#[test]
fn the_code_stays_whenever_the_data_do() {
    type Obstacle = fn(&mut Shop);
    let obstacles: [Obstacle; 5] = [
        |shop| _ = shop.ask(shop.build_answer(Err("no room".to_owned()))),
        |shop| shop.report_images(Some("the image is gone".to_owned())),
        |shop| _ = shop.change(DataChange::KeepCurrent),
        |shop| {
            shop.report_images(None);
            shop.ask(shop.build_answer(Ok(BackupId(1))));
            shop.change(DataChange::KeepCurrent);
        },
        |shop| _ = shop.restore(1, &["files"]),
    ];
    for obstacle in obstacles {
        let mut shop = Shop::with_backups_first();
        shop.release_after_backup(2);
        shop.ask(Command::RollBackWithData(Box::new(shop.plan_with_data(None))));
        assert!(shop.cluster.refused(shop.build_answer(Ok(BackupId(1)))).contains("images"));
        obstacle(&mut shop);
        shop.start_on("n1", Some(shop.generation()), None);
        assert_eq!((shop.web_image().as_str(), shop.rollback_stage()), ("app:2", DataRollbackStage::Dropped));
    }
}

#[test]
fn a_release_that_cannot_be_deployed_after_the_stop_leaves_the_data_as_they_were() {
    let mut shop = Shop::with_backups_first();
    shop.release_after_backup(2);
    let generation = shop.generation();
    let id = shop.download_for_rollback(None);
    shop.cluster.state.releases.update(&(project(), 1), |release| release.members.clear());
    shop.start_on_backup(id);
    assert_eq!((shop.web_image().as_str(), shop.generation()), ("app:2", generation));
    assert_eq!(shop.rollback_stage(), DataRollbackStage::Dropped);
}

#[test]
fn without_a_backup_of_the_release_the_newest_one_that_fits_is_taken() {
    let mut shop = Shop::new("shop-db", STACK);
    shop.deploy(2);
    shop.finish_with_rollouts();
    assert!(shop.cluster.state.plan_data_rollback(&project(), None, None).is_err());
    shop.back_up();
    shop.back_up();
    shop.deploy(3);
    shop.finish_with_rollouts();
    shop.back_up();
    assert!(shop.cluster.state.plan_data_rollback(&project(), Some(1), None).is_err());
    assert!(shop.cluster.state.plan_data_rollback(&project(), None, Some(BackupId(1))).is_err());
    // The operator has tried a plain rollback first.
    shop.ask(Command::RollBack { service: service("shop"), to: Some(Version(2)) });
    shop.finish_with_rollouts();
    let id = shop.download_for_rollback(Some(2));
    shop.start_on_backup(id);
    assert_eq!((id, shop.web_image().as_str(), shop.judge()), (BackupId(2), "app:2", None));
    let wanted = WantedBackup::Id(BackupId(3));
    let restore = DataChange::RestoreStack { wanted, if_latest: false, scope: RestoreScope::default() };
    assert_eq!(shop.cluster.state.plan_data_with_release(&slot(STACK), restore).unwrap().release, 3);
}

#[test]
fn the_backup_of_a_release_that_failed_long_ago_yields_to_a_newer_one_that_fits() {
    let mut shop = Shop::with_backups_first();
    shop.deploy_after_backup(2);
    shop.advance(ReleaseStep::Fail { service: service("shop-web"), because: "it was stopped".to_owned() });
    shop.advance(ReleaseStep::Conclude);
    shop.back_up();
    let find_id = |shop: &Shop| shop.cluster.state.find_fitting_backup(&project(), 1).unwrap().id;
    assert_eq!(find_id(&shop), BackupId(1));
    shop.owner_keys = "";
    shop.release(3);
    assert_eq!(find_id(&shop), BackupId(2));
}
