//! The places where the operator can be: a screen, a pane of it, and a cell of the board.

use quorate_model::ids::{GroupName, NodeId, ServiceName};
use serde::{Deserialize, Serialize};

use crate::places::Place;
use crate::table_model::TableId;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ScreenId {
    Overview,
    Nodes,
    Node(NodeId),
    Services,
    Service(ServiceName),
    Releases(GroupName),
    Operations,
    Events,
    Logs,
    Graphs,
    Links,
    Fencing,
    Raft,
    Jobs,
    Job(ServiceName),
    Instances,
    Agents,
    Place(Place),
}

/// A part of a screen that can have the focus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pane {
    Table(TableId),
    Facts,
    Fences,
    Spec,
    Versions,
    Releases,
    Log,
}

/// A screen with its focus and scroll position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Location {
    pub screen: ScreenId,
    pub focus: usize,
    pub scroll: usize,
}

impl Location {
    pub fn new(screen: ScreenId) -> Location {
        Location { screen, focus: 0, scroll: 0 }
    }
}

/// The cursor's position within the selected row, or in the row of nodes above the services.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BoardCursor {
    /// A node in the cursor's column; `None` while the cursor is on the service's name.
    pub node: Option<NodeId>,
    /// The index of the selected instance within the cell.
    pub nth: usize,
    pub is_on_node: bool,
}
