//! Refuses the plan of a conversion into a stack for what only the nodes' reports show.

use std::sync::Arc;

use quorate_model::observation::Observed;
use quorate_model::room::DiskAmount;
use quorate_model::spec::ServiceSpec;
use quorate_state::{Rejection, State};

pub(crate) fn check_conversion(
    observed: &Observed,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Result<(), Rejection> {
    let mut new = specs.iter().filter(|spec| !state.stacks.contains_key(&spec.name));
    new.find_map(|spec| find_unrecorded_data(observed, state, spec))
        .map_or_else(|| check_room(observed, state, specs), Err)
}

/// State has no record of a deleted service's folder that had no mark, or after a recovery. It would not be gathered.
fn find_unrecorded_data(observed: &Observed, state: &State, spec: &ServiceSpec) -> Option<Rejection> {
    let services = &spec.stack.as_ref()?.services;
    let kept = observed.deleted_data.values().flat_map(|node| &node.folders);
    let kept =
        Vec::from_iter(kept.filter(|it| !state.is_purged(&it.slot, it.token)).map(|it| &it.slot.service));
    if kept.contains(&&spec.name) {
        return None;
    }
    let recorded = state.list_own_folders(services);
    let name = services.iter().find(|name| {
        kept.contains(name)
            && !state.services.contains_key(*name)
            && recorded.iter().all(|it| it.slot.service != **name)
    })?;
    Some(Rejection::Refused {
        because: format!("the deleted service {name} left data, and would start without them in the stack"),
        remedy:
            "first deploy the file once with the program of release 0.11, or give the service another name"
                .into(),
    })
}

/// Without room for the copy, the stack would be stopped and then wait.
fn check_room(observed: &Observed, state: &State, specs: &[Arc<ServiceSpec>]) -> Result<(), Rejection> {
    let find_shortage = |spec: &Arc<ServiceSpec>| {
        let folders = state.list_own_folders(&spec.stack.as_ref()?.services);
        let node = &folders.first()?.home.node;
        let report = observed.deleted_data.get(node)?.state_folders.as_ref()?.copying.as_ref()?;
        let sizes = folders.iter().filter_map(|folder| Some(report.find_survey(&folder.slot)?.size));
        let needed = sizes.fold(DiskAmount::default(), DiskAmount::plus);
        let shortage = report.move_room.check(needed, DiskAmount::default()).err()?;
        Some(Rejection::Refused {
            because: format!(
                "to convert {} into a stack, {node} has to copy its volumes: {shortage}",
                spec.name.stack_name()
            ),
            remedy: format!("free space on {node}, or first move the services to a node with more").into(),
        })
    };
    specs
        .iter()
        .filter(|spec| !state.stacks.contains_key(&spec.name))
        .find_map(find_shortage)
        .map_or(Ok(()), Err)
}
