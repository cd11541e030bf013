//! The backups of a database. It has one repository, whose records are those of its first member. The primary makes the
//! backups, under the token of its round, because the tokens of successive primaries' claims need not rise.
//!
//! # Safety
//!
//! One member, the *seed*, is restored like any instance, and until its folder is confirmed the restore can be withdrawn.
//! That confirmation replaces the database in one entry: every other member has to start empty, which nothing takes back,
//! and has no duty until it has done so. The old primary's role ends by evidence as always, and only the seed can succeed it.
//!
//! A first start needs none of this. Its election waits for every member, and so for the first one to read the repository.

use quorate_model::database::DatabaseKind;
use quorate_model::ids::{InstanceId, NodeId, ServiceName, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::room::{CopyRoom, DiskAmount};

use crate::records::primaries::RoleHolder;
use crate::{SlotBackups, SlotData, State, slot_range};

/// Stands for the operator in the choice of an empty folder for a member whose database was restored.
pub const BY_RESTORE: &str = "the restore of the database";

impl State {
    /// `None` for a service without the key `database`.
    pub fn find_database_kind(&self, service: &ServiceName) -> Option<DatabaseKind> {
        Some(self.services.get(service)?.spec.database.as_ref()?.kind)
    }

    pub fn is_database(&self, service: &ServiceName) -> bool {
        self.find_database_kind(service).is_some()
    }

    /// What is known about the repository of a database.
    pub fn find_database_backups(&self, service: &ServiceName) -> Option<&SlotBackups> {
        self.find_backups(&service.first_slot()).filter(|_| self.is_database(service))
    }

    /// The slot and the token under which nodes report on the repository of a database.
    pub fn name_database_round(&self, service: &ServiceName) -> Option<InstanceId> {
        let record = self.primaries.get(service).filter(|_| self.is_database(service))?;
        Some(InstanceId { slot: service.first_slot(), token: record.round })
    }

    /// True if a report on a database's repository comes from this round, or from a member that is getting a backup.
    pub(crate) fn is_database_report(&self, service: &ServiceName, token: Token) -> bool {
        let mut pending = self.list_member_data(service).filter_map(|(_, data)| data.pending.as_ref());
        self.name_database_round(service).is_some_and(|round| round.token == token)
            || pending.any(|pending| pending.generation == token)
    }

    /// Only a running server can make a backup, so none is due for such a database.
    pub(crate) fn is_stopped_database(&self, service: &ServiceName) -> bool {
        self.services
            .get(service)
            .is_some_and(|record| record.spec.database.is_some() && record.wanted_count() == 0)
    }

    /// The primary of a database, unless a restore is about to replace its data.
    pub fn find_backup_primary(&self, service: &ServiceName) -> Option<&RoleHolder> {
        let primary = self.primaries.get(service)?.serving().filter(|_| self.is_database(service))?;
        (!self.is_database_restoring(service) && !self.has_replaced_data(&primary.slot)).then_some(primary)
    }

    /// True from the request for a restore until its seed has the backup.
    pub fn is_database_restoring(&self, service: &ServiceName) -> bool {
        self.find_open_restore(&service.first_slot()).is_some() || self.find_chosen_seed(service).is_some()
    }

    /// The member whose next start is on a backup.
    pub fn find_chosen_seed(&self, service: &ServiceName) -> Option<&SlotId> {
        self.list_member_data(service)
            .map(|(slot, _)| slot)
            .find(|slot| self.find_chosen_backup(slot).is_some())
    }

    /// The member whose node downloads the backup for a requested restore, and that node.
    pub fn find_next_seed(&self, service: &ServiceName) -> Option<(&SlotId, &NodeId)> {
        let members = self.primaries.get(service)?.rule().members;
        let undecided = self
            .list_member_data(service)
            .filter(|(slot, data)| slot.ordinal < members && data.choice.is_none());
        let alive = undecided.filter(|(slot, _)| !self.is_data_home_lost(slot));
        let homes = alive.filter_map(|(slot, data)| Some((slot, &data.home.as_ref()?.node)));
        // The data of two members may be on one node, where only the one that has the claim could start on the backup.
        let is_blocked = |slot: &SlotId, node: &NodeId| {
            self.level >= FeatureLevel::V0_14
                && self.claims_of(service).any(|(other, claim)| other != slot && claim.node == *node)
        };
        let free = homes.filter(|(slot, node)| !is_blocked(slot, node));
        free.min_by_key(|(_, node)| self.nodes.get(*node).is_some_and(|record| record.cordoned))
    }

    /// Refuses a backup that some other member could not copy from the seed, since each keeps its earlier data too.
    pub fn check_room_of_replicas(
        &self,
        seed: &SlotId,
        bytes: u64,
        find_room: impl Fn(&NodeId) -> Option<CopyRoom>,
    ) -> Result<(), String> {
        for (member, data) in self.list_member_data(&seed.service) {
            let is_member = self
                .services
                .get(&seed.service)
                .is_some_and(|service| member.ordinal < service.spec.replicas);
            if is_member
                && member != seed
                && !self.is_data_home_lost(member)
                && let Some(home) = &data.home
                && let Some(room) = find_room(&home.node)
                && let Err(shortage) = room.check(DiskAmount { bytes, inodes: 0 }, DiskAmount::default())
            {
                return Err(format!(
                    "the backup does not fit beside the data of {member} on {}: {shortage}. Free space there",
                    home.node
                ));
            }
        }
        Ok(())
    }

    /// True if the member still has the data from before a restore.
    pub fn has_replaced_data(&self, slot: &SlotId) -> bool {
        self.data
            .get(slot)
            .and_then(|data| data.choice.as_ref())
            .is_some_and(|choice| choice.by == BY_RESTORE)
    }

    /// The node on which a member stays through a restore. The seed's download is there, and no other may take its place.
    pub fn find_restore_home(&self, slot: &SlotId) -> Option<&NodeId> {
        let is_seed = self.is_database(&slot.service) && self.find_chosen_backup(slot).is_some();
        let node = &self.data_home(slot).filter(|_| is_seed || self.has_replaced_data(slot))?.node;
        // A drain of a stopped database may leave the data of two members on one node, where only one of them can run.
        let is_neighbour = |(other, data): (&SlotId, &SlotData)| {
            other != slot
                && self.is_slot_wanted(other)
                && data.home.as_ref().is_some_and(|home| home.node == *node)
        };
        if !is_seed
            && self.level >= FeatureLevel::V0_13
            && self.list_member_data(&slot.service).any(is_neighbour)
        {
            return None;
        }
        self.nodes.get(node).is_some_and(|record| !record.is_lost() && !record.cordoned).then_some(node)
    }

    /// True for a database that has kept its data, even if a member has started empty to copy them.
    pub(crate) fn has_member_with_data(&self, service: &ServiceName) -> bool {
        self.list_member_data(service).any(|(_, data)| {
            data.home.is_some() && data.displaced.last().is_none_or(|left| !left.started_empty)
        })
    }

    /// The data of each member. Empty unless the service is a database.
    pub(crate) fn list_member_data(&self, service: &ServiceName) -> std::vec::IntoIter<(&SlotId, &SlotData)> {
        let is_database = self.is_database(service);
        Vec::from_iter(self.data.range(slot_range(service)).take_while(|_| is_database)).into_iter()
    }
}
