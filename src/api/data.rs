//! Reads an operator's decision about the data of an instance.

use quorate_core::command::{Command, DataChange};
use quorate_core::state::State;
use quorate_core::view::ClusterView;

use super::error::{ApiError, ErrorCode};
use super::proto::{ChooseDataRequest, WriteOptions};
use super::services::find_slot;

const USE_COPY: &str = "use_copy";
const START_EMPTY: &str = "empty";
const KEEP_CURRENT: &str = "keep";
/// The values of a request's `action`.
pub(super) const ACTIONS: [&str; 3] = [USE_COPY, START_EMPTY, KEEP_CURRENT];

impl ChooseDataRequest {
    /// The request for a decision of an operator; `None` for what only the planner records.
    pub fn for_change(instance: String, change: &DataChange, options: Option<WriteOptions>) -> Option<Self> {
        let (action, node, generation) = match change {
            DataChange::UseCopy { node, generation } => (USE_COPY, node.to_string(), generation.to_string()),
            DataChange::StartEmpty => (START_EMPTY, String::new(), String::new()),
            DataChange::KeepCurrent => (KEEP_CURRENT, String::new(), String::new()),
            DataChange::Confirm { .. } | DataChange::Discover { .. } => return None,
        };
        Some(Self { slot: instance, action: action.to_owned(), node, generation, options })
    }
}

pub(super) fn data_command(state: &State, request: &ChooseDataRequest) -> Result<Command, ApiError> {
    let ChooseDataRequest { slot, action, node, generation, options: _ } = request;
    let wrong = |message: String, remedy: &str| Err(ApiError::new(ErrorCode::Usage, message, remedy));
    let change = match action.as_str() {
        USE_COPY if node.is_empty() || generation.is_empty() => {
            return wrong(
                format!("{USE_COPY} needs a node and a generation"),
                "take both from the list of copies",
            );
        }
        USE_COPY => DataChange::UseCopy { node: node.parse()?, generation: generation.parse()? },
        START_EMPTY | KEEP_CURRENT if !node.is_empty() || !generation.is_empty() => {
            return wrong(
                format!("{action} takes no node and no generation"),
                "remove them, or ask for use_copy",
            );
        }
        START_EMPTY => DataChange::StartEmpty,
        KEEP_CURRENT => DataChange::KeepCurrent,
        _ => return wrong(format!("{action:?} is no action"), "use use_copy, empty or keep"),
    };
    Ok(Command::ChangeData(find_slot(state, slot)?, change))
}

/// State does not know which folders the nodes have. A mistyped copy would stop the instance, which would then wait for
/// data that do not exist.
pub(super) fn check_copy_exists(view: &ClusterView, command: &Command) -> Result<(), ApiError> {
    let Command::ChangeData(slot, DataChange::UseCopy { node, generation }) = command else { return Ok(()) };
    let Some(data) = view.data.get(&slot.to_string()) else { return Ok(()) };
    let name = format!("{node}@{generation}");
    if data.copies.iter().any(|copy| copy.name() == name && !copy.missing) {
        return Ok(());
    }
    Err(ApiError::new(
        ErrorCode::NotFound,
        format!("{node} reports no copy of the data of {slot} with generation {generation}"),
        format!("see `quorate state {slot}`"),
    ))
}
