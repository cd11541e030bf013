//! Places the box of a popup. The operator decides by the status lines, so a box leaves them visible if it can. It never
//! takes the last row, where a notice would cover its keys.

use ratatui::layout::Rect;

use crate::surface::{centered_area, split_bottom, split_top};

/// The rows of the title, the tabs and the status lines.
const HEAD_ROWS: u16 = 5;
/// The rows of the message line and the footer.
const FOOT_ROWS: u16 = 2;
/// On a lower screen, a box may take every row.
const MIN_FRAMED_HEIGHT: u16 = 14;
/// A body of this height is enough to scroll in, however long the text is.
const ROOMY_BODY_HEIGHT: u16 = 24;
const MAX_WIDTH: u16 = 100;
/// The rows that the board keeps above a docked box.
const MIN_BOARD_ROWS: u16 = 5;

fn body_of(screen: Rect) -> Rect {
    split_bottom(split_top(screen, HEAD_ROWS).1, FOOT_ROWS).0
}

/// Returns the area that the highest box may take.
pub fn largest_area(screen: Rect) -> Rect {
    if screen.height < MIN_FRAMED_HEIGHT {
        screen
    } else if body_of(screen).height < ROOMY_BODY_HEIGHT {
        split_bottom(screen, 1).0
    } else {
        body_of(screen)
    }
}

/// Returns the width of a box with text. A margin of a few columns would show only fragments of the screen below.
pub fn text_box_width(screen_width: u16) -> u16 {
    if screen_width < MAX_WIDTH + 8 { screen_width } else { MAX_WIDTH }
}

/// Centres a box in the body. A higher box takes the message line, and then grows upwards.
pub fn place_box(screen: Rect, width: u16, height: u16) -> Rect {
    let body = body_of(screen);
    let band = if height <= body.height { body } else { split_bottom(largest_area(screen), height).1 };
    centered_area(band, width, height)
}

/// Puts a box of the whole width at the bottom of the body, below the board.
pub fn dock_box(screen: Rect, height: u16) -> Rect {
    let room = split_top(body_of(screen), MIN_BOARD_ROWS).1;
    let band = if room.height < MIN_BOARD_ROWS { largest_area(screen) } else { room };
    split_bottom(band, height).1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_box_covers_the_status_lines_only_if_the_body_is_too_low() {
        let rows = |screen_height, height| {
            let area = place_box(Rect::new(0, 0, 80, screen_height), 80, height);
            (area.top(), area.bottom())
        };
        assert_eq!(
            [rows(24, 11), rows(24, 17), rows(24, 19), rows(24, 90)],
            [(8, 19), (5, 22), (4, 23), (0, 23)]
        );
        assert_eq!([rows(55, 90), rows(5, 11)], [(5, 53), (0, 5)]);
    }
}
