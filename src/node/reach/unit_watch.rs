//! Looks whether this host runs the installed unit of an exclusive service by itself, and puts that into the node's report.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use quorate_executors::Instances;
use quorate_host::lock::lock;
use quorate_model::observation::{UnitFinding, UnitSurvey};
use quorate_state::State;
use tokio::time::{sleep, timeout};

use crate::context::NodeContext;

const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Limits how often a busy State is scanned.
const SCAN_PAUSE: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) async fn watch_host_units(context: Arc<NodeContext>) {
    let Some(instances) = &context.local_work.instances else { return };
    let mut changes = context.replica.table_changes.clone();
    loop {
        let survey = Arc::new(survey_units(instances, &context.applied_state()).await);
        let before = std::mem::replace(&mut *lock(&context.local_work.units), survey.clone());
        if before != survey {
            context.wakeups.early_heartbeat.notify_one();
            context.wakeups.control.notify_one();
        }
        sleep(SCAN_PAUSE).await;
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            () = sleep(LOOK_INTERVAL), if *survey != UnitSurvey::default() => {}
        }
    }
}

async fn survey_units(instances: &Instances, state: &State) -> UnitSurvey {
    let mut survey = UnitSurvey::default();
    let mut units = BTreeSet::new();
    for service in state.list_unit_services() {
        survey.covers = survey.covers.max(service.changed);
        units.extend(service.list_exclusive_units().map(str::to_owned));
    }
    let looks = Vec::from_iter(units.into_iter().map(|unit| inspect_unit(instances, unit)));
    survey.findings = join_all(looks).await.into_iter().flatten().collect();
    survey
}

async fn inspect_unit(instances: &Instances, unit: String) -> Option<(String, UnitFinding)> {
    let finding = match timeout(ANSWER_TIMEOUT, instances.inspect_host_unit(&unit)).await {
        Ok(finding) => finding?,
        Err(_) => {
            UnitFinding::Unknown(format!("systemd did not answer within {} s", ANSWER_TIMEOUT.as_secs()))
        }
    };
    Some((unit, finding))
}
