//! Builds the command that deploys a clone, and answers questions about the clones that exist.
//!
//! The services of a clone are derived before the command is proposed, and not in `apply`, so that a later release may derive
//! them differently without changing how a stored log replays. `apply` only checks that they are sealed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::data::DataSource;
use quorate_model::data_backup::{BackupId, DataBackup};
use quorate_model::database::{DatabaseSpec, FirstData};
use quorate_model::document::{YamlValue, yaml_text};
use quorate_model::ids::{GroupName, NodeId, ServiceName, SlotId, Token};
use quorate_model::level::FeatureLevel;
use quorate_model::names::NAME_SUFFIX;
use quorate_model::project_clone::{
    AllowedDestination, CloneData, ClonePurpose, MAX_LIFETIME, POSTGRES_VERSION_VARIABLE, WantedCloneData,
    check_clone_name,
};
use quorate_model::routes::list_routes;
use quorate_model::spec::{
    CloneRecipe, RefusedKey, RefusedPlace, ServiceSpec, SpecDefaults, name_clone_server, parse_service,
};
use quorate_model::units::{Millis, WallMs};
use xxhash_rust::xxh3::xxh3_64;

use crate::command::{CloneOrder, Command, ReleaseOrder};
use crate::{
    CloneStage, DatabasePresence, ProjectClone, Rejection, Release, ReleaseFate, ServiceRecord, State,
};

/// The ports of the clones' PostgreSQLs. They lie below the automatic ports.
const SERVER_PORTS: std::ops::Range<u16> = 15_000..16_000;
/// The parameters of the original's server that change what queries do. The others are about its size or its archive.
const COPIED_PARAMETERS: [&str; 10] = [
    "datestyle",
    "default_",
    "intervalstyle",
    "lc_",
    "maintenance_work_mem",
    "max_connections",
    "max_locks_per_transaction",
    "search_path",
    "shared_preload_libraries",
    "timezone",
];

/// What an operator, or the schedule of proofs, asks for.
#[derive(Debug, Clone)]
pub struct CloneRequest {
    pub name: GroupName,
    pub original: GroupName,
    pub purpose: ClonePurpose,
    /// `None` keeps the data of a clone that exists, and gives a new one those of the present.
    pub data: Option<WantedCloneData>,
    pub lifetime: Option<Millis>,
    pub host: Option<String>,
    /// The services as the original would get them. Without them, the clone runs the release that belongs to its data.
    pub services: Option<Vec<Arc<ServiceSpec>>>,
    pub commit: Option<String>,
    /// The major version of the original's PostgreSQL, if that has told it.
    pub postgres: Option<u32>,
}

fn refused(because: String, remedy: impl Into<String>) -> Rejection {
    Rejection::Refused { because, remedy: remedy.into().into() }
}

fn refuse_key(key: RefusedKey) -> Rejection {
    let subject = match &key.place {
        RefusedPlace::Service(name) if key.path.is_empty() => format!("{name}: "),
        RefusedPlace::Service(name) => format!("{name}, {}: ", key.path),
        RefusedPlace::Line(_) => String::new(),
    };
    refused(format!("{subject}{}", key.reason), key.remedy.clone()).with_key(key)
}

/// Other clones read such folders where they lie. A proof must not depend on the host, so it takes them from the backup.
fn restore_read_folders(spec: &mut Arc<ServiceSpec>) {
    if spec.stack.is_some()
        && let Some(stack) = &mut Arc::make_mut(spec).stack
    {
        Arc::make_mut(stack).folders.iter_mut().for_each(|folder| folder.is_only_read = false);
    }
}

impl CloneRequest {
    pub fn new(name: GroupName, original: GroupName, purpose: ClonePurpose) -> Self {
        let (data, lifetime, host, services, commit, postgres) = (None, None, None, None, None, None);
        Self { name, original, purpose, data, lifetime, host, services, commit, postgres }
    }
}

impl State {
    /// The clone to which this service belongs.
    pub fn find_clone_of(&self, service: &ServiceName) -> Option<(&GroupName, &ProjectClone)> {
        let spec = &self.services.get(service)?.spec;
        let name = spec.group.as_ref().filter(|_| spec.is_of_clone())?;
        Some((name, self.project_clones.get(name)?))
    }

    /// The services of a clone, including those that are being deleted.
    pub fn list_clone_services(&self, name: &GroupName) -> Vec<&ServiceRecord> {
        let names = self.project_clones.get(name).into_iter().flat_map(|clone| &clone.services);
        let services = names.filter_map(|name| self.services.get(name));
        services.filter(|it| it.spec.is_of_clone() && it.spec.group.as_ref() == Some(name)).collect()
    }

    /// What the newest files of a clone let it reach.
    pub fn list_allowed_destinations(&self, name: &GroupName) -> BTreeSet<&AllowedDestination> {
        let live = self.list_clone_services(name).into_iter().filter(|service| !service.deleting);
        live.flat_map(|service| &service.spec.clone_rules).flat_map(|rules| &rules.may_reach).collect()
    }

    /// The slot from which the node has to copy the data for this generation of a clone's stack.
    pub fn find_copied_original(&self, slot: &SlotId, generation: Token) -> Option<SlotId> {
        let (_, clone) =
            self.find_clone_of(&slot.service).filter(|(_, it)| it.order.data == CloneData::Present)?;
        self.find_stack_spec(&slot.service)?;
        let data = self.data.get(slot).filter(|data| data.home.is_none())?;
        data.pending
            .as_ref()
            .filter(|it| it.generation == generation && matches!(it.source, DataSource::Local { .. }))?;
        Some(ServiceName::of_stack(clone.order.original.as_str()).ok()?.first_slot())
    }

    /// The backup with which this slot of a clone begins.
    pub fn find_cloned_backup(&self, slot: &SlotId) -> Option<BackupId> {
        match self.find_clone_of(&slot.service)?.1.order.data {
            CloneData::Backup(id) => Some(id),
            CloneData::Nothing | CloneData::Present => None,
        }
    }

    /// Refuses to treat the data of a clone like data that matter. A restore would also bring back what `on_clone` has scrubbed.
    pub(crate) fn check_not_of_clone(&self, slot: &SlotId) -> Result<(), Rejection> {
        let Some((name, clone)) = self.find_clone_of(&slot.service) else { return Ok(()) };
        let original = &clone.order.original;
        Err(refused(
            format!("{name} is a clone of {original}, so it has no backups of its own"),
            format!(
                "to give it other data, run `quorate deploy --name {name} --data-from {original} --refresh`"
            ),
        ))
    }

    /// Refuses to choose data for a clone that has yet to get those of its original, since its node would ignore the choice.
    pub(crate) fn check_clone_has_data(&self, slot: &SlotId) -> Result<(), Rejection> {
        let Some((name, clone)) = self.find_clone_of(&slot.service) else { return Ok(()) };
        let is_stack = self.find_stack_spec(&slot.service).is_some();
        if clone.order.data == CloneData::Nothing || !is_stack || self.data_home(slot).is_some() {
            return Ok(());
        }
        let original = &clone.order.original;
        Err(refused(
            format!("{name} is a clone, and starts only with the data of {original}"),
            format!("to make it anew, run `quorate deploy --name {name} --data-from {original} --refresh`"),
        ))
    }

    /// True if this project is a clone that began with the data of its original, and its server no longer has the database.
    pub fn has_clone_lost_database(&self, name: &GroupName) -> bool {
        self.project_clones.get(name).is_some_and(|clone| clone.order.data != CloneData::Nothing)
            && self.project_databases.get(name).is_some_and(|it| it.presence == DatabasePresence::Missing)
    }

    /// Returns the command that makes the clone, or deploys another release to it.
    pub fn plan_clone(&self, request: &CloneRequest, now: WallMs) -> Result<Command, Rejection> {
        let CloneRequest { name, original, .. } = request;
        let order = self.plan_clone_order(request, now)?;
        let owner = self.find_project_slot(original);
        let backup = owner.as_ref().and_then(|slot| self.find_ordered_backup(slot, order.data));
        let (mut services, commit) = match &request.services {
            Some(services) => (services.clone(), request.commit.clone()),
            None => {
                let release = self.find_cloned_release(original, backup)?;
                (release.members.values().map(|member| member.spec.clone()).collect(), release.commit.clone())
            }
        };
        if order.purpose == ClonePurpose::Proof {
            services.iter_mut().for_each(restore_read_folders);
        }
        self.check_destinations(original, &services)?;
        let policy = owner.as_ref().and_then(|slot| self.services.get(&slot.service)).map(|owner| {
            // The repository stays unnamed if the original's does, so that an operator's backups are found where they lie.
            let unwritten =
                || quorate_model::spec::DataBackupPolicy::unwritten(owner.spec.state.capture_or_default());
            owner.spec.state.backup.as_deref().cloned().or_else(unwritten)
        });
        let policy = policy.flatten().filter(|_| matches!(order.data, CloneData::Backup(_)));
        let recipe = CloneRecipe {
            name,
            original,
            purpose: order.purpose,
            node: &order.node,
            runs_steps: request.services.is_some(),
            host: order.host.as_deref(),
            backups: policy.as_ref(),
            services: &services,
        };
        let mut specs = recipe.derive_services().map_err(refuse_key)?;
        if specs.iter().all(|spec| spec.stack.is_some()) {
            return Err(refused(
                format!("{original} has no service that a clone would run"),
                "deploy a server",
            ));
        }
        if order.data != CloneData::Nothing && specs.iter().all(|spec| spec.stack.is_none()) {
            let because = format!("these files have no volume for the data of {original}");
            return Err(refused(because, "declare the volumes that the project has"));
        }
        if let Some(database) = services.iter().find_map(|spec| spec.project_database.as_ref()) {
            let dumped =
                owner.as_ref().zip(backup).and_then(|(slot, it)| self.find_backup_database(slot, it.id));
            let version = request.postgres.or(dumped.map(|dump| dump.major));
            specs.push(self.derive_server(&recipe, &database.server, version)?);
        }
        let is_kept = |name: &ServiceName| specs.iter().any(|spec| spec.name == *name);
        let deployed =
            self.list_clone_services(name).into_iter().filter(|it| !it.deleting && !it.spec.is_one_off());
        let release = ReleaseOrder {
            commit,
            pruned: deployed.map(|service| service.spec.name.clone()).filter(|name| !is_kept(name)).collect(),
            replaces: self.candidates.get(name).map(|candidate| candidate.number),
            ..ReleaseOrder::new(name.clone())
        };
        let specs = specs.into_iter().map(Arc::new).collect();
        Ok(Command::DeployClone { specs, release: Box::new(release), order: Box::new(order) })
    }

    fn plan_clone_order(&self, request: &CloneRequest, now: WallMs) -> Result<CloneOrder, Rejection> {
        let CloneRequest { name, original, purpose, .. } = request;
        if self.level < FeatureLevel::V0_14 {
            return Err(refused(
                "not every node knows clones yet".to_owned(),
                "finish the upgrade of all nodes",
            ));
        }
        check_clone_name(name.as_str())
            .map_err(|why| refused(why, format!("choose a name such as {original}-pr12")))?;
        if let Some(lifetime) = request.lifetime.filter(|it| it.0 == 0 || *it > MAX_LIFETIME) {
            return Err(refused(
                format!("a clone cannot expire after {lifetime}"),
                "choose a time of up to 366d",
            ));
        }
        self.check_clone_name_is_free(name, original)?;
        if let Some(known) = self.project_clones.get(name).filter(|known| known.stage == CloneStage::Open) {
            let wanted =
                request.data.map(|wanted| self.choose_clone_data(original, wanted, now)).transpose()?;
            if wanted.is_some_and(|(data, _)| data != known.order.data) {
                return Err(refused(
                    format!("{name} has other data already"),
                    "to replace them, add --refresh",
                ));
            }
            let lifetime = (known.order.purpose == *purpose).then_some(known.order.lifetime);
            return Ok(CloneOrder {
                purpose: *purpose,
                lifetime: request.lifetime.or(lifetime).unwrap_or(purpose.default_lifetime()),
                host: request.host.clone().or_else(|| known.order.host.clone()),
                ..known.order.clone()
            });
        }
        if self.current_release(original).is_none() {
            return Err(refused(
                format!("no project {original} has a release that is done"),
                "see `quorate services`",
            ));
        }
        if let Some(clone) = self.project_clones.get(original) {
            return Err(refused(
                format!("{original} is a clone itself"),
                format!("clone {}", clone.order.original),
            ));
        }
        let emptied = self.project_clones.get(name).map(|known| &known.order);
        let (data, data_at) = self.choose_clone_data(original, request.data.unwrap_or_default(), now)?;
        Ok(CloneOrder {
            original: original.clone(),
            purpose: *purpose,
            data,
            data_at,
            node: self.choose_clone_node(original)?.clone(),
            lifetime: request
                .lifetime
                .or(emptied.map(|it| it.lifetime))
                .unwrap_or(purpose.default_lifetime()),
            host: request.host.clone().or_else(|| emptied?.host.clone()),
        })
    }

    /// The end of a clone erases everything under its name, so that name must stand for nothing else, not even for the data
    /// of a deleted project.
    pub(crate) fn check_clone_name_is_free(
        &self,
        name: &GroupName,
        original: &GroupName,
    ) -> Result<(), Rejection> {
        let remedy = "choose another name for the clone";
        if let Some(known) = self.project_clones.get(name) {
            if known.order.original != *original {
                return Err(refused(format!("{name} is a clone of {}", known.order.original), remedy));
            }
            let is_going = known.stage == CloneStage::Ending
                || (known.stage == CloneStage::Emptying && !self.list_clone_services(name).is_empty());
            if is_going {
                let remedy = format!("try again in a moment; if that lasts, see `quorate why {name}`");
                return Err(refused(format!("the earlier clone {name} is still being erased"), remedy));
            }
            return Ok(());
        }
        let is_used = self
            .services
            .values()
            .any(|it| it.spec.group.as_ref() == Some(name) || it.spec.name.as_str() == name.as_str());
        if is_used {
            return Err(refused(format!("{name} is deployed, and is no clone"), remedy));
        }
        let has_data = self.project_databases.contains_key(name)
            || ServiceName::of_stack(name.as_str()).is_ok_and(|owner| self.stacks.contains_key(&owner));
        if has_data {
            return Err(refused(format!("the data of a deleted project {name} are still kept"), remedy));
        }
        Ok(())
    }

    /// Returns the data that a new clone of this project would get, and their moment.
    pub fn choose_clone_data(
        &self,
        original: &GroupName,
        wanted: WantedCloneData,
        now: WallMs,
    ) -> Result<(CloneData, WallMs), Rejection> {
        let slot = self.find_project_slot(original);
        if wanted == WantedCloneData::Present {
            return Ok((if slot.is_some() { CloneData::Present } else { CloneData::Nothing }, now));
        }
        let backups = slot.as_ref().map(|slot| self.list_dated_backups(slot)).unwrap_or_default();
        let found = backups.iter().find(|(backup, moment)| match wanted {
            WantedCloneData::Backup(id) => backup.id == id,
            WantedCloneData::BackupUntil(time) => moment.round_end() <= time,
            WantedCloneData::Present | WantedCloneData::LatestBackup => true,
        });
        let Some((backup, _)) = found else {
            return Err(match backups[..] {
                [] => refused(
                    format!("{original} has no backup"),
                    format!("make one: quorate backups {original} --now"),
                ),
                _ => refused(
                    format!("{original} has no such backup"),
                    format!("see `quorate state {original}`"),
                ),
            });
        };
        Ok((CloneData::Backup(backup.id), backup.at))
    }

    fn find_ordered_backup(&self, slot: &SlotId, data: CloneData) -> Option<&DataBackup> {
        self.find_backups(slot)?.backups.iter().find(|backup| data == CloneData::Backup(backup.id))
    }

    /// The clone runs beside the original's data, since that node has the images and whatever the original reads from its host.
    pub fn choose_clone_node(&self, original: &GroupName) -> Result<&NodeId, Rejection> {
        let of_data =
            self.find_project_slot(original).map(|slot| self.data_home(&slot).map(|home| &home.node));
        let of_claims = || {
            let mut services = self.list_project_services(original).into_iter();
            services.find_map(|service| Some(&self.claims_of(&service.spec.name).next()?.1.node))
        };
        let remedy = format!("see `quorate why {original}`");
        let Some((node, record)) =
            of_data.unwrap_or_else(of_claims).and_then(|it| Some((it, self.nodes.get(it)?)))
        else {
            return Err(refused(
                format!("{original} is on no node, and a clone runs beside its original"),
                remedy,
            ));
        };
        let obstacle = match record {
            _ if record.is_lost() => "is lost",
            _ if record.cordoned || record.leaving => "is cordoned",
            _ if !record.keeps_log() => "is an agent",
            _ => return Ok(node),
        };
        Err(refused(format!("a clone runs beside its original, and {node} {obstacle}"), remedy))
    }

    /// The release that ran when the backup was made, as far as it is remembered, or else the current one.
    fn find_cloned_release(
        &self,
        original: &GroupName,
        backup: Option<&DataBackup>,
    ) -> Result<&Release, Rejection> {
        let taken_for =
            backup.and_then(|backup| self.release_backups_of(original).find(|(.., id)| *id == backup.id));
        let done = || {
            self.releases_of(original)
                .filter(|(_, it)| it.fate == ReleaseFate::Done && !it.members.is_empty())
        };
        let of_backup = done().find(|(number, release)| match (taken_for, backup) {
            (Some((next, ..)), _) => *number < next,
            // A backup is dated in whole seconds.
            (None, Some(backup)) => release.at.0 / 1_000 <= backup.at.0 / 1_000,
            (None, None) => true,
        });
        let found = of_backup.or_else(|| done().last()).map(|(_, release)| release);
        found.ok_or_else(|| {
            refused(format!("no release of {original} can be deployed again"), "name its files")
        })
    }

    /// A file may let a clone out, but not to its original.
    fn check_destinations(
        &self,
        original: &GroupName,
        services: &[Arc<ServiceSpec>],
    ) -> Result<(), Rejection> {
        let deployed = self.list_project_services(original).into_iter().map(|service| &service.spec);
        let mut own = BTreeSet::new();
        for spec in deployed.chain(services) {
            let servers = spec.project_database.iter().map(|database| &database.server);
            own.extend(
                servers.chain([&spec.name]).map(|name| format!("{name}{NAME_SUFFIX}").to_ascii_lowercase()),
            );
            own.extend(list_routes(&spec.labels).into_iter().map(|route| route.host));
            own.extend(spec.addresses.iter().map(|address| address.ip.to_string()));
        }
        for spec in services {
            let mut wanted = spec.clone_rules.iter().flat_map(|rules| &rules.may_reach);
            if let Some(found) = wanted.find(|it| own.contains(it.host.trim_start_matches("replica."))) {
                let reason =
                    format!("{} belongs to {original}, which its clone must never reach", found.host);
                return Err(refuse_key(RefusedKey::new(&spec.name, "clone_may_reach", reason, "remove it")));
            }
        }
        Ok(())
    }

    /// A PostgreSQL of one member. Its superuser has the password of the original's, which no container of the clone gets.
    fn derive_server(
        &self,
        recipe: &CloneRecipe<'_>,
        original: &ServiceName,
        version: Option<u32>,
    ) -> Result<ServiceSpec, Rejection> {
        let fail = |why: String| {
            refused(
                format!("{} cannot get a PostgreSQL: {why}", recipe.name),
                format!("see `quorate why {original}`"),
            )
        };
        let name = name_clone_server(recipe.name).ok_or_else(|| fail("its name is too long".to_owned()))?;
        if let Some(known) = self
            .list_clone_services(recipe.name)
            .iter()
            .find(|it| it.spec.name == name && it.spec.database.is_some())
        {
            return Ok(ServiceSpec::clone(&known.spec));
        }
        let source = self.services.get(original).map(|service| &service.spec);
        let (source, database) = source
            .and_then(|spec| Some((spec, spec.database.as_deref()?)))
            .ok_or_else(|| fail(format!("{original} is no PostgreSQL that Quorate runs")))?;
        let text = write_server(&name, source, database, self.choose_server_port(&name));
        let defaults = SpecDefaults { knows_auto_sync: true, ..SpecDefaults::default() };
        let mut spec = recipe.adopt(parse_service(&text, &defaults).map_err(|why| fail(why.to_string()))?);
        // No file may set a variable with this prefix, so it cannot be a part of the text.
        if let Some((version, environment)) = version.zip(spec.workload.environment_mut()) {
            environment.insert(POSTGRES_VERSION_VARIABLE.to_owned(), version.to_string());
        }
        spec.listen = spec.choose_listen(None);
        spec.assets = self.pin_assets(&spec.name, &spec.assets)?;
        Ok(spec)
    }

    /// The search begins at a place that depends on the name, so that clones which are made at once get different ports.
    fn choose_server_port(&self, name: &ServiceName) -> u16 {
        let taken = self.services.values().flat_map(|service| service.spec.list_host_ports(&[]));
        let taken = BTreeSet::from_iter(taken.map(|(_, port)| port.host));
        let first = (xxh3_64(name.as_str().as_bytes()) % SERVER_PORTS.len() as u64) as usize;
        let mut ports = SERVER_PORTS.cycle().skip(first).take(SERVER_PORTS.len());
        ports.find(|port| !taken.contains(port)).unwrap_or(SERVER_PORTS.start)
    }
}

fn write_server(name: &ServiceName, source: &ServiceSpec, database: &DatabaseSpec, port: u16) -> String {
    let map = |pairs: Vec<(&str, YamlValue)>| {
        YamlValue::Map(pairs.into_iter().map(|(key, it)| (key.to_owned(), it)).collect())
    };
    let texts = |pairs: BTreeMap<String, String>| {
        YamlValue::Map(pairs.into_iter().map(|(key, it)| (key, yaml_text(it))).collect())
    };
    let plain = |text: &dyn ToString| YamlValue::Unquoted(text.to_string());
    let mut parameters = database.parameters.clone();
    parameters.retain(|name, _| COPIED_PARAMETERS.iter().any(|copied| name.starts_with(copied)));
    let options = if let FirstData::New(options) = &database.first_data { &options[..] } else { &[] };
    let mut environment = source.workload.environment().cloned().unwrap_or_default();
    environment.retain(|name, _| ["PATH", "LANG", "TZ"].contains(&name.as_str()) || name.starts_with("LC_"));
    let mut spec = vec![("port", plain(&port)), ("environment", texts(environment))];
    spec.extend(source.workload.host_user().map(|user| ("user", yaml_text(user))));
    let database = vec![
        ("kind", yaml_text("postgres")),
        ("password", yaml_text(&database.password)),
        ("parameters", texts(parameters)),
        ("initdb", YamlValue::List(options.iter().map(yaml_text).collect())),
    ];
    let keys = vec![
        ("name", yaml_text(name)),
        ("replicas", plain(&1)),
        ("database", map(database)),
        ("spec", map(spec)),
        ("state", map(vec![("backup", plain(&false))])),
    ];
    map(keys).to_yaml()
}
