//! Derives the services of a clone from those of its original. What the clone must not share is replaced or left out. What
//! remains unsealed is then refused by `seal`, with the original's name and key.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::seal::leads_to_host;
use super::{
    CloneRules, Constraint, DataBackupPolicy, HealthPolicy, Listen, MaxLoss, Mount, NamedPorts, OnFailure,
    Placement, Priority, RefusedKey, RefusedPlace, Relations, Resources, RestartWhen, RoutePolicy,
    ServiceRole, ServiceSpec, StackSpec, StackVolume, StatePolicy, UpdatePolicy, Volume, Workload,
    escape_references,
};
use crate::ids::{GroupName, NodeId, ServiceName};
use crate::mounts::EMPTY_LABEL;
use crate::names::NAME_SUFFIX;
use crate::own_folders::{find_path_below, lies_in};
use crate::project_clone::{
    CLONE_VARIABLE, ClonePurpose, FOLDER_CONTENT, HOST_VARIABLE, REACH_VARIABLE, name_empty_volume,
    name_folder_volume, name_login_secret,
};
use crate::project_database::{BeforeRelease, ProjectDatabase};
use crate::routes::{HOST_LABEL, Route, list_routes};
use crate::units::Millis;

/// The name of a clone's PostgreSQL within the clone.
const SERVER_NAME: &str = "clone-db";

pub struct CloneRecipe<'a> {
    pub name: &'a GroupName,
    pub original: &'a GroupName,
    pub purpose: ClonePurpose,
    pub node: &'a NodeId,
    /// False if the services are a release that has run on the data already, so that its steps are left out.
    pub runs_steps: bool,
    /// The host name in place of the one that is derived from the original's first.
    pub host: Option<&'a str>,
    /// The policy of the original, if the data come from one of its backups.
    pub backups: Option<&'a DataBackupPolicy>,
    /// The services of the original, or the files of a new release as the original would get them.
    pub services: &'a [Arc<ServiceSpec>],
}

/// The name of the throw-away PostgreSQL of a clone.
pub fn name_clone_server(clone: &GroupName) -> Option<ServiceName> {
    format!("{clone}-{SERVER_NAME}").parse().ok()
}

fn list_mounts(spec: &ServiceSpec) -> &[Mount] {
    if let Workload::Container(container) = &spec.workload { &container.mounts } else { &[] }
}

impl CloneRecipe<'_> {
    /// The owner of the stack comes first. The PostgreSQL that it may name is not among the services.
    pub fn derive_services(&self) -> Result<Vec<ServiceSpec>, RefusedKey> {
        let mut members = Vec::new();
        for source in self.services.iter().filter(|spec| spec.stack.is_none() && self.is_kept(spec)) {
            members.push(check_sealed(source, self.derive_member(source)?)?);
        }
        self.add_steps(&mut members)?;
        if self.purpose == ClonePurpose::Proof {
            // A proof runs by a schedule and on data that nothing has scrubbed, so it reaches nothing at all.
            members.iter_mut().for_each(|member| member.clone_rules = None);
        }
        let owner =
            self.find_owner().map(|source| check_sealed(source, self.derive_owner(source, &members)?));
        Ok(owner.transpose()?.into_iter().chain(members).collect())
    }

    /// Makes any service one of the clone: it runs on the clone's node, reserves nothing, and is the first to stop.
    pub fn adopt(&self, mut spec: ServiceSpec) -> ServiceSpec {
        let here = Constraint { attribute: "node".to_owned(), equal: true, value: self.node.to_string() };
        spec.group = Some(self.name.clone());
        spec.origin.clone_of = Some(self.original.clone());
        spec.origin.address_of = None;
        spec.priority = Priority::Low;
        spec.resources = Resources::default();
        spec.placement = Placement { constraints: vec![here], ..Placement::default() };
        // Nobody tends the seal on a node whose process is gone, so the guard stops the clone when the lease ends.
        spec.keep_on_isolation = false;
        spec.patience = spec.job.is_none().then_some(Millis(0));
        spec.addresses.clear();
        spec.runbook = None;
        spec
    }

    fn find_owner(&self) -> Option<&ServiceSpec> {
        self.services.iter().map(Arc::as_ref).find(|spec| spec.stack.is_some())
    }

    fn find_source(&self, name: &ServiceName) -> Option<&ServiceSpec> {
        self.services.iter().map(Arc::as_ref).find(|spec| spec.name == *name)
    }

    /// A service that runs on every node serves the hosts, as a shipper of logs does, and not the project's data.
    fn is_kept(&self, spec: &ServiceSpec) -> bool {
        !spec.is_on_every_node()
            && !spec.is_one_off()
            && spec.origin.address_of.is_none()
            && (self.runs_steps || spec.role() != ServiceRole::Step)
    }

    fn name_within<'n>(&self, name: &'n ServiceName) -> &'n str {
        ServiceName::of_stack(self.original.as_str()).map_or(name.as_str(), |owner| name.name_within(&owner))
    }

    fn rename(&self, name: &ServiceName) -> Result<ServiceName, RefusedKey> {
        let is_owner = self.find_owner().is_some_and(|owner| owner.name == *name);
        let renamed = if is_owner {
            ServiceName::of_stack(self.name.as_str())
        } else {
            format!("{}-{}", self.name, self.name_within(name)).parse()
        };
        renamed.map_err(|why| RefusedKey::new(name, "", why.to_string(), "give the clone a shorter name"))
    }

    /// Renames those of these services that the clone has. One that is left out is replaced by what it has waited for.
    fn rename_awaited(&self, names: &[ServiceName]) -> Result<Vec<ServiceName>, RefusedKey> {
        let mut renamed = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut next = Vec::from_iter(names);
        while let Some(name) = next.pop() {
            match self.find_source(name).filter(|_| seen.insert(name)) {
                Some(source) if self.is_kept(source) => _ = renamed.insert(self.rename(name)?),
                Some(source) => next.extend(&source.relations.after),
                None => {}
            }
        }
        Ok(Vec::from_iter(renamed))
    }

    fn derive_member(&self, source: &ServiceSpec) -> Result<ServiceSpec, RefusedKey> {
        let mut spec = self.adopt(ServiceSpec { name: self.rename(&source.name)?, ..source.clone() });
        let with = source
            .relations
            .with
            .as_ref()
            .filter(|host| self.find_source(host).is_some_and(|it| self.is_kept(it)));
        spec.relations = Relations {
            after: self.rename_awaited(&source.relations.after)?,
            needs: self.rename_awaited(&source.relations.needs)?,
            with: with.map(|host| self.rename(host)).transpose()?,
            starts: source.relations.starts,
            ..Relations::default()
        };
        if source.uses_database.as_ref() == Some(self.original) {
            spec.uses_database = Some(self.name.clone());
            // For a job, `after` is a trigger.
            spec.relations.after.extend(name_clone_server(self.name).filter(|_| source.job.is_none()));
        }
        match &mut spec.job {
            Some(policy) => {
                let policy = Arc::make_mut(policy);
                policy.schedules.clear();
                policy.after = None;
            }
            None => {
                spec.replicas = source.replicas.min(1);
                // A failed version stays, so that somebody can look at it.
                let policy = UpdatePolicy {
                    healthy_for: Millis(0),
                    on_failure: Some(OnFailure::Hold),
                    deadline: source.update.unwrap_or_default().deadline,
                    ..UpdatePolicy::default()
                };
                spec.update = Some(policy);
            }
        }
        (spec.starts_first, spec.overlaps) = (false, false);
        self.replace_host_names(source, &mut spec);
        self.replace_mounts(source, &mut spec)?;
        self.close_network(source, &mut spec);
        Ok(spec)
    }

    /// `shop-pr12.shop.example` for `shop.example`. The name is below the original's, so one wildcard in DNS covers all clones.
    fn derive_routes(&self, source: &ServiceSpec) -> BTreeSet<Route> {
        let first = self.services.iter().flat_map(|spec| list_routes(&spec.labels)).find(Route::has_name);
        let all = list_routes(&source.labels);
        let is_redirected = |route: &Route| {
            route.host.strip_prefix("www.").is_some_and(|bare| all.iter().any(|other| other.host == bare))
        };
        let derive = |route: &Route| {
            let is_first = first.as_ref().is_none_or(|first| first.host == route.host);
            let host = match self.host.filter(|_| is_first) {
                Some(given) => given.to_owned(),
                None if route.has_name() => format!("{}.{}", self.name, route.host.trim_start_matches("*.")),
                None => return None,
            };
            Some(Route { host, path: route.path.clone() })
        };
        all.iter().filter(|route| !is_redirected(route)).filter_map(derive).collect()
    }

    /// Only a clone that people visit has host names, so a rehearsal or a proof orders no certificate and reloads no front.
    fn replace_host_names(&self, source: &ServiceSpec, spec: &mut ServiceSpec) {
        spec.labels.retain(|key, _| key == EMPTY_LABEL);
        spec.route = RoutePolicy::default();
        let is_visited = self.purpose == ClonePurpose::Copy;
        let routes = Vec::from_iter(self.derive_routes(source).iter().map(ToString::to_string));
        if is_visited && !routes.is_empty() {
            spec.labels.insert(HOST_LABEL.to_owned(), routes.join(", "));
            spec.route = RoutePolicy {
                basic_auth: name_login_secret(self.name).ok(),
                redirect_www: false,
                maintenance: false,
                ..source.route.clone()
            };
        }
        let first =
            self.services.iter().flat_map(|other| self.derive_routes(other)).next().filter(|_| is_visited);
        if let Some(environment) = spec.workload.environment_mut() {
            environment.insert(CLONE_VARIABLE.to_owned(), self.name.to_string());
            let rules = self.services.iter().flat_map(|other| &other.clone_rules);
            let open =
                rules.flat_map(|rules| &rules.may_reach).filter(|_| self.purpose != ClonePurpose::Proof);
            let open = Vec::from_iter(BTreeSet::from_iter(open.map(ToString::to_string))).join(",");
            environment.extend((!open.is_empty()).then(|| (REACH_VARIABLE.to_owned(), open)));
            environment.extend(first.map(|route| (HOST_VARIABLE.to_owned(), route.host)));
        }
    }

    /// The volume that takes the place of this mount; `None` if the clone may read what the original mounts.
    fn find_stand_in(&self, mount: &Mount) -> Option<Volume> {
        let stand_in =
            Volume { target: Some(mount.target.clone()), read_only: mount.read_only, ..Volume::default() };
        let folders =
            self.find_owner().and_then(|owner| owner.stack.as_deref()).into_iter().flat_map(|it| &it.folders);
        for folder in folders.filter(|folder| !folder.is_only_read) {
            if let Some(below) = find_path_below(&mount.source, &folder.path) {
                let part = [FOLDER_CONTENT, below].join("/").trim_end_matches('/').to_owned();
                return Some(Volume {
                    name: name_folder_volume(&folder.name),
                    part: Some(part),
                    no_copy: true,
                    ..stand_in
                });
            }
        }
        let is_written = self
            .services
            .iter()
            .flat_map(|spec| list_mounts(spec))
            .any(|it| it.source == mount.source && !it.read_only);
        let is_scratch =
            lies_in(&mount.source, "/tmp") && !crate::own_folders::is_named_like_socket(&mount.source);
        (is_written && (is_scratch || !leads_to_host(&mount.source)) && !mount.source.starts_with("/etc/"))
            .then(|| Volume {
                name: name_empty_volume(&mount.source),
                no_copy: mount.source.starts_with('/'),
                ..stand_in
            })
    }

    fn replace_mounts(&self, source: &ServiceSpec, spec: &mut ServiceSpec) -> Result<(), RefusedKey> {
        let Workload::Container(container) = &mut spec.workload else { return Ok(()) };
        let options = Arc::make_mut(spec.container.get_or_insert_default());
        options.volumes_in = source.stack_owner().map(|owner| self.rename(owner)).transpose()?;
        for keeper in options.volumes.iter_mut().filter_map(|volume| volume.from.as_mut()) {
            if self.find_source(keeper).is_some() {
                *keeper = self.rename(keeper)?;
            }
        }
        for mut mount in std::mem::take(&mut container.mounts) {
            match (self.find_stand_in(&mount), &options.volumes_in) {
                (Some(volume), Some(owner)) => {
                    options.mount_options.remove(&mount.target);
                    options.volumes.push(Volume { from: Some(owner.clone()), ..volume });
                }
                (Some(_), None) => {
                    let reason = format!("only a stack can give its clone a copy of {}", mount.source);
                    let remedy = "deploy the project with backups, or with --folders-as-volumes";
                    return Err(RefusedKey::new(&source.name, "spec.mounts", reason, remedy));
                }
                (None, _) => {
                    // Files such as /etc/localtime are often mounted without `:ro`, although nothing writes to them.
                    mount.read_only = true;
                    container.mounts.push(mount);
                }
            }
        }
        Ok(())
    }

    fn close_network(&self, source: &ServiceSpec, spec: &mut ServiceSpec) {
        let Workload::Container(container) = &mut spec.workload else { return };
        container.labels.clear();
        let options = Arc::make_mut(spec.container.get_or_insert_default());
        if !matches!(container.network.as_deref(), Some("host" | "none")) {
            container.network = None;
            options.joins_group = true;
            // The containers find one another under the names that they have in the original.
            options.aliases.extend([source.name.to_string(), format!("{}{NAME_SUFFIX}", source.name)]);
        }
        spec.listen = (!container.ports.is_empty()).then_some(Listen::Private);
        spec.make_ports_automatic();
    }

    /// A step that runs `command` in a container like those of `member`.
    fn derive_step(
        &self,
        member: &ServiceSpec,
        kind: &str,
        command: &[String],
    ) -> Result<ServiceSpec, RefusedKey> {
        let own = member.name.as_str().strip_prefix(self.name.as_str()).unwrap_or_default();
        let name = format!("{}-{kind}{own}", self.name).parse();
        let name =
            name.map_err(|_| RefusedKey::new(&member.name, "", "its name is too long", "shorten it"))?;
        let mut step = ServiceSpec {
            name,
            recorded_role: Some(ServiceRole::Step),
            job: None,
            replicas: 1,
            patience: Some(Millis(0)),
            ports: NamedPorts::default(),
            listen: None,
            health: HealthPolicy::default(),
            route: RoutePolicy::default(),
            clone_rules: None,
            ..member.clone()
        };
        step.labels.remove(HOST_LABEL);
        step.restart.when = RestartWhen::Never;
        let is_escaped = step.has_inserted_values();
        if let Workload::Container(container) = &mut step.workload {
            container.ports.clear();
            container.command = command
                .iter()
                .map(|it| if is_escaped { escape_references(it) } else { it.clone() })
                .collect();
        }
        let options = Arc::make_mut(step.container.get_or_insert_default());
        options.aliases.clear();
        options.hostname = None;
        options.no_healthcheck = true;
        Ok(step)
    }

    /// `on_clone` runs once its service could start, and so after the migrations that the service waits for. Everything else
    /// waits for it, except what it needs itself. `on_proof` runs last, and on the data as they were restored.
    fn add_steps(&self, members: &mut Vec<ServiceSpec>) -> Result<(), RefusedKey> {
        let is_proof = self.purpose == ClonePurpose::Proof;
        let mut steps = Vec::new();
        for member in members.iter() {
            let Some(CloneRules { on_clone, on_proof, .. }) = member.clone_rules.as_deref() else { continue };
            let (kind, command) = if is_proof { ("on-proof", on_proof) } else { ("on-clone", on_clone) };
            if !command.is_empty() {
                steps.push(self.derive_step(member, kind, command)?);
            }
        }
        let is_server = |spec: &&ServiceSpec| spec.role() == ServiceRole::Server && spec.replicas > 0;
        for mut step in steps {
            if is_proof {
                step.relations.after =
                    members.iter().filter(is_server).map(|spec| spec.name.clone()).collect();
            } else {
                let needed = list_needed(members, &step);
                for member in members.iter_mut().filter(|it| it.job.is_none() && !needed.contains(&it.name)) {
                    member.relations.after.push(step.name.clone());
                }
            }
            members.push(step);
        }
        Ok(())
    }

    fn derive_owner(&self, source: &ServiceSpec, members: &[ServiceSpec]) -> Result<ServiceSpec, RefusedKey> {
        let mut spec = self.adopt(ServiceSpec { name: self.rename(&source.name)?, ..source.clone() });
        let mut volumes = source.stack.as_ref().map(|stack| stack.volumes.clone()).unwrap_or_default();
        for volume in members.iter().flat_map(|member| &member.container_options().volumes) {
            if volumes.iter().all(|known| known.name != volume.name) {
                volumes.push(StackVolume {
                    name: volume.name.clone(),
                    may_start_empty: true,
                    ..StackVolume::default()
                });
            }
        }
        volumes.sort_by(|one, other| one.name.cmp(&other.name));
        let in_stack = members.iter().filter(|member| member.stack_owner().is_some());
        let services = BTreeSet::from_iter(in_stack.map(|member| member.name.clone()));
        spec.stack =
            Some(Arc::new(StackSpec { services: Vec::from_iter(services), volumes, ..StackSpec::default() }));
        let backup = self.backups.map(|policy| DataBackupPolicy {
            from: policy.from.clone().or_else(|| Some(source.name.clone())),
            read_only: true,
            snapshot: None,
            ..policy.clone()
        });
        spec.state = StatePolicy {
            dir: source.state.dir.clone(),
            max_loss: Some(MaxLoss::Nothing),
            declines_backup: backup.is_none(),
            backup: backup.map(Box::new),
            ..StatePolicy::default()
        };
        spec.labels.clear();
        spec.relations = Relations::default();
        spec.before_release = BeforeRelease::Nothing;
        spec.project_database =
            source.project_database.as_ref().zip(name_clone_server(self.name)).map(|(own, server)| {
                Box::new(ProjectDatabase {
                    server,
                    adopts: false,
                    shared_with: BTreeSet::new(),
                    ..*own.clone()
                })
            });
        Ok(spec)
    }
}

/// The services that this one starts after, directly or through others.
fn list_needed(members: &[ServiceSpec], spec: &ServiceSpec) -> BTreeSet<ServiceName> {
    let mut needed = BTreeSet::new();
    let mut next = vec![spec];
    while let Some(spec) = next.pop() {
        for name in spec.relations.required().filter(|name| needed.insert((*name).clone())) {
            next.extend(members.iter().find(|member| member.name == *name));
        }
    }
    needed
}

fn check_sealed(source: &ServiceSpec, derived: ServiceSpec) -> Result<ServiceSpec, RefusedKey> {
    match derived.find_seal_gap() {
        Some(gap) => Err(RefusedKey { place: RefusedPlace::Service(source.name.clone()), ..gap }),
        None => Ok(derived),
    }
}
