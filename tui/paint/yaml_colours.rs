//! Highlights YAML that is already drawn, row by row: keys, quoted strings, punctuation and comments.

use ratatui::layout::Rect;

use crate::surface::Surface;
use crate::theme::TextRole;

pub fn colour_yaml<T>(canvas: &mut Surface<'_, T>, area: Rect) {
    for row in area.intersection(canvas.buf.area).rows() {
        let letters: Vec<char> =
            row.positions().map(|at| canvas.buf[at].symbol().chars().next().unwrap_or(' ')).collect();
        for (cell, role) in
            row.columns().zip(find_roles(&letters)).filter(|(_, role)| *role != TextRole::Base)
        {
            canvas.restyle_area(cell, role);
        }
    }
}

fn find_roles(letters: &[char]) -> Vec<TextRole> {
    let mut roles = vec![TextRole::Base; letters.len()];
    let mut word = 0;
    let mut quote = None;
    for (at, &letter) in letters.iter().enumerate() {
        match letter {
            _ if quote.is_some() => {
                roles[at] = TextRole::Ok;
                quote.take_if(|quote| *quote == letter);
            }
            '"' | '\'' if at == word => (roles[at], quote) = (TextRole::Ok, Some(letter)),
            '#' if at == word => {
                roles[at..].fill(TextRole::Inferred);
                break;
            }
            ':' if letters.get(at + 1).is_none_or(|next| *next == ' ') => {
                roles[word..=at].fill(TextRole::Notice);
            }
            '{' | '}' | '[' | ']' | ',' => (roles[at], word) = (TextRole::Dim, at + 1),
            ' ' => word = at + 1,
            _ => {}
        }
    }
    roles
}
