//! What `init --restore` says before it asks: what comes back, what does not, and when the services start.

use std::collections::BTreeSet;

use quorate_host::subprocess::find_program;
use quorate_model::config::Config;
use quorate_model::database::DatabaseKind;
use quorate_model::own_folders::lies_in;
use quorate_model::spec::ServiceSpec;
use quorate_model::text::clean_line;
use quorate_model::units::WallMs;
use quorate_state::command::JobAction;
use quorate_state::{Act, ServiceRecord, State};
use quorate_view::way_back::{DataDoubt, PlannedSource, WayBackPlan};
use quorate_view::{OutsideNeed, OutsideNeedKind, format_count, group_outside_needs};

/// Scripts rely on the field names.
#[derive(serde::Serialize)]
pub(super) struct RebuildReport {
    restored: Vec<String>,
    missing: Vec<String>,
    next: Vec<String>,
}

impl RebuildReport {
    /// For scripts that look for the fate of data in these two lists.
    pub(super) fn with_data(mut self, plan: &WayBackPlan) -> Self {
        for data in &plan.data {
            let is_restored =
                data.source == PlannedSource::Backup || data.doubt == Some(DataDoubt::UnreadRepository);
            let list = if is_restored { &mut self.restored } else { &mut self.missing };
            list.push(data.describe());
        }
        self
    }

    pub(super) fn format(&self) -> String {
        let Self { restored, missing, next } = self;
        let mut text = String::new();
        for (title, lines) in
            [("This comes back", restored), ("This does not", missing), ("Afterwards", next)]
        {
            if !lines.is_empty() {
                let lines = Vec::from_iter(lines.iter().map(|line| clean_line(line))).join("\n  - ");
                text.push_str(&format!("{title}:\n  - {lines}\n\n"));
            }
        }
        text
    }
}

/// `lost` is the State of the snapshot, and `new` the same without its hosts.
pub(super) fn describe_rebuild(lost: &State, new: &State, config: &Config) -> RebuildReport {
    let services = Vec::from_iter(new.services.values().filter(|service| !service.deleting));
    let configs = BTreeSet::from_iter(new.configs.keys().map(|(name, _)| name));
    let restored = vec![format!(
        "{}, {}, and the releases, keys and settings",
        format_count(
            services.iter().filter(|service| service.spec.stack.is_none()).count(),
            "service or job",
            "services and jobs"
        ),
        format_count(configs.len(), "configuration or secret", "configurations and secrets"),
    )];
    let mut missing =
        list_missing_supplies(new, &Vec::from_iter(services.iter().map(|service| &*service.spec)));
    missing.push("the files that you deployed, such as compose.yaml; the next deploy needs them".to_owned());
    missing.push("the hosts' accounts, and the programs that scripts call".to_owned());
    missing.push(
        "the nodes' own files, with their labels, fence devices, receivers and rules for operators"
            .to_owned(),
    );
    let mut next = Vec::from_iter(describe_host_wait(new, config));
    next.extend(services.iter().filter_map(|service| advise_on_start(lost, new, service)));
    if new.cluster_backup.read_only {
        next.push("the setting backup.read_only is on, so this cluster makes no backups".to_owned());
    }
    RebuildReport { restored, missing, next }
}

/// What the services had from their hosts, or from nowhere else.
fn list_missing_supplies(state: &State, services: &[&ServiceSpec]) -> Vec<String> {
    let mut lines = Vec::new();
    for spec in services {
        for path in state.list_lost_host_paths(spec) {
            lines.push(format!("{path}, which {} wrote to and no backup has", spec.name));
        }
    }
    let is_saved = |spec: &ServiceSpec, path: &str| {
        spec.stack_owner().is_some_and(|owner| {
            state.list_backed_up_folders(&owner.first_slot()).iter().any(|folder| lies_in(path, &folder.path))
        })
    };
    let needs = group_outside_needs(services.iter().copied(), None, &is_saved);
    lines.extend(needs.iter().filter_map(describe_need));
    lines
}

fn describe_need(need: &OutsideNeed) -> Option<String> {
    let name = &need.name;
    let users = Vec::from_iter(need.services.iter().map(ToString::to_string)).join(", ");
    Some(match need.kind {
        OutsideNeedKind::FolderRepository | OutsideNeedKind::SftpKey => return None,
        OutsideNeedKind::Program if is_installed(name) => return None,
        OutsideNeedKind::Program => format!("the program {name} for {users}; this host lacks it"),
        OutsideNeedKind::Image => format!(
            "the image {name} of {users}; load it, log in to its registry, or build it and deploy with --pull"
        ),
        OutsideNeedKind::HostFile => format!("{name}, which is read from the host by {users}"),
        OutsideNeedKind::Unit => format!("the unit {name} of {users}, and its data"),
    })
}

fn is_installed(program: &str) -> bool {
    let database =
        [DatabaseKind::Postgres, DatabaseKind::Redis].into_iter().find(|kind| kind.name() == program);
    database.map_or_else(|| find_program(program).is_some(), quorate_databases::is_installed)
}

/// How many hosts have to join this one before the services start.
pub(super) fn count_other_hosts(state: &State, config: &Config) -> usize {
    state.count_awaited_hosts().unwrap_or(0).saturating_sub(usize::from(!config.witness))
}

fn describe_host_wait(state: &State, config: &Config) -> Option<String> {
    let awaited = count_other_hosts(state, config);
    (awaited > 0).then(|| {
        format!(
            "the services start once {} joined; to start with fewer hosts, run `{}`",
            format_count(awaited, "more host has", "more hosts have"),
            Act::Uncordon(config.node.clone())
        )
    })
}

fn advise_on_start(lost: &State, new: &State, service: &ServiceRecord) -> Option<String> {
    let name = &service.spec.name;
    let is_paused = |state: &State| state.jobs.get(name).is_some_and(|job| job.paused_by.is_some());
    if is_paused(new) && !is_paused(lost) {
        return Some(format!(
            "{name} is paused until you run `{}`",
            Act::SteerJob(name.clone(), JobAction::Resume)
        ));
    }
    if service.stopped && !lost.services.get(name)?.stopped && service.spec.origin.address_of.is_none() {
        return Some(format!("{name} is stopped until you run `{}`", Act::Start(name.clone())));
    }
    // The plan says exactly which steps of a release the data will lack.
    let is_planned = new.project_of(name).is_some();
    let finished = new.finished_run(&name.first_slot()).filter(|_| !service.is_job() && !is_planned)?;
    // A migration often writes to a database outside its project, so all restored data count.
    let newest = new.lost_data.keys().map(|slot| Some(lost.find_backups(slot)?.backups.first()?.at));
    may_lack_work(newest, finished.at).then(|| {
        format!(
            "{name} has finished, but the backup may be older than its work; to repeat it, run `{}`",
            Act::Restart(name.clone())
        )
    })
}

/// A backup causes no new snapshot, so data for which the snapshot lists none may have one of any age.
fn may_lack_work(newest_backups: impl IntoIterator<Item = Option<WallMs>>, finished: WallMs) -> bool {
    newest_backups.into_iter().any(|newest| newest.is_none_or(|at| at < finished))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finished_work_is_in_doubt_unless_all_backups_are_known_to_be_newer() {
        let (older, finished, newer) = (Some(WallMs(1)), WallMs(2), Some(WallMs(3)));
        assert!(may_lack_work([None], finished));
        assert!(may_lack_work([newer, older], finished));
        assert!(!may_lack_work([newer, newer], finished));
        assert!(!may_lack_work([], finished));
    }
}
