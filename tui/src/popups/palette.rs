//! The palette: a line to type a command into, and below it what that may mean.

use crossterm::event::{KeyCode, KeyEvent};
use ratatui::layout::Rect;
use ratatui::text::Line;

use super::Popup;
use crate::app::App;
use crate::canvas::{Canvas, centered_area};
use crate::format;
use crate::input::TextInput;
use crate::mouse::ClickTarget;
use crate::msg::CockpitRequest;
use crate::theme::TextRole;
use crate::typed_command::{Offer, OfferedAction, list_offers, run_offer};

const VISIBLE_OFFERS: u16 = 12;
const EXAMPLES: &str = "drain NODE, scale SERVICE 5, move SERVICE NODE, svc SERVICE, q";

/// The palette on screen.
#[derive(Debug)]
pub(crate) struct Palette {
    pub input: TextInput,
    pub selected: usize,
    offers: Vec<Offer>,
}

impl Palette {
    pub fn new(app: &App, input: TextInput) -> Palette {
        Palette { offers: list_offers(app, input.text()), input, selected: 0 }
    }
}

/// After its text has changed.
pub(crate) fn refresh_lines(app: &mut App) {
    if let Some(Popup::Palette(palette)) = app.popups.pop_if(|popup| matches!(popup, Popup::Palette(_))) {
        app.popups.push(Popup::Palette(Palette::new(app, palette.input)));
    }
}

pub(crate) fn on_key(app: &mut App, mut palette: Palette, key: KeyEvent) -> Vec<CockpitRequest> {
    match (key.code, palette.offers.get(palette.selected)) {
        (KeyCode::Esc, _) => return Vec::new(),
        (KeyCode::Enter, Some(offer)) => return run_offer(app, offer.clone()),
        (KeyCode::Tab, Some(offer)) => {
            palette = Palette::new(app, TextInput::with_text(&format!("{} ", offer.text)));
        }
        (KeyCode::Down, Some(_)) => palette.selected = (palette.selected + 1).min(palette.offers.len() - 1),
        (KeyCode::Up | KeyCode::BackTab, _) => palette.selected = palette.selected.saturating_sub(1),
        _ if palette.input.type_key(key) => palette = Palette::new(app, palette.input),
        _ => {}
    }
    app.popups.push(Popup::Palette(palette));
    Vec::new()
}

pub(crate) fn draw(canvas: &mut Canvas<'_>, area: Rect, palette: &Palette) {
    let title = "COMMANDS   enter runs, tab completes, esc closes";
    let inner = canvas.draw_box(centered_area(area, 100, VISIBLE_OFFERS + 3), title, TextRole::Accent);
    let typed = match palette.input.text() {
        "" => canvas.styled_span(EXAMPLES, TextRole::Inferred),
        text => canvas.styled_span(text, TextRole::Title),
    };
    canvas.draw_line(inner, 0, &Line::from(vec![canvas.styled_span(": ", TextRole::Key), typed]));
    canvas.place_cursor(inner, 0, palette.input.cursor_column() + 2);
    if palette.offers.is_empty() {
        canvas.draw_text(inner, 1, "no such command or name here; try", TextRole::Warning);
        canvas.draw_text(inner, 2, EXAMPLES, TextRole::Dim);
    }
    let skip = palette.selected.saturating_sub(usize::from(inner.height.saturating_sub(2)));
    for (row, (at, offer)) in inner.rows().skip(1).zip(palette.offers.iter().enumerate().skip(skip)) {
        let role =
            if matches!(offer.action, OfferedAction::Refused) { TextRole::Dim } else { TextRole::Title };
        let line = Line::from(vec![
            canvas.styled_span(format!("{:<16} ", offer.text), role),
            canvas.styled_span(format!("{:<7} ", offer.key), TextRole::Key),
            canvas.styled_span(format::clean(&offer.help), TextRole::Dim),
        ]);
        canvas.draw_line(row, 0, &line);
        canvas.on_click(row, ClickTarget::Choice(at));
        if at == palette.selected {
            canvas.restyle_area(row, TextRole::Selected);
        }
    }
}
