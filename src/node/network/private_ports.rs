//! Gives a start the address for its private ports. Only the node knows that address, because behind NAT it differs from
//! the one in State.

use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_host::own_address::{choose_listen_address, is_private};
use quorate_model::database::{LISTEN_VARIABLE, PRIVATE_CLIENTS_VARIABLE};
use quorate_model::effect::StartInstance;
use quorate_model::spec::{ServiceSpec, Workload};
use quorate_state::State;

use crate::context::NodeContext;

pub(crate) fn bind_private_ports(context: &NodeContext, start: StartInstance) -> StartInstance {
    let Some(listen) = start.spec.listen else { return start };
    let local = choose_listen_address(&start.host, context.local_address).to_string();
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
