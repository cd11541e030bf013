//! Converts the colours in a program's output to cockpit styles. Colours beyond the terminal's depth are dropped.

use quorate_view::OutputLine;
use ratatui::style::{Color, Modifier, Style};

use crate::theme::ColorDepth;

pub(crate) const NAMED: [Color; 16] = [
    Color::Black,
    Color::Red,
    Color::Green,
    Color::Yellow,
    Color::Blue,
    Color::Magenta,
    Color::Cyan,
    Color::Gray,
    Color::DarkGray,
    Color::LightRed,
    Color::LightGreen,
    Color::LightYellow,
    Color::LightBlue,
    Color::LightMagenta,
    Color::LightCyan,
    Color::White,
];

/// Splits a line into styled parts. `base` is the style of uncoloured text.
pub fn styled_parts(line: &OutputLine, base: Style, depth: ColorDepth) -> Vec<(String, Style)> {
    let mut parts = Vec::new();
    let mut from = 0;
    let mut style = base;
    let mut push = |text: &str, style: Style| {
        if !text.is_empty() {
            parts.push((text.replace('\t', "    "), style));
        }
    };
    for (at, parameters) in &line.colours {
        push(&line.text[from..*at], style);
        from = *at;
        style = apply_parameters(style, base, parameters, depth);
    }
    push(&line.text[from..], style);
    parts
}

fn apply_parameters(mut style: Style, base: Style, parameters: &str, depth: ColorDepth) -> Style {
    // `38:2::r:g:b` equals `38;2;r;g;b` with an unused colour space field.
    let text = parameters.replace("::", ":").replace(':', ";");
    let mut codes = text.split(';').map(|code| code.parse::<u8>().unwrap_or(0));
    while let Some(code) = codes.next() {
        style = match code {
            0 => base,
            1 => style.add_modifier(Modifier::BOLD),
            2 => style.add_modifier(Modifier::DIM),
            3 => style.add_modifier(Modifier::ITALIC),
            4 => style.add_modifier(Modifier::UNDERLINED),
            7 => style.add_modifier(Modifier::REVERSED),
            22 => style.remove_modifier(Modifier::BOLD | Modifier::DIM),
            23 => style.remove_modifier(Modifier::ITALIC),
            24 => style.remove_modifier(Modifier::UNDERLINED),
            27 => style.remove_modifier(Modifier::REVERSED),
            30..=37 => with_foreground(style, NAMED[usize::from(code - 30)], depth),
            90..=97 => with_foreground(style, NAMED[usize::from(code - 82)], depth),
            40..=47 => with_background(style, NAMED[usize::from(code - 40)], depth),
            100..=107 => with_background(style, NAMED[usize::from(code - 92)], depth),
            39 => Style { fg: base.fg, ..style },
            49 => Style { bg: base.bg, ..style },
            38 => read_colour(&mut codes).map_or(style, |colour| with_foreground(style, colour, depth)),
            48 => read_colour(&mut codes).map_or(style, |colour| with_background(style, colour, depth)),
            _ => style,
        };
    }
    style
}

/// Reads an indexed or an RGB colour.
fn read_colour(codes: &mut impl Iterator<Item = u8>) -> Option<Color> {
    match codes.next()? {
        5 => codes.next().map(Color::Indexed),
        2 => Some(Color::Rgb(codes.next()?, codes.next()?, codes.next()?)),
        _ => None,
    }
}

fn can_show(colour: Color, depth: ColorDepth) -> bool {
    match (colour, depth) {
        (_, ColorDepth::Mono) | (Color::Rgb(..), ColorDepth::Sixteen | ColorDepth::Indexed) => false,
        (Color::Indexed(number), ColorDepth::Sixteen) => number < 16,
        _ => true,
    }
}

fn with_foreground(style: Style, colour: Color, depth: ColorDepth) -> Style {
    if can_show(colour, depth) { style.fg(colour) } else { style }
}

fn with_background(style: Style, colour: Color, depth: ColorDepth) -> Style {
    if can_show(colour, depth) { style.bg(colour) } else { style }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parts(text: &str, depth: ColorDepth) -> Vec<(String, Style)> {
        styled_parts(&OutputLine::parse(text), Style::new(), depth)
    }

    #[test]
    fn a_program_has_the_colours_that_the_terminal_has() {
        let text = "a\u{1b}[1;31mb\u{1b}[0m\tc\u{1b}[38;5;200md\u{1b}[48:2::1:2:3me\u{1b}[mf";
        let full = parts(text, ColorDepth::TrueColor);
        let texts: Vec<&str> = full.iter().map(|(text, _)| text.as_str()).collect();
        assert_eq!(texts, ["a", "b", "    c", "d", "e", "f"]);
        assert_eq!(full[1].1, Style::new().fg(Color::Red).add_modifier(Modifier::BOLD));
        assert_eq!(full[4].1, Style::new().fg(Color::Indexed(200)).bg(Color::Rgb(1, 2, 3)));
        assert_eq!(full[5].1, Style::new());
        let mono = parts(text, ColorDepth::Mono);
        assert!(mono.iter().all(|(_, style)| style.fg.is_none() && style.bg.is_none()));
        assert!(parts("\u{1b}[38;5m", ColorDepth::TrueColor).is_empty());
    }
}
