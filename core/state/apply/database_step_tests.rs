//! Tests that the steps on a project's database follow it through restores of its project and of its server.

use std::sync::Arc;

use quorate_model::data_backup::{BackupId, BackupNews, WantedBackup};
use quorate_model::project_database::ProjectDatabase;
use quorate_model::project_database::backup::BackupDatabase;
use quorate_model::spec::ServiceSpec;
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::Millis;

use super::step_history_tests::{STACK, Shop, project};
use super::testkit::{service, slot};
use crate::command::{DataChange, ReleaseStep};

const SERVER: &str = "pg/0";

impl Shop {
    /// Release 2 runs, and its step has changed only the database. The stack and the server each have the backup 1 from
    /// before that step, and the backup 2 from after it.
    fn with_database() -> Self {
        let mut shop = Self::new("pg", STACK);
        shop.set_database_keys(true);
        shop.back_up_both();
        shop.set_database_keys(false);
        shop.deploy(2);
        shop.advance(ReleaseStep::Prepared);
        let token = shop.cluster.grant("shop-migrate/0", "n1");
        shop.set_database_keys(true);
        shop.end_step(token);
        shop.finish_release();
        shop.back_up_both();
        shop
    }

    /// The server here is no PostgreSQL, so deploys and grants must not see the keys.
    fn set_database_keys(&mut self, is_set: bool) {
        let database = ProjectDatabase {
            server: service("pg"),
            name: "shop".parse().unwrap(),
            extensions: [].into(),
            adopts: false,
            shared_with: [].into(),
        };
        let edit = |spec: &mut Arc<ServiceSpec>| {
            let spec = Arc::make_mut(spec);
            spec.project_database = (is_set && spec.stack.is_some()).then(|| Box::new(database.clone()));
            spec.uses_database =
                (is_set && spec.stack_owner().is_some_and(|it| *it != spec.name)).then(project);
        };
        let state = &mut self.cluster.state;
        for name in state.services.clone().keys() {
            state.services.update(name, |record| edit(&mut record.spec));
        }
        for key in state.releases.clone().keys() {
            state
                .releases
                .update(key, |it| it.members.values_mut().for_each(|member| edit(&mut member.spec)));
        }
    }

    fn back_up_both(&mut self) {
        for data in [SERVER, STACK] {
            self.data = data;
            let state = &self.cluster.state;
            self.backups = state.find_backups(&slot(data)).map(|it| it.backups.clone()).unwrap_or_default();
            self.tags =
                state.step_histories.get(&slot(data)).map(|it| it.backups.clone()).unwrap_or_default();
            self.back_up();
        }
        let dumps = self.backups.iter().map(|backup| (backup.id, BackupDatabase { bytes: 1, major: 17 }));
        self.report(self.generation(), BackupNews::Databases(dumps.collect()));
    }

    /// Returns the instances that have a mismatch afterwards.
    fn restore_from(&mut self, data: &'static str, id: u32, volumes: &[&str]) -> Vec<String> {
        self.data = data;
        self.backups = self.cluster.state.find_backups(&slot(data)).unwrap().backups.clone();
        self.restore(id, volumes);
        self.cluster.state.list_step_mismatches().into_iter().map(|mismatch| mismatch.instance).collect()
    }
}

#[test]
fn a_restore_of_the_project_lacks_the_step_only_if_it_includes_the_database() {
    let mut shop = Shop::with_database();
    assert_eq!(shop.restore_from(STACK, 1, &["files"]), [""; 0]);
    assert_eq!(shop.restore_from(STACK, 1, &[RestoreScope::DATABASE]), [STACK]);
    assert_eq!(shop.restore_from(STACK, 2, &[]), [""; 0]);
    assert_eq!(shop.restore_from(STACK, 1, &[]), [STACK]);
}

#[test]
fn a_restore_of_the_server_is_a_mismatch_that_a_restore_of_the_project_ends() {
    let mut shop = Shop::with_database();
    assert_eq!(shop.restore_from(SERVER, 1, &[]), [SERVER]);
    let (state, stack) = (&shop.cluster.state, slot(STACK));
    let steps = state.steps_on(&stack);
    assert!(
        steps.fits_release(&project(), 1, &steps.describe_backup(state)),
        "a new dump would claim the step"
    );
    shop.data = STACK;
    shop.backups = state.find_backups(&stack).unwrap().backups.clone();
    let id = BackupId(2);
    shop.change(DataChange::Restore(WantedBackup::Id(id)));
    shop.start_on("n1", None, shop.backups.iter().find(|backup| backup.id == id).cloned());
    assert_eq!(shop.judge(), None);
}

#[test]
fn a_failover_to_a_copy_from_before_a_step_of_the_database_does_not_repeat_it() {
    let mut shop = Shop::with_database();
    shop.fail_over(Some(Millis(50 * 60_000)));
    assert!(!shop.is_step_due());
    assert_eq!(shop.judge(), None);
}
