//! Accounts for every key of a mapping: whatever the translation does not take is dropped with a note, or refused.

use quorate_model::document::{Field, MAX_DOCUMENT_BYTES, nearest_word};

use crate::context::ImportContext;

const MAX_ITEMS: usize = 256;

/// Keys without which a service still works, and the reason why they are dropped.
const DROPPED: [(&str, &str); 16] = [
    ("version", "Compose itself ignores it"),
    ("build", "only a deploy with --build builds an image that has a name"),
    ("logging", "the node keeps the output for `quorate logs`"),
    ("stdin_open tty attach", "no terminal is attached to a service"),
    ("develop", "it applies only to `docker compose watch`"),
    ("platform", "each node uses the image for its own platform"),
    ("annotations labels name app_protocol", "it has no counterpart here"),
    ("cpu_shares cpu_count cpu_percent cpuset cpu_period cpu_quota", "use cpus to limit processor time"),
    (
        "memswap_limit mem_swappiness oom_score_adj oom_kill_disable blkio_config",
        "the engine's default applies",
    ),
    ("rollback_config", "a rollback follows update_config"),
    ("delay max_attempts window", "restarts continue without a limit, with a growing delay"),
    ("start_interval", "a starting container is probed at least every 2s"),
    ("endpoint_mode preferences max_replicas_per_node", "it applies only to Swarm"),
    ("uid gid mode", "the node chooses the owner and mode"),
    ("consistency create_host_path", "the default applies"),
    ("ipam enable_ipv6 attachable priority gw_priority", "the group's network has the engine's defaults"),
];

/// Keys that a service would miss, and what to do about them.
const REFUSED: [(&str, &str); 7] = [
    ("ipc uts cgroup cgroup_parent userns_mode", "remove it; each container has its own namespaces"),
    (
        "runtime gpus devices isolation",
        "only the engine's default runtime is used; pass hardware under the service's devices",
    ),
    ("ipv4_address ipv6_address link_local_ips mac_address", "remove it, and reach the service by its name"),
    ("external_links dns_search dns_opt domainname", "remove it, and use full names or extra_hosts"),
    ("post_start pre_stop", "run the command from the container's entry point"),
    ("driver driver_opts", "create it with Docker on the node, and declare it as external: true"),
    ("subpath", "use a separate volume for that folder"),
];

pub(super) fn read_text(field: &Field<'_>) -> Option<String> {
    field.parse_text(MAX_DOCUMENT_BYTES)
}

pub(super) fn read_items<'a>(field: Option<Field<'a>>) -> Vec<Field<'a>> {
    field.and_then(|field| field.parse_list(MAX_ITEMS)).unwrap_or_default()
}

pub(super) fn read_pairs<'a>(field: Option<Field<'a>>, max: usize) -> Vec<(&'a str, Field<'a>)> {
    field.filter(|field| !field.is_null()).and_then(|field| field.parse_pairs(max)).unwrap_or_default()
}

/// The keys of a mapping that were not taken yet. They are reported when this is dropped, so no path through the
/// translation can lose one.
pub(super) struct ComposeKeys<'a> {
    context: &'a ImportContext<'a>,
    left: Vec<(&'a str, Field<'a>)>,
    known: Vec<&'static str>,
}

impl<'a> ComposeKeys<'a> {
    pub fn new(context: &'a ImportContext<'a>, mapping: Option<Field<'a>>) -> Self {
        Self { context, left: read_pairs(mapping, MAX_ITEMS), known: Vec::new() }
    }

    /// For an item with a short form, which is a text, and a long form, which has that text under `key`.
    pub fn of_item(context: &'a ImportContext<'a>, item: &Field<'a>, key: &'static str) -> Self {
        match item.is_scalar() {
            true => Self { context, left: vec![(key, item.clone())], known: Vec::new() },
            false => Self::new(context, Some(item.clone())),
        }
    }

    pub fn take(&mut self, key: &'static str) -> Option<Field<'a>> {
        self.known.push(key);
        let at = self.left.iter().position(|(name, _)| *name == key)?;
        Some(self.left.remove(at).1).filter(|field| !field.is_null())
    }

    /// Takes a key with its text. An empty text counts as none, since that is what an unset variable leaves.
    pub fn take_word(&mut self, key: &'static str) -> Option<(String, Field<'a>)> {
        let field = self.take(key)?;
        Some((read_text(&field).filter(|text| !text.is_empty())?, field))
    }

    pub fn take_text(&mut self, key: &'static str) -> Option<String> {
        self.take_word(key).map(|(text, _)| text)
    }

    pub fn take_bool(&mut self, key: &'static str) -> Option<bool> {
        self.take(key)?.parse_bool()
    }

    /// Takes a key that has its default value. Any other value stays, and is reported.
    pub fn take_default(&mut self, key: &str, default: &str) {
        self.left.retain(|(name, field)| *name != key || read_text(field).as_deref() != Some(default));
    }

    /// For a declaration that is `external`, returns the name that it has outside the project.
    pub fn take_external_name(&mut self, key: &str) -> Option<String> {
        let external = self.take("external")?;
        let name = match external.is_scalar() {
            true => external.parse_bool()?.then(|| self.take_text("name"))?,
            false => Self::new(self.context, Some(external)).take_text("name"),
        };
        Some(name.unwrap_or_else(|| key.to_owned()))
    }

    pub fn take_section(&mut self, key: &'static str) -> Self {
        Self::new(self.context, self.take(key))
    }
}

impl Drop for ComposeKeys<'_> {
    fn drop(&mut self) {
        for (key, field) in self.left.iter().filter(|(key, _)| !key.starts_with("x-")) {
            let has_key = |(keys, _): &&(&str, &str)| keys.split(' ').any(|it| it == *key);
            if let Some((_, reason)) = DROPPED.iter().find(has_key) {
                self.context.note(field, format!("{key} is dropped: {reason}"));
                continue;
            }
            let remedy = match (REFUSED.iter().find(has_key), nearest_word(key, &self.known)) {
                (Some((_, remedy)), _) => (*remedy).to_owned(),
                (None, Some(meant)) => format!("did you mean {meant}?"),
                (None, None) => "remove it".to_owned(),
            };
            self.context.refuse(field, "this key is not supported", remedy);
        }
    }
}
