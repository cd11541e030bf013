//! Tells the members of a database their addresses on further segments, so that replication outlasts the first one.

use std::net::IpAddr;
use std::sync::Arc;

use quorate_formats::spec::RunDigest;
use quorate_host::own_address::is_private;
use quorate_model::database::{OTHER_HOSTS_VARIABLE, PRIMARY_OTHER_HOSTS_VARIABLE};
use quorate_model::effect::StartInstance;
use quorate_model::ids::{Endpoint, NodeId};
use quorate_model::primary::MemberOrder;
use quorate_state::State;

const PRIMARY_HOST_VARIABLE: &str = "QUORATE_PRIMARY_HOST";

pub(super) fn add_to_start(state: &State, me: &NodeId, start: StartInstance) -> StartInstance {
    if start.spec.database.is_none() {
        return start;
    }
    let primary = start.spec.workload.environment().and_then(|all| all.get(PRIMARY_HOST_VARIABLE));
    let own = build_variable(state, me, OTHER_HOSTS_VARIABLE, &start.host);
    let theirs = primary.and_then(|host| build_variable(state, me, PRIMARY_OTHER_HOSTS_VARIABLE, host));
    let spec = Arc::new(start.spec.with_variables(own.into_iter().chain(theirs)));
    StartInstance { spec, ..start }
}

pub(super) fn add_to_order(state: &State, me: &NodeId, mut order: MemberOrder) -> MemberOrder {
    // State may already have a later primary than the order.
    let primary = order.variables.iter().find(|(name, _)| name == PRIMARY_HOST_VARIABLE);
    let theirs = primary.and_then(|(_, host)| build_variable(state, me, PRIMARY_OTHER_HOSTS_VARIABLE, host));
    order.variables.extend(theirs);
    order
}

fn build_variable(state: &State, me: &NodeId, name: &str, first_host: &str) -> Option<(String, String)> {
    let mut all = state.nodes.values().map(|record| &record.facts.endpoints);
    let endpoints = all.find(|endpoints| endpoints.first().is_some_and(|first| first.host == first_host))?;
    let hosts = list_other_hosts(endpoints, &state.nodes.get(me)?.facts.endpoints);
    (!hosts.is_empty()).then(|| (name.to_owned(), hosts.join(" ")))
}

/// A public address would expose the database. On a segment that this node lacks, a private address may be a stranger's.
fn list_other_hosts<'a>(endpoints: &'a [Endpoint], own: &[Endpoint]) -> Vec<&'a str> {
    let mut hosts = Vec::new();
    for Endpoint { segment, host, .. } in endpoints {
        let is_usable = host.parse::<IpAddr>().is_ok_and(|ip| is_private(ip) && !ip.is_loopback())
            && own.iter().any(|endpoint| endpoint.segment == *segment);
        if is_usable && *host != endpoints[0].host && !hosts.contains(&host.as_str()) {
            hosts.push(host.as_str());
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Segment;

    use super::*;

    #[test]
    fn only_private_addresses_on_shared_segments_are_used() {
        let endpoints =
            [("main", "10.0.0.1"), ("public", "203.0.113.1"), ("back", "10.1.0.1"), ("far", "10.2.0.1")].map(
                |(name, host)| Endpoint {
                    segment: Segment::new(name).unwrap(),
                    host: host.to_owned(),
                    port: 1,
                },
            );
        assert_eq!(list_other_hosts(&endpoints, &endpoints[..3]), ["10.1.0.1"]);
    }
}
