//! The operator of a site, who draws each command and its subject without asking whether it makes sense now. The only
//! thing that this operator never does is to lie: a host is attested dead only while it is off.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_model::access::{NewToken, Role, TokenPurpose};
use quorate_model::asset::{ConfigBody, Digest, Package};
use quorate_model::data::MaxLoss;
use quorate_model::data_backup::WantedBackup;
use quorate_model::env_file::EnvSyntax;
use quorate_model::group::GroupRules;
use quorate_model::ids::ServiceName;
use quorate_model::level::FeatureLevel;
use quorate_model::names::USUAL_RANGES;
use quorate_model::patience::IsolationDefault;
use quorate_model::spec::{OnFailure, ServiceSpec};
use quorate_model::stack_volumes::RestoreScope;
use quorate_model::units::Millis;
use quorate_state::command::{
    AssetChange, BackupSetting, Command, DataChange, ExecRecord, ExistingData, HoldChange, JobAction,
    OneOffOrder, PrimaryChange, RebalanceStep, RolloutAction, SessionChange, SwitchRequest,
};
use quorate_state::{ReleaseFate, State};

use super::commands::OperatorCommand as Kind;
use super::compose::ComposeProject;
use super::releases::{self, DeployFlags};
use super::{clones, databases};
use crate::CoverageEvent;
use crate::data_choices::list_copies;
use crate::host::SimHost;
use crate::host::context::SimContext;
use crate::host::folders::{SimFolder, Writes};
use crate::join::is_vote_needed;
use crate::operator::draw_settings_change;
use crate::random::SimRandom;

const HOUR: Millis = Millis(3_600_000);
/// The time that one repair gets before the next is tried.
const REPAIR_US: u64 = 4_000_000;
/// What a project wrote under plain Compose. No simulated process has this serial.
const EXISTING_WRITES: Writes = Writes { writer: u64::MAX, last: 700 };

#[derive(Clone)]
pub(crate) struct SiteOperator {
    random: SimRandom,
    projects: Vec<ComposeProject>,
    plain_services: Vec<Arc<ServiceSpec>>,
    /// How many of the projects have had their first deploy.
    begun_projects: usize,
    /// The rest of a command line that takes several requests, such as `deploy --prune`.
    queued: VecDeque<Command>,
    next_repair_us: u64,
    has_cluster_repository: bool,
    opens_consoles: bool,
    makes_clones: bool,
}

pub(super) fn pick<T>(random: &mut SimRandom, items: impl IntoIterator<Item = T>) -> Option<T> {
    let items = Vec::from_iter(items);
    let at = random.draw_index(items.len());
    items.into_iter().nth(at)
}

pub(super) fn put_config(name: &str) -> Option<Command> {
    let bytes = b"RESTIC_PASSWORD=a".to_vec();
    let body = Arc::new(ConfigBody { bytes, sealed_by: None, env_syntax: EnvSyntax::Literal });
    Some(Command::ChangeAsset(
        name.parse().ok()?,
        AssetChange::PutConfig { body, replaces: None, is_held: false },
    ))
}

pub(super) fn set_repository(place: Option<&str>) -> Command {
    Command::SetBackupSettings(vec![BackupSetting::Repository(place.map(str::to_owned))])
}

impl SiteOperator {
    pub(super) fn new(
        random: SimRandom,
        projects: Vec<ComposeProject>,
        plain_services: Vec<Arc<ServiceSpec>>,
    ) -> Self {
        // A real node founds its cluster with these settings.
        let mut queued = VecDeque::from([
            Command::SetOnFailure(OnFailure::RollBack),
            Command::SetIsolationDefault(IsolationDefault::Auto),
            Command::SetAddressRange(Some(USUAL_RANGES[0])),
        ]);
        queued.extend(put_config("backup"));
        queued.extend(plain_services.iter().map(|spec| Command::Deploy { spec: spec.clone() }));
        Self {
            random,
            projects,
            plain_services,
            begun_projects: 0,
            queued,
            next_repair_us: 0,
            has_cluster_repository: false,
            opens_consoles: false,
            makes_clones: false,
        }
    }

    pub(super) fn with_cluster_repository(mut self, is_wanted: bool) -> Self {
        self.has_cluster_repository = is_wanted;
        self.queued.extend(is_wanted.then(|| set_repository(Some("/site"))));
        self
    }

    pub(super) fn with_consoles(self, opens_consoles: bool) -> Self {
        Self { opens_consoles, ..self }
    }

    pub(super) fn with_clones(self, makes_clones: bool) -> Self {
        Self { makes_clones, ..self }
    }

    /// The time until the next turn, in microseconds.
    pub(crate) fn draw_pause(&mut self) -> u64 {
        let is_quick = !self.queued.is_empty() || self.random.has_chance(30);
        self.random.draw_between(30_000, if is_quick { 100_000 } else { 1_200_000 })
    }

    pub(crate) fn has_set_up(&self) -> bool {
        self.begun_projects == self.projects.len()
    }

    fn has_databases(&self) -> bool {
        self.projects.iter().any(|project| project.own_database.is_some())
    }

    pub(crate) fn next_command(
        &mut self,
        state: &State,
        hosts: &mut [SimHost],
        ctx: &mut SimContext,
    ) -> Option<Command> {
        if let Some(command) = self.queued.pop_front() {
            return Some(command);
        }
        if !self.has_set_up() {
            // The secret of the backups has to be there first.
            state.configs.values().next()?;
            return self.begin_project(state, hosts, ctx);
        }
        if self.makes_clones && self.random.has_chance(70) {
            let project = pick(&mut self.random, &mut self.projects)?;
            self.queued.extend(clones::draw_commands(project, state, &mut self.random, ctx.now_us));
            return self.queued.pop_front();
        }
        if self.has_databases() {
            // Most operators watch a way back to its end, or few would get there.
            if databases::is_going_back(state) && self.random.has_chance(80) {
                return None;
            }
            if self.random.has_chance(45) {
                let project =
                    pick(&mut self.random, self.projects.iter_mut().filter(|it| it.own_database.is_some()))?;
                self.queued.extend(databases::draw_commands(project, state, &mut self.random));
                return self.queued.pop_front();
            }
        }
        if ctx.has_releases && self.random.has_chance(40) {
            return self.ship_project(state, ctx);
        }
        if self.has_cluster_repository && self.random.has_chance(4) {
            return pick(&mut self.random, [Some("/site"), Some("/other"), None]).map(set_repository);
        }
        if self.opens_consoles && self.random.has_chance(20) {
            if let Some(id) = state.sessions.keys().next() {
                return Some(Command::ChangeSession(SessionChange::Close(id.clone())));
            }
            let members = state.services.values().filter(|it| it.spec.stack_owner().is_some());
            let service = pick(&mut self.random, members)?.spec.name.clone();
            let order = OneOffOrder {
                service,
                release: None,
                command: Vec::new(),
                session_key: state.revision.0.into(),
            };
            return Some(Command::StartOneOff(Box::new(order)));
        }
        let kind = Kind::draw(&mut self.random)?;
        self.draw_command(kind, state, hosts, ctx)
    }

    fn begin_project(
        &mut self,
        state: &State,
        hosts: &mut [SimHost],
        ctx: &mut SimContext,
    ) -> Option<Command> {
        let project = &self.projects[self.begun_projects];
        let slot = project.owner()?.first_slot();
        let specs = project.import(state)?;
        self.begun_projects += 1;
        let is_stateless = project.shipping.is_stateless;
        ctx.count_event(if is_stateless {
            CoverageEvent::ProjectsWithoutVolumes
        } else {
            CoverageEvent::Stacks
        });
        if project.own_database.is_some() {
            ctx.count_event(CoverageEvent::ProjectsWithDatabases);
        }
        if specs.iter().any(|spec| spec.state.standby.is_some()) {
            ctx.count_event(CoverageEvent::StacksWithCopies);
        }
        if specs.iter().any(|spec| spec.state.backup.is_some()) {
            ctx.count_event(CoverageEvent::StacksWithBackups);
        }
        // Some projects were deployed before their cluster had releases.
        let is_release = ctx.has_releases && self.random.has_chance(85);
        if is_stateless || self.random.has_chance(80) {
            if is_release {
                return releases::build_deploy(project, state, DeployFlags::default());
            }
            return Some(Command::DeployServices { specs });
        }
        let host = pick(&mut self.random, hosts.iter_mut().filter(|host| !host.witness))?;
        host.disk.folders.in_place.insert(slot.clone(), SimFolder::unmarked(EXISTING_WRITES));
        let data = ExistingData { node: host.name.clone(), slots: vec![slot] };
        if is_release {
            return releases::build_deploy(
                project,
                state,
                DeployFlags { data: Some(data), ..DeployFlags::default() },
            );
        }
        Some(Command::DeployWithData { specs, data })
    }

    /// Releases a project or rolls it back. Now and then a second operator, who has seen the same State, does so too.
    fn ship_project(&mut self, state: &State, ctx: &mut SimContext) -> Option<Command> {
        let random = &mut self.random;
        let project = pick(random, &mut self.projects)?;
        // Most operators wait for their turn, or few releases would get to their end.
        if releases::find_newest_fate(project, state) == Some(ReleaseFate::Running) && random.has_chance(70) {
            return None;
        }
        let has_rival = random.has_chance(20);
        if has_rival {
            ctx.count_event(CoverageEvent::RivalRequests);
        }
        for _ in 0..=u8::from(has_rival) {
            if random.has_chance(25) {
                self.queued.extend(releases::draw_rollback(project, state, random));
                continue;
            }
            if let Some(edit) = project.draw_release(random) {
                ctx.count_event(edit);
            }
            let flags =
                DeployFlags { prunes: random.has_chance(50), replaces: random.has_chance(50), data: None };
            self.queued.extend(releases::build_deploy(project, state, flags));
        }
        self.queued.pop_front()
    }

    /// The requests, sent after the heal, for the projects that cannot settle without an operator.
    pub(crate) fn list_repairs(&mut self, state: &State, ctx: &SimContext) -> Vec<Command> {
        // No simulated session expires, so the consoles that are still open are closed here.
        let open = state.sessions.keys().filter(|_| self.opens_consoles).cloned();
        let mut repairs = Vec::from_iter(open.map(|id| Command::ChangeSession(SessionChange::Close(id))));
        if !ctx.has_releases || ctx.now_us < self.next_repair_us {
            return repairs;
        }
        if self.has_databases() {
            let needed = databases::list_repairs(state, &self.plain_services);
            if !needed.is_empty() {
                self.next_repair_us = ctx.now_us + REPAIR_US;
            }
            repairs.extend(needed);
        }
        for project in self.projects.iter_mut().filter(|project| releases::needs_repair(project, state)) {
            self.next_repair_us = ctx.now_us + REPAIR_US;
            if project.own_database.is_some() && state.cluster_backup.repository.is_none() {
                repairs.push(set_repository(Some("/site")));
            }
            if state.configs.is_empty() || (self.makes_clones && !clones::has_config(state, "backup")) {
                repairs.extend(put_config("backup"));
            }
            repairs.extend(releases::draw_repair(project, state, &mut self.random));
        }
        repairs
    }

    /// Edits a Compose file and deploys it, now and then with `--prune`.
    fn deploy_edit(&mut self, state: &State, ctx: &mut SimContext) -> Option<Command> {
        if ctx.has_releases {
            return self.ship_project(state, ctx);
        }
        let project = pick(&mut self.random, &mut self.projects)?;
        let edit = project.draw_edit(&mut self.random);
        let specs = project.import(state)?;
        if let Some(edit) = edit {
            ctx.count_event(edit);
        }
        if self.random.has_chance(30) {
            let members =
                state.list_stack_members(&project.owner()?).into_iter().map(|it| it.spec.name.clone());
            let left = members.filter(|name| specs.iter().all(|spec| spec.name != *name));
            self.queued.extend(left.map(|service| Command::DeleteService { service }));
        }
        Some(Command::DeployServices { specs })
    }

    /// Applies a command to a service or, as the command line does, to all services of a stack, dependants first.
    fn expand_stack(
        &mut self,
        state: &State,
        name: ServiceName,
        command: fn(ServiceName) -> Command,
    ) -> Option<Command> {
        let mut members = state.list_stack_members(&name);
        members.sort_by_key(|member| state.referrers.contains_key(&member.spec.name));
        self.queued.extend(members.iter().map(|member| member.spec.name.clone()).chain([name]).map(command));
        self.queued.pop_front()
    }

    /// `None` if the cluster has nothing now that such a command could name.
    fn draw_command(
        &mut self,
        kind: Kind,
        state: &State,
        hosts: &[SimHost],
        ctx: &mut SimContext,
    ) -> Option<Command> {
        let random = &mut self.random;
        let Some(record) = pick(random, state.services.values().filter(|it| !it.is_job())) else {
            return self.deploy_edit(state, ctx);
        };
        let service = record.spec.name.clone();
        let node = pick(random, hosts)?.name.clone();
        let target = random.has_chance(50).then(|| node.clone());
        let data_slot = pick(random, state.data.keys());
        let change_data = |change| Some(Command::ChangeData(data_slot?.clone(), change));
        let dead = hosts.iter().find(|host| !host.powered_on).map(|host| host.name.clone());
        let reason = "maintenance".to_owned();
        Some(match kind {
            // Existing data come only with the first deploy of a project.
            Kind::DeployFile | Kind::DeployWithData => self.deploy_edit(state, ctx)?,
            Kind::DeployService => {
                // `quorate start` deploys the stored spec again.
                let stopped = state.services.values().filter(|it| it.stopped).map(|it| &it.spec);
                let earlier = pick(random, &record.versions).map(|known| &known.spec);
                Command::Deploy {
                    spec: pick(random, stopped.chain(earlier).chain(&self.plain_services))?.clone(),
                }
            }
            Kind::Scale => Command::Scale { service, replicas: pick(random, [0, 1, 1, 2])? },
            Kind::Restart => Command::Restart { service },
            Kind::Stop => self.expand_stack(state, service, |service| Command::StopService { service })?,
            Kind::Delete => {
                self.expand_stack(state, service, |service| Command::DeleteService { service })?
            }
            Kind::Purge => self.expand_stack(state, service, |service| Command::PurgeService { service })?,
            Kind::RollBack => {
                let to = pick(random, &record.versions).map(|known| known.version);
                Command::RollBack { service, to: to.filter(|_| random.has_chance(30)) }
            }
            Kind::SteerRollout => {
                let rolling = state.services.keys().filter(|name| state.running_rollout(name).is_some());
                let service = pick(random, rolling)?.clone();
                Command::SteerRollout { service, action: pick(random, RolloutAction::ALL)? }
            }
            Kind::Hold => Command::ChangeHold(service, HoldChange::Begin { span: HOUR, reason }),
            Kind::Unhold => {
                Command::ChangeHold(pick(random, state.holds.keys())?.clone(), HoldChange::Release)
            }
            Kind::Migrate => {
                let owner = record.spec.stack_owner().filter(|_| random.has_chance(80));
                let slot = owner.map_or_else(|| state.first_replica(record), ServiceName::first_slot);
                Command::Migrate { slot, to: target, parent: None }
            }
            Kind::Cancel => {
                let running = state.operations.iter().filter(|(_, operation)| operation.ended.is_none());
                Command::CancelOperation { operation: *pick(random, running)?.0 }
            }
            Kind::Rebalance => {
                let steps = [
                    RebalanceStep::Begin(vec![service]),
                    RebalanceStep::Begin(Vec::new()),
                    RebalanceStep::Cancel,
                ];
                Command::Rebalance(pick(random, steps)?)
            }
            Kind::Switchover => {
                let request = SwitchRequest { to: target, accepts_loss: random.has_chance(15) };
                Command::ChangePrimary(
                    state.primaries.keys().next()?.clone(),
                    PrimaryChange::Request(request),
                )
            }
            Kind::RestartMember => {
                let change = PrimaryChange::RestartMember(pick(random, 0..3)?);
                Command::ChangePrimary(state.primaries.keys().next()?.clone(), change)
            }
            Kind::SteerJob => {
                let actions = [JobAction::Run, JobAction::Pause, JobAction::Resume, JobAction::Cancel(None)];
                Command::SteerJob(pick(random, state.jobs.keys())?.clone(), pick(random, actions)?)
            }
            Kind::Exec => {
                Command::RecordExec(ExecRecord { slot: service.first_slot(), node, command: Vec::new() })
            }
            Kind::UseCopy => {
                let (generation, node) =
                    pick(random, list_copies(data_slot?, state.data.get(data_slot?)?, hosts))?;
                change_data(DataChange::UseCopy { node, generation })?
            }
            Kind::StartEmpty => change_data(DataChange::StartEmpty)?,
            Kind::KeepData => change_data(DataChange::KeepCurrent)?,
            Kind::Restore => {
                let named = WantedBackup::Id(pick(random, &state.find_backups(data_slot?)?.backups)?.id);
                let wanted = pick(random, [WantedBackup::Latest, named])?;
                change_data(DataChange::RestoreStack {
                    wanted,
                    if_latest: false,
                    scope: RestoreScope::default(),
                })?
            }
            Kind::BackUp => change_data(DataChange::RequestBackup)?,
            Kind::EraseVolume => {
                let volumes = &state.stacks.get(&data_slot?.service)?.ledger.volumes;
                change_data(DataChange::EraseVolume(pick(random, volumes.keys())?.clone()))?
            }
            Kind::Cordon => Command::Cordon { node, on: random.has_chance(70) },
            Kind::Uncordon => {
                let cordoned = state.nodes.iter().filter(|(_, record)| record.cordoned);
                Command::Uncordon { node: pick(random, cordoned)?.0.clone() }
            }
            Kind::Drain => Command::Drain { node, max_in_flight: 2 },
            Kind::Fence => Command::Fence { node, reason },
            Kind::Attest => Command::AttestDead { node: dead?, reason },
            Kind::Leave => Command::Leave { node },
            Kind::RemoveNode => {
                Command::RemoveNode { node: dead.filter(|node| !is_vote_needed(node, hosts, ctx))? }
            }
            Kind::SetSettings => draw_settings_change(random),
            Kind::SetOnFailure => {
                Command::SetOnFailure(pick(random, [OnFailure::Hold, OnFailure::RollBack])?)
            }
            Kind::SetMaxLoss => Command::SetMaxLoss(pick(random, [MaxLoss::Nothing, MaxLoss::All])?),
            Kind::SetOnIsolation => Command::SetIsolationDefault(pick(
                random,
                [IsolationDefault::Auto, IsolationDefault::ByPriority],
            )?),
            Kind::SetAddressRange => {
                Command::SetAddressRange(pick(random, USUAL_RANGES).filter(|_| random.has_chance(70)))
            }
            Kind::SetGroup => {
                let rules =
                    GroupRules { instances: Some(random.draw_between(3, 8)), ..GroupRules::default() };
                Command::SetGroupRules { group: record.spec.group.clone()?, rules }
            }
            Kind::RequireEncryption => Command::RequireEncryption { on: random.has_chance(50) },
            Kind::FinishUpgrade => Command::RaiseLevel { to: FeatureLevel::NEWEST },
            Kind::PutConfig => put_config("backup")?,
            Kind::DeleteConfig => Command::ChangeAsset("backup".parse().ok()?, AssetChange::DeleteConfig),
            Kind::Publish => {
                let digest = Digest([1; 32]);
                let chunks = vec![digest];
                let package = Package {
                    version: String::new(),
                    digest,
                    bytes: 1,
                    unpacked_bytes: 1,
                    chunks,
                    origin: node,
                };
                Command::ChangeAsset("tool".parse().ok()?, AssetChange::Publish(Arc::new(package)))
            }
            Kind::Unpublish => Command::ChangeAsset("tool".parse().ok()?, AssetChange::DeleteArtifact(None)),
            Kind::PutKey => {
                let value = random.next_bits().to_be_bytes().to_vec();
                Command::KvPut { key: b"a".to_vec(), value, ttl: None, if_revision: None }
            }
            Kind::DeleteKey => Command::KvDelete { key: b"a".to_vec(), range_end: None },
            Kind::Evict => Command::ChangeSession(SessionChange::Evict(service, node.to_string())),
            Kind::Silence => Command::Silence { key: service.to_string(), span: HOUR, reason },
            Kind::CreateToken => {
                let token =
                    NewToken { digest: [2; 32], purpose: TokenPurpose::Calls(Role::Viewer), ends_at: None };
                Command::CreateToken { name: "guest".parse().ok()?, token }
            }
            Kind::RevokeToken => Command::RevokeToken { name: "guest".parse().ok()? },
            Kind::ChangeSecret => Command::ChangeSecret { digest: [3; 32], sealed: vec![3; 48] },
            Kind::EndOldSecret => Command::EndOldSecret,
        })
    }
}
