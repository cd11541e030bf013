//! Tells whether a cluster has one host, and which of its services are the application.

use quorate_view::{ClusterView, ServiceView};

use crate::board_facts::is_site;

/// True until a second host joins. A voter that is missing from the view still counts as a host.
pub(crate) fn is_one_host(view: &ClusterView) -> bool {
    view.nodes.len() == 1 && view.standing.voters <= 1
}

/// True for a service that visitors reach, as opposed to the front that passes their requests on.
pub(crate) fn is_application(service: &ServiceView) -> bool {
    is_site(service) && service.spec.front.is_none()
}

/// Returns the id of the row on which home opens: the first project with a site, or else a site of its own.
pub(crate) fn find_application_row(view: &ClusterView) -> Option<String> {
    let sites = view.services.values().filter(|service| is_application(service));
    let site = sites.min_by_key(|service| service.spec.stack_owner().is_none())?;
    Some(site.spec.stack_owner().unwrap_or(&site.name).to_string())
}

/// Lists the services of the stack that this service owns.
pub(crate) fn list_members<'a>(
    view: &'a ClusterView,
    owner: &'a ServiceView,
) -> impl Iterator<Item = &'a ServiceView> {
    let services = view.services.values().map(AsRef::as_ref);
    services.filter(|service| service.spec.stack.is_none() && service.group == owner.group)
}
