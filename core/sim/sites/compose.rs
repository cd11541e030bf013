//! A Compose project, and the edits that its owner makes. The real importer translates it, so the simulated stacks follow
//! every change of the importer's defaults.

use std::fmt::Write;
use std::sync::Arc;

use quorate_import::{ForeignFormat, ImportOptions, InputFile, import_files};
use quorate_model::ids::ServiceName;
use quorate_model::spec::ServiceSpec;
use quorate_state::State;

use crate::CoverageEvent;
use crate::random::SimRandom;

/// The names that the database has in turn. Each of them mounts the volume `rows`.
const DATABASE_NAMES: [&str; 3] = ["db", "postgres", "sql"];
/// The services that come and go, with their volumes. The worker shares that of the application.
const OTHER_SERVICES: [(&str, &str); 3] = [("app", "files"), ("worker", "files"), ("queue", "jobs")];

#[derive(Debug, Clone)]
pub(super) struct ComposeProject {
    name: &'static str,
    renamings: usize,
    database_release: u32,
    other_release: u32,
    /// Which of `OTHER_SERVICES` the file has.
    has_service: [bool; 3],
    has_health_check: bool,
    /// The `max_loss` of its standby copy, if it has one.
    max_loss: Option<&'static str>,
    has_backups: bool,
}

impl ComposeProject {
    /// A database and an application, with a standby copy.
    pub(super) fn new(name: &'static str) -> Self {
        Self {
            name,
            renamings: 0,
            database_release: 1,
            other_release: 1,
            has_service: [true, false, false],
            has_health_check: false,
            max_loss: Some("5m"),
            has_backups: false,
        }
    }

    pub(super) fn draw(name: &'static str, random: &mut SimRandom) -> Self {
        Self {
            has_service: [70, 20, 20].map(|percent| random.has_chance(percent)),
            has_health_check: random.has_chance(50),
            max_loss: draw_max_loss(random),
            has_backups: random.has_chance(60),
            ..Self::new(name)
        }
    }

    pub(super) fn owner(&self) -> Option<ServiceName> {
        ServiceName::of_stack(self.name).ok()
    }

    pub(super) fn list_possible_members(&self) -> Vec<ServiceName> {
        let names = DATABASE_NAMES.into_iter().chain(OTHER_SERVICES.map(|(name, _)| name));
        names.filter_map(|name| format!("{}-{name}", self.name).parse().ok()).collect()
    }

    pub(super) fn rename_database(&mut self) {
        self.renamings += 1;
    }

    /// Makes one edit, or none, and says which.
    pub(super) fn draw_edit(&mut self, random: &mut SimRandom) -> Option<CoverageEvent> {
        Some(match random.draw_below(12) {
            0..3 => {
                self.other_release += 1;
                self.database_release += u32::from(random.has_chance(50));
                CoverageEvent::StackUpgrades
            }
            3..5 => {
                self.rename_database();
                CoverageEvent::StackMembersRenamed
            }
            5..9 => {
                let is_present = &mut self.has_service[random.draw_index(OTHER_SERVICES.len())];
                *is_present = !*is_present;
                if *is_present {
                    CoverageEvent::StackMembersAdded
                } else {
                    CoverageEvent::StackMembersRemoved
                }
            }
            9 => {
                self.max_loss = draw_max_loss(random);
                CoverageEvent::StackCopiesChanged
            }
            _ => return None,
        })
    }

    /// What `quorate deploy` would send, or `None` if the importer refuses the file.
    pub(super) fn import(&self, state: &State) -> Option<Vec<Arc<ServiceSpec>>> {
        let deployed = state.services.values().map(|service| ServiceSpec::clone(&service.spec)).collect();
        let options = ImportOptions { deployed, ..ImportOptions::default() };
        let file = InputFile { path: String::new(), text: self.write_file() };
        let imported = import_files(ForeignFormat::Compose, &[file], &options, None).ok()?;
        Some(imported.services.into_iter().map(Arc::new).collect())
    }

    fn write_file(&self) -> String {
        const COMMON: &str = "restart: always, stop_grace_period: 500ms";
        let Self { name, database_release, other_release, .. } = self;
        let database = DATABASE_NAMES[self.renamings % DATABASE_NAMES.len()];
        let (check, condition) = if self.has_health_check {
            (
                ", healthcheck: {test: [CMD, ready], interval: 1s, timeout: 1s, start_period: 2s}",
                "service_healthy",
            )
        } else {
            ("", "service_started")
        };
        let mut text = format!(
            "name: {name}\nservices:\n  {database}: {{image: 'rows:{database_release}', {COMMON}, volumes: ['rows:/rows']{check}}}\n"
        );
        for ((service, volume), _) in OTHER_SERVICES.iter().zip(self.has_service).filter(|(_, has)| *has) {
            let _ = writeln!(
                text,
                "  {service}: {{image: '{service}:{other_release}', {COMMON}, volumes: ['{volume}:/{volume}'], \
                 depends_on: {{{database}: {{condition: {condition}}}}}}}"
            );
        }
        let copies = self.max_loss.map(|max_loss| format!("copies: 1, every: 1s, max_loss: {max_loss}"));
        let backup = self.has_backups.then(|| "backup: 's3:https://s3.example.org/site'".to_owned());
        let keys = Vec::from_iter(copies.into_iter().chain(backup)).join(", ");
        let _ = writeln!(text, "volumes: {{rows: {{}}, files: {{}}, jobs: {{}}}}\nx-quorate: {{{keys}}}");
        text
    }
}

fn draw_max_loss(random: &mut SimRandom) -> Option<&'static str> {
    [None, Some("0s"), Some("8s"), Some("8s"), Some("5m"), Some("5m"), Some("all")][random.draw_index(7)]
}
