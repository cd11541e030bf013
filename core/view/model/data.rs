//! The data of instances as people and scripts see them. Scripts rely on the field names.

use quorate_model::emptied::is_emptied_copy;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_model::job::format_utc;
use quorate_model::units::{Millis, WallMs};
use quorate_state::describe_lost_writes;
use quorate_state::plan_report::{describe_contents, format_bytes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::data::backups::{DataBackupView, DataBackupsView, select_advised_backups};
use crate::model::database_versions::DatabaseVersionsView;
use crate::wording::phrases::operator_name;

/// The data of one instance of a service or job with a state folder, whether or not the instance runs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataView {
    /// As `SERVICE/ORDINAL`.
    pub instance: String,
    /// The service or job.
    pub service: ServiceName,
    /// The projects whose release does not fit the steps that have run on these data. Each is an alert.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub step_mismatches: Vec<quorate_state::StepMismatch>,
    /// The node with the newest data; absent before the first start.
    pub node: Option<NodeId>,
    /// What the instance may lose without an operator's decision: `0s`, a length of time, or `all`.
    pub max_loss: String,
    /// True if the instance cannot start because its data are out of reach.
    pub waits: bool,
    /// Why the data are out of reach.
    pub wait_reason: Option<String>,
    /// An operator's decision that has not been carried out yet.
    pub choice: Option<DataChoiceView>,
    /// Data that the instance has continued without, oldest first. Listed until an operator decides about them.
    pub displaced: Vec<DisplacedView>,
    /// Every known copy: the newest data first, then those left behind, then standby copies, then older ones.
    pub copies: Vec<DataCopyView>,
    /// The nodes that keep standby copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub standbys: Vec<StandbyView>,
    /// Why the instance has fewer recent standby copies than its service asks for. This is an alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby_trouble: Option<String>,
    /// What would keep the data from being copied to another node.
    #[serde(default, skip_serializing_if = "CopyLimitsView::is_empty")]
    pub copy_limits: CopyLimitsView,
    /// The backups, if the service has `state.backup`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<DataBackupsView>,
    /// What restores have left of a project's database.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database_versions: Option<DatabaseVersionsView>,
    /// For about how long the instance was frozen for its latest standby copy or backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub freeze_ms: Option<Millis>,
    /// The volumes, if these are the data of a stack.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<crate::data::stack_volumes::VolumeView>,
}

/// What would keep the newest data of an instance from being copied, as the nodes last measured it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CopyLimitsView {
    /// Entries of the state folder that cannot be copied; a few of each kind.
    pub obstacles: Vec<ObstacleView>,
    /// How many other such entries there are.
    pub more_obstacles: u64,
    /// The nodes that lack the room for a move of the data.
    pub no_room_for_move: Vec<NodeId>,
    /// The nodes that lack the room to become a standby, if the service has standbys.
    pub no_room_for_standby: Vec<NodeId>,
}

impl CopyLimitsView {
    /// True if nothing is known to be in the way.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// An entry of a state folder that cannot be copied.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ObstacleView {
    /// Its path on the node with the newest data.
    pub path: String,
    /// A sentence that names the path, the problem and the remedy.
    pub problem: String,
}

/// An operator's decision to start an instance on data other than its newest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataChoiceView {
    /// The node with the chosen copy; absent for an empty folder or a backup.
    pub node: Option<NodeId>,
    /// The generation of the chosen copy.
    pub generation: Option<String>,
    /// Who decided.
    pub by: String,
    /// The chosen backup: its id, or `latest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

/// Data that were the newest when an instance continued without them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DisplacedView {
    /// The node that holds the data.
    pub node: NodeId,
    /// Their generation.
    pub generation: String,
    /// When the instance continued without them.
    pub at: WallMs,
    /// True if the instance continued with an empty folder, false if with an older copy.
    pub started_empty: bool,
    /// The operator who chose to continue; absent if `state.max_loss` allowed the loss.
    pub chosen_by: Option<String>,
    /// After the latest failover to a standby copy: the longest span of writes that the copy lacked, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_ms: Option<Millis>,
    /// After a restore: the time of the backup that took their place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_at: Option<WallMs>,
    /// True if a backup has replaced later data of the instance since.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restored_again: bool,
    /// True if the service's file or an operator has accepted the loss, so that it raises no alert.
    #[serde(default)]
    pub accepted: bool,
    /// True for a standby copy that is newer than the data on which the instance continued.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ahead: bool,
}

/// One state folder on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DataCopyView {
    /// The node.
    pub node: NodeId,
    /// The steps that may change these data, and which release last ran each on this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<crate::model::steps::StepRunView>,
    /// Identifies the copy on its node; `0.0` for a folder without a mark.
    pub generation: String,
    /// Whether the copy is the newest, left behind, or older.
    pub kind: DataCopyKind,
    /// The size of its files when the node last measured them.
    pub bytes: Option<u64>,
    /// When it was last written, as of that measurement.
    pub written_at: Option<WallMs>,
    /// Its path on the node; absent if the node has not reported the folder.
    pub path: Option<String>,
    /// True if the node has reported its folders and this one is not among them.
    pub missing: bool,
    /// True if the folder was set aside, as happens to the data of deleted services.
    pub aside: bool,
    /// True if the node must not erase it, however old it is.
    pub protected: bool,
    /// False while its node is lost, or has left the cluster.
    pub reachable: bool,
    /// True for the newest or displaced data if their disk went back to before a standby copy, as by a snapshot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reverted: bool,
    /// True for a standby copy that may be damaged. Only an operator can start the instance on it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspect: bool,
    /// True if the stack also has folders of the host, such as `./data`, which `bytes` and `written_at` do not count.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_unmeasured_folders: bool,
    /// For a copy of volumes that were emptied, their names. It has no others.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub emptied_volumes: Vec<String>,
}

/// The role of a copy for its instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DataCopyKind {
    /// The data that were written last.
    Newest,
    /// Displaced data: the instance has continued without them.
    LeftBehind,
    /// Any other copy, such as the one that a move leaves.
    Older,
    /// A copy that another node refreshes at intervals.
    Standby,
}

impl DataCopyKind {
    /// Returns the name shown in tables.
    pub fn name(self) -> &'static str {
        match self {
            Self::Newest => "newest",
            Self::LeftBehind => "left behind",
            Self::Older => "older",
            Self::Standby => "standby",
        }
    }
}

impl DataCopyView {
    /// Returns the name that `--use-copy` accepts: `NODE@GENERATION`.
    pub fn name(&self) -> String {
        format!("{}@{}", self.node, self.generation)
    }

    /// Names what was emptied, if a standby has put this copy aside for that reason.
    pub fn describe_emptied(&self) -> Option<String> {
        self.generation.parse().is_ok_and(is_emptied_copy).then(|| match &self.emptied_volumes[..] {
            [] => "emptied data".to_owned(),
            [one] => format!("emptied volume {one}"),
            several => format!("emptied volumes {}", several.join(", ")),
        })
    }

    /// What a sentence calls the copy.
    pub fn noun(&self) -> &'static str {
        match self.kind {
            DataCopyKind::Newest if self.reverted => "reverted data",
            DataCopyKind::LeftBehind if self.reverted => "reverted data left behind",
            DataCopyKind::Standby if self.suspect => "possibly damaged standby copy",
            DataCopyKind::Newest => "newest data",
            DataCopyKind::LeftBehind => "data left behind",
            DataCopyKind::Older => "older copy",
            DataCopyKind::Standby => "standby copy",
        }
    }

    /// Such as `42 MiB`, or `42 MiB + host folders` if only the volumes are measured.
    pub fn describe_size(&self) -> Option<String> {
        let rest = if self.has_unmeasured_folders { " + host folders" } else { "" };
        self.bytes.map(|bytes| format_bytes(bytes) + rest)
    }

    pub(crate) fn describe_contents(&self, now: WallMs) -> String {
        if self.has_unmeasured_folders {
            return self.describe_size().map(|size| format!(" ({size})")).unwrap_or_default();
        }
        describe_contents(self.bytes, self.written_at, now)
    }

    /// Such as `the older copy on n2 (42 MiB, last written 3 min ago)`.
    pub fn describe(&self, now: WallMs) -> String {
        let contents = self.describe_contents(now);
        let what = self.noun();
        let lost = if self.reachable { "" } else { ", now unreachable" };
        let part = self.describe_emptied().map(|part| format!(" of the {part}")).unwrap_or_default();
        let rest = if self.emptied_volumes.is_empty() { "" } else { ", with its other volumes as they are" };
        format!("the {what}{part} on {}{contents}{lost}{rest}", self.node)
    }
}

impl DataChoiceView {
    /// Such as `alice chose an empty folder`.
    pub fn describe(&self) -> String {
        let by = operator_name(&self.by);
        match (&self.node, &self.backup) {
            (Some(node), _) => format!("{by} chose the copy on {node}"),
            (None, Some(backup)) => format!("{by} chose a backup ({backup})"),
            (None, None) => format!("{by} chose an empty folder"),
        }
    }
}

impl DisplacedView {
    /// Did a recovery record these data, without knowing whether the instance has left them?
    pub fn is_from_recovery(&self) -> bool {
        self.chosen_by.as_deref() == Some(quorate_state::DisplacedData::BY_RECOVERY)
    }

    /// True if the restore of a database has replaced these data.
    pub fn is_from_database_restore(&self) -> bool {
        self.chosen_by.as_deref() == Some(quorate_state::BY_RESTORE)
    }

    /// Such as `started empty, without its data on n1`.
    pub fn describe(&self) -> String {
        if self.ahead {
            return format!("continued on reverted data, without the newer standby copy on {}", self.node);
        }
        if self.is_from_recovery() {
            return format!("may have continued without its data on {}", self.node);
        }
        if let Some(at) = self.backup_at {
            return format!(
                "started on the backup of {} instead of its data on {}",
                format_utc(at),
                self.node
            );
        }
        if self.is_from_database_restore() {
            return format!("started on a backup instead of its data on {}", self.node);
        }
        if self.lost_ms.is_some() {
            return format!(
                "started on a standby copy, and left {} on {}",
                describe_lost_writes(self.lost_ms),
                self.node
            );
        }
        let how = match (self.started_empty, &self.chosen_by) {
            (true, _) => "empty",
            // The copy that an operator returns to may have the later writes.
            (false, Some(_)) => "on another copy",
            (false, None) => "on an older copy",
        };
        format!("started {how}, without its data on {}", self.node)
    }
}

impl DataView {
    /// The copy that the instance uses, or waits for.
    pub fn newest_copy(&self) -> Option<&DataCopyView> {
        self.copies.first().filter(|copy| copy.kind == DataCopyKind::Newest)
    }

    /// True if the data went back to before a standby copy, so that the instance will not start on them unasked.
    pub fn is_reverted(&self) -> bool {
        self.newest_copy().is_some_and(|copy| copy.reverted)
    }

    /// The kind of a copy as tables show it. Data that lack the writes of a standby copy are not called the newest.
    pub fn name_kind(&self, copy: &DataCopyView) -> &'static str {
        let has_newer_copy =
            copy.kind == DataCopyKind::Newest && self.displaced.iter().any(|left| left.ahead);
        match (copy.reverted, has_newer_copy) {
            (true, _) => "reverted",
            (false, true) => "in use",
            (false, false) => copy.kind.name(),
        }
    }

    /// The copies that an operator can choose instead, the most valuable first.
    pub fn other_copies(&self) -> impl Iterator<Item = &DataCopyView> {
        self.copies.iter().filter(|copy| copy.kind != DataCopyKind::Newest && !copy.missing)
    }

    /// The copy that the latest restore of a database has replaced. The members can only return to theirs together.
    pub fn find_copy_before_restore(&self) -> Option<&DataCopyView> {
        let left = self.displaced.iter().rfind(|left| left.is_from_database_restore());
        let left = left.filter(|left| !left.restored_again && !self.has_replaced_data())?;
        self.other_copies().find(|copy| copy.node == left.node && copy.generation == left.generation)
    }

    /// True if the member has yet to put aside the data that the restore of its database has replaced.
    pub fn has_replaced_data(&self) -> bool {
        self.choice.as_ref().is_some_and(|choice| choice.by == quorate_state::BY_RESTORE)
    }

    /// True if choosing this copy would only make an instance wait that has its data now.
    pub fn would_wait_in_vain(&self, copy: &DataCopyView) -> bool {
        let has_data = self.newest_copy().is_some_and(|it| it.reachable && !it.missing && !it.reverted);
        has_data && !copy.reachable
    }

    /// The backups that an operator can choose, the most valuable first.
    pub fn list_backups(&self) -> &[DataBackupView] {
        self.backups.as_ref().map_or(&[], |backups| &backups.backups)
    }

    /// The newest backup of each cluster that has made any. Empty ones count only if all are empty.
    pub fn list_newest_backups(&self) -> Vec<&DataBackupView> {
        select_advised_backups(self.list_backups())
    }

    /// The backup to try if a stack cannot start on the one that it waits for, which may lack a folder.
    pub(crate) fn find_fallback_backup(&self) -> Option<&DataBackupView> {
        let is_stack = self.service.stack_name() != self.service.as_str();
        let backups = self.backups.as_ref().filter(|backups| !backups.is_of_clone)?;
        let awaited = backups.restoring.as_ref().filter(|_| self.waits && is_stack)?;
        let mut older = self.list_backups().iter().skip_while(|backup| backup.id != awaited.id).skip(1);
        older.find(|backup| backup.count_bytes() > 0)
    }

    /// True if `latest` is better advice than an id. Once it is chosen and the instance still waits, it is in doubt.
    pub fn suggests_latest_backup(&self) -> bool {
        let is_only_candidate = self.list_newest_backups() == Vec::from_iter(self.list_backups().first());
        self.may_have_newer_backups() && self.choice.is_none() && is_only_candidate
    }

    /// True if the repository may have newer backups than are listed, because no node has the data and reports on it.
    pub fn may_have_newer_backups(&self) -> bool {
        self.waits || self.newest_copy().is_none_or(|copy| !copy.reachable)
    }

    /// The latest displaced data about which an operator has to decide.
    pub fn find_unaccepted_loss(&self) -> Option<&DisplacedView> {
        self.displaced.iter().rfind(|left| !left.accepted)
    }

    /// True if an operator has data to choose from, or a decision is not carried out yet.
    pub fn is_unsettled(&self) -> bool {
        self.waits || self.is_reverted() || self.choice.is_some() || !self.displaced.is_empty()
    }

    /// The standby with the newest copy that a failover would accept now.
    pub fn best_standby(&self) -> Option<&StandbyView> {
        self.standbys.iter().filter(|standby| standby.within_max_loss).max_by_key(|standby| standby.taken_at)
    }
}

/// A node that keeps a standby copy of an instance's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StandbyView {
    /// The node.
    pub node: NodeId,
    /// When its copy was taken; absent until the first one is complete.
    pub taken_at: Option<WallMs>,
    /// The span of writes that the copy may lack, rounded up to at least `state.every`; absent if it is unknown.
    pub lag_ms: Option<Millis>,
    /// True if `state.max_loss` would accept the copy at its present age.
    pub within_max_loss: bool,
    /// How much of the first copy has arrived, while that is in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_copy_percent: Option<u8>,
    /// Why the latest attempts to make a copy failed.
    pub failure: Option<String>,
    /// Why this standby does not protect the instance as its service asks.
    pub trouble: Option<String>,
}

impl StandbyView {
    /// A reason for `why`. It leaves out the age, which would fill the recorded history.
    pub(crate) fn describe(&self, instance: &str) -> String {
        let node = &self.node;
        let status = match (&self.trouble, self.taken_at) {
            (Some(trouble), _) => format!("the standby copy of {instance} on {node} {trouble}"),
            (None, Some(_)) => format!("{node} keeps a standby copy of {instance}"),
            (None, None) => format!("{node} has no complete standby copy of {instance} yet"),
        };
        let failure = self.failure.as_ref().map(|why| format!("; copying fails: {why}"));
        status + &failure.unwrap_or_default()
    }
}
