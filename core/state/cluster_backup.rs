//! Queries about the cluster's own repository: its settings, when the stored snapshot is outdated, and what a rebuilt
//! cluster waits for.

use quorate_model::ids::{AssetName, ClusterId, NodeId};
use quorate_model::own_folders::{FolderOmission, HostMountCover};
use quorate_model::spec::{BACKUP_SECRET, DEFAULT_BACKUP_SCHEDULE, ServiceSpec, Workload};

use crate::State;
use crate::command::BackupSetting;
use crate::table::hash_of;

impl State {
    pub fn list_backup_settings(&self) -> [BackupSetting; 4] {
        let settings = &self.cluster_backup;
        let schedule = settings.schedule.as_deref().unwrap_or(DEFAULT_BACKUP_SCHEDULE);
        [
            BackupSetting::Repository(settings.repository.clone()),
            BackupSetting::Schedule(schedule.to_owned()),
            BackupSetting::ReadOnly(settings.read_only),
            BackupSetting::Prove(self.proof_schedule.as_ref().map(|setting| setting.schedule.clone())),
        ]
    }

    /// True if this configuration opens the cluster's repository, and with it every secret and all data.
    pub fn is_cluster_backup_secret(&self, name: &AssetName) -> bool {
        self.cluster_backup.repository.is_some() && name.as_str() == BACKUP_SECRET
    }

    /// The place below which the leader stores the cluster's snapshots.
    pub fn find_snapshot_place(&self) -> Option<&str> {
        self.cluster_backup.repository.as_deref().filter(|_| !self.cluster_backup.read_only)
    }

    /// A hash of what a rebuild must not miss. Keys and runs change all the time, so they wait for the daily snapshot.
    pub fn hash_definitions(&self) -> u64 {
        let tables = [
            self.services.hash(),
            self.releases.hash(),
            self.configs.hash(),
            self.artifacts.hash(),
            self.tokens.hash(),
            self.purges.hash(),
        ];
        let with_data = Vec::from_iter(self.data.keys().filter(|slot| self.data_home(slot).is_some()));
        let runs = self.runs.keys().filter(|slot| !self.jobs.contains_key(&slot.service));
        let finished = Vec::from_iter(runs.filter(|slot| self.finished_run(slot).is_some()));
        let nodes = Vec::from_iter(self.nodes.keys());
        hash_of(&(tables, with_data, finished, nodes, self.cluster.settings_changed, self.cluster.epoch))
    }

    /// The lost clusters that this one was rebuilt from, newest first.
    pub fn list_ancestors(&self) -> &[ClusterId] {
        self.rebuild.as_ref().map(|rebuild| rebuild.ancestors.as_slice()).unwrap_or_default()
    }

    /// The paths of its host in which this service keeps data that no backup has, and that are lost with the host.
    pub fn list_lost_host_paths<'a>(&self, spec: &'a ServiceSpec) -> Vec<&'a str> {
        let Workload::Container(container) = &spec.workload else { return Vec::new() };
        let is_lost = |path: &&str| matches!(self.judge_host_mount(spec, path), HostMountCover::LeftOut(why) if !matches!(why, FolderOmission::OfHost));
        let written = container.mounts.iter().filter(|mount| !mount.read_only);
        written.map(|mount| mount.source.as_str()).filter(is_lost).collect()
    }

    /// How many more hosts a rebuilt cluster waits for. `None` once that wait has been ended.
    pub fn count_awaited_hosts(&self) -> Option<usize> {
        let rebuild = self.rebuild.as_ref().filter(|rebuild| !rebuild.lost_nodes.is_empty())?;
        Some(rebuild.lost_nodes.len().saturating_sub(self.list_hosts_by_age().len()))
    }

    /// The nodes that run instances on their own host, in the order in which they joined.
    pub fn list_hosts_by_age(&self) -> Vec<NodeId> {
        let mut hosts =
            Vec::from_iter(self.nodes.iter().filter(|(_, node)| !node.witness && !node.facts.is_cell()));
        hosts.sort_by_key(|(_, node)| node.raft_id.0);
        hosts.into_iter().map(|(name, _)| name.clone()).collect()
    }
}
