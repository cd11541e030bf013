//! The surface that the cockpit draws on, and what a click on it can mean.

use quorate_model::units::WallMs;
use quorate_paint::chord::Chord;
use quorate_paint::surface::Surface;
use quorate_trends::TrendSpan;

use crate::commands::UiCommand;
use crate::location::BoardCursor;
use crate::table_model::TableId;

pub(crate) type Canvas<'a> = Surface<'a, ClickTarget>;

/// What a click on a part of the screen means.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ClickTarget {
    Command(UiCommand),
    /// The first key of a sequence.
    Menu(Chord),
    /// `top` is the first row on screen.
    Row {
        table: TableId,
        at: usize,
        top: usize,
    },
    Cell {
        cursor: BoardCursor,
        at: usize,
        top: usize,
    },
    /// A row in the list of releases.
    Release(usize),
    Column(TableId, usize),
    Time(WallMs),
    /// A time in a chart.
    Moment(WallMs),
    Span(TrendSpan),
    /// A line of the list in the topmost popup.
    Choice(usize),
}
