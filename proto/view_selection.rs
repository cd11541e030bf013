//! Builds the common selections of a view.

use crate::{ViewSelection, ViewTable};

impl ViewTable {
    /// Every table of the view.
    pub const ALL: &[Self] = &[
        Self::Nodes,
        Self::Services,
        Self::Instances,
        Self::Jobs,
        Self::Operations,
        Self::Events,
        Self::Links,
        Self::Sessions,
        Self::Data,
    ];
}

impl ViewSelection {
    /// Selects all rows of these tables.
    pub fn of_tables(tables: &[ViewTable]) -> Self {
        Self { tables: tables.iter().map(|&table| table.into()).collect(), ..Self::default() }
    }

    /// Selects these services or jobs, with their instances, data and operations.
    pub fn of_services(names: &[impl ToString]) -> Self {
        use ViewTable::{Data, Instances, Jobs, Operations, Services};
        let tables: &[_] =
            if names.is_empty() { &[] } else { &[Services, Jobs, Instances, Data, Operations] };
        Self { services: names.iter().map(ToString::to_string).collect(), ..Self::of_tables(tables) }
    }

    /// Also selects the nodes.
    #[must_use]
    pub fn with_nodes(mut self) -> Self {
        self.push_tables(ViewTable::Nodes);
        self
    }

    /// True if the table is selected.
    pub fn has_table(&self, table: ViewTable) -> bool {
        self.tables.contains(&table.into())
    }
}
