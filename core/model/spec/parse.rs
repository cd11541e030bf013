//! Parses services from YAML or JSON: every default filled in, every error with line, column, field and remedy. It does
//! not know the cluster, so it cannot tell whether a node can host a service.

use std::collections::BTreeMap;

use crate::document::{
    DocumentErrors, DocumentNode, DocumentValue, ErrorCollector, Field, Fields, TextPair,
    parse_documents as parse_tree,
};
use crate::ids::{GroupName, ServiceName};
use crate::units::Millis;

use super::cluster_facts::ClusterFacts;
use super::container::parse_container;
use super::health::{HealthSection, parse_health};
use super::job::{JOB_KEYS, parse_job};
use super::keys::SERVICE_KEYS as KEY_TABLE;
use super::machine::parse_machine;
use super::misplaced::{check_executor_fits, check_spec_is_there, find_foreign_syntax};
use super::process::{parse_memory, parse_process};
use super::unit::parse_unit;
use super::update::parse_update;
use super::{
    Affinity, ContainerEngine, ExecutorKind, Placement, Priority, Resources, RestartPolicy, RestartWhen,
    SIGTERM, ServiceSpec, Spread, StopPolicy, UnitSource, UnitWorkload, Workload,
};
use crate::spec::field_values::{
    PRIORITY_NAMES, normalize_relative_path, parse_constraint, parse_duration_range, parse_signal,
    spell_plainly,
};

/// Instances of one service.
pub const MAX_REPLICAS: u32 = 10_000;
/// Services in one file.
const MAX_SERVICES: usize = 1_000;
const MAX_LABELS: usize = 64;
const MAX_LABEL_BYTES: usize = 256;
const MAX_CONDITIONS: usize = 64;
const MAX_RUNBOOK_BYTES: usize = 1_000;
pub(super) const MAX_CPU_MILLIS: u32 = 1_024_000;
pub(super) const MAX_MEMORY_MIB: u64 = 16 * 1024 * 1024;
pub(super) const DAY: Millis = Millis(86_400_000);

/// Every executor by name.
pub const EXECUTORS: [&str; 5] = ["process", "docker", "podman", "systemd", "libvirt"];

const SERVICE_KEYS: [&str; 20] = [
    "name",
    "executor",
    "priority",
    "replicas",
    "exclusive",
    "labels",
    "spec",
    "state",
    "resources",
    "placement",
    "health",
    "stop",
    "restart",
    "on_isolation",
    "runbook",
    "update",
    "group",
    "artifact",
    "configs",
    "sgrid_variables",
];

/// What holds where the text says nothing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecDefaults {
    /// The cluster's `service.default_priority`.
    pub priority: Priority,
    /// The node's `service.executor_type`, by name.
    pub executor: String,
    /// How many instances each known service has; others have one.
    pub replicas: BTreeMap<ServiceName, u32>,
    /// What only the cluster knows, where it is asked.
    pub cluster: Option<ClusterFacts>,
}

impl Default for SpecDefaults {
    fn default() -> Self {
        Self {
            priority: Priority::Normal,
            executor: "process".to_owned(),
            replicas: BTreeMap::new(),
            cluster: None,
        }
    }
}

/// Reads every service of a text; several are separated by `---`, or stand in a list.
pub fn parse_services(text: &str, defaults: &SpecDefaults) -> Result<Vec<ServiceSpec>, DocumentErrors> {
    if let Some(error) = find_foreign_syntax(text) {
        return Err(error.into());
    }
    let faults = ErrorCollector::with_key_table(&KEY_TABLE);
    let documents = parse_tree(text, &faults);
    let described = |document: &&DocumentNode| !is_without_service(&Field::root(document, &faults));
    let mut services: Vec<ServiceSpec> = Vec::new();
    let mut seen = BTreeMap::new();
    let (mut count, mut group) = (0, None);
    for document in documents.iter().flat_map(listed_documents).filter(described) {
        let root = Field::root(document, &faults);
        // A group by itself heads the services that follow.
        if let [("group", name)] = &root.entries()[..] {
            group = parse_group(name);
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
        let Some(service) = parse_service_document(document, defaults, &faults) else {
            // Whatever refused it has reported an error; a service must never be left out silently.
            if faults.is_empty() {
                root.report_error::<()>("the service could not be read", "compare it with the reference");
            }
            continue;
        };
        if let Some(line) = seen.insert(service.name.clone(), root.position().line) {
            let message = format!("the service {} is already described on line {line}", service.name);
            root.report_error::<()>(message, "keep one of the two, or rename one");
        }
        services.push(ServiceSpec { group: service.group.or_else(|| group.clone()), ..service });
    }
    if count == 0 && faults.is_empty() {
        let empty = DocumentNode {
            place: crate::document::TextPosition { line: 1, column: 1 },
            value: DocumentValue::Null,
        };
        Field::root(&empty, &faults)
            .report_error::<()>("no service is described here", "give at least name and spec");
    }
    faults.into_result(Some(services))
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
            message: format!("{count} services are described where one belongs"),
            remedy: "remove the others".to_owned(),
        }
        .into()),
    }
}

/// The documents of a list, or the one that is no list.
fn listed_documents(document: &DocumentNode) -> Vec<&DocumentNode> {
    match &document.value {
        DocumentValue::List(items) => items.iter().collect(),
        _ => vec![document],
    }
}

/// Nothing, or only values for aliases to repeat.
fn is_without_service(document: &Field<'_>) -> bool {
    let entries = document.entries();
    document.is_null() || (!entries.is_empty() && entries.iter().all(|(key, _)| key.starts_with("x-")))
}

pub(super) fn parse_service_document(
    document: &DocumentNode,
    defaults: &SpecDefaults,
    faults: &ErrorCollector,
) -> Option<ServiceSpec> {
    let root = Field::root(document, faults);
    check_spec_is_there(&root, &defaults.executor)?;
    let is_job = root.entries().iter().any(|(key, _)| *key == "job");
    let map = root.parse_fields(&[&SERVICE_KEYS[..], if is_job { &JOB_KEYS } else { &[] }].concat())?;
    let job = parse_job(&map);
    let name = match map.get("job").or(map.get("name")) {
        Some(field) => parse_name(&field),
        None => map.report_missing("name", "write name: followed by a name such as web"),
    };
    let (labels, label_priority) = parse_labels(&map);
    let priority = parse_priority(&map, label_priority, defaults);
    let known = name.as_ref().and_then(|name| defaults.replicas.get(name)).copied().unwrap_or(1);
    let replicas = map.get("replicas").map_or(Some(known), |field| field.parse_whole(0..=MAX_REPLICAS));
    let exclusive = map.get("exclusive").and_then(|field| field.parse_bool());
    let executor = parse_executor(&map, defaults);
    let workload = executor.and_then(|kind| parse_workload(&map, kind));
    let state = map.get("state").and_then(|field| parse_state(&field, workload.as_ref()));
    let (state_dir, max_loss) = state.unzip();
    let resources = parse_resources(&map, workload.as_ref());
    if let Some((cluster, service)) = defaults.cluster.as_ref().zip(name.as_ref()) {
        cluster.check_memory(&map, service);
    }
    let placement = map
        .get("placement")
        .map_or(Some(Placement::default()), |field| parse_placement(&field, name.as_ref(), defaults));
    let health =
        map.get("health").map_or(Some(HealthSection::default()), |field| parse_health(&field, executor));
    let stop = parse_stop_policy(&map, executor);
    let restart = parse_restart_policy(&map);
    let keep = parse_keep_on_isolation(&map, exclusive);
    let runbook = map.get("runbook").map(|field| field.parse_text(MAX_RUNBOOK_BYTES));
    let update = map.get("update").and_then(|field| parse_update(&field));
    let group = map.get("group").and_then(|field| parse_group(&field));
    let (HealthSection { check, min_uptime }, stop, workload) = (health?, stop?, workload?);
    let (stop, names_signal, linger) = stop;
    let spec = ServiceSpec {
        job: None,
        source_digest: None,
        assets: super::assets::parse_assets(&map, &workload)?,
        linger,
        max_loss: max_loss.flatten(),
        data_generation: None,
        name: name?,
        priority: priority?,
        replicas: replicas?,
        exclusive,
        labels: labels?,
        names_sigterm: names_signal && stop.signal == SIGTERM && matches!(workload, Workload::Container(_)),
        workload,
        state_dir,
        resources: resources?,
        placement: placement?,
        health: check,
        min_uptime,
        stop,
        restart: restart?,
        keep_on_isolation: keep?,
        update,
        group,
        runbook: match runbook {
            Some(text) => Some(text?).filter(|text| !text.trim().is_empty()),
            None => None,
        },
    };
    Some(match job {
        Some(policy) => spec.into_job(policy),
        None => spec,
    })
}

fn parse_group(field: &Field<'_>) -> Option<GroupName> {
    field.parse_with(256, "write a name such as shop", str::parse)
}

/// A name, with one to take in place of a refused one: `groesse` for `größe`.
fn parse_name(field: &Field<'_>) -> Option<ServiceName> {
    let given = if field.is_scalar() { field.parse_text(256)? } else { String::new() };
    let plain = spell_plainly(&given);
    let remedy =
        if plain.is_empty() { "write a name such as web".to_owned() } else { format!("write name: {plain}") };
    field.parse_with(256, &remedy, str::parse::<ServiceName>)
}

/// The labels without the one that stands for the priority, and that one.
fn parse_labels<'a>(map: &Fields<'a>) -> (Option<BTreeMap<String, String>>, Option<TextPair<'a>>) {
    let Some(field) = map.get("labels") else { return (Some(BTreeMap::new()), None) };
    let Some(pairs) = field.parse_text_pairs(MAX_LABELS, MAX_LABEL_BYTES) else { return (None, None) };
    let (mut labels, mut priority) = (Some(BTreeMap::new()), None);
    for pair in pairs {
        let TextPair { name: key, field: value, text } = &pair;
        if *key == "quorate/priority" || *key == "pulsar/priority" {
            priority = Some(pair);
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

fn parse_priority(
    map: &Fields<'_>,
    label: Option<TextPair<'_>>,
    defaults: &SpecDefaults,
) -> Option<Priority> {
    let given = map.get("priority").map(|field| field.parse_choice(&PRIORITY_NAMES));
    let labelled = label.map(|pair| (pair.parse_choice(&PRIORITY_NAMES), pair.field));
    match (given, labelled) {
        (None, None) => Some(defaults.priority),
        (Some(given), None) => given,
        (None, Some((labelled, _))) => labelled,
        (Some(given), Some((labelled, field))) => {
            let (given, labelled) = (given?, labelled?);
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

fn parse_executor(map: &Fields<'_>, defaults: &SpecDefaults) -> Option<ExecutorKind> {
    if let Some(field) = map.get("executor") {
        return field.parse_choice(&ExecutorKind::ALL.map(|kind| (kind.name(), kind)));
    }
    let standard = ExecutorKind::ALL.into_iter().find(|kind| kind.name() == defaults.executor);
    standard.or_else(|| {
        let message = format!("the executor {:?}, the one by default, is unknown", defaults.executor);
        map.as_field().report_error(message, "name one, such as executor: process")
    })
}

fn parse_workload(map: &Fields<'_>, executor: ExecutorKind) -> Option<Workload> {
    check_executor_fits(map, executor)?;
    match executor {
        ExecutorKind::Process => parse_process(map).map(Workload::Process),
        ExecutorKind::Docker => parse_container(map, ContainerEngine::Docker).map(Workload::Container),
        ExecutorKind::Podman => parse_container(map, ContainerEngine::Podman).map(Workload::Container),
        ExecutorKind::Systemd => parse_unit(map).map(Workload::Unit),
        ExecutorKind::Libvirt => parse_machine(map).map(Workload::Machine),
    }
}

fn parse_state(field: &Field<'_>, workload: Option<&Workload>) -> Option<(String, Option<super::MaxLoss>)> {
    // A folder alone can mean only this.
    if field.is_scalar() {
        return Some((parse_state_dir(field, workload)?, None));
    }
    let map = field.parse_fields(&["dir", "max_loss"])?;
    let max_loss = map.get("max_loss").and_then(|field| {
        field.parse_text(64)?.parse().map_or_else(
            |why: String| field.report_error(why, "write 0s to wait for the newest data, or all for a cache"),
            Some,
        )
    });
    let Some(dir) = map.get("dir") else { return map.report_missing("dir", "write dir: data") };
    Some((parse_state_dir(&dir, workload)?, max_loss))
}

fn parse_state_dir(dir: &Field<'_>, workload: Option<&Workload>) -> Option<String> {
    let text = dir.parse_text(256)?;
    let none = match workload {
        Some(Workload::Machine(_)) => "a virtual machine",
        Some(Workload::Unit(UnitWorkload { source: UnitSource::Existing(_), .. })) => {
            "a unit that the host has already"
        }
        Some(Workload::Process(_) | Workload::Container(_) | Workload::Unit(_)) | None => "",
    };
    if !none.is_empty() {
        return dir.report_error(
            format!("no folder of Quorate is given to {none}, so there is none to copy"),
            "remove state, and keep what must move with it where every node reaches it",
        );
    }
    normalize_relative_path(&text).or_else(|| {
        dir.report_error(
            format!("{text:?} leaves the instance's own folder"),
            "write a relative path without .., such as data",
        )
    })
}

fn parse_resources(map: &Fields<'_>, workload: Option<&Workload>) -> Option<Resources> {
    let limits = workload.map_or(Resources::default(), Workload::default_resources);
    let Some(field) = map.get("resources") else { return Some(limits) };
    let map = field.parse_fields(&["cpu", "memory_mib"])?;
    let cpu = map.get("cpu").map_or(Some(limits.cpu), |field| field.parse_cores(0..=MAX_CPU_MILLIS));
    let memory = map.get("memory_mib").map_or(Some(limits.memory), |field| parse_memory(&field, 0));
    Some(Resources { cpu: cpu?, memory: memory? })
}

fn parse_placement(
    field: &Field<'_>,
    service: Option<&ServiceName>,
    defaults: &SpecDefaults,
) -> Option<Placement> {
    let map = field.parse_fields(&["constraints", "affinity", "spread"])?;
    let remedy = "write ATTRIBUTE == VALUE or ATTRIBUTE != VALUE, the attribute being node or a node label";
    let constraints = map.get("constraints").map_or(Some(Vec::new()), |field| {
        field
            .parse_list(MAX_CONDITIONS)?
            .iter()
            .map(|item| {
                let constraint = item.parse_with(512, remedy, parse_constraint)?;
                match defaults.cluster.as_ref().zip(service) {
                    Some((cluster, service)) => cluster.check_constraint(item, service, constraint),
                    None => Some(constraint),
                }
            })
            .collect()
    });
    let affinity = map.get("affinity").map_or(Some(Vec::new()), |field| {
        field.parse_list(MAX_CONDITIONS)?.iter().map(|item| parse_affinity(item, remedy)).collect()
    });
    let words = [("prefer", Spread::Prefer), ("require", Spread::Require)];
    let spread = map.get("spread").map_or(Some(Spread::default()), |field| field.parse_choice(&words));
    Some(Placement { constraints: constraints?, affinity: affinity?, spread: spread? })
}

fn parse_affinity(item: &Field<'_>, remedy: &str) -> Option<Affinity> {
    const DEFAULT_WEIGHT: i32 = 50;
    if item.is_scalar() {
        let constraint = item.parse_with(512, remedy, parse_constraint)?;
        return Some(Affinity { constraint, weight: DEFAULT_WEIGHT });
    }
    let map = item.parse_fields(&["constraint", "weight"])?;
    let constraint = match map.get("constraint") {
        Some(field) => field.parse_with(512, remedy, parse_constraint),
        None => map.report_missing("constraint", remedy),
    };
    let weight = map.get("weight").map_or(Some(DEFAULT_WEIGHT), |field| field.parse_whole(-100..=100));
    Some(Affinity { constraint: constraint?, weight: weight? })
}

/// How to end it, and whether the signal is named or left to the default.
fn parse_stop_policy(
    map: &Fields<'_>,
    executor: Option<ExecutorKind>,
) -> Option<(StopPolicy, bool, Option<Millis>)> {
    let standard = StopPolicy { signal: SIGTERM, grace: Millis(10_000) };
    let Some(field) = map.get("stop") else { return Some((standard, false, None)) };
    let map = field.parse_fields(&["signal", "grace", "linger"])?;
    let remedy = "write a name such as SIGTERM or a number from 1 to 64";
    let signal = map.get("signal").map_or(Some(standard.signal), |field| {
        let signal = field.parse_with(32, remedy, parse_signal)?;
        if signal != standard.signal && executor.is_some_and(|kind| !kind.can_run_programs()) {
            return field.report_error(
                "a virtual machine takes no signals: it is asked to shut down by ACPI",
                "remove signal, or write SIGTERM",
            );
        }
        Some(signal)
    });
    let grace = map.get("grace").map_or(Some(standard.grace), |field| field.parse_duration(Millis(0)..=DAY));
    let linger = map.get("linger").and_then(|field| field.parse_duration(Millis(0)..=Millis(300_000)));
    Some((StopPolicy { signal: signal?, grace: grace? }, map.get("signal").is_some(), linger))
}

fn parse_restart_policy(map: &Fields<'_>) -> Option<RestartPolicy> {
    let standard =
        RestartPolicy { when: RestartWhen::Always, backoff_min: Millis(1_000), backoff_max: Millis(60_000) };
    let Some(field) = map.get("restart") else { return Some(standard) };
    let words = [
        ("always", RestartWhen::Always),
        ("on_failure", RestartWhen::OnFailure),
        ("never", RestartWhen::Never),
    ];
    // As Compose has it: the policy alone.
    if field.is_scalar() {
        let others = [("unless_stopped", RestartWhen::Always), ("no", RestartWhen::Never)];
        let when = field.parse_choice(&[&words[..], &others].concat())?;
        return Some(RestartPolicy { when, ..standard });
    }
    let map = field.parse_fields(&["policy", "backoff"])?;
    let when = map.get("policy").map_or(Some(standard.when), |field| field.parse_choice(&words));
    let remedy = "write the shortest and the longest wait, such as 1s..60s, from 10ms to 1d";
    let backoff = map.get("backoff").map_or(Some((standard.backoff_min, standard.backoff_max)), |field| {
        field.parse_with(64, remedy, |text| parse_duration_range(text, Millis(10)..=DAY))
    });
    let (backoff_min, backoff_max) = backoff?;
    Some(RestartPolicy { when: when?, backoff_min, backoff_max })
}

fn parse_keep_on_isolation(map: &Fields<'_>, exclusive: Option<bool>) -> Option<bool> {
    let Some(field) = map.get("on_isolation") else { return Some(false) };
    let keep = field.parse_choice(&[("by_priority", false), ("keep", true)])?;
    if keep && exclusive == Some(true) {
        return field.report_error(
            "an exclusive service cannot keep running without a lease: it could run twice",
            "remove on_isolation, or set exclusive: false, or priority: critical",
        );
    }
    Some(keep)
}
