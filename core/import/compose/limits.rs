//! Translates limits and reservations.

use quorate_model::document::Field;
use quorate_model::units::{SizeUnit, read_size};

use super::keys::ComposeKeys;
use crate::draft::{ServiceDraft, yaml_plain};

pub(super) fn translate_limits<'a>(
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
            // Both numbers mean that there is no limit.
            Some((text, _)) if text == "0" || text == "-1" => {}
            Some((_, field)) if path.contains("memory") => {
                draft.set(path, yaml_plain(read_mib(&field)), &field);
            }
            Some((_, field)) => draft.set(path, field.to_yaml_value(), &field),
            None => {}
        }
    }
    draft.reserve_nothing_for_limits();
}

/// In Compose, a number without a unit counts bytes.
fn read_mib(field: &Field<'_>) -> u64 {
    let size =
        field.parse_with(64, "write a size such as 512m", |text| read_size(text).ok_or("this is not a size"));
    size.map_or(0, |(number, unit)| {
        ((number * unit.unwrap_or(1) as f64) as u64).div_ceil(SizeUnit::Mib.bytes())
    })
}
