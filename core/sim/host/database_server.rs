//! What the simulated PostgreSQL truly has of each project, and how it carries out a [`DatabaseOrder`].
//!
//! The members decide only whether the server answers. That no failover loses an acknowledged write is checked on their
//! own logs, so the databases of projects are kept once, for the whole server.

use std::collections::BTreeMap;

use quorate_model::data_backup::BackupId;
use quorate_model::ids::{GroupName, InstanceId, Token};
use quorate_model::project_database::orders::{
    DatabaseAnswer, DatabaseFacts, DatabaseFault, DatabaseOrder, DatabaseOrigin, DatabasePassword,
    DatabaseRequest, StoredVersion,
};
use quorate_model::project_database::{DatabaseLogin, DatabaseName, DatabaseVersion};
use quorate_model::spec::{ServiceRole, ServiceSpec};

use crate::CoverageEvent;
use crate::ground_truth::TrueEvent;
use crate::host::context::SimContext;
use crate::host::messages::SimEvent;
use crate::host::process::SimProcess;
use crate::network::SEGMENT_COUNT;
use crate::planted_bugs::BugKind;

pub(crate) const MAJOR_VERSION: u32 = 17;
/// Longer than the time between two ticks of a host.
const PRIMARY_SILENCE_US: u64 = 150_000;
const LATE_ORDER_US: (u64, u64) = (300_000, 9_000_000);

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
    highest_token: Token,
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
    primary: Option<ServingMember>,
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
        self.find_primary(now_us).is_some_and(|primary| primary.id == *member)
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

    fn carry_out(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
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

fn fail_to_reach() -> DatabaseAnswer {
    Err(DatabaseFault::Unreachable("no primary has answered".to_owned()))
}

impl SimContext {
    pub(crate) fn reaches_database_server(&self, from: usize) -> bool {
        self.database_server.find_primary_host(self.now_us).is_some_and(|to| {
            let is_open = |segment| {
                self.network.is_open(from, to, segment, self.now_us)
                    && self.network.is_open(to, from, segment, self.now_us)
            };
            from == to || (0..SEGMENT_COUNT).any(is_open)
        })
    }

    /// Sends an order over the network. One that has timed out may still arrive, at whichever member is the primary then.
    pub(super) fn order_database(&mut self, from: usize, request: DatabaseRequest) -> DatabaseAnswer {
        let is_held_up = self.may_fail_randomly() && self.random.has_chance(12);
        if self.reaches_database_server(from) && !is_held_up {
            return self.order_local_database(&request);
        }
        if !request.order.is_question() && self.may_fail_randomly() {
            let delay_us = self.random.draw_between(LATE_ORDER_US.0, LATE_ORDER_US.1);
            self.schedule_after(delay_us, SimEvent::LateDatabaseOrder(Box::new(request)));
        }
        fail_to_reach()
    }

    /// The order is carried out, but its answer may be lost.
    pub(super) fn order_local_database(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
        let answer = self.carry_out_order(request);
        if self.may_fail_randomly() && self.random.has_chance(8) {
            self.count_event(CoverageEvent::DatabaseAnswersLost);
            return fail_to_reach();
        }
        answer
    }

    pub(crate) fn receive_late_order(&mut self, request: &DatabaseRequest) {
        if self.database_server.find_primary(self.now_us).is_some() {
            self.count_event(CoverageEvent::LateDatabaseOrders);
            if self.carry_out_order(request) == Err(DatabaseFault::Outdated) {
                self.count_event(CoverageEvent::LateExchangesRefused);
            }
        }
    }

    fn carry_out_order(&mut self, request: &DatabaseRequest) -> DatabaseAnswer {
        if request.order.is_question() {
            return self.database_server.carry_out(request);
        }
        let before = self.database_server.projects.clone();
        self.plant_server_bugs(request);
        let answer = self.database_server.carry_out(request);
        let DatabaseRequest { project, order, .. } = request;
        self.write_transcript(format_args!(
            "the server gets for {project} {order:?}: {:?}",
            answer.as_ref().err()
        ));
        let after = self.database_server.projects.clone();
        self.true_events.push(TrueEvent::DatabaseOrdered {
            request: Box::new(request.clone()),
            before,
            after,
        });
        answer
    }

    fn plant_server_bugs(&mut self, request: &DatabaseRequest) {
        let forgets_token = self.has_bug(BugKind::ServerForgetsToken);
        let takes_all = self.has_bug(BugKind::RestoreTakesWholeServer)
            && matches!(request.order, DatabaseOrder::MakeLive { .. });
        let closes_both = self.has_bug(BugKind::RotationClosesBothLogins)
            && matches!(request.order, DatabaseOrder::CloseLogin(_));
        for (project, own) in &mut self.database_server.projects {
            if forgets_token {
                own.highest_token = Token::default();
            }
            if takes_all && *project != request.project {
                own.versions.values_mut().for_each(|database| database.contents.rows.clear());
            }
            if closes_both && *project == request.project {
                own.logins.clear();
            }
        }
    }
}
