//! Translates the keys of one service, and collects those that can only be decided for the whole project.

use std::collections::BTreeSet;

use quorate_model::document::{Field, yaml_text};
use quorate_model::spec::{MAX_REPLICAS, RestartWhen, ServiceRole};

use super::host_ties::HostTie;
use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::mounts::HostMount;
use super::networks::ServiceNetworks;
use super::project::ComposeProject;
use super::start_order::Dependency;
use super::update_config::UpdateConfig;
use super::volumes::VolumeUse;
use super::{commands, environment, host_options, limits, mounts, networks, ports, start_order};
use crate::build_request::BuildChoice;
use crate::configs::MAX_VARIABLES;
use crate::context::SourceKey;
use crate::draft::{ServiceDraft, yaml_plain};

/// Keys whose single value means the same here, with their place in a service file.
const SAME_VALUES: [(&str, &str); 9] = [
    ("image", "spec.image"),
    ("working_dir", "spec.working_dir"),
    ("user", "spec.user"),
    ("hostname", "spec.hostname"),
    ("init", "spec.init"),
    ("read_only", "spec.read_only"),
    ("privileged", "spec.privileged"),
    ("shm_size", "spec.shm_size"),
    ("stop_signal", "stop.signal"),
];
/// Lists and mappings that have the same name and meaning under `spec`.
const SAME_LISTS: [&str; 5] = ["cap_add", "cap_drop", "extra_hosts", "group_add", "security_opt"];
const SAME_MAPPINGS: [&str; 3] = ["labels", "sysctls", "ulimits"];

pub(super) struct ComposeService {
    /// The name in the Compose file.
    pub name: String,
    pub draft: ServiceDraft,
    /// True if it has a schedule. It is placed like a step, and its draft becomes that of a job at the end.
    pub is_job: bool,
    /// `None` for a service on every node.
    pub replicas: Option<u32>,
    pub restart: Option<RestartWhen>,
    /// `assign_roles` decides it, once the dependencies of all services are known.
    pub role: ServiceRole,
    pub update: Option<UpdateConfig>,
    pub dependencies: Vec<Dependency>,
    /// The services that have to start before this one, directly or not.
    pub earlier: BTreeSet<String>,
    pub networks: ServiceNetworks,
    pub volumes: Vec<VolumeUse>,

    /// The paths of the host and the external volumes that it mounts.
    pub host_mounts: Vec<HostMount>,
    /// The sources of its writable mounts from the host, each with whether the file writes it as a relative path.
    pub written_paths: Vec<(String, bool)>,
    /// The small folders and files beside the project that it mounts read-only from the host.
    pub read_paths: Vec<String>,
    /// What it uses of one particular host.
    pub host_ties: Vec<(HostTie, SourceKey)>,
}

impl ComposeService {
    /// True if other services can be tied to its node.
    pub fn can_have_companions(&self) -> bool {
        self.role == ServiceRole::Server && self.replicas == Some(1)
    }
}

pub(super) fn translate_service<'a>(
    project: &ComposeProject<'a>,
    name: &str,
    field: &Field<'a>,
    built_image: Option<&String>,
) -> ComposeService {
    let context = project.context;
    let mut keys = ComposeKeys::new(context, Some(field.clone()));
    let mut deploy = keys.take_section("deploy");
    let mut draft = ServiceDraft::new(field);
    draft.set_text("name", &project.qualify(name));
    draft.set_text("group", &project.name);
    draft.set_text("executor", "docker");
    keys.take("profiles");
    keys.take("expose");
    let is_job = project.extension.find_own(name, "schedule").is_some();
    if is_job {
        // A job often shares its definition with a server.
        let own = ["ports", "healthcheck", "restart", "scale"].map(|key| keys.take(key));
        let deployed = ["mode", "replicas", "restart_policy", "update_config"].map(|key| deploy.take(key));
        for unused in own.into_iter().chain(deployed).flatten() {
            context.note(&unused, "dropped, because it does not apply to a job");
        }
    }
    if !project.qualify(name).ends_with(name) {
        let message =
            "a name may have 63 characters, so these were shortened; containers still use the full names";
        context.note_about(field, message, &project.qualify(name));
    }
    environment::translate_label_files(context, &mut keys, &mut draft);
    copy_same_keys(&mut keys, &mut draft);
    host_options::translate_host_options(context, &mut keys, &mut draft);
    if let Some(image) = built_image {
        keys.take("build");
        keys.take("pull_policy");
        draft.set_text("spec.image", image);
        draft.set_text("spec.pull", "never");
    } else {
        translate_image(project, name, &mut keys, &mut draft);
    }
    commands::translate_commands(context, &mut keys, &mut draft);
    commands::translate_health(context, &mut keys, &mut draft);
    environment::translate_environment(project, &mut keys, &mut draft, name, field);
    limits::translate_limits(context, &mut keys, &mut deploy, &mut draft);
    translate_constraints(&mut deploy, &mut draft);
    let replicas = translate_replicas(&mut keys, &mut deploy, &mut draft);
    let networks = networks::read_networks(project, field, &mut keys);
    match (keys.take("ports"), networks.mode.as_deref()) {
        (Some(ports), Some("host" | "none")) => {
            context.note(&ports, "dropped: this network_mode publishes no ports");
        }
        (ports, _) => ports::translate_ports(context, &read_items(ports), replicas, &mut draft),
    }
    let mut service = ComposeService {
        name: name.to_owned(),
        is_job,
        replicas,
        restart: start_order::read_restart(context, &mut keys, &mut deploy),
        role: ServiceRole::Server,
        update: deploy.take("update_config").and_then(|section| UpdateConfig::read(context, &section)),
        dependencies: start_order::read_dependencies(context, &mut keys),
        earlier: BTreeSet::new(),
        networks,
        volumes: Vec::new(),

        host_mounts: Vec::new(),
        written_paths: Vec::new(),
        read_paths: Vec::new(),
        host_ties: Vec::new(),
        draft,
    };
    mounts::translate_mounts(project, &mut keys, &mut service);
    environment::translate_files(project, &mut keys, &mut service.draft);
    service
}

fn copy_same_keys(keys: &mut ComposeKeys<'_>, draft: &mut ServiceDraft) {
    for (key, path) in SAME_VALUES {
        if let Some((_, field)) = keys.take_word(key) {
            draft.set(path, field.to_yaml_value(), &field);
        }
    }
    if let Some((text, field)) = keys.take_word("stop_grace_period") {
        draft.set("stop.grace", limits::convert_duration(&text), &field);
    }
    for key in SAME_LISTS {
        for item in read_items(keys.take(key)) {
            draft.push_once(&format!("spec.{key}"), item.to_yaml_value(), &item);
        }
    }
    for key in SAME_MAPPINGS {
        for (name, field) in read_pairs(keys.take(key), MAX_VARIABLES) {
            draft.set(&format!("spec.{key}.{name}"), field.to_yaml_value(), &field);
        }
    }
}

fn translate_image(
    project: &ComposeProject<'_>,
    name: &str,
    keys: &mut ComposeKeys<'_>,
    draft: &mut ServiceDraft,
) {
    let context = project.context;
    if context.options.builds != BuildChoice::Never && keys.take("build").is_some() {
        context.skipped_builds.borrow_mut().insert(name.to_owned());
    } else if !draft.has("spec.image") {
        match keys.take("build") {
            Some(build) => context.refuse(
                &build,
                "only a deploy on the command line builds images",
                "deploy the file there; or add image: REGISTRY/NAME, and run `docker compose build --push`",
            ),
            None => context.refuse(
                draft.origin(),
                "the service has no image",
                "add one, such as image: nginx:1.27",
            ),
        }
    }
    let Some((policy, field)) = keys.take_word("pull_policy") else { return };
    match policy.as_str() {
        "always" | "never" | "missing" => draft.set("spec.pull", yaml_text(policy), &field),
        "if_not_present" => draft.set("spec.pull", yaml_text("missing"), &field),
        _ => context.note(&field, "dropped: the image is pulled only if the node does not have it"),
    }
}

fn translate_replicas(
    keys: &mut ComposeKeys<'_>,
    deploy: &mut ComposeKeys<'_>,
    draft: &mut ServiceDraft,
) -> Option<u32> {
    let written = deploy.take("replicas").or(keys.take("scale"));
    let is_global =
        deploy.take("mode").and_then(|mode| mode.parse_choice(&[("replicated", false), ("global", true)]));
    if is_global == Some(true) {
        draft.set_text("replicas", "every_node");
        return written?
            .report_error("a global service has no number of replicas", "remove one of the two keys");
    }
    let Some(field) = written else { return Some(1) };
    let count = field.parse_whole(0..=MAX_REPLICAS)?;
    draft.set("replicas", yaml_plain(count), &field);
    Some(count)
}

fn translate_constraints(deploy: &mut ComposeKeys<'_>, draft: &mut ServiceDraft) {
    for item in read_items(deploy.take_section("placement").take("constraints")) {
        let Some(text) = read_text(&item) else { continue };
        let by_name = text.strip_prefix("node.hostname").map(|rest| format!("node{rest}"));
        match by_name.as_deref().or(text.strip_prefix("node.labels.")) {
            Some(constraint) => draft.push_once("placement.constraints", yaml_text(constraint), &item),
            None => {
                _ = item.report_error::<()>(
                    "nodes do not have this attribute",
                    "use node.hostname or node.labels.NAME",
                );
            }
        }
    }
}
