//! Translates limits and reservations, and reads sizes and times as Compose writes them.

use quorate_model::document::{Field, YamlValue, yaml_text};
use quorate_model::units::{Millis, SizeUnit, read_size};

use super::keys::ComposeKeys;
use crate::context::ImportContext;
use crate::draft::{ServiceDraft, yaml_plain};

pub(super) fn translate_limits<'a>(
    context: &ImportContext<'_>,
    keys: &mut ComposeKeys<'a>,
    deploy: &mut ComposeKeys<'a>,
    draft: &mut ServiceDraft,
) {
    let mut resources = deploy.take_section("resources");
    let mut limits = resources.take_section("limits");
    let mut reserved = resources.take_section("reservations");
    let values = [
        ("spec.cpu_limit", limits.take_word("cpus").or(keys.take_word("cpus"))),
        ("spec.memory_limit", limits.take_word("memory").or(keys.take_word("mem_limit"))),
        ("spec.pids_limit", limits.take_word("pids").or(keys.take_word("pids_limit"))),
        ("resources.cpu", reserved.take_word("cpus")),
        ("resources.memory_mib", reserved.take_word("memory").or(keys.take_word("mem_reservation"))),
    ];
    for (path, value) in values {
        match value {
            // Zero and -1 mean that there is no limit.
            Some((text, _)) if text == "-1" || read_size(&text).is_some_and(|(number, _)| number <= 0.0) => {}
            Some((_, field)) if path.contains("memory") => {
                let mib = read_bytes(&field).div_ceil(SizeUnit::Mib.bytes());
                if path == "spec.memory_limit" {
                    context.note(&field, "the limit includes swap, where Docker would allow as much again");
                    // Without its unit, the cluster would refuse a limit above a node's memory, which Docker allows.
                    draft.set(path, yaml_plain(format!("{mib}m")), &field);
                } else {
                    draft.set(path, yaml_plain(mib), &field);
                }
            }
            Some((_, field)) => draft.set(path, field.to_yaml_value(), &field),
            None => {}
        }
    }
    draft.reserve_nothing_for_limits();
}

/// In Compose, a number without a unit counts bytes.
pub(super) fn read_bytes(field: &Field<'_>) -> u64 {
    let size =
        field.parse_with(64, "write a size such as 512m", |text| read_size(text).ok_or("this is not a size"));
    size.map_or(0, |(number, unit)| (number * unit.unwrap_or(1) as f64) as u64)
}

/// Returns a time without the microseconds and nanoseconds that Compose allows at its end. An invalid text stays as it
/// is, and the parser of service files then reports it.
pub(super) fn convert_duration(text: &str) -> YamlValue {
    let mut rest = text;
    let mut millis = 0.0_f64;
    for (unit, per_milli) in [("ns", 1e6), ("us", 1e3), ("\u{b5}s", 1e3)] {
        let Some(before) = rest.strip_suffix(unit) else { continue };
        rest = before.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        let Ok(number) = before[rest.len()..].parse::<f64>() else { return yaml_text(text) };
        millis += number / per_milli;
    }
    if rest == text { yaml_text(text) } else { yaml_text(format!("{rest}{}ms", millis.ceil())) }
}

/// Zero stands for the default in a health check.
pub(super) fn is_zero(text: &str) -> bool {
    text.parse::<Millis>().is_ok_and(|time| time.0 == 0)
}
