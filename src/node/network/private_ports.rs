//! Gives a start the address for its private ports. Only the node knows that address, because behind NAT it differs from
//! the one in State.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_host::own_address::{choose_listen_address, is_private};
use quorate_model::database::{LISTEN_VARIABLE, PRIVATE_CLIENTS_VARIABLE};
use quorate_model::effect::StartInstance;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::State;

use crate::context::NodeContext;

pub(crate) fn bind_private_ports(context: &NodeContext, mut start: StartInstance) -> StartInstance {
    let local = choose_listen_address(&start.host, context.local_address);
    let is_behind_nat = start.host.parse::<IpAddr>().is_ok_and(|advertised| advertised != local);
    let local = local.to_string();
    if is_behind_nat && listens_on_node_address(&start.spec) {
        start.spec = Arc::new(start.spec.with_variables([("HOST".to_owned(), local.clone())]));
    }
    let Some(listen) = start.spec.listen else { return start };
    let state = context.applied_state();
    let variables = list_database_variables(&state, &start.spec, &local);
    let mut spec = start
        .spec
        .with_variables(variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())));
    if let Workload::Container(container) = &mut spec.workload {
        let drawn = state.ports_of(&start.id.slot, start.id.token);
        for port in container.ports.iter_mut().filter(|port| listen.closes(port, drawn)) {
            port.address = Some(local.clone());
        }
    }
    StartInstance { spec: Arc::new(spec), ..start }
}

/// True if the instance shares the host's network, and would be told in `HOST` to listen on the advertised address.
fn listens_on_node_address(spec: &ServiceSpec) -> bool {
    let has_own_network = matches!(&spec.workload, Workload::Container(container) if container.network.as_deref() != Some("host"));
    !has_own_network
        && spec.addresses.is_empty()
        && !spec.container_options().no_host_variables
        && spec.workload.environment().is_some_and(|variables| !variables.contains_key("HOST"))
}

fn list_database_variables<'a>(
    state: &State,
    spec: &ServiceSpec,
    local: &'a str,
) -> Vec<(&'static str, &'a str)> {
    if spec.database.is_none() {
        return Vec::new();
    }
    if spec.has_private_ports() && spec.addresses.is_empty() {
        return vec![(LISTEN_VARIABLE, local)];
    }
    // A server cannot bind a floating address that arrives only with its promotion.
    let mut variables = vec![(LISTEN_VARIABLE, "*")];
    let mut endpoints = state.nodes.values().filter_map(|node| node.facts.endpoints.first());
    if spec.has_private_ports()
        && spec.addresses.iter().all(|address| is_private(address.ip))
        && endpoints.all(|endpoint| endpoint.host.parse().is_ok_and(is_private))
    {
        variables.push((PRIVATE_CLIENTS_VARIABLE, "1"));
    }
    variables
}
