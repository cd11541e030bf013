//! The columns of a table that show names. Their widths come from all names of the cluster instead of the visible rows,
//! so that a label stays the same while the table scrolls.

use quorate_paint::labels::{ClusterNames, Labels};

use crate::places::Place;
use crate::rows::{ColumnHeader, RowKind};

/// No column gives a name less room, however narrow the table is.
const MIN_NAME_WIDTH: usize = 8;
/// The widest target of an operation that leaves its progress bar room in 80 columns.
const NARROW_TARGET_WIDTH: usize = 28;

#[derive(Debug, Clone, Copy)]
pub(super) enum NameColumn {
    /// A name of up to `label` columns, with `extra` columns for a text such as `/0`.
    Single {
        label: usize,
        extra: usize,
    },
    Group {
        width: usize,
    },
    NodeList {
        width: usize,
    },
    /// A few words with names of any kind.
    Phrase {
        width: usize,
    },
}

impl NameColumn {
    /// Returns `None` if the column shows no names, or if its usual width has room for all of them.
    pub fn of(head: &ColumnHeader, kind: RowKind, names: &ClusterNames, table_width: u16) -> Option<Self> {
        let share = |parts: usize| (usize::from(table_width) / parts).max(MIN_NAME_WIDTH);
        let usual = usize::from(head.width);
        let node = names.nodes.width_within(share(6));
        let service = names.services.width_within(share(if kind == RowKind::Services { 3 } else { 4 }));
        let has_wider_node = names.nodes.longest() > usual;
        Some(match (head.title, kind) {
            ("NODE", RowKind::Nodes | RowKind::Fencing) if has_wider_node => {
                Self::Single { label: node, extra: " me".len() }
            }
            ("NODE" | "ON", _)
            | ("FROM" | "TO", RowKind::Links)
            | ("MEMBER", RowKind::Place(Place::Members))
                if has_wider_node =>
            {
                Self::Single { label: node, extra: 0 }
            }
            ("SERVICE" | "JOB", _) if names.has_long_services() => Self::Single { label: service, extra: 0 },
            ("INSTANCE", _) if names.services.longest() + "/0".len() > usual => {
                Self::Single { label: service, extra: "/100".len() }
            }
            ("NODES", RowKind::Services) if names.has_long_nodes() => Self::NodeList { width: share(6) },
            ("GROUP", RowKind::Services | RowKind::Jobs | RowKind::Place(Place::Groups))
                if names.groups.longest() > usual =>
            {
                Self::Group { width: names.groups.width_within(share(4)) }
            }
            ("WHERE", _) if names.has_long_nodes() => Self::Single { label: node, extra: "2 on ".len() },
            ("SUBJECT", _)
            | ("DATA", RowKind::Place(Place::Backups))
            | ("KEY", RowKind::Place(Place::Silences))
                if names.has_long_names() =>
            {
                Self::Phrase { width: (service + "/10".len()).max("node ".len() + node) }
            }
            ("TARGET", _) if names.has_long_names() => {
                let whole = names.services.longest().max(node) + "/10 > ".len() + names.nodes.longest();
                Self::Phrase { width: whole.min(share(3).max(NARROW_TARGET_WIDTH)) }
            }
            _ => return None,
        })
    }

    pub fn width(self) -> u16 {
        match self {
            Self::Single { label, extra } => (label + extra) as u16,
            Self::Group { width } | Self::NodeList { width } | Self::Phrase { width } => width as u16,
        }
    }

    pub fn fit_cell(self, text: &str, labels: Labels<'_>) -> String {
        match self {
            Self::Single { label, .. } => labels.limit_names(text, label),
            Self::Group { width } => labels.fit_group(text, width),
            Self::NodeList { width } => labels.fit_node_list(text, width),
            Self::Phrase { width } => labels.fit_text(text, width),
        }
    }
}
