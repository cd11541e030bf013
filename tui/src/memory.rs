//! What is kept from one start of the cockpit to the next: the chosen theme, and for each cluster the operator's place.

use std::collections::BTreeMap;

use quorate_core::ids::ClusterId;
use quorate_core::view::{ClusterKind, ClusterView};
use serde::{Deserialize, Serialize};

use crate::app::{App, Location, ScreenId};
use crate::board::BoardCursor;
use crate::table_model::{TableId, TableModel};

const MAX_CLUSTERS: usize = 16;

/// Whoever starts the cockpit stores it, and need not look inside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CockpitMemory {
    pub(crate) theme: Option<ThemeChoice>,
    /// The most recent first.
    places: Vec<SavedPlace>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ThemeChoice {
    pub name: String,
    pub instead_of: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedPlace {
    cluster: ClusterId,
    screen: ScreenId,
    board: BoardCursor,
    tables: BTreeMap<TableId, SavedTable>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedTable {
    selected: Option<String>,
    filter: String,
    sort: Option<(usize, bool)>,
}

impl App {
    pub(crate) fn current_memory(&self) -> CockpitMemory {
        let mut memory = self.settings.memory.clone();
        let Some(view) = self.view.as_ref().filter(|view| view.cluster.kind != ClusterKind::Sim) else {
            return memory;
        };
        let save = |table: &TableModel| SavedTable {
            selected: table.selected_id.clone().filter(|_| !table.id.is_newest_first()),
            filter: table.filter.clone(),
            sort: table.sort,
        };
        // A log is not open any more by then.
        let mut screens =
            [&self.location].into_iter().chain(self.history.iter().rev()).map(|place| &place.screen);
        let place = SavedPlace {
            cluster: view.cluster.id.clone(),
            screen: screens.find(|screen| **screen != ScreenId::Logs).cloned().unwrap_or(ScreenId::Overview),
            board: self.board.cursor.clone(),
            tables: self.tables.iter().map(|(id, table)| (*id, save(table))).collect(),
        };
        memory.places.retain(|old| old.cluster != place.cluster);
        memory.places.insert(0, place);
        memory.places.truncate(MAX_CLUSTERS);
        memory
    }

    /// With the first view. Whoever comes because of an incident gets its screen, and no filter of yesterday.
    pub(crate) fn restore_place(&mut self, view: &ClusterView) {
        let place =
            self.settings.memory.places.iter().find(|place| place.cluster == view.cluster.id).cloned();
        let Some(place) = place.filter(|_| !self.is_incident && self.history.is_empty()) else { return };
        (self.location, self.board.cursor) = (Location::new(place.screen), place.board);
        for (id, saved) in place.tables {
            let table = self.table_mut(id);
            table.set_filter(&saved.filter);
            table.selected_id = saved.selected;
            table.sort = saved.sort.filter(|(column, _)| *column < id.row_kind().column_headers().len());
        }
    }
}
