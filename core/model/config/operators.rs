//! The `operators:` and `exec:` sections of a node's file.

use std::collections::BTreeSet;

use super::parse::ConfigFile;
use crate::access::Role;
use crate::operator_rules::{OperatorRules, leads_upwards};
use crate::spec::{ExecutorKind, check_capability};

/// The rules are part of the node's facts, whose size is limited.
const MAX_ITEMS: usize = 32;
const MAX_NAME_BYTES: usize = 128;
const MAX_PATH_BYTES: usize = 512;

impl ConfigFile<'_> {
    /// Returns `None` if no key has a value. An empty list is a value: it allows nothing.
    pub(super) fn parse_operators(&self, is_witness: bool) -> Option<OperatorRules> {
        let section = self.root.get("operators")?;
        section.entries().iter().find(|(_, value)| !value.is_null())?;
        if is_witness {
            return section
                .report_error("a witness runs no services, so this has no effect", "remove the section");
        }
        let kinds = ExecutorKind::ALL.map(|kind| (kind.name(), kind));
        let executors = match self.get("operators.executors") {
            Some(field) => {
                field.parse_list(MAX_ITEMS)?.iter().filter_map(|it| it.parse_choice(&kinds)).collect()
            }
            None => BTreeSet::from([ExecutorKind::Process]),
        };
        let names = |key| self.parse_allowed(key, MAX_NAME_BYTES, "write a name", check_name);
        let rules = OperatorRules {
            executors,
            users: self.parse_allowed(
                "operators.users",
                MAX_NAME_BYTES,
                "name an account without privileges",
                check_user,
            ),
            paths: self.parse_allowed(
                "operators.paths",
                MAX_PATH_BYTES,
                "write one such as /srv/apps",
                check_path,
            ),
            volumes: names("operators.volumes"),
            networks: names("operators.networks"),
            units: names("operators.units").into_iter().map(with_unit_suffix).collect(),
            plugins: names("operators.plugins"),
            capabilities: self.parse_allowed(
                "operators.capabilities",
                MAX_NAME_BYTES,
                "write one such as NET_BIND_SERVICE",
                check_capability,
            ),
        };
        self.refuse_unusable_lists(&rules);
        Some(rules)
    }

    pub(super) fn parse_exec_role(&self) -> Option<Role> {
        self.get("exec.allow")?.parse_choice(&[
            ("off", None),
            ("admin", Some(Role::Admin)),
            ("operator", Some(Role::Operator)),
        ])?
    }

    fn parse_allowed<E: ToString>(
        &self,
        key: &str,
        max_bytes: usize,
        remedy: &str,
        check: fn(&str) -> Result<String, E>,
    ) -> BTreeSet<String> {
        let items = self.get(key).and_then(|field| field.parse_list(MAX_ITEMS)).unwrap_or_default();
        items.iter().filter_map(|item| item.parse_with(max_bytes, remedy, check)).collect()
    }

    /// Refuses a list that none of the allowed executors can use.
    fn refuse_unusable_lists(&self, rules: &OperatorRules) {
        use ExecutorKind::{Docker, Libvirt, Podman, Systemd};
        for (key, list, kinds) in [
            ("operators.units", &rules.units, &[Systemd][..]),
            ("operators.volumes", &rules.volumes, &[Docker, Podman]),
            ("operators.capabilities", &rules.capabilities, &[Docker, Podman]),
            ("operators.networks", &rules.networks, &[Docker, Podman, Libvirt]),
        ] {
            let is_usable = list.is_empty() || kinds.iter().any(|kind| rules.executors.contains(kind));
            if let Some(field) = self.get(key).filter(|_| !is_usable) {
                let names: Vec<&str> = kinds.iter().map(|kind| kind.name()).collect();
                field.report_error::<()>(
                    "no allowed executor can use these, so they have no effect",
                    format!("add {} to operators.executors, or remove the key", names.join(" or ")),
                );
            }
        }
    }
}

/// A service file names a unit in full, so a name without the suffix would never match.
fn with_unit_suffix(name: String) -> String {
    if name.ends_with(".service") { name } else { format!("{name}.service") }
}

fn check_name(text: &str) -> Result<String, &'static str> {
    let is_valid = !text.is_empty() && text.chars().all(|c| c.is_ascii_graphic() && c != '*');
    if is_valid { Ok(text.to_owned()) } else { Err("this is not a name, and patterns are not supported") }
}

fn check_user(text: &str) -> Result<String, &'static str> {
    if text == "root" || text.parse() == Ok(0_u32) {
        return Err("root can read the cluster's secret, so the section would have no effect");
    }
    check_name(text)
}

fn check_path(text: &str) -> Result<String, &'static str> {
    if !text.starts_with('/') || leads_upwards(text) || text.contains(|c: char| c.is_control() || c == '*') {
        return Err("this is not an absolute path without .. and patterns");
    }
    if text.split('/').all(|part| part.is_empty() || part == ".") {
        return Err("this is the whole host, so the section would have no effect");
    }
    Ok(text.to_owned())
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn rules_that_can_have_no_effect_are_refused() {
        for lines in [
            "operators: {users: [root]}",
            "operators: {users: ['00']}",
            "operators: {paths: [/]}",
            "operators: {units: [nginx.service]}",
            "operators: {volumes: [cache], executors: [systemd]}",
            "operators: {users: [app]}\nsplit_brain: {role: witness}",
        ] {
            let error = parse(&format!("node_id: n1\n{lines}")).unwrap_err().to_string();
            assert!(error.contains("no effect"), "{lines}: {error}");
        }
    }

    #[test]
    fn an_empty_list_allows_nothing_and_keys_without_values_set_no_rules() {
        let rules = |lines: &str| parse(&format!("node_id: n1\n{lines}")).unwrap().operators;
        assert_eq!(rules("operators:\n  users:\n  paths:\n"), None);
        assert!(rules("operators: {users: []}").unwrap().users.is_empty());
    }
}
