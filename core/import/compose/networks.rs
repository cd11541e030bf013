//! Puts the containers of a project on one network, under every name that they have in Compose.

use std::collections::BTreeSet;

use quorate_model::document::{Field, yaml_text};

use super::host_ties::HostTie;
use super::keys::{ComposeKeys, read_items, read_pairs, read_text};
use super::project::ComposeProject;
use super::service::ComposeService;
use crate::context::SourceKey;
use crate::draft::yaml_plain;

const MAX_NETWORKS: usize = 64;
const SHARING_REMEDY: &str = "other projects reach a port that you list under expose, and only a public site needs host under x-quorate";

#[derive(Default)]
pub(super) struct ServiceNetworks {
    /// The value of `network_mode`.
    pub mode: Option<String>,
    mode_origin: Option<SourceKey>,
    /// The networks by their keys in the file.
    joined: BTreeSet<String>,
    /// Those that exist outside the project, by their names in the engine.
    external: Vec<(String, SourceKey)>,
    aliases: Vec<(String, SourceKey)>,
}

pub(super) fn read_networks<'a>(
    project: &ComposeProject<'a>,
    service: &Field<'a>,
    keys: &mut ComposeKeys<'a>,
) -> ServiceNetworks {
    let context = project.context;
    let mut networks = ServiceNetworks::default();
    if let Some((name, field)) = keys.take_word("container_name") {
        context.note(&field, "the node names the container; other containers still reach it by this name");
        networks.aliases.push((name, (&field).into()));
    }
    let written = read_pairs(keys.take("networks"), MAX_NETWORKS);
    if let Some((mode, field)) = keys.take_word("network_mode") {
        if mode.contains(':') {
            let remedy = "remove the key, and reach the other service by its name";
            context.refuse(&field, "a container cannot use the network stack of another", remedy);
        } else if !written.is_empty() {
            context.refuse(&field, "the service also has networks", "remove one of the two keys");
        }
        networks.mode = Some(mode);
        networks.mode_origin = Some((&field).into());
    } else if written.is_empty() {
        networks.join(project, "default", service);
    }
    for (name, field) in written {
        networks.join(project, name, &field);
        let aliases = read_items(ComposeKeys::new(context, Some(field)).take("aliases"));
        networks.aliases.extend(aliases.iter().filter_map(|item| Some((read_text(item)?, item.into()))));
    }
    networks
}

impl ServiceNetworks {
    fn join(&mut self, project: &ComposeProject<'_>, name: &str, at: &Field<'_>) {
        let Some(mut keys) = project.open_declaration("networks", name, at) else { return };
        self.joined.insert(name.to_owned());
        self.external.extend(keys.take_external_name(name).map(|name| (name, at.into())));
        if let Some((shared, field)) = keys.take_word("name") {
            let fact = format!("the network is not called {shared} here, and other projects cannot join it");
            project.context.note(&field, format!("{fact}; {SHARING_REMEDY}"));
        }
        keys.take_default("driver", "bridge");
        if let Some(field) = keys.take("driver_opts") {
            project
                .context
                .note(&field, "driver_opts is dropped: the group's network has the engine's defaults");
        }
        keys.take_default("driver", "overlay");
        if let Some(field) = keys.take("internal").filter(|field| field.parse_bool() == Some(true)) {
            project
                .context
                .note(&field, "internal is dropped: the containers can open connections to the outside");
        }
    }
}

pub(super) fn connect_services(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let context = project.context;
    let links = Vec::from_iter(
        services.iter().flat_map(|it| &it.dependencies).filter(|it| it.alias.is_some()).cloned(),
    );
    let external = find_common_network(services);
    let all = BTreeSet::from_iter(services.iter().flat_map(|service| service.networks.joined.clone()));
    let has_placed_member =
        services.iter().any(|service| service.replicas.is_some() && service.networks.mode.is_none());
    for ComposeService { name, draft, networks, host_ties, replicas, .. } in services {
        let network = networks.mode.as_deref().or(external.as_deref()).unwrap_or("group");
        let origin = networks.mode_origin.clone().unwrap_or_else(|| draft.origin());
        draft.set("spec.network", yaml_text(network), origin);
        if networks.mode.is_some() {
            // A container with aliases gets neither HOST nor PORT anyway.
            draft.set("spec.no_host_variables", yaml_plain(true), draft.origin());
            continue;
        }
        if replicas.is_none() && has_placed_member {
            let message = "the project's network does not span nodes, so these global services find the others by name \
                           only on the project's node, and need a published port and an address under x-quorate elsewhere";
            context.note_about(draft.origin(), message, name);
        }
        if all.len() > 1 {
            context.note(
                draft.origin(),
                "the project's networks become one, so all of its containers can reach one another",
            );
        }
        for (network, at) in &networks.external {
            if external.as_ref() == Some(network) {
                host_ties.push((HostTie::Network(network.clone()), at.clone()));
            } else {
                let fact = "a container has only one network, so a proxy or another project there will not reach this one";
                context
                    .note(at, format!("the external network {network} is dropped: {fact}; {SHARING_REMEDY}"));
            }
        }
        let linked = links.iter().filter(|link| link.service == *name);
        let linked = linked.filter_map(|link| Some((link.alias.clone()?, link.origin.clone())));
        for (alias, at) in
            [(name.clone(), draft.origin())].into_iter().chain(networks.aliases.clone()).chain(linked)
        {
            draft.push_once("spec.aliases", yaml_text(alias), at);
        }
    }
}

/// An external network that all services are on. It takes the place of the group's network.
fn find_common_network(services: &[ComposeService]) -> Option<String> {
    let all = Vec::from_iter(services.iter().map(|service| &service.networks).filter(|it| it.mode.is_none()));
    let mut names = all.first()?.external.iter().map(|(name, _)| name);
    names.find(|name| all.iter().all(|other| other.external.iter().any(|it| it.0 == **name))).cloned()
}
