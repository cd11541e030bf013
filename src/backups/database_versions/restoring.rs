//! Loads the dump of a backup beside the live database, and makes the right version live before a stack starts.
//! `quorate_state` decides which version that is, and explains why the steps are safe.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use quorate_model::data_backup::{BackupId, WantedBackup};
use quorate_model::effect::PrepareData;
use quorate_model::ids::{SlotId, Token};
use quorate_model::project_database::DatabaseVersion;
use quorate_model::project_database::orders::{DatabaseFacts, DatabaseOrder, StoredVersion};
use quorate_state::command::{DataChange, DatabaseChange};
use quorate_state::{DatabaseNeed, State};

use super::server::{PassingFault, StackServer};
use crate::BackupNode;
use crate::choosing::{ChosenBackup, choose_backups};
use crate::project_database::cloned_settings::copy_settings;
use crate::project_database::loading::{DumpSource, LoadTarget, check_loadable, load_dump};
use crate::project_database::stored_dumps::DatabaseDump;
use crate::restic::Restic;
use crate::restic_run::ResticCaller;
use crate::restoring::describe_refusal;

/// A restore waits this long for its server before it is refused. The operator's command waits too.
const CHECK_PATIENCE: Duration = Duration::from_secs(30);
/// Once it has been accepted, it waits this long for a server or a leader.
const LOAD_PATIENCE: Duration = Duration::from_secs(300);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The dump that a restore has to load.
pub(crate) struct ChosenDump<'a> {
    source: DumpSource<'a>,
    caller: ResticCaller<'a>,
    backup: BackupId,
    dump: &'a DatabaseDump,
}

impl<'a> ChosenDump<'a> {
    /// Returns `None` if the restore leaves the database as it is. `is_chosen` is false for a first start.
    pub(crate) fn find(
        state: &State,
        slot: &SlotId,
        is_chosen: bool,
        backups: &'a [ChosenBackup<'a>],
    ) -> anyhow::Result<Option<Self>> {
        let scope = state.find_restore_scope(slot).filter(|_| is_chosen).cloned().unwrap_or_default();
        let is_concerned = state.find_stack_database(slot).is_some() && scope.includes_database();
        let Some(ChosenBackup { restic, entry, .. }) = backups.first().filter(|_| is_concerned) else {
            return Ok(None);
        };
        let (backup, stack) = (entry.backup.id, slot.service.stack_name());
        let Some(dump) = &entry.dump else {
            let lack = format!("the backup {backup} is from before {stack} had its database");
            ensure!(!scope.names_database(), "{lack}; choose a later one from `quorate backups {stack}`");
            ensure!(
                !is_chosen || scope.allows_empty,
                "{lack}; to restore the files and leave the database as it is, add --allow-empty"
            );
            return Ok(None);
        };
        Ok(Some(Self { source: DumpSource::Repository(restic), caller: restic.caller, backup, dump }))
    }

    /// A dump that belongs to no backup. The cluster records its load under the id `backup`.
    pub(crate) fn of_file(
        path: &'a Path,
        backup: BackupId,
        dump: &'a DatabaseDump,
        caller: ResticCaller<'a>,
    ) -> Self {
        Self { source: DumpSource::File(path), caller, backup, dump }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.dump.database.bytes
    }

    /// Fails where the load would, as far as that can be known without it, and changes nothing.
    pub(crate) fn check(&self, node: &dyn BackupNode, slot: &SlotId) -> anyhow::Result<()> {
        let server = StackServer::find(node, slot)?;
        let facts = server.order(DatabaseOrder::Inspect)?;
        check_loadable(node, self.source, self.dump, facts.major)?;
        // The room of an earlier attempt, and of the versions that are given up, is free again for the load.
        let state = node.state();
        let mut spare = state.list_erasable_databases(slot);
        spare.extend(state.find_database_load(slot).map(|load| load.version));
        let freed = facts.beside.iter().filter(|it| spare.contains(&it.version)).map(|it| it.bytes).sum();
        let bytes = self.bytes().saturating_sub(freed);
        server.order(DatabaseOrder::CheckLoad { extensions: server.database.extensions.clone(), bytes })?;
        Ok(())
    }

    /// The same for a restore request, which waits for a failover that is under way.
    pub(crate) fn check_for_request(&self, node: &dyn BackupNode, slot: &SlotId) -> anyhow::Result<()> {
        let state = node.state();
        let server =
            state.find_stack_database(slot).and_then(|database| state.services.get(&database.server));
        let patience =
            if server.is_some_and(|server| !server.stopped) { CHECK_PATIENCE } else { Duration::ZERO };
        self.outlast_faults(patience, || self.check(node, slot))
    }

    /// Loads the dump for a restore request, while the project runs.
    pub(crate) fn load_for_request(
        &self,
        node: &dyn BackupNode,
        slot: &SlotId,
        request: Token,
    ) -> anyhow::Result<()> {
        self.outlast_faults(LOAD_PATIENCE, || self.load(node, slot, request).map(drop))
    }

    /// Loads the dump for the first start of a clone, whose server may still be starting.
    pub(crate) fn load_for_clone(
        &self,
        node: &dyn BackupNode,
        slot: &SlotId,
        generation: Token,
    ) -> anyhow::Result<DatabaseVersion> {
        self.outlast_faults(LOAD_PATIENCE, || {
            // The login opens last, so no order meets a server that is only half set up.
            StackServer::find(node, slot)?.find_access()?;
            self.load(node, slot, generation)
        })
    }

    /// Repeats an attempt for as long as a failover of the server or of the leader may explain its failure.
    fn outlast_faults<T>(
        &self,
        patience: Duration,
        attempt: impl Fn() -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let ResticCaller { is_wanted, report_delay } = self.caller;
        let mut first_failure = None;
        let mut reported = None;
        loop {
            let began = Instant::now();
            let error = match attempt() {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            // An attempt that has lasted so long was at work, so its fault is a new one.
            first_failure.take_if(|_| began.elapsed() > LOAD_PATIENCE);
            let since = *first_failure.get_or_insert_with(Instant::now);
            if !error.is::<PassingFault>() || since.elapsed() >= patience || !is_wanted() {
                return Err(error);
            }
            let why = Some(describe_refusal(&error));
            if reported != why {
                reported.clone_from(&why);
                report_delay(why);
            }
            std::thread::sleep(RETRY_INTERVAL);
        }
    }

    /// Returns the version that has the whole dump. It is safe to repeat.
    fn load(
        &self,
        node: &dyn BackupNode,
        slot: &SlotId,
        wanted_by: Token,
    ) -> anyhow::Result<DatabaseVersion> {
        let server = StackServer::find(node, slot)?;
        let facts = server.order(DatabaseOrder::Inspect)?;
        if let Some(version) = find_whole_load(&node.state(), slot, self.backup, &facts) {
            return Ok(version);
        }
        self.check(node, slot)?;
        let primary = server.find_primary();
        let access = server.find_access()?;
        // Each attempt gets a new version, because a late order of an earlier attempt would empty a reused one.
        let taken = facts.live.iter().chain(&facts.beside).map(|stored| stored.version).collect();
        record(
            node,
            slot,
            DatabaseChange::Load { wanted_by, backup: self.backup, node: node.name().clone(), taken },
        )?;
        let recorded = node.state().find_database_load(slot).cloned();
        let own = recorded.filter(|load| load.backup == self.backup && load.node == *node.name());
        let version = own.context("it is no longer wanted")?.version;
        server.erase_given_up(&facts)?;
        let extensions = server.database.extensions.clone();
        let facts = server.order(DatabaseOrder::BeginLoad { version, extensions, bytes: self.bytes() })?;
        let stored =
            find_stored(&facts, version).context("the server has not made a database for the backup")?;
        let target = LoadTarget { access: &access, database: &stored.database, major: facts.major };
        if let Some((_, clone)) = node.state().find_clone_of(&slot.service)
            && let Err(error) = copy_settings(node, &clone.order.original, &target)
        {
            // A clone of a backup is also wanted when the original's server is gone.
            tracing::warn!(%slot, "its database has not got the settings of the original's: {error:#}");
        }
        (self.caller.report_delay)(None);
        // A host that loses its power closes no connection, and TCP would give up only after a quarter of an hour.
        let is_wanted = || server.find_primary() == primary && (self.caller.is_wanted)();
        let caller = ResticCaller { is_wanted: &is_wanted, ..self.caller };
        if let Err(error) = load_dump(node, (self.source, caller), self.dump, &target) {
            let has_failed_over =
                server.order(DatabaseOrder::Inspect).is_err() || server.find_primary() != primary;
            if has_failed_over {
                bail!(PassingFault(format!("{} was interrupted during the load", server.database.server)));
            }
            return Err(error.context("its database cannot be loaded"));
        }
        // A later primary may lack the end of the load.
        if server.find_primary() != primary {
            bail!(PassingFault(format!("{} has failed over during the load", server.database.server)));
        }
        server.order(DatabaseOrder::FinishLoad(version))?;
        Ok(version)
    }
}

fn find_stored(facts: &DatabaseFacts, version: DatabaseVersion) -> Option<&StoredVersion> {
    facts.live.iter().chain(&facts.beside).find(|stored| stored.version == version)
}

fn has_whole(facts: &DatabaseFacts, version: DatabaseVersion) -> bool {
    find_stored(facts, version).is_some_and(|stored| stored.is_whole)
}

fn find_whole_load(
    state: &State,
    slot: &SlotId,
    backup: BackupId,
    facts: &DatabaseFacts,
) -> Option<DatabaseVersion> {
    let load = state.find_database_load(slot)?;
    (load.backup == backup && has_whole(facts, load.version)).then_some(load.version)
}

fn record(node: &dyn BackupNode, slot: &SlotId, change: DatabaseChange) -> anyhow::Result<()> {
    if node.record_change(slot, DataChange::ChangeDatabase(change)) {
        return Ok(());
    }
    bail!(PassingFault("the cluster has not recorded the progress with its database".to_owned()))
}

/// Makes the version live that belongs to this generation. Must succeed before its folder is marked. `has_backup` is true
/// if a backup was fetched for that folder.
pub(crate) fn exchange_database(
    node: &dyn BackupNode,
    order: &PrepareData,
    has_backup: bool,
) -> anyhow::Result<()> {
    let PrepareData { slot, generation, .. } = order;
    let need = node.state().find_database_need(slot, *generation);
    let loaded =
        if need == DatabaseNeed::FromBackup && has_backup { load_for_start(node, order)? } else { None };
    make_version_live(node, order, loaded)
}

/// The second half of [`exchange_database`]. `loaded` is the version with the dump that belongs to the folder.
pub(crate) fn make_version_live(
    node: &dyn BackupNode,
    order: &PrepareData,
    loaded: Option<DatabaseVersion>,
) -> anyhow::Result<()> {
    let PrepareData { slot, generation, .. } = order;
    let need = node.state().find_database_need(slot, *generation);
    let Some(version) = node.state().choose_live_version(slot, *generation, loaded) else { return Ok(()) };
    let server = StackServer::find(node, slot)?;
    let facts = server.order(DatabaseOrder::Inspect).context("it starts once its database is exchanged")?;
    if !has_whole(&facts, version) {
        // A restore of the server has taken that version away. The next survey records what the server has instead.
        if loaded.is_none() && !matches!(need, DatabaseNeed::Return(_)) {
            return Ok(());
        }
        bail!("{} no longer has the database that belongs to these files", server.database.server);
    }
    if node.state().find_begun_exchange(slot, *generation) != Some(version) {
        record(node, slot, DatabaseChange::Exchange { generation: *generation, version })?;
    }
    server
        .order(DatabaseOrder::MakeLive { version, token: *generation })
        .context("its database cannot be exchanged")?;
    Ok(())
}

/// Returns the version with the dump of this generation's backup, or `None` if that has none. The repository is not needed
/// if the dump was loaded before the stop.
fn load_for_start(node: &dyn BackupNode, order: &PrepareData) -> anyhow::Result<Option<DatabaseVersion>> {
    let PrepareData { slot, generation, .. } = order;
    let state = node.state();
    let unknown = || anyhow!(PassingFault("the cluster has not recorded which backup it gets".to_owned()));
    let backup = state.find_restored_backup(slot, *generation).ok_or_else(unknown)?.id;
    if state.find_database_load(slot).is_some_and(|load| load.backup == backup) {
        let server = StackServer::find(node, slot)?;
        let facts =
            server.order(DatabaseOrder::Inspect).context("it starts once its database is exchanged")?;
        if let Some(version) = find_whole_load(&state, slot, backup, &facts) {
            return Ok(Some(version));
        }
    }
    let policy = state.backup_policy(slot).context("the stack no longer has backups")?;
    let is_wanted = || {
        !node.is_stopping() && node.state().find_database_need(slot, *generation) == DatabaseNeed::FromBackup
    };
    let restic = Restic::open(
        node,
        &state,
        (slot, &policy),
        ResticCaller { is_wanted: &is_wanted, report_delay: &drop },
    )?;
    let catalog = restic.list()?.unwrap_or_else(|| restic.empty_catalog());
    // The backup is from the time when each service of the stack had a repository of its own.
    if catalog.require_whole().is_ok()
        && !catalog.has_id(backup)
        && state.find_backup_database(slot, backup).is_none()
    {
        return Ok(None);
    }
    let chosen = choose_backups(&state, slot, Some(WantedBackup::Id(backup)), &restic, catalog)?;
    let dump = ChosenDump::find(&state, slot, state.find_chosen_backup(slot).is_some(), &chosen)?;
    dump.map(|dump| dump.load(node, slot, *generation).context("it starts once its database is loaded"))
        .transpose()
}
