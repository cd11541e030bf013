//! The `spec` of a container: image, command, ports, mounts, network, limits.

use std::collections::BTreeMap;

use super::container_options::parse_options;
use super::field_values::{VariableNames, check_user, is_default, is_engine_name, parse_absolute_path};
use super::image::{self, check_image_name};
use super::mounts::parse_mounts;
use super::ports::{mapping_yaml, parse_ports};
use super::process::{
    insert_limits, parse_command, parse_environment, parse_limits, parse_optional, parse_spec_fields,
};
use super::workload::CONTAINER;
use super::{
    ContainerEngine, ContainerOptions, ContainerWorkload, Mount, PullPolicy, ResourceLimits, Workload,
};
use crate::document::{
    Field, Fields, KeyDoc, TextPair, YamlMapBuilder, YamlValue, key, quote_shortened, yaml_choice, yaml_text,
    yaml_text_map,
};
use crate::units::MemoryMib;

const PULL_NAMES: [(&str, PullPolicy); 3] =
    [("missing", PullPolicy::Missing), ("always", PullPolicy::Always), ("never", PullPolicy::Never)];
const MAX_LABELS: usize = 256;
const MAX_LABEL_KEY_BYTES: usize = 256;
const MAX_LABEL_BYTES: usize = 4_096;
/// Docker refuses to create a container with less memory.
const MIN_DOCKER_MEMORY: MemoryMib = MemoryMib(6);
/// The prefix of the labels by which Quorate recognizes its own containers.
const OWN_LABEL_PREFIX: &str = "quorate.";

#[rustfmt::skip]
pub(super) const IMAGE_KEYS: &[KeyDoc] = &[
    key("spec.image", "image", "required", "image: nginx:1.27", "Container image, as [REGISTRY/]NAME[:TAG][@DIGEST]").only(CONTAINER).rank(2),
    key("spec.pull", "missing, always or never", "`missing`", "pull: always", "When to pull the image").only(CONTAINER).rank(3),
    key("spec.entrypoint", "list", "the image's own", "entrypoint: [/usr/bin/web]", "Overrides the entry point of the image").only(CONTAINER).rank(5),
];

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("spec.network", "name", "the engine's own", "network: host", "Network of the container: bridge, host, none, the name of a Docker or Podman network, or group: the containers of a group that share a node then find one another by their services' names").only(CONTAINER).rank(16),
    key("spec.labels", "mapping", "none", "labels: {com.example.team: shop}", "Docker or Podman labels to set on the container").only(CONTAINER).rank(17),
];

pub(super) fn parse_container(
    map: &Fields<'_>,
    engine: ContainerEngine,
) -> Option<(Workload, ContainerOptions)> {
    let has_values = super::assets::names_values(map);
    // The node checks such a value once it has inserted it.
    let read_referring = |field: &Field<'_>| match field.to_yaml_value() {
        YamlValue::Text(text) if has_values && text.contains("${") => Some(text),
        _ => None,
    };
    // Both engines have the same keys.
    let map = parse_spec_fields(map, "docker", "write spec: {image: nginx:1.27}")?;
    let image = map
        .require("image", "write image: nginx:1.27")
        .and_then(|field| field.parse_with(image::MAX_BYTES, image::REMEDY, check_image_name));
    let pull = map.get("pull").map_or(Some(PullPolicy::default()), |field| field.parse_choice(&PULL_NAMES));
    let command = map.get("command").map_or(Some(Vec::new()), |field| parse_image_override(&field));
    let entrypoint = map.get("entrypoint").map_or(Some(Vec::new()), |field| parse_image_override(&field));
    let environment = parse_environment(&map, VariableNames::Any);
    let working_dir = parse_optional(map.get("working_dir"), |field| {
        read_referring(&field).or_else(|| parse_absolute_path(&field))
    });
    let user = parse_optional(map.get("user"), |field| {
        let remedy = "write a name or number of the image's own, such as app, 1000 or 1000:1000";
        read_referring(&field).or_else(|| field.parse_with(128, remedy, check_user))
    });
    let network = parse_optional(map.get("network"), |field| {
        field.parse_with(256, "name a network of the engine, or group, host, none or bridge", check_network)
    });
    let ports = map.get("ports").map_or(Some(Vec::new()), |field| {
        let given = parse_ports(&field);
        check_ports_allowed(&field, network.as_ref().and_then(Option::as_deref)).and(given)
    });
    let mounts = map.get("mounts").map_or(Some(Vec::new()), |field| parse_mounts(&field));
    let labels = map.get("labels").map_or(Some(BTreeMap::new()), |field| parse_labels(&field));
    let limits = parse_limits(&map).and_then(|limits| check_memory_limit(&map, engine, limits));
    let network = network?;
    let with_options = mounts.iter().flatten().filter(|(_, options)| !is_default(options));
    let mount_options = with_options.map(|(mount, options)| (mount.target.clone(), *options)).collect();
    let mounts: Option<Vec<Mount>> = mounts.map(|all| all.into_iter().map(|(mount, _)| mount).collect());
    let options = ContainerOptions {
        mount_options,
        ..parse_options(&map, network.as_deref(), mounts.as_deref().unwrap_or_default())
    };
    let container = ContainerWorkload {
        engine,
        image: image?,
        pull: pull?,
        command: command?,
        entrypoint: entrypoint?,
        environment: environment?,
        working_dir: working_dir?,
        user: user?,
        ports: ports?,
        mounts: mounts?,
        network: network.filter(|_| !options.joins_group),
        labels: labels?,
        limits: limits?,
    };
    if options.volumes.iter().any(|volume| volume.from.is_none()) && names_state_folder(&container) {
        return map.get("volumes")?.report_error(
            "a container with volumes has no /quorate/state, so what this one writes there would be lost",
            "mount each folder that it uses as a volume: /quorate/state/db is the volume db",
        );
    }
    Some((Workload::Container(container), options))
}

pub(super) fn insert_container(
    out: &mut YamlMapBuilder,
    container: &ContainerWorkload,
    port_names: &BTreeMap<usize, String>,
    options: &ContainerOptions,
) {
    out.insert("image", yaml_text(&container.image));
    out.insert("pull", yaml_choice(&PULL_NAMES, &container.pull));
    out.insert_texts("command", &container.command);
    out.insert_texts("entrypoint", &container.entrypoint);
    out.insert("environment", yaml_text_map(&container.environment));
    out.insert_if_some("working_dir", container.working_dir.as_ref().map(yaml_text));
    out.insert_if_some("user", container.user.as_ref().map(yaml_text));
    let ports = Vec::from_iter(container.ports.iter().enumerate());
    out.insert_list("ports", &ports, |(at, port)| mapping_yaml(port, port_names.get(at)));
    out.insert_list("mounts", &container.mounts, |mount| mount.to_yaml_value(options.options_of(mount)));
    out.insert_if_some("network", container.network.as_ref().map(yaml_text));
    out.insert("labels", yaml_text_map(&container.labels));
    insert_limits(out, container.limits);
}

fn names_state_folder(container: &ContainerWorkload) -> bool {
    let words = container.command.iter().chain(&container.entrypoint);
    let mut texts = words.chain(container.environment.values()).chain(&container.working_dir);
    texts.any(|text| text.contains("/quorate/state") || text.contains("QUORATE_STATE_DIR"))
}

/// Parses an override of the image's command or entry point.
fn parse_image_override(field: &Field<'_>) -> Option<Vec<String>> {
    if field.is_empty_list() {
        return field
            .report_error("the list is empty", "name a program, or remove the key to keep the image's own");
    }
    parse_command(field)
}

fn check_network(text: &str) -> Result<String, String> {
    if text.starts_with("container:") {
        return Err(
            "another container's network is gone with that container, and may be on another node".into()
        );
    }
    if is_engine_name(text) {
        Ok(text.to_owned())
    } else {
        Err(format!("{} is not a network", quote_shortened(text)))
    }
}

/// Refuses ports on a network where none can be published.
fn check_ports_allowed(ports: &Field<'_>, network: Option<&str>) -> Option<()> {
    match network {
        Some("host") => ports.report_error(
            "with network: host the container uses the ports of its host itself",
            "remove ports, or name another network",
        ),
        Some("none") => ports.report_error(
            "with network: none nothing reaches a port",
            "remove ports, or name another network",
        ),
        Some(_) | None => Some(()),
    }
}

fn parse_labels(field: &Field<'_>) -> Option<BTreeMap<String, String>> {
    let mut labels = Some(BTreeMap::new());
    for TextPair { name: key, field: value, text } in field.parse_text_pairs(MAX_LABELS, MAX_LABEL_BYTES)? {
        let blank = key.chars().any(|c| c.is_control() || c.is_whitespace());
        let text = if key.starts_with(OWN_LABEL_PREFIX) {
            let message = format!("labels beginning with {OWN_LABEL_PREFIX} tell what belongs to Quorate");
            value.report_error(message, "rename it")
        } else if key.is_empty() || key.len() > MAX_LABEL_KEY_BYTES || blank {
            value.report_error("a label's key has 1 to 256 bytes without blanks", "rename it")
        } else {
            text
        };
        match (text, &mut labels) {
            (Some(text), Some(labels)) => _ = labels.insert(key.to_owned(), text),
            (None, _) => labels = None,
            (Some(_), None) => {}
        }
    }
    labels
}

/// Rejects a memory limit that is too low for the engine to start a container.
fn check_memory_limit(
    map: &Fields<'_>,
    engine: ContainerEngine,
    limits: ResourceLimits,
) -> Option<ResourceLimits> {
    let least = match engine {
        ContainerEngine::Docker => MIN_DOCKER_MEMORY,
        ContainerEngine::Podman => MemoryMib(0),
    };
    match (limits.memory, map.get("memory_limit")) {
        (Some(memory), Some(field)) if memory < least => field.report_error(
            format!("Docker makes no container with less than {} MiB, and this is {}", least.0, memory.0),
            format!("write memory_limit: {} or more", least.0),
        ),
        _ => Some(limits),
    }
}
