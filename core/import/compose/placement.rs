//! Keeps the services of a project on one node, since their network does not span nodes.

use super::ComposeProject;
use super::service::ComposeService;

pub(super) fn place_services(project: &ComposeProject<'_>, services: &mut [ComposeService]) {
    let context = project.context;
    let options = context.options;
    let local = &options.local_node;
    if let Some(node) = &options.node {
        return services.iter_mut().for_each(|service| service.draft.pin_to_node(node));
    }
    let mut placed = Vec::from_iter(services.iter_mut().filter(|service| service.replicas.is_some()));
    let host_data =
        placed.iter().find_map(|service| service.host_data.clone()).filter(|_| !options.allows_any_node);
    match (host_data, find_root(&placed)) {
        // On any other node, the service would start with an empty folder in place of its data.
        (Some((source, at)), _) => {
            let remedy = "to change that, use --node, or --any-node if every node has the same";
            context.note(at, format!("the project runs only on {local} and does not fail over, because it uses {source} of that host; {remedy}"));
        }
        (None, _) if placed.len() < 2 => return,
        (None, Some(root)) => {
            let root = placed.remove(root);
            for service in placed
                .iter_mut()
                .filter(|it| !it.draft.has("placement.with") && !root.earlier.contains(&it.name))
            {
                service.draft.set_text("placement.with", &project.qualify(&root.name));
            }
            return;
        }
        (None, None) => {
            let reason =
                "its services can follow only one that starts first, has one replica and restart: always";
            context.note(
                placed[0].draft.origin(),
                format!("the project runs only on {local} and does not fail over: {reason}"),
            );
        }
    }
    placed.iter_mut().for_each(|service| service.draft.pin_to_node(local));
}

/// Finds the service that the others follow, preferring one with data. It cannot wait for a service that follows it.
/// It may wait for steps, which then run anywhere: they end before any server of the project starts.
fn find_root(services: &[&mut ComposeService]) -> Option<usize> {
    let is_first = |service: &ComposeService| {
        services.iter().all(|other| other.is_step() || !service.earlier.contains(&other.name))
    };
    let candidates = services.iter().enumerate().filter(|(_, it)| it.can_have_companions() && is_first(it));
    candidates.min_by_key(|(_, it)| (!it.earlier.is_empty(), it.volumes.is_empty())).map(|(at, _)| at)
}
