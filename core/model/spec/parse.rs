//! Parses services from YAML or JSON: every default filled in, every error with line, column, field and remedy. It does
//! not know the cluster, so it cannot tell whether a node can host a service.

use std::collections::BTreeMap;

use super::{
    ClusterFacts, ContainerEngine, ContainerOptions, ExecutorKind, HealthPolicy, MaxLoss, Placement,
    Priority, SERVICE_KEYS, ServiceSpec, StatePolicy, StopPolicy, Workload, address, assets, container,
    database, field_values, front, health, hooks, job, machine, misplaced, named_ports, placement, primary,
    process, project_database, relation_rules, relations, resources, restart, service, stack, state, stop,
    unit, update,
};
use crate::document::{
    DocumentErrors, DocumentNode, DocumentValue, ErrorCollector, Field, Fields, parse_documents as parse_tree,
};
use crate::ids::ServiceName;
use crate::units::Millis;

const MAX_SERVICES: usize = 1_000;
pub const EXECUTORS: [&str; 5] = ["process", "docker", "podman", "systemd", "libvirt"];

/// The defaults for keys that a service file omits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecDefaults {
    /// The cluster's `service.default_priority`.
    pub priority: Priority,
    /// The node's `service.executor_type`, by name.
    pub executor: String,
    /// The current replica count of each existing service. New services default to one.
    pub replicas: BTreeMap<ServiceName, u32>,
    /// The cluster's facts, if the file is checked against a cluster.
    pub cluster: Option<ClusterFacts>,
    /// The networks that floating addresses are checked against.
    pub networks: crate::address::KnownNetworks,
    /// True if every node can read `primary.sync: auto`, which is then the default.
    pub knows_auto_sync: bool,
}

impl Default for SpecDefaults {
    fn default() -> Self {
        Self {
            priority: Priority::Normal,
            executor: "process".to_owned(),
            replicas: BTreeMap::new(),
            cluster: None,
            networks: Default::default(),
            knows_auto_sync: false,
        }
    }
}

/// Parses every service in a text. Multiple services are separated by `---`, or given as a list.
pub fn parse_services(text: &str, defaults: &SpecDefaults) -> Result<Vec<ServiceSpec>, DocumentErrors> {
    if let Some(error) = misplaced::find_foreign_syntax(text) {
        return Err(error.into());
    }
    let errors = ErrorCollector::with_key_table(&SERVICE_KEYS);
    let documents = parse_tree(text, &errors);
    let has_service = |document: &&DocumentNode| !is_without_service(&Field::root(document, &errors));
    let mut services: Vec<ServiceSpec> = Vec::new();
    let mut seen = BTreeMap::new();
    let mut count = 0;
    let mut group = None;
    for document in documents.iter().flat_map(listed_documents).filter(has_service) {
        let root = Field::root(document, &errors);
        // A document with only `group` sets the group of the services that follow.
        if let [("group", name)] = &root.entries()[..] {
            group = service::parse_group(name);
            continue;
        }
        count += 1;
        if count > MAX_SERVICES {
            root.report_error::<()>(
                format!("more than {MAX_SERVICES} services in one file"),
                "split the file",
            );
            break;
        }
        let Some(mut service) = parse_service_document(document, defaults, &errors) else {
            // The parser should already have reported an error. Make sure, so that a service is never dropped silently.
            if errors.is_empty() {
                root.report_error::<()>("the service could not be read", "compare it with the reference");
            }
            continue;
        };
        if let Some((_, first)) = seen.insert(service.name.clone(), (services.len(), root.clone())) {
            let line = first.position().line;
            let message = format!("the service {} is already described on line {line}", service.name);
            root.report_error::<()>(message, "keep one of the two, or rename one");
        }
        service.group = service.group.or_else(|| group.clone());
        if service.container_options().joins_group && service.group.is_none() {
            let message = format!("{} has network: group, but belongs to no group", service.name);
            root.report_error::<()>(message, "write group: shop beside name");
        }
        services.push(service);
    }
    let find = |name: &ServiceName| seen.get(name).map(|(at, _)| &services[*at]);
    if let Err(error) = relation_rules::check_relations(&services.iter().collect::<Vec<_>>(), &find) {
        seen[&error.service].1.report_error::<()>(error.because, error.remedy);
    }
    if count == 0 && errors.is_empty() {
        let empty = DocumentNode {
            place: crate::document::TextPosition { line: 1, column: 1 },
            value: DocumentValue::Null,
        };
        Field::root(&empty, &errors)
            .report_error::<()>("no service is described here", "give at least name and spec");
    }
    errors.into_result(Some(services))
}

/// Reads a text that describes exactly one service.
pub fn parse_service(text: &str, defaults: &SpecDefaults) -> Result<ServiceSpec, DocumentErrors> {
    let services = parse_services(text, defaults)?;
    let count = services.len();
    let mut services = services.into_iter();
    match (services.next(), count) {
        (Some(service), 1) => Ok(service),
        _ => Err(crate::document::DocumentError {
            line: 1,
            column: 1,
            field: String::new(),
            message: format!("{count} services are described, but only one is expected"),
            remedy: "remove the others".to_owned(),
        }
        .into()),
    }
}

/// The items of a document that is a list, or else the document itself.
fn listed_documents(document: &DocumentNode) -> Vec<&DocumentNode> {
    match &document.value {
        DocumentValue::List(items) => items.iter().collect(),
        _ => vec![document],
    }
}

/// True if the document is empty, or has only `x-` keys that define anchors.
fn is_without_service(document: &Field<'_>) -> bool {
    let entries = document.entries();
    document.is_null() || (!entries.is_empty() && entries.iter().all(|(key, _)| key.starts_with("x-")))
}

pub(super) fn parse_service_document(
    document: &DocumentNode,
    defaults: &SpecDefaults,
    errors: &ErrorCollector,
) -> Option<ServiceSpec> {
    let document = front::add_implied_keys(document, errors)?;
    let document = database::add_implied_keys(&document, &defaults.replicas, errors)?;
    let root = Field::root(&document, errors);
    if field_values::find_entry(&root, "stack").is_some() {
        return parse_stack_owner(&root, defaults);
    }
    misplaced::check_spec_is_there(&root, &defaults.executor)?;
    let is_job = root.entries().iter().any(|(key, _)| *key == "job");
    let mut keys = root.list_keys();
    keys.retain(|key| is_job || !job::is_job_key(key));
    let map = root.parse_fields(&keys)?;
    let job = job::parse_job(&map);
    let name = match map.get("job").or(map.get("name")) {
        Some(field) => service::parse_name(&field),
        None => map.report_missing("name", "write name: followed by a name such as web"),
    };
    let current_replicas = name.as_ref().and_then(|name| defaults.replicas.get(name)).copied().unwrap_or(1);
    let relations = relations::parse_relations(&map, is_job);
    let order = map.get("update").and_then(|field| update::parse_order(&field)).unwrap_or_default();
    let executor = service::parse_executor(&map, &defaults.executor);
    let (workload, container) = executor.and_then(|kind| parse_workload(&map, kind)).unzip();
    let is_machine = executor == Some(ExecutorKind::Libvirt);
    let machine = if is_machine { machine::parse_machine_options(&map) } else { None };
    let plain =
        service::parse_plain_keys(&map, name.clone(), workload.clone(), defaults.priority, current_replicas);
    let has_volumes = container.iter().flat_map(|it| &it.volumes).any(|volume| volume.from.is_none());
    let has_snapshot_volume =
        container.iter().flat_map(|it| &it.volumes).any(super::Volume::can_hold_snapshot);
    let may_have_volumes = has_volumes || container.iter().any(|it| it.keep_image_volumes);
    let state = map.get("state").and_then(|field| {
        state::parse_state(&field, workload.as_ref(), may_have_volumes, has_snapshot_volume)
    });
    let mut state = state.unwrap_or_default();
    if state.capture().is_some() && state::check_may_have_copies(&map, &state, relations.every_node).is_none()
    {
        (state.standby, state.backup) = (None, None);
    }
    let limits = workload.as_ref().map(Workload::default_resources).unwrap_or_default();
    let resources = resources::parse_resources(&map, limits);
    let known = defaults.cluster.as_ref().zip(name.as_ref());
    if let Some((cluster, service)) = known {
        cluster.check_memory(&map, service);
    }
    let placement = map.get("placement").map_or(Some(Placement::default()), |field| {
        placement::parse_placement(&field, |item, constraint| match known {
            Some((cluster, service)) => cluster.check_constraint(item, service, constraint),
            None => Some(constraint),
        })
    });
    let ports = ["port", "ports"].map(|key| field_values::find_entry(&map.get("spec")?, key));
    let has_ports = ports.iter().flatten().any(|field| {
        field.is_scalar() || !field.entries().is_empty() || (field.is_list() && !field.is_empty_list())
    });
    let health = map
        .get("health")
        .map_or(Some(HealthPolicy::default()), |field| health::parse_health(&field, executor, has_ports));
    let stop = stop::parse_stop_policy(&map, executor);
    let restart = restart::parse_restart_policy(&map);
    let update = map.get("update").and_then(|field| update::parse_update(&field));
    let health = health?;
    let stop = stop?;
    let workload = workload?;
    let mut spec = ServiceSpec {
        assets: assets::parse_assets(&map, &workload)?,
        addresses: address::parse_addresses(&map, &workload, &defaults.networks)?,
        state: StatePolicy {
            dir: state.dir.or_else(|| has_volumes.then(|| state::DEFAULT_STATE_DIR.to_owned())),
            shared_paths: state::parse_shared_paths(&map)?,
            ..state
        },
        ports: named_ports::parse_named_ports(&map, &workload)?,
        starts_first: order != update::UpdateOrder::StopFirst,
        overlaps: order == update::UpdateOrder::Overlap,
        hooks: hooks::parse_hooks(&map, &workload)?,
        container: container.filter(|options| *options != ContainerOptions::default()).map(Into::into),
        machine,
        update,
        relations,
        resources: resources?,
        placement: placement?,
        health,
        stop,
        restart: restart?,
        ..plain?
    };
    // A service with volumes of its own has a state folder anyway, and one without further keys needs no section.
    spec.state.from_image &= !has_volumes && spec.state.has_rules();
    // `primary` makes a service exclusive, so this is noted first.
    let is_exclusive = spec.exclusive == Some(true);
    let spec = database::add_database(&map, spec)?;
    let spec = front::add_front(&map, spec)?;
    let spec = primary::add_primary(&map, spec, defaults.knows_auto_sync)?;
    let spec = project_database::add_used_database(&map, spec)?;
    let spec = super::clone_keys::add_clone_rules(&map, spec)?;
    let mut spec = super::private_ports::add_listen(&map, spec)?;
    if let Some(field) = map.get("role").filter(|_| !is_job) {
        spec.recorded_role = super::role::parse_role(&field, spec.allows_either_role())?;
    }
    if let Some((why, remedy)) = spec.find_start_first_conflict(is_exclusive) {
        return map
            .get("update")?
            .report_error(format!("{} is not possible: {why}", spec.name_update_order()), remedy);
    }
    Some(match job {
        Some(policy) => spec.into_job(policy),
        None => spec,
    })
}

fn parse_stack_owner(root: &Field<'_>, defaults: &SpecDefaults) -> Option<ServiceSpec> {
    let map = root.parse_fields(&stack::OWNER_KEYS)?;
    let name = service::parse_name(&map.require("name", "write name: GROUP.stack")?)?;
    let stack = stack::parse_stack(&map.get("stack")?)?;
    let plain = service::parse_plain_keys(
        &map,
        Some(name.clone()),
        Some(Workload::of_stack()),
        defaults.priority,
        1,
    )?;
    let group = name.stack_name().parse().ok().filter(|_| name.stack_name() != name.as_str());
    if group.is_none() || (plain.group.is_some() && plain.group != group) {
        return map.get("name")?.report_error("a stack is named after its group", "write name: GROUP.stack");
    }
    let mut state = match map.get("state") {
        Some(field) => state::parse_state(&field, None, true, stack.snapshot_in.is_some())?,
        None => StatePolicy::default(),
    };
    if state.from_image
        || state.dir.get_or_insert_with(|| state::DEFAULT_STATE_DIR.to_owned()) != state::DEFAULT_STATE_DIR
    {
        return map
            .get("state")?
            .report_error("the folder of a stack has a fixed name", "remove dir and from_image");
    }
    // The cluster's own default may allow a start without the data.
    if state.standby.as_ref().is_none_or(|policy| policy.max_loss.is_none()) {
        state.max_loss.get_or_insert(MaxLoss::Nothing);
    }
    let placement = map.get("placement").map_or(Some(Placement::default()), |field| {
        placement::parse_placement(&field, |_, constraint| Some(constraint))
    })?;
    let owner = ServiceSpec {
        group,
        stack: Some(stack.into()),
        state: StatePolicy { shared_paths: state::parse_shared_paths(&map)?, ..state },
        exclusive: Some(true),
        placement,
        relations: relations::parse_relations(&map, false),
        health: HealthPolicy { min_uptime: Some(Millis(0)), ..HealthPolicy::default() },
        stop: StopPolicy { grace: Millis(1_000), ..StopPolicy::DEFAULT },
        ..plain
    };
    project_database::add_owner_keys(&map, owner)
}

fn parse_workload(map: &Fields<'_>, executor: ExecutorKind) -> Option<(Workload, ContainerOptions)> {
    misplaced::check_executor_fits(map, executor)?;
    let workload = match executor {
        ExecutorKind::Process => process::parse_process(map).map(Workload::Process),
        ExecutorKind::Docker => return container::parse_container(map, ContainerEngine::Docker),
        ExecutorKind::Podman => return container::parse_container(map, ContainerEngine::Podman),
        ExecutorKind::Systemd => unit::parse_unit(map).map(Workload::Unit),
        ExecutorKind::Libvirt => machine::parse_machine(map).map(Workload::Machine),
    };
    Some((workload?, ContainerOptions::default()))
}
