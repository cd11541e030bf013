//! The facts that a team checks on an ordinary morning: which release runs, how old the backup is, how long the
//! certificate lasts and when a disk will be full. Programs rely on the field names.
//!
//! They come from State and the reports, and not from a view, which a node keeps current only while it is watched.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quorate_model::certificates::CertificateState;
use quorate_model::event_kinds::DeployCause;
use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId};
use quorate_model::observation::Observed;
use quorate_model::routes::{Route, list_routes};
use quorate_model::units::{Millis, WallMs};
use quorate_state::{ServiceRecord, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::backups::{DataBackupsView, build_backups};
use crate::data::list::declared::list_declared_data;
use crate::data::list::model::CoverStatus;

/// Up to this many nodes, every disk is reported without being asked for.
const MAX_UNASKED_NODES: usize = 32;
const DAY: Millis = Millis(24 * 3_600_000);

/// Releases, backups, certificates and disks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MorningFacts {
    /// The requested services.
    pub services: BTreeMap<ServiceName, ServiceMorning>,
    /// The requested nodes, or all nodes if there are at most 32. Lost nodes are left out.
    pub disks: BTreeMap<NodeId, DiskMorning>,
    /// The remembered releases of projects and updates of other services that began in the last 24 hours.
    pub releases_in_day: u32,
}

/// The release, the backup and the sites of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ServiceMorning {
    /// The service's project, if that has releases.
    pub project: Option<GroupName>,
    /// The project's release that runs, or else the service's version.
    pub release: u64,
    /// When it was deployed.
    pub released_at: Option<WallMs>,
    /// For a member of a stack, this is about the stack's data.
    pub backup: BackupStanding,
    /// The names under which a front serves it.
    pub sites: Vec<SiteMorning>,
}

/// How well backups protect the least protected data of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupStanding {
    /// There is nothing to back up.
    #[default]
    NoData,
    /// Quorate backs up none of the data, or misses some that no file excludes.
    NotSet,
    /// The first backup with all the data is still to come.
    Pending,
    /// The backups are on schedule, and this is the time of the newest.
    Taken { at: WallMs },
    /// The latest attempt failed, or a backup is overdue.
    Late { at: Option<WallMs> },
}

impl BackupStanding {
    /// The standing that needs more attention. Of two alike, that is the one with the older backup.
    pub fn worse(self, other: Self) -> Self {
        std::cmp::max_by_key(self, other, |standing| match *standing {
            Self::NoData => (0, Reverse(None)),
            Self::Taken { at } => (1, Reverse(Some(at))),
            Self::Pending => (2, Reverse(None)),
            Self::NotSet => (3, Reverse(None)),
            Self::Late { at } => (4, Reverse(at)),
        })
    }
}

/// One name under which a service is reached.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SiteMorning {
    /// The name, followed by a path if the service has only that part of it.
    pub host: String,
    /// The earliest expiry on any front, if it is known. A front reports only its eight most urgent certificates.
    pub certificate_until: Option<WallMs>,
}

/// A node's file system with a warning, or else the one that fills first, or else the fullest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DiskMorning {
    /// The used share of its space or of its inodes, whichever is higher.
    pub used_percent: u8,
    /// Set if its growth will fill it within 90 days.
    pub full_in_ms: Option<u64>,
}

impl MorningFacts {
    pub fn gather(
        state: &State,
        observed: &Observed,
        services: &[ServiceName],
        nodes: &[NodeId],
        now: WallMs,
    ) -> Self {
        let mut facts = Self { releases_in_day: count_recent_releases(state, now), ..Self::default() };
        let expiries = list_expiries(state, observed);
        let mut backups = BTreeMap::new();
        for service in services.iter().filter_map(|name| state.services.get(name)) {
            let name = &service.spec.name;
            let owner = service.spec.stack_owner().unwrap_or(name);
            let backup = *backups.entry(owner).or_insert_with(|| judge_backups(state, owner, now));
            let routes = list_routes(&service.spec.labels).into_iter().filter(Route::has_name);
            let sites = Vec::from_iter(routes.map(|route| SiteMorning {
                host: route.to_string(),
                certificate_until: expiries.get(route.host.as_str()).copied(),
            }));
            facts
                .services
                .insert(name.clone(), ServiceMorning { backup, sites, ..find_release(state, service) });
        }
        let unasked = if state.nodes.len() <= MAX_UNASKED_NODES { MAX_UNASKED_NODES } else { 0 };
        for node in state.nodes.keys().take(unasked).chain(nodes).filter(|node| is_present(state, node)) {
            facts.disks.extend(choose_disk(observed, node).map(|disk| (node.clone(), disk)));
        }
        facts
    }
}

fn is_present(state: &State, node: &NodeId) -> bool {
    state.nodes.get(node).is_some_and(|record| !record.is_lost())
}

fn find_release(state: &State, service: &ServiceRecord) -> ServiceMorning {
    let project = state.project_of(&service.spec.name);
    // Until a release of a new project is done, whatever runs belongs to the newest one.
    let running = project
        .and_then(|project| state.current_release(project).or_else(|| state.releases_of(project).next()));
    let (release, released_at) = match running {
        Some((number, release)) => (number, Some(release.at)),
        None => (service.version.0, service.last_change().map(|change| change.at)),
    };
    ServiceMorning { project: project.cloned(), release, released_at, ..ServiceMorning::default() }
}

fn count_recent_releases(state: &State, now: WallMs) -> u32 {
    let deploys = state
        .services
        .values()
        .filter(|service| service.spec.origin.address_of.is_none())
        .flat_map(|service| service.versions.iter().take_while(move |version| now < version.at + DAY))
        .filter(|version| {
            version.cause == DeployCause::Deploy
                && version.version.0 > 1
                && state.project_of(&version.spec.name).is_none()
        });
    // The services of one file are deployed at the same moment, and count once.
    let moments = BTreeSet::from_iter(deploys.map(|version| version.at));
    let releases = state.releases.values().filter(|release| now < release.at + DAY);
    u32::try_from(moments.len() + releases.count()).unwrap_or(u32::MAX)
}

fn judge_backups(state: &State, owner: &ServiceName, now: WallMs) -> BackupStanding {
    let Some(service) = state.services.get(owner) else { return BackupStanding::NoData };
    let declared = list_declared_data(state, service);
    if declared.is_empty() {
        return BackupStanding::NoData;
    }
    let planned = declared.iter().filter(|data| data.backup.status == CoverStatus::Planned);
    let Some(included_at) = planned.map(|data| data.included_at).max() else { return BackupStanding::NotSet };
    let standing = (0..service.spec.replicas.max(1))
        .filter_map(|ordinal| build_backups(state, &SlotId { service: owner.clone(), ordinal }))
        .map(|backups| judge_instance(&backups, included_at, now))
        .reduce(BackupStanding::worse)
        .unwrap_or(BackupStanding::Pending);
    let has_gap = declared.iter().any(|data| data.backup.is_gap());
    if has_gap { standing.worse(BackupStanding::NotSet) } else { standing }
}

fn judge_instance(backups: &DataBackupsView, included_at: Option<WallMs>, now: WallMs) -> BackupStanding {
    let at = backups.find_newest_time().filter(|at| Some(*at) >= included_at);
    if backups.failure.is_some() || backups.is_overdue(now) {
        return BackupStanding::Late { at };
    }
    at.map_or(BackupStanding::Pending, |at| BackupStanding::Taken { at })
}

fn list_expiries<'a>(state: &State, observed: &'a Observed) -> BTreeMap<&'a str, WallMs> {
    let mut expiries: BTreeMap<&str, WallMs> = BTreeMap::new();
    for front in state.services.values().filter(|service| service.spec.health.certificate_port.is_some()) {
        for (slot, claim) in
            state.claims_of(&front.spec.name).filter(|(_, claim)| is_present(state, &claim.node))
        {
            let heard = observed.nodes.get(&claim.node);
            let report = heard
                .and_then(|heard| heard.report.slots.get(slot)?.instance.as_ref()?.certificates.as_deref());
            for certificate in report.into_iter().flat_map(|report| &report.worst) {
                let until = match certificate.state {
                    CertificateState::Valid { until } => until,
                    CertificateState::Expiring { at } | CertificateState::Expired { at } => at,
                    CertificateState::Missing | CertificateState::Awaited => continue,
                };
                let earliest = expiries.entry(certificate.name.as_str()).or_insert(until);
                *earliest = until.min(*earliest);
            }
        }
    }
    expiries
}

fn choose_disk(observed: &Observed, node: &NodeId) -> Option<DiskMorning> {
    let disks = observed.nodes.get(node)?.report.room.disks.iter();
    let disk =
        disks.max_by_key(|disk| (disk.is_low(), disk.full_in_ms.map(Reverse), disk.highest_percent()))?;
    Some(DiskMorning { used_percent: disk.highest_percent(), full_in_ms: disk.full_in_ms })
}
