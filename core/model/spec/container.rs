//! Parses what a container needs: image, command, ports, mounts, network, limits.

use std::collections::BTreeMap;

use super::container_keys::{OPTION_KEYS, parse_options};
use super::image::{self, check_image_name};
use super::mounts::parse_mounts;
use super::ports::parse_ports;
use super::process::{
    LIMIT_KEYS, parse_command, parse_environment, parse_limits, parse_optional, parse_spec_fields,
};
use super::{ContainerEngine, ContainerOptions, ContainerWorkload, PullPolicy, ResourceLimits, Workload};
use crate::document::{Field, Fields, TextPair, quote_shortened};
use crate::spec::field_values::{
    ABSOLUTE_REMEDY, MAX_PATH_BYTES, VariableNames, is_account_name, is_engine_name, normalize_absolute_path,
};
use crate::units::MemoryMib;

const KEYS: [&str; 11] = [
    "image",
    "pull",
    "command",
    "entrypoint",
    "environment",
    "working_dir",
    "user",
    "ports",
    "mounts",
    "network",
    "labels",
];
const MAX_LABELS: usize = 256;
const MAX_LABEL_KEY_BYTES: usize = 256;
const MAX_LABEL_BYTES: usize = 4_096;
/// The largest uid or gid that engines accept.
const MAX_ACCOUNT: u32 = i32::MAX as u32;
/// Docker refuses to create a container with less memory.
const MIN_DOCKER_MEMORY: MemoryMib = MemoryMib(6);
/// The prefix of the labels by which Quorate recognizes its own containers.
const OWN_LABEL_PREFIX: &str = "quorate.";

pub(super) fn parse_container(
    map: &Fields<'_>,
    engine: ContainerEngine,
) -> Option<(Workload, ContainerOptions)> {
    let keys = [&KEYS[..], &LIMIT_KEYS, &OPTION_KEYS].concat();
    let map = parse_spec_fields(map, &keys, "write spec: {image: nginx:1.27}")?;
    let image = match map.get("image") {
        Some(field) => field.parse_with(image::MAX_BYTES, image::REMEDY, check_image_name),
        None => map.report_missing("image", "write image: nginx:1.27"),
    };
    let pull = map.get("pull").map_or(Some(PullPolicy::default()), |field| {
        field.parse_choice(&[
            ("missing", PullPolicy::Missing),
            ("always", PullPolicy::Always),
            ("never", PullPolicy::Never),
        ])
    });
    let command = map.get("command").map_or(Some(Vec::new()), |field| parse_image_override(&field));
    let entrypoint = map.get("entrypoint").map_or(Some(Vec::new()), |field| parse_image_override(&field));
    let environment = parse_environment(&map, VariableNames::Any);
    let working_dir = parse_optional(map.get("working_dir"), |field| {
        field.parse_with(MAX_PATH_BYTES, ABSOLUTE_REMEDY, normalize_absolute_path)
    });
    let user = parse_optional(map.get("user"), |field| {
        field.parse_with(
            128,
            "write a name or number of the image's own, such as app, 1000 or 1000:1000",
            check_user,
        )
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
    let options = parse_options(&map, network.as_deref(), mounts.as_deref().unwrap_or_default());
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

/// Accepts `NAME` or `NUMBER`, optionally followed by `:GROUP`.
fn check_user(text: &str) -> Result<String, String> {
    let good = |part: &str| {
        let number = part.bytes().all(|b| b.is_ascii_digit());
        is_account_name(part) && (!number || part.parse::<u32>().is_ok_and(|number| number <= MAX_ACCOUNT))
    };
    match text.split_once(':') {
        None if good(text) => Ok(text.to_owned()),
        Some((account, group)) if good(account) && good(group) => Ok(text.to_owned()),
        _ => Err(format!("{} is not an account", quote_shortened(text))),
    }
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
