//! Translates published ports.

use std::ops::RangeInclusive;

use quorate_model::document::{Field, yaml_text};

use super::keys::{ComposeKeys, read_text};
use super::merge::replace_in_place;
use crate::context::ImportContext;
use crate::draft::ServiceDraft;

const MAX_RANGE: usize = 256;
/// What a port counts towards the limit for repeated values.
const BYTES_PER_PORT: usize = 2_048;

pub(super) fn translate_ports<'a>(
    context: &'a ImportContext<'a>,
    items: &[Field<'a>],
    replicas: Option<u32>,
    draft: &mut ServiceDraft,
) {
    let mut ports = Vec::new();
    for item in items {
        let text = if item.is_scalar() { read_text(item) } else { Some(shorten_port(context, item)) };
        let expanded = text.and_then(|text| expand_port(context, item, &text, replicas));
        ports.extend(expanded.unwrap_or_default().into_iter().map(|port| (port, item)));
    }
    // For Compose, a port without an address is the same entry as one on 0.0.0.0.
    for (port, item) in replace_in_place(ports, |(port, _)| port.trim_start_matches("0.0.0.0:").to_owned()) {
        draft.push("spec.ports", yaml_text(port), item);
    }
}

/// Converts the long form to the short one.
fn shorten_port<'a>(context: &'a ImportContext<'a>, item: &Field<'a>) -> String {
    let mut keys = ComposeKeys::new(context, Some(item.clone()));
    // Without Swarm, both modes publish the port on the container's own host.
    keys.take("mode");
    let [address, host, container, protocol] =
        ["host_ip", "published", "target", "protocol"].map(|key| keys.take_text(key).unwrap_or_default());
    format!("{address}:{host}:{container}/{protocol}")
}

fn expand_port(
    context: &ImportContext<'_>,
    item: &Field<'_>,
    text: &str,
    replicas: Option<u32>,
) -> Option<Vec<String>> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
    let suffix = match protocol.to_lowercase().as_str() {
        "" | "tcp" => String::new(),
        other => format!("/{other:.16}"),
    };
    let mut parts = ports.rsplitn(3, ':');
    let inside = read_range(item, parts.next()?)?;
    context.count_bytes(&item.into(), inside.len() * BYTES_PER_PORT.max(text.len()))?;
    let hosts: Vec<String> = match parts.next() {
        None | Some("" | "0") => {
            context.note(item, "the cluster chooses the host port; `quorate catalogue` shows it");
            vec!["auto".to_owned(); inside.len()]
        }
        // Docker takes any free port of such a range.
        Some(range) if inside.len() == 1 && range.contains('-') && replicas > Some(1) => {
            context
                .note(item, "the cluster chooses the host ports, from its own range and not from this one");
            vec!["auto".to_owned()]
        }
        Some(range) if inside.len() == 1 && range.contains('-') => {
            context.note(item, "the first port of the range is used, where Docker would take any free one");
            vec![read_range(item, range.split('-').next()?)?.start().to_string()]
        }
        Some(range) => read_range(item, range)?.map(|port| port.to_string()).collect(),
    };
    if hosts.len() != inside.len() {
        let remedy = "write one host port for each port of the container, or none to have them chosen";
        return item.report_error("the two ranges have different lengths", remedy);
    }
    let prefix = match parts.next().unwrap_or_default().trim_matches(['[', ']']) {
        "" => String::new(),
        address if address.contains(':') => format!("[{address}]:"),
        address => format!("{address}:"),
    };
    Some(hosts.iter().zip(inside).map(|(host, port)| format!("{prefix}{host}:{port}{suffix}")).collect())
}

fn read_range(item: &Field<'_>, text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match first.parse::<u16>().ok().zip(last.parse().ok()).map(|(first, last)| first..=last) {
        Some(range) if range.len() > MAX_RANGE => item.report_error(
            format!("the range has more than {MAX_RANGE} ports"),
            "publish only the ports that clients need",
        ),
        Some(range) if !range.is_empty() => Some(range),
        _ => item.report_error(format!("{text:?} is not a port"), "write HOST:CONTAINER, such as 8080:80"),
    }
}
