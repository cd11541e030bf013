//! A Compose project, and the edits that its owner makes. The real importer translates it, so the simulated stacks follow
//! every change of the importer's defaults.

use std::fmt::Write;
use std::sync::Arc;

use quorate_import::{ForeignFormat, ImportOptions, InputFile, import_files};
use quorate_model::ids::{GroupName, ServiceName};
use quorate_model::level::FeatureLevel;
use quorate_model::project_database::BeforeRelease;
use quorate_model::spec::{ServiceRole, ServiceSpec};
use quorate_state::State;

use super::loose_services::{DEPENDANT, LooseServices, SERVER_NAMES, STEP_NAMES};
use crate::CoverageEvent;
use crate::host::images::ImageFlaw;
use crate::primaries::SERVICE_NAME;
use crate::random::SimRandom;

/// The names that the database has in turn. Each of them mounts the volume `rows`.
const DATABASE_NAMES: [&str; 3] = ["db", "postgres", "sql"];
/// The services that come and go, with their volumes. The worker shares that of the application.
const OTHER_SERVICES: [(&str, &str); 3] = [("app", "files"), ("worker", "files"), ("queue", "jobs")];
pub(super) const STEP: &str = "migrate";
const JOB: &str = "sweep";
const CHECK: &str = ", healthcheck: {test: [CMD, ready], interval: 1s, timeout: 1s, start_period: 2s}";

/// The parts of a file that only the sites with releases draw.
#[derive(Debug, Clone, Default)]
pub(super) struct Shipping {
    pub(super) has_step: bool,
    pub(super) has_job: bool,
    pub(super) is_stateless: bool,
    /// True if the application has `order: start-first`.
    pub(super) starts_first: bool,
    /// True if the application has a `host`.
    pub(super) is_routed: bool,
    failure_action: Option<&'static str>,
    /// The image that is bad in this release.
    flaw: Option<(&'static str, ImageFlaw)>,
}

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
    pub(super) shipping: Shipping,
    pub(super) loose: Option<LooseServices>,
    /// Set if the project has its own database.
    pub(super) own_database: Option<BeforeRelease>,
    /// Further keys of the service with the rows, each after a comma.
    pub(super) database_keys: String,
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
            shipping: Shipping::default(),
            loose: None,
            own_database: None,
            database_keys: String::new(),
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

    pub(super) fn draw_shipping(&mut self, random: &mut SimRandom) {
        self.has_service[0] = true;
        self.shipping = Shipping {
            has_step: random.has_chance(75),
            has_job: random.has_chance(25),
            is_stateless: random.has_chance(25),
            starts_first: random.has_chance(65),
            failure_action: [None, None, Some("rollback"), Some("pause")][random.draw_index(4)],
            is_routed: false,
            flaw: None,
        };
    }

    /// Gives a project that is to have loose services its first ones.
    pub(super) fn draw_loose_services(&mut self, random: &mut SimRandom) {
        if let Some(loose) = &mut self.loose {
            *loose = LooseServices::draw(random, self.shipping.is_stateless);
        }
    }

    pub(super) fn group(&self) -> Option<GroupName> {
        self.name.parse().ok()
    }

    /// The step and the job, which end by themselves.
    pub(super) fn list_possible_tasks(&self) -> Vec<ServiceName> {
        [STEP, JOB]
            .iter()
            .chain(self.loose.iter().flat_map(|_| &STEP_NAMES))
            .filter_map(|name| format!("{}-{name}", self.name).parse().ok())
            .collect()
    }

    /// Gives everything but the database a new tag.
    pub(super) fn upgrade(&mut self, flaw: Option<(&'static str, ImageFlaw)>) {
        self.other_release += 1;
        self.shipping.flaw = flaw;
    }

    #[cfg(test)]
    pub(super) fn upgrade_database(&mut self, flaw: ImageFlaw) {
        self.database_release += 1;
        self.shipping.flaw = Some(("rows", flaw));
    }

    /// Makes the edit for the next release, and says which.
    pub(super) fn draw_release(&mut self, random: &mut SimRandom) -> Option<CoverageEvent> {
        self.shipping.flaw = None;
        if let Some(loose) = &mut self.loose
            && random.has_chance(60)
        {
            let edit = loose.draw_edit(random);
            if random.has_chance(50) {
                self.draw_upgrade(random);
            }
            return Some(edit);
        }
        self.shipping.starts_first ^= random.has_chance(5);
        self.shipping.has_step ^= random.has_chance(5);
        if random.has_chance(35) { self.draw_edit(random) } else { Some(self.draw_upgrade(random)) }
    }

    pub(super) fn draw_upgrade(&mut self, random: &mut SimRandom) -> CoverageEvent {
        let image = if self.has_service[0] && random.has_chance(80) { "app" } else { "rows" };
        let (flaw, event) = match random.draw_below(10) {
            0 => (Some((image, ImageFlaw::Crashes)), CoverageEvent::CrashingImages),
            1 => (Some((image, ImageFlaw::WritesAndCrashes)), CoverageEvent::ConvertingImages),
            5 | 6 if self.shipping.is_routed && image == "app" => {
                (Some((image, ImageFlaw::AnswersErrors)), CoverageEvent::ImagesWithErrors)
            }
            2 => (Some((image, ImageFlaw::FailsCheck)), CoverageEvent::UnhealthyImages),
            3 => (Some((image, ImageFlaw::Missing)), CoverageEvent::MissingImages),
            4 if self.has_step() => (Some((STEP, ImageFlaw::Crashes)), CoverageEvent::FailingSteps),
            _ => (None, CoverageEvent::StackUpgrades),
        };
        self.database_release += u32::from(image == "rows");
        self.upgrade(flaw);
        event
    }

    /// A service is a step only if another one waits for it.
    fn has_step(&self) -> bool {
        self.shipping.has_step && self.has_service.contains(&true)
    }

    pub(super) fn owner(&self) -> Option<ServiceName> {
        ServiceName::of_stack(self.name).ok()
    }

    pub(super) fn list_possible_members(&self) -> Vec<ServiceName> {
        let names = DATABASE_NAMES.into_iter().chain(OTHER_SERVICES.map(|(name, _)| name));
        let names = names.chain(self.loose.iter().flat_map(|_| SERVER_NAMES.into_iter().chain([DEPENDANT])));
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
        let level = Some(state.level).filter(|level| *level >= FeatureLevel::V0_14);
        let options = ImportOptions { deployed, level, ..ImportOptions::default() };
        let file = InputFile { path: String::new(), text: self.write_file(state) };
        let options = ImportOptions { allows_any_node: self.loose.is_some(), ..options };
        let imported = import_files(ForeignFormat::Compose, &[file], &options, None).ok()?;
        Some(imported.services.into_iter().map(Arc::new).collect())
    }

    fn write_image(&self, image: &str, release: u32) -> String {
        let flaw = self.shipping.flaw.filter(|(bad, _)| *bad == image);
        format!("image: '{image}:{release}{}'", flaw.map_or("", |(_, flaw)| flaw.tag_suffix()))
    }

    fn write_mount(&self, volume: &str, image: &str) -> String {
        let own = (!self.shipping.is_stateless).then(|| format!("'{volume}:/{volume}'"));
        let spool = self
            .loose
            .iter()
            .filter(|it| it.has_app_mount && image == "app")
            .map(|it| it.write_spool().to_owned());
        let mounts = Vec::from_iter(own.into_iter().chain(spool)).join(", ");
        if mounts.is_empty() { mounts } else { format!(", volumes: [{mounts}]") }
    }

    /// The keys of a service that keeps running.
    fn write_server(&self, image: &str, release: u32, volume: &str) -> String {
        let mut keys = self.write_image(image, release);
        keys.push_str(", restart: always, stop_grace_period: 500ms");
        keys.push_str(&self.write_mount(volume, image));
        let starts_first = self.shipping.starts_first && image == "app";
        let fails_check = self.shipping.flaw == Some((image, ImageFlaw::FailsCheck));
        if fails_check || (self.has_health_check && (image == "rows" || starts_first)) {
            keys.push_str(CHECK);
        }
        if self.shipping.is_routed && image == "app" {
            let _ = write!(keys, ", expose: [80], x-quorate: {{host: {}.example}}", self.name);
        }
        let order = starts_first.then(|| "order: start-first".to_owned());
        let action = self.shipping.failure_action.map(|action| format!("failure_action: {action}"));
        let update = Vec::from_iter(order.into_iter().chain(action)).join(", ");
        if image != "rows" && !update.is_empty() {
            let _ = write!(keys, ", deploy: {{update_config: {{{update}}}}}");
        }
        keys
    }

    fn write_file(&self, state: &State) -> String {
        let database = DATABASE_NAMES[self.renamings % DATABASE_NAMES.len()];
        let condition = if self.has_health_check { "service_healthy" } else { "service_started" };
        let keys = self.write_server("rows", self.database_release, "rows") + &self.database_keys;
        let mut text = format!("name: {}\nservices:\n  {database}: {{{keys}}}\n", self.name);
        let mut awaited = format!("{database}: {{condition: {condition}}}");
        if self.has_step() {
            let image = self.write_image(STEP, self.other_release);
            let _ = writeln!(text, "  {STEP}: {{{image}, restart: 'no', depends_on: {{{awaited}}}}}");
            let _ = write!(awaited, ", {STEP}: {{condition: service_completed_successfully}}");
        }
        for ((service, volume), _) in OTHER_SERVICES.iter().zip(self.has_service).filter(|(_, has)| *has) {
            let keys = self.write_server(service, self.other_release, volume);
            let _ = writeln!(text, "  {service}: {{{keys}, depends_on: {{{awaited}}}}}");
        }
        if self.shipping.has_job {
            let image = self.write_image(JOB, self.other_release);
            let mount = self.write_mount("files", JOB);
            let _ = writeln!(text, "  {JOB}: {{{image}{mount}, x-quorate: {{schedule: every 3s}}}}");
        }
        if let Some(loose) = &self.loose {
            let is_deployed_step = |name: &str| {
                let name = format!("{}-{name}", self.name).parse().ok();
                name.and_then(|name| state.services.get(&name))
                    .is_some_and(|it| it.spec.role() == ServiceRole::Step)
            };
            text.push_str(&loose.write_services(self.other_release, CHECK, &is_deployed_step));
        }
        let own_database = self.own_database.map(|before| match before {
            BeforeRelease::Nothing => format!("database: {SERVICE_NAME}"),
            BeforeRelease::Backup => format!("database: {SERVICE_NAME}, before_release: backup"),
            BeforeRelease::Rehearse | BeforeRelease::RehearseAndBackup => {
                unreachable!("the command line rehearses")
            }
        });
        if self.shipping.is_stateless {
            text.extend(own_database.map(|keys| format!("x-quorate: {{{keys}}}\n")));
            return text;
        }
        let copies = self.max_loss.map(|max_loss| format!("copies: 1, every: 1s, max_loss: {max_loss}"));
        let backup = self.has_backups.then(|| "backup: 's3:https://s3.example.org/site'".to_owned());
        let keys = Vec::from_iter(copies.into_iter().chain(backup).chain(own_database)).join(", ");
        let _ = writeln!(
            text,
            "volumes: {{rows: {{}}, files: {{}}, jobs: {{}}, spool: {{}}}}\nx-quorate: {{{keys}}}"
        );
        text
    }
}

fn draw_max_loss(random: &mut SimRandom) -> Option<&'static str> {
    [None, Some("0s"), Some("8s"), Some("8s"), Some("5m"), Some("5m"), Some("all")][random.draw_index(7)]
}
