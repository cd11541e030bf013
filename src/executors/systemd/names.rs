//! The unit names of runs. The name alone identifies the owner and the run, so that no other unit is ever touched.

use quorate_host::layout::{parse_run_name, run_name, run_name_prefix};
use quorate_host::ports::RunId;

/// A pattern that matches all transient units of this node.
pub(super) fn unit_pattern(owner: &str) -> String {
    format!("{}*.service", run_name_prefix(owner))
}

pub(super) fn unit_name(owner: &str, run: &RunId) -> String {
    format!("{}.service", run_name(owner, run))
}

pub(super) fn parse_unit_name(owner: &str, unit: &str) -> Option<RunId> {
    parse_run_name(owner, unit.strip_suffix(".service")?)
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::InstanceId;

    use super::*;

    #[test]
    fn runs_and_their_units_name_one_another() {
        let run_of = |slot: &str, restart| RunId {
            instance: InstanceId { slot: slot.parse().unwrap(), token: "2.71".parse().unwrap() },
            restart,
        };
        for one in [run_of("web/0", 0), run_of("a-b.c/12", 3)] {
            assert_eq!(parse_unit_name("0a1b", &unit_name("0a1b", &one)), Some(one.clone()));
            assert_eq!(parse_unit_name("ffff", &unit_name("0a1b", &one)), None);
        }
        assert_eq!(unit_name("0a", &run_of("web/0", 1)), "quorate-0a-web.0-2.71-1.service");
        assert_eq!(parse_unit_name("0a", "quorate-0a-nonsense.service"), None);
    }
}
