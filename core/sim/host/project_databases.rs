//! What simulated nodes do for the databases of projects. The primary's node provides them and their logins. The node of
//! a stack dumps, loads, exchanges and erases them. State decides what is due.

use std::task::Poll;

use quorate_model::asset::Digest;
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::effect::{PrepareData, StartInstance};
use quorate_model::ids::{GroupName, SlotId, Token};
use quorate_model::project_database::orders::{
    DatabaseFacts, DatabaseFault, DatabaseOrder, DatabasePassword, StoredVersion,
};
use quorate_model::project_database::{DatabaseLogin, DatabaseVersion};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::BootMs;
use quorate_state::command::{DataChange, DatabaseChange, DatabaseDuty, DatabaseTask, DutyOutcome};
use quorate_state::{BackupNeed, DatabaseNeed, SealedPassword};

use crate::CoverageEvent;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::database_server::DatabaseContents;
use crate::host::node_memory::{AskedLoad, SimNode};
use crate::planted_bugs::BugKind;

const DUTY_INTERVAL_US: u64 = 150_000;
/// A proposal that has had no effect by then is repeated.
const PROPOSAL_TIMEOUT_US: u64 = 1_500_000;

fn open_password(sealed: &SealedPassword) -> DatabasePassword {
    DatabasePassword::new(String::from_utf8_lossy(&sealed.bytes).into_owned())
}

fn list_stored(facts: &DatabaseFacts) -> impl Iterator<Item = &StoredVersion> {
    facts.live.iter().chain(&facts.beside)
}

fn has_whole(facts: &DatabaseFacts, version: DatabaseVersion) -> bool {
    list_stored(facts).any(|stored| stored.version == version && stored.is_whole)
}

/// `None` if there is nothing to report yet.
fn carry_out_duty(ctx: &mut SimContext, duty: &DatabaseDuty) -> Option<DutyOutcome> {
    let Some(request) = duty.build_request(|sealed| Some(open_password(sealed))) else {
        let bytes = ctx.next_serial().to_string().into_bytes();
        return Some(DutyOutcome::Generated(SealedPassword { key: Digest([0; 32]), bytes }));
    };
    if ctx.has_bug(BugKind::ProvisionIsAssumed) && matches!(duty.task, DatabaseTask::Provide { .. }) {
        return Some(DutyOutcome::Done);
    }
    if !ctx.database_server.is_primary(&duty.primary, ctx.now_us) {
        return None;
    }
    match ctx.order_local_database(&request) {
        Ok(_) => Some(DutyOutcome::Done),
        Err(DatabaseFault::Unreachable(_)) => None,
        Err(fault) => Some(DutyOutcome::Failed(fault)),
    }
}

impl SimNode {
    pub(super) fn tend_database_duties(&mut self, host: &SimHost, ctx: &mut SimContext, now: BootMs) {
        if ctx.now_us < self.next_duties_us || !self.is_state_current(now) {
            return;
        }
        for duty in self.state.list_database_duties(&host.name) {
            self.next_duties_us = ctx.now_us + DUTY_INTERVAL_US;
            let outcome = carry_out_duty(ctx, &duty);
            if let Some(outcome) = outcome.filter(|outcome| self.state.is_database_news(&duty, outcome)) {
                self.propose_command(host, ctx, duty.report(outcome));
            }
        }
    }

    fn find_login(&self, project: &GroupName) -> Option<(DatabaseLogin, DatabasePassword)> {
        let record = self.state.project_databases.get(project)?.login.as_ref()?;
        Some((record.login, open_password(&record.password)))
    }

    /// Gives a container the login that State has now. False if it needs one, and there is none.
    pub(super) fn insert_login(&self, ctx: &mut SimContext, start: &StartInstance) -> bool {
        let Some(project) = &start.spec.uses_database else { return true };
        let Some(login) = self.find_login(project) else { return false };
        ctx.database_server.given_logins.insert(start.id.clone(), login);
        true
    }

    /// The server of a clone is a process of the clone's own host.
    fn reaches_server(&self, host: &SimHost, ctx: &SimContext, project: &GroupName) -> bool {
        let server = self.state.project_databases.get(project).map(|record| &record.wanted.server);
        match server.filter(|server| self.state.find_clone_of(server).is_some()) {
            Some(server) => {
                ctx.database_server.find_clone_server_host(server, ctx.now_us) == Some(host.index)
            }
            None => ctx.reaches_database_server(host.index),
        }
    }

    pub(super) fn can_log_in(&self, host: &SimHost, ctx: &SimContext, project: &GroupName) -> bool {
        let known = self.find_login(project).zip(ctx.database_server.projects.get(project));
        self.reaches_server(host, ctx, project) && known.is_some_and(|(login, own)| own.admits(&login))
    }

    fn order_database(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        order: DatabaseOrder,
    ) -> Option<DatabaseFacts> {
        let (server, request) = self.state.address_database_order(slot, order)?;
        if self.state.find_clone_of(server).is_some() {
            let is_reached = self.reaches_server(host, ctx, &request.project);
            return is_reached.then(|| ctx.order_local_database(&request).ok())?;
        }
        ctx.order_database(host.index, request).ok()
    }

    /// `None` if the backup has to fail.
    pub(super) fn dump_database(
        &self,
        host: &SimHost,
        ctx: &SimContext,
        project: &GroupName,
    ) -> Option<DatabaseContents> {
        let own =
            ctx.database_server.projects.get(project).filter(|_| self.can_log_in(host, ctx, project))?;
        let is_settled = own.live == self.state.find_settled_database_version(project);
        own.find_live().filter(|_| is_settled).map(|live| live.contents.clone())
    }

    /// True if the open restore needs nothing more of the server before the stack stops.
    pub(super) fn load_for_restore(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        (request, backup): (Token, BackupId),
    ) -> bool {
        let is_needed = self.state.find_dumped_database(slot).is_some()
            && self.state.find_restore_scope(slot).is_none_or(RestoreScope::includes_database);
        !is_needed || self.load_backup(host, ctx, slot, (request, backup)).is_some()
    }

    /// Returns the version once it is whole. An attempt that fails is not continued, and the next gets another version.
    fn load_backup(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        (wanted_by, backup): (Token, BackupId),
    ) -> Option<DatabaseVersion> {
        let facts = self.order_database(host, ctx, slot, DatabaseOrder::Inspect)?;
        let load = self.state.find_database_load(slot).cloned();
        let recorded = load.as_ref().map(|load| load.version);
        let own =
            load.filter(|load| load.backup == backup && load.node == host.name).map(|load| load.version);
        if own.is_some_and(|version| has_whole(&facts, version)) {
            return own;
        }
        let asked = self.asked_loads.get(slot).copied();
        if let Some(version) = own.filter(|_| asked.is_some_and(|asked| asked.earlier != own)) {
            self.asked_loads.remove(slot);
            return self.fill_version(host, ctx, slot, (version, backup)).map(|_| version);
        }
        if asked.is_none_or(|asked| ctx.now_us >= asked.at_us + PROPOSAL_TIMEOUT_US) {
            self.asked_loads.insert(slot.clone(), AskedLoad { earlier: recorded, at_us: ctx.now_us });
            let taken = list_stored(&facts).map(|stored| stored.version).collect();
            let change = DatabaseChange::Load { wanted_by, backup, node: host.name.clone(), taken };
            self.propose_data_change(host, ctx, slot, DataChange::ChangeDatabase(change));
        }
        None
    }

    fn fill_version(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
        (version, backup): (DatabaseVersion, BackupId),
    ) -> Option<DatabaseFacts> {
        let (project, database) = self.state.find_dumped_database(slot)?;
        let extensions = database.extensions.clone();
        self.order_database(host, ctx, slot, DatabaseOrder::BeginLoad { version, extensions, bytes: 1 })?;
        let dump = if ctx.has_bug(BugKind::LoadCopiesLiveDatabase) {
            ctx.database_server.find_live(project)?.contents.clone()
        } else {
            ctx.repository.dumps.get(&(slot.clone(), backup))?.clone()
        };
        if !self.can_log_in(host, ctx, project)
            || !ctx.database_server.load_dump(project, version, (backup, dump))
        {
            return None;
        }
        ctx.count_event(CoverageEvent::DatabasesLoaded);
        self.order_database(host, ctx, slot, DatabaseOrder::FinishLoad(version))
    }

    /// The backup of this cluster that the preparation reads, if it reads one.
    pub(super) fn find_read_backup(&self, ctx: &SimContext, order: &PrepareData) -> Option<BackupId> {
        let wanted = match self.state.find_backup_need(&order.slot, order.generation)? {
            BackupNeed::Chosen(wanted) => wanted,
            BackupNeed::FirstStart | BackupNeed::ExistingData => WantedBackup::Latest,
        };
        ctx.repository.find_made(&order.slot, wanted).map(|(backup, _)| backup.id)
    }

    /// Ready once the database that belongs to this generation is live, so that its folder may be prepared.
    pub(super) fn exchange_database(
        &mut self,
        host: &SimHost,
        ctx: &mut SimContext,
        PrepareData { slot, generation, .. }: &PrepareData,
        backup: Option<BackupId>,
    ) -> Poll<Result<(), &'static str>> {
        let generation = *generation;
        let need = self.state.find_database_need(slot, generation);
        let mut loaded = None;
        if let Some(backup) = backup.filter(|_| need == DatabaseNeed::FromBackup) {
            loaded = self.load_backup(host, ctx, slot, (generation, backup));
            if loaded.is_none() {
                return Poll::Pending;
            }
        }
        let Some(version) = self.state.choose_live_version(slot, generation, loaded) else {
            return Poll::Ready(Ok(()));
        };
        let Some(facts) = self.order_database(host, ctx, slot, DatabaseOrder::Inspect) else {
            return Poll::Pending;
        };
        if !has_whole(&facts, version) {
            let is_chosen = loaded.is_some() || matches!(need, DatabaseNeed::Return(_));
            return Poll::Ready(if is_chosen {
                Err("the server no longer has their database")
            } else {
                Ok(())
            });
        }
        if self.state.find_begun_exchange(slot, generation) != Some(version) {
            let change = DatabaseChange::Exchange { generation, version };
            self.propose_data_change(host, ctx, slot, DataChange::ChangeDatabase(change));
            return Poll::Pending;
        }
        let order = DatabaseOrder::MakeLive { version, token: generation };
        if ctx.has_bug(BugKind::RestoreKeepsDatabase) || self.order_database(host, ctx, slot, order).is_some()
        {
            return Poll::Ready(Ok(()));
        }
        Poll::Pending
    }

    /// Reports what the server has, or else erases the versions that State has given up.
    pub(super) fn survey_database(
        &self,
        host: &SimHost,
        ctx: &mut SimContext,
        slot: &SlotId,
    ) -> Option<DataChange> {
        let generation = self.state.find_surveying_generation(slot, &host.name);
        let generation = generation.filter(|_| self.is_state_current(host.clock_at(ctx.now_us)))?;
        let facts = self.order_database(host, ctx, slot, DatabaseOrder::Inspect)?;
        if self.state.is_survey_news(slot, &facts) {
            return Some(DataChange::ChangeDatabase(DatabaseChange::Survey { generation, facts }));
        }
        let mut erasable = self.state.list_erasable_databases(slot);
        if ctx.has_bug(BugKind::EraseReplacedDatabase) {
            erasable.extend(self.state.list_replaced_databases(slot).iter().map(|replaced| replaced.version));
        }
        for version in erasable {
            self.order_database(host, ctx, slot, DatabaseOrder::Erase(version));
        }
        None
    }
}
