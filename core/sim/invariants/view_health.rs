//! Checks that an instance which a view shows as running, without marking it as inferred, has truly run since the
//! view's horizon, and that a service counts no more healthy instances than it truly had in that time.

use std::collections::BTreeSet;

use quorate_view::InstanceState;

use super::look::Look;
use crate::ground_truth::CheckResult;

pub(super) fn check_health(look: &Look<'_>) -> CheckResult {
    let recent: Vec<_> = look.past.processes.iter().filter(|past| past.ended_us >= look.horizon_us).collect();
    for row in look.view.instances.values().filter(|row| row.state == InstanceState::Running && row.observed)
    {
        let Some(host) = row.node.as_ref().and_then(|node| look.host_of(node)) else { continue };
        let mut there = recent.iter().filter(|past| past.host == host && past.slot.service == row.service);
        if !there.any(|past| past.slot.to_string() == row.slot && Some(past.token.to_string()) == row.token) {
            return Err(format!("it says {:?}, but no such process has run lately", row.why.verdict));
        }
    }
    for service in look.view.services.values() {
        let healthy = recent.iter().filter(|past| {
            past.slot.service == service.name && past.was_healthy_between(look.horizon_us, look.ctx.now_us)
        });
        let in_cell = look.past.healthy_in_cell_us.range(quorate_state::slot_range(&service.name));
        let in_cell = in_cell.filter(|(_, until_us)| **until_us >= look.horizon_us).map(|(slot, _)| slot);
        let healthy: BTreeSet<u32> =
            healthy.map(|past| &past.slot).chain(in_cell).map(|it| it.ordinal).collect();
        let rows = look.view.instances.values().filter(|row| row.service == service.name);
        let finished = rows.filter(|row| row.finished.as_ref().is_some_and(|finished| finished.well)).count();
        if service.replicas.healthy as usize > healthy.len() + finished {
            return Err(format!(
                "it counts {} healthy instances of {}; lately there were {}",
                service.replicas.healthy,
                service.name,
                healthy.len() + finished
            ));
        }
    }
    Ok(())
}
