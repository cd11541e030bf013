//! Joins the declared data with the standby copies, replicas and backups that exist.

use std::collections::BTreeSet;

use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::job::format_utc;
use quorate_model::spec::ServiceSpec;
use quorate_model::units::WallMs;
use serde::Serialize;

use super::model::{CoverStatus, DataCover, DataKind, DeclaredData};
use crate::data::backups::DataBackupsView;
use crate::model::cluster::{ClusterView, ServiceView};
use crate::model::data::{DataCopyKind, DataView};
use crate::wording::phrases::join_some;

/// One entry of the list of all data. Scripts rely on the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DataItem {
    /// The service or the job, or the owner of the stack.
    pub service: ServiceName,
    /// Set if several instances each have such data of their own.
    pub instance: Option<String>,
    #[serde(flatten)]
    pub data: DeclaredData,
    /// The nodes on which the data are written, as far as they are known.
    pub nodes: Vec<NodeId>,
    /// The nodes with a complete standby copy or a ready replica.
    pub standby_nodes: Vec<NodeId>,
    /// The time of the newest backup that has the data.
    pub backup_at: Option<WallMs>,
    /// The repository with that backup.
    pub repository: Option<String>,
    /// The PostgreSQL that has a project's database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<ServiceName>,
}

/// The best that is left of some data once hosts are lost for good.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DataRemains {
    Nothing,
    Unmanaged,
    Backup,
    Standby,
}

impl DataItem {
    /// The instance, service or stack, as an operator names it.
    pub fn name_owner(&self) -> &str {
        self.instance.as_deref().unwrap_or_else(|| self.service.stack_name())
    }

    /// Such as `the volume photos of shop`.
    pub fn describe(&self) -> String {
        format!("{} of {}", self.data.describe(), self.name_owner())
    }

    /// Such as `the volume photos`, or `the database shop in db`.
    pub fn locate(&self) -> String {
        self.data.describe() + &self.server.as_ref().map(|server| format!(" in {server}")).unwrap_or_default()
    }

    /// Returns `None` if the data are not written on any of these nodes.
    pub fn find_remains(&self, lost: &[NodeId]) -> Option<DataRemains> {
        if !self.nodes.iter().any(|node| lost.contains(node)) {
            return None;
        }
        // A database without a primary has its data on all its members.
        let members = self.nodes.iter().filter(|_| self.data.is_replicated());
        if self.standby_nodes.iter().chain(members).any(|node| !lost.contains(node)) {
            return Some(DataRemains::Standby);
        }
        Some(match self.data.backup.status {
            CoverStatus::Covered => DataRemains::Backup,
            CoverStatus::Unmanaged => DataRemains::Unmanaged,
            _ => DataRemains::Nothing,
        })
    }

    pub fn describe_remains(&self, remains: DataRemains) -> String {
        let fate = match remains {
            DataRemains::Standby => "has a copy on another node".to_owned(),
            DataRemains::Unmanaged => "has only its WAL archive, which Quorate does not manage".to_owned(),
            DataRemains::Nothing if self.data.is_outside() => {
                "is lost, unless it lies on shared storage".to_owned()
            }
            DataRemains::Nothing => {
                "is probably lost: no ready standby and no current backup has it".to_owned()
            }
            DataRemains::Backup => {
                let folder = self.repository.as_ref().filter(|repository| repository.starts_with('/'));
                let condition = folder.map(|path| format!(", if {path} survives")).unwrap_or_default();
                format!(
                    "has only its backup of {}{condition}",
                    self.backup_at.map(format_utc).unwrap_or_default()
                )
            }
        };
        format!("{} {fate}", self.describe())
    }
}

impl ClusterView {
    /// Lists all data. The list is empty in the view of a node before release 0.13.
    pub fn list_data(&self) -> Vec<DataItem> {
        self.services.keys().chain(self.jobs.keys()).flat_map(|name| self.list_data_of(name)).collect()
    }

    /// The data of a service, a job, or a stack by the name of its owner.
    pub fn list_data_of(&self, name: &ServiceName) -> Vec<DataItem> {
        let service: Option<&ServiceView> = self.services.get(name).map(AsRef::as_ref);
        let (spec, declared) = match (service, self.jobs.get(name)) {
            (Some(row), _) => (&row.spec, &row.declared_data),
            (None, Some(job)) => (&job.spec, &job.declared_data),
            (None, None) => return Vec::new(),
        };
        let prefix = format!("{name}/");
        let own = self.data.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
        let rows: Vec<&DataView> = own.map(|(_, row)| &**row).collect();
        let mut items = Vec::new();
        for data in declared {
            if data.kind == DataKind::ProjectDatabase {
                items.push(self.build_database_item(spec, data, &rows));
                continue;
            }
            if rows.len() < 2 || data.is_outside() || data.kind == DataKind::Database {
                items.push(build_item(spec, service, data, &rows));
                continue;
            }
            for &row in &rows {
                items.push(DataItem {
                    instance: Some(row.instance.clone()),
                    ..build_item(spec, service, data, &[row])
                });
            }
        }
        items
    }

    /// A project's database lies where its server's data do, and is in the backups of the stack with these `rows`.
    fn build_database_item(&self, spec: &ServiceSpec, data: &DeclaredData, rows: &[&DataView]) -> DataItem {
        let server = spec.project_database.as_ref().map(|database| &database.server);
        let members = Vec::from_iter(server.into_iter().flat_map(|server| self.data_of(server)));
        let mut item = DataItem {
            service: spec.name.clone(),
            instance: None,
            data: data.clone(),
            nodes: Vec::from_iter(BTreeSet::from_iter(members.iter().filter_map(|row| row.node.clone()))),
            standby_nodes: Vec::new(),
            backup_at: None,
            repository: None,
            server: server.cloned(),
        };
        if data.standby.status == CoverStatus::Planned {
            add_standbys(
                &mut item,
                server.and_then(|server| self.services.get(server)).map(AsRef::as_ref),
                &members,
            );
        }
        if data.backup.status == CoverStatus::Planned {
            add_backup(&mut item, rows);
        }
        item
    }
}

fn build_item(
    spec: &ServiceSpec,
    service: Option<&ServiceView>,
    data: &DeclaredData,
    rows: &[&DataView],
) -> DataItem {
    let mut nodes: BTreeSet<NodeId> = rows.iter().filter_map(|row| row.node.clone()).collect();
    if data.is_outside() {
        let pins = spec.placement.constraints.iter().filter(|rule| rule.attribute == "node" && rule.equal);
        nodes.extend(pins.filter_map(|rule| rule.value.parse::<NodeId>().ok()));
        nodes.extend(service.into_iter().flat_map(|row| &row.nodes).cloned());
    }
    let mut item = DataItem {
        service: spec.name.clone(),
        instance: None,
        data: data.clone(),
        nodes: Vec::from_iter(nodes),
        standby_nodes: Vec::new(),
        backup_at: None,
        repository: None,
        server: None,
    };
    if data.standby.status == CoverStatus::Planned {
        add_standbys(&mut item, service, rows);
    }
    if data.backup.status == CoverStatus::Planned {
        add_backup(&mut item, rows);
    }
    item
}

fn add_standbys(item: &mut DataItem, service: Option<&ServiceView>, rows: &[&DataView]) {
    if let Some(primary) = service.and_then(|row| row.primary.as_ref())
        && let Some(node) = &primary.node
    {
        let ready =
            primary.members.iter().filter(|member| member.ready).filter_map(|member| member.node.as_ref());
        item.standby_nodes.extend(ready.filter(|other| *other != node).cloned());
        item.nodes = vec![node.clone()];
    }
    let copies = rows.iter().flat_map(|row| &row.copies);
    let sound = copies.filter(|copy| copy.kind == DataCopyKind::Standby && copy.reachable && !copy.suspect);
    item.standby_nodes.extend(sound.map(|copy| copy.node.clone()));
    let trouble = rows.iter().find_map(|row| row.standby_trouble.clone());
    if item.standby_nodes.is_empty() {
        let usual = if item.data.is_replicated() { "no replica is ready" } else { "no copy is complete yet" };
        item.data.standby.reason = trouble.or_else(|| Some(usual.to_owned()));
    } else {
        item.data.standby = DataCover { status: CoverStatus::Covered, reason: trouble, remedy: None };
    }
}

fn add_backup(item: &mut DataItem, rows: &[&DataView]) {
    let known = rows.iter().find_map(|row| row.backups.as_ref());
    let newest = known.and_then(DataBackupsView::find_newest_time);
    item.repository = known.map(|known| known.repository.clone());
    let lacks_database = item.data.kind == DataKind::ProjectDatabase
        && known.and_then(DataBackupsView::find_newest).is_some_and(|backup| backup.database.is_none());
    item.backup_at = newest.filter(|at| Some(*at) >= item.data.included_at && !lacks_database);
    let cover = &mut item.data.backup;
    cover.reason =
        known.and_then(|known| known.failure.as_ref()).map(|why| format!("the latest backup failed: {why}"));
    if item.backup_at.is_some() {
        cover.status = CoverStatus::Covered;
    } else if cover.reason.is_none() {
        let reason = if newest.is_some() {
            "it was added after the newest backup"
        } else {
            "the first backup is not made yet"
        };
        cover.reason = Some(reason.to_owned());
    }
}

/// Names the data that get no backups although no file excludes them. Returns `None` if there are none.
pub fn describe_backup_gaps(items: &[DataItem]) -> Option<String> {
    let mut gaps = items.iter().filter(|item| item.data.backup.is_gap()).peekable();
    gaps.peek()?;
    Some(format!("no backups are made of {}", join_some(gaps.map(DataItem::describe))))
}

/// The lines of `why` about the data that no backup has, one for each reason.
pub(crate) fn explain_missing_backups(view: &ClusterView, spec: &ServiceSpec) -> Vec<String> {
    let mut items = view.list_data_of(spec.stack_owner().unwrap_or(&spec.name));
    items.retain(|item| item.data.backup.status != CoverStatus::Covered);
    items.sort_by(|one, other| one.data.backup.reason.cmp(&other.data.backup.reason));
    let describe = |alike: &[DataItem]| {
        let reason = alike[0].data.backup.reason.as_deref().unwrap_or_default();
        format!(
            "the cluster has no current backup of {}: {reason}",
            join_some(alike.iter().map(DataItem::describe))
        )
    };
    items.chunk_by(|one, other| one.data.backup.reason == other.data.backup.reason).map(describe).collect()
}
