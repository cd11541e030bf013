//! Finds the names below a DNS name. A resolver may take NXDOMAIN to deny all of those too (RFC 8020), so a name that
//! has any must be answered with NOERROR.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_state::State;
use quorate_state::catalogue::LEADER_TAG;

/// True if the name that these parts spell ends with a dot and `parent`, which is in lowercase.
pub(super) fn is_below(parts: &[&str], parent: &str) -> bool {
    let name = parts.iter().flat_map(|part| part.bytes()).rev().map(|byte| byte.to_ascii_lowercase());
    name.take(parent.len() + 1).eq(parent.bytes().rev().chain(*b"."))
}

/// Returns the services, with or without a tag, that have a name below `parent` while they have endpoints.
pub(super) fn find_services_below<'s>(
    state: &'s State,
    parent: &str,
) -> BTreeSet<(&'s ServiceName, Option<&'s str>)> {
    let mut found = BTreeSet::new();
    let mut consider = |service: &'s ServiceName, tags: Vec<&'s str>| {
        let name = service.as_str();
        if is_below(&[name], parent)
            || ["._tcp", "._udp"].iter().any(|end| is_below(&["_", name, end], parent))
        {
            found.insert((service, None));
        }
        for tag in tags.into_iter().chain([LEADER_TAG]) {
            if is_below(&[tag, ".", name], parent) || is_below(&["_", name, "._", tag], parent) {
                found.insert((service, Some(tag)));
            }
        }
    };
    for (name, service) in state.services.iter().filter(|(_, service)| !service.is_job()) {
        consider(
            name,
            service.spec.labels.get("tags").into_iter().flat_map(|it| it.split([',', ' '])).collect(),
        );
    }
    for (id, session) in state.sessions.iter().filter(|(_, session)| !session.spec.host.is_empty()) {
        consider(&id.group, session.spec.tags.iter().map(String::as_str).collect());
    }
    found
}
