//! Checks that nothing has kept running since the view's horizon where the view states that nothing runs: under an
//! instance that it shows as stopped, or on a node that it shows as drained.
//!
//! A stop that is only inferred has to say "probably". Excused hosts are left out, because even State is wrong there.

use quorate_view::InstanceState;

use super::look::Look;
use crate::ground_truth::CheckResult;

pub(super) fn check_stops(look: &Look<'_>) -> CheckResult {
    let lasting = look.past.processes.iter().filter(|past| past.has_run_since(look.horizon_us));
    for past in lasting.filter(|past| !look.excused.contains(&past.host)) {
        let node = &look.hosts[past.host].name;
        let id = format!("{}@{}", past.slot, past.token);
        let row = look.view.instances.get(&id).filter(|row| row.node.as_ref() == Some(node));
        if let Some(row) = row.filter(|row| row.state == InstanceState::Stopped)
            && (row.observed || !row.why.verdict.contains("probably"))
        {
            return Err(format!("it shows {id} as stopped ({:?}), but the process runs", row.why.verdict));
        }
        if look.is_state_current() && look.view.nodes.get(node).is_some_and(|row| row.drained) {
            return Err(format!("it shows {node} as drained, but {id} runs there"));
        }
    }
    Ok(())
}
