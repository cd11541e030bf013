//! Makes problems of the installed units that a host runs, or could run, without Quorate.

use std::sync::Arc;

use quorate_model::observation::UnitFinding;
use quorate_state::event::Severity;

use crate::context::ViewContext;
use crate::model::cluster::{InstanceView, ServiceView};
use crate::model::data::DataView;
use crate::trouble::problem::{Problem, ProblemKind};

pub(crate) fn list_unit_problems(
    ctx: &ViewContext<'_>,
    row: &ServiceView,
    _: &[Arc<InstanceView>],
    _: &[Arc<DataView>],
) -> Vec<Problem> {
    let found = ctx.probe_findings.get(&row.name).and_then(|found| found.unit.as_ref());
    let Some(((node, finding), unit)) = found.zip(row.spec.workload.host_unit()) else { return Vec::new() };
    let warn = |cause| Problem::of_service(&row.name, ProblemKind::UnsafeUnit, cause);
    vec![match finding {
        UnitFinding::Stray => {
            let cause = format!("{unit} runs on {node}, where Quorate did not start it");
            Problem::of_service(&row.name, ProblemKind::StrayUnit, cause)
                .with_level(Severity::Critical)
                .with_remedy(format!("run on {node}: systemctl disable --now {unit}"))
        }
        UnitFinding::Unknown(why) => warn(format!("{node} cannot tell whether {unit} runs there: {why}"))
            .with_remedy(format!("repair systemd or its bus on {node}; until then the service cannot move")),
        UnitFinding::OtherStarter(words) => warn(format!("on {node}, {words}")),
    }]
}
