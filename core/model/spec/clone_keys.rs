//! Reads and writes the keys of [`CloneRules`].

use super::field_values::is_default;
use super::process::parse_command;
use super::{CloneRules, ServiceSpec, Workload};
use crate::document::{Field, Fields, YamlMapBuilder};

const MAX_DESTINATIONS: usize = 32;
const NAMES: [&str; 3] = ["on_clone", "on_proof", "clone_may_reach"];

pub(super) fn add_clone_rules(map: &Fields<'_>, mut spec: ServiceSpec) -> Option<ServiceSpec> {
    let Some(first) = NAMES.into_iter().find_map(|name| map.get(name)) else { return Some(spec) };
    if !matches!(spec.workload, Workload::Container(_)) {
        return first
            .report_error("only containers can be cloned", "write executor: docker, or remove this key");
    }
    let command = |name| map.get(name).map_or(Some(Vec::new()), |field| parse_command(&field));
    let destinations = map.get("clone_may_reach").and_then(|field| field.parse_list(MAX_DESTINATIONS));
    let parse_destination = |field: &Field<'_>| field.parse_with(300, "write api.example:443", str::parse);
    let rules = CloneRules {
        on_clone: command("on_clone")?,
        on_proof: command("on_proof")?,
        may_reach: destinations.iter().flatten().filter_map(parse_destination).collect(),
    };
    spec.clone_rules = (!is_default(&rules)).then(|| Box::new(rules));
    Some(spec)
}

pub(super) fn insert_keys(out: &mut YamlMapBuilder, spec: &ServiceSpec) {
    let Some(rules) = &spec.clone_rules else { return };
    out.insert_texts("on_clone", &rules.on_clone);
    out.insert_texts("on_proof", &rules.on_proof);
    out.insert_texts("clone_may_reach", &Vec::from_iter(rules.may_reach.iter().map(ToString::to_string)));
}
