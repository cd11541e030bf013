//! Writes a service as canonical text, which parses back to the same service, and compares two services.

use std::fmt;

use super::inserted_values::{has_references, takes_references};
use super::secrets::HIDDEN;
use super::{
    ConfigUse, ContainerOptions, NamedPorts, ServiceSpec, Workload, address, assets, container,
    container_options, health, job, machine, placement, ports, process, resources, restart, service, stack,
    state, stop, unit, update,
};
use crate::document::{YamlMapBuilder, YamlValue};
use crate::image::WantedImage;

/// One field that differs between two services.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldChange {
    /// Such as `spec.memory_limit`.
    pub path: String,
    /// The old value; `None` if the field is added.
    pub old: Option<String>,
    /// The new value; `None` if the field is removed.
    pub new: Option<String>,
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.strip_prefix("spec.").unwrap_or(&self.path);
        let what = match path.split_once('.') {
            Some(("environment", name)) => format!("environment {name}"),
            Some(("labels", name)) => format!("label {name}"),
            _ => path.to_owned(),
        };
        let text = match (self.path.as_str(), &self.old, &self.new) {
            ("service", _, Some(new)) => format!("new, {new}"),
            ("stopped", ..) => "starts again".to_owned(),
            (_, Some(old), Some(new)) => format!("{what} {old} -> {new}"),
            (_, None, Some(new)) => format!("{what} {new} (new)"),
            (_, Some(old), None) => format!("{what} {old} (removed)"),
            (_, None, None) => what,
        };
        f.pad(&text)
    }
}

/// The changed fields, in the order of the canonical text, with removed fields last.
pub fn diff_services(old: &ServiceSpec, new: &ServiceSpec) -> Vec<FieldChange> {
    let new_image = find_new_image(old, new);
    let referring = (old.has_inserted_values(), new.has_inserted_values());
    let mut old = old.without_derived_keys().list_leaves();
    let mut new = new.without_derived_keys().list_leaves();
    match referring {
        (false, true) => hide_replaced_values(&mut old, &new),
        (true, false) => hide_replaced_values(&mut new, &old),
        _ => {}
    }
    let changed = new.iter().filter_map(|(path, value)| {
        let old_value = find_leaf(&old, path);
        (old_value.as_ref() != Some(value)).then(|| FieldChange {
            path: path.clone(),
            old: old_value,
            new: Some(value.clone()),
        })
    });
    let removed = old.iter().filter(|(path, _)| find_leaf(&new, path).is_none());
    let removed =
        removed.map(|(path, value)| FieldChange { path: path.clone(), old: Some(value.clone()), new: None });
    changed.chain(new_image).chain(removed).collect()
}

fn find_leaf(leaves: &[(String, String)], path: &str) -> Option<String> {
    leaves.iter().find(|(other, _)| other == path).map(|(_, value)| value.clone())
}

/// A version without references may contain the very values that the other version keeps secret.
fn hide_replaced_values(plain: &mut [(String, String)], referring: &[(String, String)]) {
    for (path, value) in plain.iter_mut().filter(|(path, _)| takes_references(path)) {
        if find_leaf(referring, path).is_none_or(|other| has_references(&other)) {
            HIDDEN.clone_into(value);
        }
    }
}

/// The change of a tag that now names another image. No file shows it, since the deploy records the image.
fn find_new_image(old: &ServiceSpec, new: &ServiceSpec) -> Option<FieldChange> {
    let pin = new.image_pin.as_ref().filter(|_| old.image_pin != new.image_pin)?;
    let has_same_name = WantedImage::of_service(old)?.name == WantedImage::of_service(new)?.name;
    has_same_name.then(|| FieldChange {
        path: "spec.image_digest".to_owned(),
        old: old.image_pin.as_ref().map(|known| known.format_short()),
        new: Some(pin.format_short()),
    })
}

impl ServiceSpec {
    /// The canonical text: every meaningful field, with defaults written out.
    pub fn to_yaml(&self) -> String {
        self.without_derived_keys().to_yaml_value().to_yaml()
    }

    /// Every value with its path. Configurations are keyed by name, so that a new version shows as one changed number.
    fn list_leaves(&self) -> Vec<(String, String)> {
        let mut leaves = self.to_yaml_value().leaf_values();
        leaves.retain(|(path, _)| !path.starts_with("configs") && path != "role");
        // Recording a role changes nothing, so the role itself is compared.
        leaves.push(("role".to_owned(), self.role().to_string()));
        let mut configs = Vec::new();
        for (at, config) in self.assets.configs.iter().enumerate() {
            // A rollback puts the earlier version of a secret before today's, for the variables that were removed since.
            let is_later_version = |other: &ConfigUse| {
                other.name == config.name && other.path.is_none() && other.version != config.version
            };
            if config.path.is_none() && self.assets.configs[at + 1..].iter().any(is_later_version) {
                let path = format!("configs[{}].removed_variables", config.name);
                leaves.retain(|(other, _)| *other != path);
                leaves.push((path, format!("from version {}", config.version)));
            } else if config.is_stored() || !config.is_inserted {
                configs.push(config);
            }
        }
        for (at, &config) in configs.iter().enumerate() {
            let earlier = configs[..at].iter().filter(|other| other.name == config.name).count();
            let name = if earlier == 0 {
                config.name.to_string()
            } else {
                format!("{}#{}", config.name, earlier + 1)
            };
            // A whole file does not fit on the line of a change.
            let text = config.text.as_ref().map(|text| {
                format!(
                    "{} bytes, digest {:08x}",
                    text.len(),
                    xxhash_rust::xxh3::xxh3_64(text.as_bytes()) >> 32
                )
            });
            let values =
                assets::config_yaml(&ConfigUse { text, ..config.clone() }).leaf_values().into_iter().skip(1);
            let values = values.filter(|(key, _)| !config.is_inserted || key == "version");
            leaves.extend(values.map(|(key, value)| (format!("configs[{name}].{key}"), value)));
        }
        leaves
    }

    fn to_yaml_value(&self) -> YamlValue {
        let mut out = YamlMapBuilder::default();
        out.insert_if_some("address", address::addresses_yaml(&self.addresses));
        out.insert_if_some("database", self.database.as_ref().map(|it| it.to_yaml_value()));
        out.insert_if_some("front", self.front.as_ref().map(|front| front.to_yaml_value()));
        out.insert_if_some("route", self.route.to_yaml_value());
        assets::insert_assets(&mut out, &self.assets);
        out.insert(
            "spec",
            workload_yaml(&self.workload, &self.ports, self.container_options(), self.machine.as_deref()),
        );
        out.insert_if_some("stack", self.stack.as_deref().map(stack::stack_yaml));
        super::project_database::insert_keys(&mut out, self);
        super::clone_keys::insert_keys(&mut out, self);
        out.insert_if_some("state", state::state_yaml(&self.state));
        out.insert("resources", resources::resources_yaml(self.resources));
        out.insert("placement", placement::placement_yaml(&self.placement, self.relations()));
        out.insert_if_some("health", health::health_yaml(&self.health, self.ports.probed.as_deref()));
        self.hooks.insert_into(&mut out);
        out.insert_if_some("primary", self.primary.as_ref().map(|policy| policy.to_yaml_value()));
        out.insert("stop", stop::stop_yaml(self.stop, self.takes_stop_signal_of_image()));
        out.insert("restart", restart::restart_yaml(self.restart));
        let update = self.update.map(|policy| update::update_yaml(policy, self));
        out.insert_if_some("update", update);
        let mut service = service::plain_keys_yaml(self, out);
        if self.stack.is_some() {
            service.0.retain(|(key, _)| stack::OWNER_KEYS.contains(&key.as_str()));
        }
        match &self.job {
            Some(policy) => {
                job::job_yaml(&self.name, policy, self.stack_owner().is_some(), service).into_value()
            }
            None => service.into_value(),
        }
    }
}

fn workload_yaml(
    workload: &Workload,
    names: &NamedPorts,
    options: &ContainerOptions,
    machine_options: Option<&machine::MachineOptions>,
) -> YamlValue {
    let mut out = YamlMapBuilder::default();
    match workload {
        Workload::Process(process) => process::insert_process(&mut out, process),
        Workload::Container(container) => {
            container::insert_container(&mut out, container, &names.published, options);
        }
        Workload::Unit(unit) => unit::insert_unit(&mut out, unit),
        Workload::Machine(machine) => machine::insert_machine(&mut out, machine),
    }
    if let Some(options) = machine_options {
        machine::insert_machine_options(&mut out, options);
    }
    container_options::insert_container_options(&mut out, options);
    if !names.own.is_empty() {
        let ports = names.own.iter().map(|(name, port)| (name.clone(), ports::port_yaml(*port)));
        out.insert("ports", YamlValue::Map(ports.collect()));
    }
    out.into_value()
}
