//! Refuses the plan of a conversion whose copy would not fit. The stack would be stopped, and then wait for room.

use std::sync::Arc;

use quorate_model::observation::Observed;
use quorate_model::room::DiskAmount;
use quorate_model::spec::ServiceSpec;
use quorate_state::{Rejection, State};

pub(crate) fn check_conversion_room(
    observed: &Observed,
    state: &State,
    specs: &[Arc<ServiceSpec>],
) -> Result<(), Rejection> {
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
            remedy: format!("free space on {node}, or first move the services to a node with more"),
        })
    };
    specs
        .iter()
        .filter(|spec| !state.stacks.contains_key(&spec.name))
        .find_map(find_shortage)
        .map_or(Ok(()), Err)
}
