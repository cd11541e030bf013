//! The desired state of a service, with its values grouped as in a service file. The top-level keys that belong to no
//! section are defined here: their rows, their reader and their writer.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::field_values::{PRIORITY_NAMES, spell_plainly};
use super::listen::{self, Listen};
use super::process::{self, parse_optional};
use super::relations::{self, insert_start_order, parse_replicas};
use super::{
    ContainerOptions, ExecutorKind, HealthPolicy, HookStep, Hooks, JobPolicy, KeeperData, NamedPorts,
    Placement, PrimaryPolicy, Priority, Relations, Resources, RestartPolicy, RoutePolicy, ServiceAssets,
    ServiceRole, StackSpec, StatePolicy, StopPolicy, UpdatePolicy, Workload, address, assets, container,
    container_options, database, front_keys, health, hooks, job, machine, mounts, placement, ports, primary,
    resources, restart, role, route, runtime, stack, state, stop, unit, update,
};
use crate::address::FloatingAddress;
use crate::database::DatabaseSpec;
use crate::document::{
    Field, Fields, KeyDoc, TextPair, YamlMapBuilder, key, yaml_text, yaml_text_map, yaml_unquoted,
};
use crate::front::FrontSpec;
use crate::ids::{AssetName, GroupName, ServiceName, Token};
use crate::image::ImagePin;
use crate::project_database::{BeforeRelease, ProjectDatabase};
use crate::stack_volumes::VolumeLedger;
use crate::units::Millis;

/// Marks a service from which keys were left out for an older client. A file with this label is refused, so that editing
/// such a service cannot remove those keys by accident. Nodes of all releases refuse it, because it has spaces.
pub const INCOMPLETE_LABEL: &str = "keys not shown";
const MAX_LABELS: usize = 64;
const MAX_LABEL_BYTES: usize = 256;
const MAX_RUNBOOK_BYTES: usize = 1_000;
const MAX_PATIENCE: Millis = Millis(3_600_000);

/// The desired state of a service. Users write all of it except [`Self::image_pin`], [`Self::origin`] and [`Self::run`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceSpec {
    pub name: ServiceName,
    pub group: Option<GroupName>,
    pub labels: BTreeMap<String, String>,
    /// What the operator on call should read or do first.
    pub runbook: Option<String>,

    /// Set only if the other keys allow either role. See [`Self::role`].
    pub recorded_role: Option<ServiceRole>,
    /// The executor, and what it runs.
    pub workload: Workload,
    /// The options of a container, unless all have their defaults. See [`Self::container_options`].
    pub container: Option<Arc<ContainerOptions>>,
    /// The options of a virtual machine, unless all have their defaults.
    pub machine: Option<Box<machine::MachineOptions>>,
    /// The image that a container's tag named at the deploy, if that could be found out.
    pub image_pin: Option<Arc<ImagePin>>,
    pub ports: NamedPorts,
    /// `None` listens as [`Listen::All`] does. A deploy fills it in by [`Self::choose_listen`].
    pub listen: Option<Listen>,
    /// The service's floating addresses. See [`Self::held_addresses`].
    pub addresses: Vec<FloatingAddress>,
    pub assets: ServiceAssets,
    /// The commands that run before and after the program.
    pub hooks: Hooks,
    pub state: StatePolicy,
    /// Set if the service runs no program, and owns the volumes of a stack.
    pub stack: Option<Arc<StackSpec>>,
    /// Set on the owner of a stack whose project has a database of its own.
    pub project_database: Option<Box<ProjectDatabase>>,
    /// Set on the owner of a stack.
    pub before_release: BeforeRelease,
    /// The project whose database this container uses. It gets the address and the password at its start.
    pub uses_database: Option<GroupName>,
    /// What happens in a clone of the container's project.
    pub clone_rules: Option<Box<super::CloneRules>>,

    /// Set if the service is a job.
    pub job: Option<Arc<JobPolicy>>,
    /// Set if one instance is the primary, and the others are its replicas.
    pub primary: Option<Box<PrimaryPolicy>>,
    /// Set if Quorate runs the members itself, as those of a PostgreSQL or Redis.
    pub database: Option<Box<DatabaseSpec>>,
    /// Set if Quorate runs the service itself, as an HTTPS front or as its issuer.
    pub front: Option<Box<FrontSpec>>,
    /// What a front does with the requests for the label `host`.
    pub route: RoutePolicy,

    /// How many instances; 0 keeps the service with nothing running.
    pub replicas: u32,
    /// True if each slot may have at most one running instance. With `None`, the first deploy decides: true for one
    /// replica, false for more.
    pub exclusive: Option<bool>,
    /// Decides what an isolated node does with the service's instances.
    pub priority: Priority,
    /// True to keep running on a node without a lease. Only for services that are not exclusive.
    pub keep_on_isolation: bool,
    /// How long an instance keeps running without a lease before it stops. With `None`, the cluster decides.
    pub patience: Option<Millis>,
    /// What placement reserves on the node.
    pub resources: Resources,
    pub placement: Placement,
    /// The order and the placement relative to other services.
    pub relations: Relations,

    pub health: HealthPolicy,
    pub stop: StopPolicy,
    pub restart: RestartPolicy,
    /// How instances are replaced. Without a policy, each is replaced as soon as the previous one is healthy.
    pub update: Option<UpdatePolicy>,
    /// True if a rollout starts a spare instance before it stops an old one.
    pub starts_first: bool,
    /// True if that instance may also share volumes with the old one, and run beside an exclusive one on its node.
    pub overlaps: bool,

    pub origin: SpecOrigin,
    pub run: RunNotes,
}

/// What the cluster notes about where a spec came from. No service file can set these values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SpecOrigin {
    /// True if a non-admin deployed the spec, so that each node holds it to its rules for operators.
    pub restricted: bool,
    /// Set in an address holder: the service whose addresses it holds.
    pub address_of: Option<ServiceName>,
    /// Set in the job of a one-off container: the service whose image and volumes it has.
    pub one_off_of: Option<ServiceName>,
    /// Set in each service of a clone: the project that it is a clone of.
    pub clone_of: Option<GroupName>,
}

/// What a node and its guard note in their own copy of a spec, for one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RunNotes {
    /// The run digest of the spec in State, if the node has added values of its own to this copy.
    pub source_digest: Option<u64>,
    /// The generation that the state folder has to carry, or the guard refuses the start.
    pub data_generation: Option<Token>,
    /// Set while a hook runs in place of the program.
    pub hook_step: Option<Box<HookStep>>,
    /// Where the keeper's volumes are, if no running container of the keeper shows that.
    pub keeper_data: Option<KeeperData>,
    /// What the cluster knows about the volumes of the container's stack.
    pub volume_ledger: Option<Box<VolumeLedger>>,
    /// Set once the node has sealed the network of the container's clone.
    pub seal: Option<super::SealedNetwork>,
}

impl ServiceSpec {
    /// A service with one instance that reserves nothing, and has every other default.
    pub fn new(name: ServiceName, workload: Workload) -> Self {
        Self {
            name,
            group: None,
            labels: BTreeMap::new(),
            runbook: None,
            recorded_role: None,
            project_database: None,
            before_release: BeforeRelease::Nothing,
            uses_database: None,
            clone_rules: None,
            workload,
            container: None,
            machine: None,
            image_pin: None,
            ports: NamedPorts::default(),
            listen: None,
            addresses: Vec::new(),
            assets: ServiceAssets::default(),
            hooks: Hooks::default(),
            state: StatePolicy::default(),
            stack: None,
            job: None,
            primary: None,
            database: None,
            front: None,
            route: RoutePolicy::default(),
            replicas: 1,
            exclusive: None,
            priority: Priority::Normal,
            keep_on_isolation: false,
            patience: None,
            resources: Resources::default(),
            placement: Placement::default(),
            relations: Relations::default(),
            health: HealthPolicy::default(),
            stop: StopPolicy::DEFAULT,
            restart: RestartPolicy::DEFAULT,
            update: None,
            starts_first: false,
            overlaps: false,
            origin: SpecOrigin::default(),
            run: RunNotes::default(),
        }
    }

    /// Only the values that affect a running instance. Changing any other value replaces no instance.
    #[must_use]
    pub fn instance_part(&self) -> Self {
        Self {
            group: if self.container_options().joins_group { self.group.clone() } else { None },
            container: self.container.as_ref().and_then(ContainerOptions::instance_part),
            machine: self.machine.clone(),
            image_pin: self.image_pin.clone(),
            ports: self.ports.clone(),
            listen: self.listen.filter(|_| self.has_private_ports()),
            addresses: self.addresses.clone(),
            assets: self.assets.fixed_part(),
            hooks: self.hooks.clone(),
            // A machine of an earlier release gets its state folder while it runs.
            state: if self.is_machine() { StatePolicy::default() } else { self.state.instance_part() },
            uses_database: self.uses_database.clone(),
            job: self.job.clone(),
            primary: self.primary.as_deref().map(PrimaryPolicy::instance_part),
            database: self.database.as_ref().map(|database| Box::new(database.instance_part())),
            front: self.front.as_ref().map(|front| Box::new(front.instance_part())),
            // The count decides whether the instance holds the addresses itself.
            replicas: u32::from(self.holds_addresses()),
            priority: self.priority,
            keep_on_isolation: self.keep_on_isolation,
            resources: self.resources,
            health: self.health.instance_part(),
            stop: self.stop.instance_part(),
            restart: self.restart.instance_part(),
            run: RunNotes { source_digest: self.run.source_digest, ..RunNotes::default() },
            ..Self::new(self.name.clone(), self.workload.clone())
        }
    }

    /// True if this configuration holds the password of the service's backups.
    pub fn has_backup_secret(&self, name: &AssetName) -> bool {
        self.state.backup.as_ref().is_some_and(|policy| policy.secret == *name)
    }

    /// The group of these services, if they all have the same one and it can name a project.
    pub fn find_shared_project<S: std::borrow::Borrow<Self>>(specs: &[S]) -> Option<&GroupName> {
        let mut groups = specs.iter().map(|spec| S::borrow(spec).group.as_ref());
        let first = groups.next()??;
        (groups.all(|group| group == Some(first)) && ServiceName::of_stack(first.as_str()).is_ok())
            .then_some(first)
    }
}

/// Every key of a service file, in the order of `quorate explain`. The parser accepts the keys that have a row.
#[rustfmt::skip]
pub(super) const KEYS: &[&[KeyDoc]] = &[
    &[
        key("name", "name", "required", "name: web", "Name of the service, unique in the cluster: 1 to 63 letters, digits, -, . and _").rank(1),
    ],
    address::KEYS,
    listen::KEYS,
    &[
        key("executor", "process, docker, podman, systemd or libvirt", "`service.executor_type`", "executor: docker", "How the service is run. The default is service.executor_type on the node you are connected to").rank(3),
        key("spec", "mapping", "required", "spec: {command: [/usr/bin/web, --port, \"8080\"]}", "The program, container or virtual machine to run. Its keys depend on the executor").rank(10),
    ],
    process::COMMAND_KEYS,
    runtime::KEYS,
    process::KEYS,
    container::IMAGE_KEYS,
    ports::KEYS,
    mounts::KEYS,
    container::KEYS,
    container_options::KEYS,
    unit::KEYS,
    machine::KEYS,
    process::LIMIT_KEYS,
    &[
        key("priority", "critical, high, normal or low", "`service.default_priority`", "priority: high", "Lower priorities are evicted first when capacity runs out, and stopped sooner on an isolated node. Isolation never stops a critical service").rank(4),
        key("replicas", "0 to 10,000, or every_node", "1", "replicas: 3", "Number of instances. With 0, the service stays defined but nothing runs").rank(5),
        key("exclusive", "true or false", "true for one replica", "exclusive: true", "Guarantees that an instance never runs twice. It starts on another node only when there is evidence that the old copy has stopped").rank(6),
    ],
    relations::ORDER_KEYS,
    &[
        key("on_isolation", "auto, by_priority, keep or a time", "`auto`", "on_isolation: 30s", "What a node does with the instances when it is cut off and its lease expires: stop them only if they could run twice (auto), stop them at once (by_priority) or after this time, or leave them running (keep). Exclusive services cannot use keep").rank(21),
        key("labels", "mapping", "none", "labels: {team: shop}", "Labels by which to select services. The label host also publishes the service through a front").rank(9),
    ],
    state::KEYS,
    resources::KEYS,
    placement::KEYS,
    relations::PLACEMENT_KEYS,
    health::KEYS,
    hooks::KEYS,
    primary::KEYS,
    database::KEYS,
    front_keys::KEYS,
    route::KEYS,
    stack::KEYS,
    super::project_database_keys::KEYS,
    super::clone_rules::KEYS,
    stop::KEYS,
    assets::KEYS,
    restart::KEYS,
    role::KEYS,
    update::KEYS,
    &[
        key("group", "name", "none", "group: shop", "Group of the service. Services in a group are rolled out together, and share a quota and maintenance windows").rank(24),
        key("runbook", "text", "none", "runbook: call the shop team", "Note for operators, which `quorate why` shows when the service has a problem").rank(22),
    ],
    job::KEYS,
];

/// Reads the keys that belong to no section. The sections of the result have their defaults.
pub(super) fn parse_plain_keys(
    map: &Fields<'_>,
    name: Option<ServiceName>,
    workload: Option<Workload>,
    default_priority: Priority,
    default_replicas: u32,
) -> Option<ServiceSpec> {
    // Every key is read before any failure counts, so that all mistakes are reported at once.
    let (labels, label_priority) = parse_labels(map);
    let priority = parse_priority(map, label_priority, default_priority);
    let replicas = map.get("replicas").map_or(Some(default_replicas), |field| parse_replicas(&field));
    let exclusive = map.get("exclusive").and_then(|field| field.parse_bool());
    let on_isolation = parse_on_isolation(map, exclusive, priority);
    let runbook = parse_optional(map.get("runbook"), |field| field.parse_text(MAX_RUNBOOK_BYTES));
    let group = map.get("group").and_then(|field| parse_group(&field));
    let mut labels = labels?;
    let route = map.get("route").map_or(Some(RoutePolicy::default()), |field| {
        route::parse_route(&field, &mut labels, MAX_LABEL_BYTES)
    });
    let (keep_on_isolation, patience) = on_isolation?;
    Some(ServiceSpec {
        group,
        labels,
        route: route?,
        runbook: runbook?.filter(|text| !text.trim().is_empty()),
        replicas: replicas?,
        exclusive,
        priority: priority?,
        keep_on_isolation,
        patience,
        ..ServiceSpec::new(name?, workload?)
    })
}

/// Writes the keys that belong to no section, before and after the sections.
pub(super) fn plain_keys_yaml(spec: &ServiceSpec, sections: YamlMapBuilder) -> YamlMapBuilder {
    let mut out = YamlMapBuilder::default();
    out.insert("name", yaml_text(&spec.name));
    out.insert_if_some("group", spec.group.as_ref().map(yaml_text));
    out.insert_if_some("role", spec.recorded_role.map(yaml_text));
    out.insert("executor", yaml_text(spec.workload.executor_kind()));
    out.insert("priority", yaml_text(spec.priority));
    out.insert("replicas", yaml_unquoted(spec.format_replicas()));
    insert_start_order(&mut out, &spec.relations);
    out.insert_if_some("exclusive", spec.exclusive.map(yaml_unquoted));
    out.insert("labels", yaml_text_map(&spec.labels));
    out.0.extend(sections.0);
    out.insert_if_some("listen", spec.listen.map(yaml_text));
    // The default is left out, so that a node of an earlier release reads the file too.
    let on_isolation = match spec.patience {
        _ if spec.keep_on_isolation => Some(yaml_text("keep")),
        Some(Millis(0)) => Some(yaml_text("by_priority")),
        span => span.map(yaml_unquoted),
    };
    out.insert_if_some("on_isolation", on_isolation);
    out.insert_if_some("runbook", spec.runbook.as_ref().map(yaml_text));
    out
}

pub(super) fn parse_group(field: &Field<'_>) -> Option<GroupName> {
    field.parse_with(256, "write a name such as shop", str::parse)
}

/// Parses a name. The error for an invalid name suggests a valid one: `groesse` for `größe`.
pub(super) fn parse_name(field: &Field<'_>) -> Option<ServiceName> {
    let given = if field.is_scalar() { field.parse_text(256)? } else { String::new() };
    let plain = spell_plainly(&given);
    let remedy =
        if plain.is_empty() { "write a name such as web".to_owned() } else { format!("write name: {plain}") };
    field.parse_with(256, &remedy, str::parse::<ServiceName>)
}

pub(super) fn parse_executor(map: &Fields<'_>, default: &str) -> Option<ExecutorKind> {
    if let Some(field) = map.get("executor") {
        return field.parse_choice(&ExecutorKind::ALL.map(|kind| (kind.name(), kind)));
    }
    let default_kind = ExecutorKind::ALL.into_iter().find(|kind| kind.name() == default);
    default_kind.or_else(|| {
        let message = format!("the executor {default:?}, the one by default, is unknown");
        map.as_field().report_error(message, "name one, such as executor: process")
    })
}

/// Parses the labels, and returns the priority label separately from the others.
fn parse_labels<'a>(map: &Fields<'a>) -> (Option<BTreeMap<String, String>>, Option<TextPair<'a>>) {
    let Some(field) = map.get("labels") else { return (Some(BTreeMap::new()), None) };
    let Some(pairs) = field.parse_text_pairs(MAX_LABELS, MAX_LABEL_BYTES) else { return (None, None) };
    let mut labels = Some(BTreeMap::new());
    let mut priority = None;
    for pair in pairs {
        let TextPair { name: key, field: value, text } = &pair;
        if *key == "quorate/priority" || *key == "pulsar/priority" {
            priority = Some(pair);
        } else if *key == INCOMPLETE_LABEL {
            value.report_error::<()>(
                "an older program wrote this file, and left out the keys that this label names",
                "upgrade that program and get the file again; deploying it without the label would remove those keys",
            );
        } else if key.is_empty()
            || key.len() > MAX_LABEL_BYTES
            || key.chars().any(|c| c.is_control() || c == ' ')
        {
            value.report_error::<()>("a label's key has 1 to 256 bytes without blanks", "rename it");
        } else {
            match (text, &mut labels) {
                (Some(text), Some(labels)) => _ = labels.insert((*key).to_owned(), text.clone()),
                (None, _) => labels = None,
                (Some(_), None) => {}
            }
        }
    }
    (labels, priority)
}

fn parse_priority(map: &Fields<'_>, label: Option<TextPair<'_>>, default: Priority) -> Option<Priority> {
    let given = map.get("priority").map(|field| field.parse_choice(&PRIORITY_NAMES));
    let labelled = label.map(|pair| (pair.parse_choice(&PRIORITY_NAMES), pair.field));
    match (given, labelled) {
        (None, None) => Some(default),
        (Some(given), None) => given,
        (None, Some((labelled, _))) => labelled,
        (Some(given), Some((labelled, field))) => {
            let given = given?;
            let labelled = labelled?;
            if given == labelled {
                return Some(given);
            }
            field.report_error(
                format!("the label says {labelled}, the key priority says {given}"),
                "remove the label",
            )
        }
    }
}

/// Returns whether instances keep running, and their patience.
fn parse_on_isolation(
    map: &Fields<'_>,
    exclusive: Option<bool>,
    priority: Option<Priority>,
) -> Option<(bool, Option<Millis>)> {
    let Some(field) = map.get("on_isolation") else { return Some((false, None)) };
    if field.parse_text(256)?.trim_start().starts_with(|first: char| first.is_ascii_digit()) {
        let span = field.parse_duration(Millis(0)..=MAX_PATIENCE)?;
        if priority == Some(Priority::Critical) {
            return field.report_error(
                "a critical service is never stopped on a node that is cut off",
                "remove on_isolation, or set priority: high",
            );
        }
        return Some((false, Some(span)));
    }
    let choices =
        [("auto", (false, None)), ("by_priority", (false, Some(Millis(0)))), ("keep", (true, None))];
    let (keep, patience) = field.parse_choice(&choices)?;
    if keep && exclusive == Some(true) {
        return field.report_error(
            "an exclusive service cannot keep running without a lease: it could run twice",
            "remove on_isolation, or set exclusive: false, or priority: critical",
        );
    }
    Some((keep, patience))
}
