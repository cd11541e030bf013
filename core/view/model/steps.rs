//! The steps that have run on a copy or a backup, as plain data. Scripts rely on the field names.

use std::collections::BTreeMap;

use quorate_model::ids::{GroupName, ServiceName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What one step has done to a copy or a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StepRunView {
    pub project: GroupName,
    pub step: ServiceName,
    /// The release that last ran the step on these data; absent if none has.
    pub release: Option<u64>,
    /// True if the data may also have a later run of the step, in whole or in part.
    pub uncertain: bool,
}

/// The cell of a table, such as `release 2 of shop`.
pub fn describe_step_runs(runs: &[StepRunView]) -> String {
    let mut projects: BTreeMap<&GroupName, (Option<u64>, bool)> = BTreeMap::new();
    for run in runs {
        let (release, is_uncertain) = projects.entry(&run.project).or_default();
        *release = run.release.max(*release);
        *is_uncertain |= run.uncertain;
    }
    let cells = projects.into_iter().map(|(project, (release, is_uncertain))| {
        let release = release.map_or("none".to_owned(), |number| format!("release {number}"));
        format!("{release} of {project}{}", if is_uncertain { ", perhaps more" } else { "" })
    });
    Vec::from_iter(cells).join("; ")
}
