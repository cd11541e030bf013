//! What the simulated PostgreSQL truly has of each project, and how it carries out a [`DatabaseOrder`].
//!
//! The members decide only whether the server answers. That no failover loses an acknowledged write is checked on their
//! own logs, so the databases of projects are kept once, for the whole server. The database of a clone is kept in the same
//! table, but only the clone's own server answers for it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, InstanceId, ServiceName, Token};
use quorate_model::project_database::orders::{
    DatabaseAnswer, DatabaseFacts, DatabaseFault, DatabaseOrder, DatabaseOrigin, DatabasePassword,
    DatabaseRequest, StoredVersion,
};
use quorate_model::project_database::{DatabaseLogin, DatabaseName, DatabaseVersion};
use quorate_model::spec::{ServiceRole, ServiceSpec};

use crate::host::process::SimProcess;

pub(crate) const MAJOR_VERSION: u32 = 17;
/// Longer than the time between two ticks of a host.
const PRIMARY_SILENCE_US: u64 = 150_000;

pub(crate) type ServerContents = BTreeMap<GroupName, SimProjectDatabases>;

/// What a dump carries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DatabaseContents {
    /// The serials of the servers that have written rows, the earliest first.
    pub(crate) rows: Vec<u64>,
    /// The serials of the steps that have changed the schema. Each drops a column with data as soon as it starts.
    pub(crate) migrations: Vec<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SimDatabase {
    /// Tells apart two databases that have had the same version.
    pub(crate) serial: u64,
    pub(crate) contents: DatabaseContents,
    /// The backup that was loaded into it.
    pub(crate) backup: Option<BackupId>,
    is_whole: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SimProjectDatabases {
    pub(crate) versions: BTreeMap<DatabaseVersion, SimDatabase>,
    pub(crate) live: Option<DatabaseVersion>,
    pub(super) highest_token: Token,
    /// The logins that are open.
    pub(crate) logins: BTreeMap<DatabaseLogin, DatabasePassword>,
}

/// The member that has last acknowledged a write.
#[derive(Debug, Clone)]
struct ServingMember {
    host: usize,
    id: InstanceId,
    term: u64,
    seen_us: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct SimDatabaseServer {
    pub(crate) projects: ServerContents,
    /// The login that each container was given at its start.
    pub(crate) given_logins: BTreeMap<InstanceId, (DatabaseLogin, DatabasePassword)>,
    /// For each project whose database was lost with the server's data: the containers that had a login by then.
    bereft: BTreeMap<GroupName, BTreeSet<InstanceId>>,
    primary: Option<ServingMember>,
    /// The server of each clone that has ever had one.
    clone_servers: BTreeMap<GroupName, ServingMember>,
    last_serial: u64,
}

/// The runs of jobs and one-off containers end by themselves too, but are no steps of a release.
pub(crate) fn is_migration(spec: &ServiceSpec) -> bool {
    spec.role() == ServiceRole::Step && !spec.is_job_attempt() && !spec.is_one_off()
}

impl SimProjectDatabases {
    pub(crate) fn find_live(&self) -> Option<&SimDatabase> {
        self.versions.get(&self.live?)
    }

    pub(crate) fn admits(&self, (login, password): &(DatabaseLogin, DatabasePassword)) -> bool {
        self.logins.get(login) == Some(password)
    }

    fn describe(&self, name: &DatabaseName) -> DatabaseFacts {
        let mut facts = DatabaseFacts { major: MAJOR_VERSION, ..DatabaseFacts::default() };
        for (version, database) in &self.versions {
            let stored = StoredVersion {
                version: *version,
                database: name.to_string(),
                bytes: 1,
                is_whole: database.is_whole,
            };
            if self.live == Some(*version) {
                facts.live = Some(stored);
            } else {
                facts
                    .beside
                    .push(StoredVersion { database: format!("quorate_{}", database.serial), ..stored });
            }
        }
        facts
    }
}

impl SimDatabaseServer {
    pub(crate) fn find_live(&self, project: &GroupName) -> Option<&SimDatabase> {
        self.projects.get(project)?.find_live()
    }

    fn find_live_contents(&mut self, project: &GroupName) -> Option<&mut DatabaseContents> {
        let own = self.projects.get_mut(project)?;
        Some(&mut own.versions.get_mut(&own.live?)?.contents)
    }

    fn find_primary(&self, now_us: u64) -> Option<&ServingMember> {
        self.primary.as_ref().filter(|primary| now_us < primary.seen_us + PRIMARY_SILENCE_US)
    }

    pub(crate) fn find_primary_host(&self, now_us: u64) -> Option<usize> {
        self.find_primary(now_us).map(|primary| primary.host)
    }

    pub(crate) fn is_primary(&self, member: &InstanceId, now_us: u64) -> bool {
        self.find_primary(now_us)
            .into_iter()
            .chain(self.list_clone_servers(now_us))
            .any(|it| it.id == *member)
    }

    fn list_clone_servers(&self, now_us: u64) -> impl Iterator<Item = &ServingMember> {
        self.clone_servers.values().filter(move |server| now_us < server.seen_us + PRIMARY_SILENCE_US)
    }

    pub(super) fn find_clone_server_host(&self, name: &ServiceName, now_us: u64) -> Option<usize> {
        self.list_clone_servers(now_us)
            .find(|server| server.id.slot.service == *name)
            .map(|server| server.host)
    }

    pub(super) fn note_clone_server(&mut self, host: usize, process: &SimProcess, now_us: u64) {
        let id = InstanceId { slot: process.slot.clone(), token: process.token };
        let server = ServingMember { host, id, term: 0, seen_us: now_us };
        self.clone_servers.extend(process.spec.group.clone().map(|clone| (clone, server)));
    }

    /// New data of this member have none of the databases that its server had.
    pub(crate) fn initialize(&mut self, member: &ServiceSpec) {
        let clone = member.group.as_ref().filter(|_| member.is_of_clone());
        let is_lost = |project: &&GroupName| {
            clone.map_or_else(|| !self.clone_servers.contains_key(*project), |clone| clone == *project)
        };
        for project in Vec::from_iter(self.projects.keys().filter(is_lost).cloned()) {
            self.projects.remove(&project);
            self.bereft.insert(project, self.given_logins.keys().cloned().collect());
        }
    }

    /// True if the server has lost its data, with the project's database, since this container first started.
    pub(crate) fn has_lost_database_of(&self, project: &GroupName, container: &InstanceId) -> bool {
        self.bereft.get(project).is_some_and(|containers| containers.contains(container))
    }

    pub(super) fn note_primary(&mut self, host: usize, process: &SimProcess, term: u64, now_us: u64) {
        if self.find_primary(now_us).is_none_or(|known| known.term <= term) {
            let id = InstanceId { slot: process.slot.clone(), token: process.token };
            self.primary = Some(ServingMember { host, id, term, seen_us: now_us });
        }
    }

    /// Each container writes to its database once, when it starts.
    pub(super) fn take_write(&mut self, process: &SimProcess) {
        let project = process.spec.uses_database.as_ref();
        let Some(contents) = project.and_then(|project| self.find_live_contents(project)) else { return };
        if is_migration(&process.spec) {
            contents.migrations.push(process.serial);
        } else {
            contents.rows.push(process.serial);
        }
    }

    /// Does what `pg_restore` does. False if that version is not open for a load.
    pub(crate) fn load_dump(
        &mut self,
        project: &GroupName,
        version: DatabaseVersion,
        (backup, contents): (BackupId, DatabaseContents),
    ) -> bool {
        let database = self.projects.get_mut(project).and_then(|own| own.versions.get_mut(&version));
        let Some(database) = database.filter(|database| !database.is_whole) else { return false };
        (database.backup, database.contents) = (Some(backup), contents);
        true
    }

    pub(super) fn carry_out(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
        self.last_serial += 1;
        let empty = SimDatabase {
            serial: self.last_serial,
            contents: DatabaseContents::default(),
            backup: None,
            is_whole: false,
        };
        let own = self.projects.entry(request.project.clone()).or_default();
        match &request.order {
            DatabaseOrder::Inspect
            | DatabaseOrder::CheckLoad { .. }
            | DatabaseOrder::Check { origin: DatabaseOrigin::New, .. } => {}
            DatabaseOrder::Provide { origin: DatabaseOrigin::New, .. }
                if own.live.is_none() && !own.versions.contains_key(&DatabaseVersion::First) =>
            {
                own.versions.insert(DatabaseVersion::First, SimDatabase { is_whole: true, ..empty });
                own.live = Some(DatabaseVersion::First);
            }
            DatabaseOrder::Check { .. } | DatabaseOrder::Provide { .. } => {
                own.live.ok_or(DatabaseFault::Missing)?;
            }
            DatabaseOrder::OpenLogin { login, password } => {
                own.logins.insert(*login, password.clone());
            }
            DatabaseOrder::CloseLogin(login) => {
                own.logins.remove(login);
            }
            DatabaseOrder::BeginLoad { version, .. } => {
                if own.versions.get(version).is_none_or(|known| !known.is_whole) {
                    own.versions.insert(*version, empty);
                }
            }
            DatabaseOrder::FinishLoad(version) => {
                own.versions.get_mut(version).ok_or(DatabaseFault::Missing)?.is_whole = true;
            }
            DatabaseOrder::MakeLive { version, token } => {
                if *token < own.highest_token {
                    return Err(DatabaseFault::Outdated);
                }
                own.versions.get(version).filter(|known| known.is_whole).ok_or(DatabaseFault::Missing)?;
                (own.live, own.highest_token) = (Some(*version), *token);
            }
            DatabaseOrder::Erase(version) if own.live == Some(*version) => {
                return Err(DatabaseFault::Refused("that version is live".to_owned()));
            }
            DatabaseOrder::Erase(version) => {
                own.versions.remove(version);
            }
            DatabaseOrder::Purge => *own = SimProjectDatabases::default(),
            DatabaseOrder::Disown => own.logins.clear(),
        }
        Ok(own.describe(&request.name))
    }
}
