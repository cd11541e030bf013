//! Compares the cluster's record of a project's database with its server, and erases the versions that are given up. The node
//! with the stack's files does that whenever the record or the server's primary has changed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::ensure;
use quorate_model::ids::{SlotId, Token};
use quorate_model::project_database::orders::DatabaseOrder;
use quorate_state::command::{DataChange, DatabaseChange};
use quorate_state::{DatabaseVersions, State};
use tokio::task::{JoinHandle, spawn_blocking};

use super::server::StackServer;
use crate::BackupNode;

const RETRY_INTERVAL: Duration = Duration::from_secs(3);
/// The late order of a node that was cut off can leave an unfinished version, and nothing announces that.
const ROUTINE_INTERVAL: Duration = Duration::from_secs(600);

/// What a survey depends on.
#[derive(PartialEq)]
struct SurveyInputs {
    generation: Token,
    primary: Token,
    record: Option<DatabaseVersions>,
    is_restoring: bool,
}

impl SurveyInputs {
    /// `None` unless this node can make a survey now.
    fn read(node: &dyn BackupNode, state: &State, slot: &SlotId) -> Option<Self> {
        Some(Self {
            generation: state.find_surveying_generation(slot, node.name())?,
            primary: state.primaries.get(&state.find_stack_database(slot)?.server)?.serving()?.token,
            record: state.database_versions.get(&slot.service).cloned(),
            is_restoring: state.find_wanted_backup(slot).is_some(),
        })
    }
}

struct StartedSurvey {
    inputs: SurveyInputs,
    at: Instant,
    task: JoinHandle<()>,
    /// Set once it has succeeded.
    success: Arc<OnceLock<()>>,
}

impl StartedSurvey {
    fn is_outdated(&self, inputs: &SurveyInputs) -> bool {
        let interval = if self.success.get().is_some() { ROUTINE_INTERVAL } else { RETRY_INTERVAL };
        self.task.is_finished() && (self.inputs != *inputs || self.at.elapsed() > interval)
    }
}

#[derive(Default)]
pub(crate) struct DatabaseSurveys {
    latest: BTreeMap<SlotId, StartedSurvey>,
}

impl DatabaseSurveys {
    pub(crate) fn start_due(&mut self, node: &Arc<dyn BackupNode>) {
        let state = node.state();
        self.latest
            .retain(|slot, survey| state.find_stack_database(slot).is_some() || !survey.task.is_finished());
        if !node.is_current(&state) {
            return;
        }
        for slot in state.stacks.keys().map(|owner| owner.first_slot()) {
            let Some(inputs) = SurveyInputs::read(&**node, &state, &slot) else { continue };
            if self.latest.get(&slot).is_some_and(|survey| !survey.is_outdated(&inputs)) {
                continue;
            }
            let success = Arc::new(OnceLock::new());
            let (node, own_slot, own_success) = (node.clone(), slot.clone(), success.clone());
            let generation = inputs.generation;
            let task = spawn_blocking(move || match survey(&*node, &own_slot, generation) {
                Ok(()) => *own_success.get_or_init(|| ()),
                Err(error) => {
                    tracing::debug!(slot = %own_slot, "its database cannot be surveyed yet: {error:#}");
                }
            });
            self.latest.insert(slot, StartedSurvey { inputs, at: Instant::now(), task, success });
        }
    }
}

/// `generation` was the newest before the server is asked, so the cluster refuses facts that an exchange has overtaken.
fn survey(node: &dyn BackupNode, slot: &SlotId, generation: Token) -> anyhow::Result<()> {
    let server = StackServer::find(node, slot)?;
    let mut next = Some(server.order(DatabaseOrder::Inspect)?);
    while let Some(facts) = next {
        if node.state().is_survey_news(slot, &facts) {
            let change = DatabaseChange::Survey { generation, facts: facts.clone() };
            ensure!(
                node.record_change(slot, DataChange::ChangeDatabase(change)),
                "the cluster has not recorded it"
            );
        }
        // The report comes first, because it protects a version that turns out to be live.
        if node.state().find_surveying_generation(slot, node.name()) != Some(generation) {
            break;
        }
        next = server.erase_given_up(&facts)?;
    }
    Ok(())
}
