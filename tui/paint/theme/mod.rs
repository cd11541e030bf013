//! Themes: maps text roles to styles, according to the terminal's colour depth and character set.

mod glyphs;

use quorate_model::spec::Priority;
use ratatui::style::{Color, Modifier, Style};
use serde::Deserialize;

use glyphs::{ASCII_GLYPHS, UNICODE_GLYPHS};
pub use glyphs::{Glyphs, WITHOUT_GLYPHS};

/// The themes inside the binary.
const EMBEDDED: [&str; 8] = [
    include_str!("../../../themes/dark.toml"),
    include_str!("../../../themes/light.toml"),
    include_str!("../../../themes/contrast.toml"),
    include_str!("../../../themes/safe.toml"),
    include_str!("../../../themes/paper.toml"),
    include_str!("../../../themes/frost.toml"),
    include_str!("../../../themes/ember.toml"),
    include_str!("../../../themes/dusk.toml"),
];

/// What a piece of text means; the theme decides what that looks like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TextRole {
    Base,
    Dim,
    Title,
    Rule,
    Selected,
    Ok,
    Notice,
    Warning,
    Critical,
    Inferred,
    Key,
    Header,
    Alert,
    Input,
    Accent,
    // The roles below are derived from those above, so a theme's file does not name them.
    PriorityCritical,
    PriorityHigh,
    PriorityNormal,
    PriorityLow,
    /// Only a background, for the column of a lost node. It is empty with sixteen colours or fewer.
    LostTint,
}

const ROLE_COUNT: usize = 20;

/// The load in percent up to which a graph has its own colour, and those at which it has the colours of a warning and
/// of an alarm.
const GRAPH_STOPS: [u32; 3] = [30, 75, 95];

/// The percentage of its colour that a bar keeps, for each quarter of a row below its upper edge.
const BAR_STRENGTHS: [u32; 10] = [100, 92, 80, 68, 54, 40, 32, 27, 24, 22];
/// The depth in eighths of a row from which a bar fades no further.
pub(crate) const FADED_DEPTH: usize = 2 * (BAR_STRENGTHS.len() - 1);

/// The colours of bars on a light background. Those of text have to be dark there, and their blends look muddy.
const LIGHT_BARS: [(TextRole, Color); 6] = [
    (TextRole::Accent, Color::Rgb(0x12, 0xb0, 0xc4)),
    (TextRole::Key, Color::Rgb(0x9a, 0x6b, 0xf5)),
    (TextRole::Ok, Color::Rgb(0x34, 0xc7, 0x7b)),
    (TextRole::Notice, Color::Rgb(0x4a, 0x9e, 0xff)),
    (TextRole::Warning, Color::Rgb(0xff, 0xc4, 0x2e)),
    (TextRole::Critical, Color::Rgb(0xf9, 0x55, 0x55)),
];

impl TextRole {
    pub fn for_priority(priority: Priority) -> TextRole {
        match priority {
            Priority::Critical => TextRole::PriorityCritical,
            Priority::High => TextRole::PriorityHigh,
            Priority::Normal => TextRole::PriorityNormal,
            Priority::Low => TextRole::PriorityLow,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ColorDepth {
    /// None: weight, reverse and words only.
    Mono,
    /// The sixteen named ones.
    Sixteen,
    /// The palette of 256.
    Indexed,
    TrueColor,
}

/// The terminal's properties according to the environment, read once at startup.
#[derive(Debug, Clone, Default)]
pub struct TerminalEnv {
    pub term: String,
    pub colorterm: String,
    /// `NO_COLOR` is set and not empty.
    pub no_color: bool,
    /// `LC_ALL`, `LC_CTYPE` or `LANG`, the first that is set.
    pub locale: String,
    /// `QUORATE_THEME`, empty for the default.
    pub theme: String,
    /// `QUORATE_ASCII` is set and not empty.
    pub ascii: bool,
    /// Whether the background is light; `None` until known.
    pub is_light: Option<bool>,
}

impl TerminalEnv {
    fn color_depth(&self) -> ColorDepth {
        if self.no_color || self.term == "dumb" {
            ColorDepth::Mono
        } else if matches!(self.colorterm.as_str(), "truecolor" | "24bit") || self.term.ends_with("-direct") {
            ColorDepth::TrueColor
        } else if self.term.contains("256color") {
            ColorDepth::Indexed
        } else {
            ColorDepth::Sixteen
        }
    }

    fn has_unicode(&self) -> bool {
        let locale = self.locale.to_ascii_lowercase();
        !self.ascii && self.term != "linux" && (locale.contains("utf-8") || locale.contains("utf8"))
    }
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ThemeFile {
    name: String,
    light: bool,
    roles: Roles,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Roles {
    base: Paint,
    dim: Paint,
    title: Paint,
    rule: Paint,
    selected: Paint,
    ok: Paint,
    notice: Paint,
    warning: Paint,
    critical: Paint,
    inferred: Paint,
    key: Paint,
    header: Paint,
    alert: Paint,
    input: Paint,
    accent: Paint,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct Paint {
    fg: Option<ThemeColor>,
    bg: Option<ThemeColor>,
    fg16: Option<ThemeColor>,
    bg16: Option<ThemeColor>,
    bold: bool,
    italic: bool,
    underline: bool,
}

/// `#rrggbb`, or one of the sixteen names.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(try_from = "String")]
struct ThemeColor(Color);

impl TryFrom<String> for ThemeColor {
    type Error = String;
    fn try_from(text: String) -> Result<ThemeColor, String> {
        text.parse()
            .map(ThemeColor)
            .map_err(|_| format!("{text:?} is not a colour such as #7ec699 or light_red"))
    }
}

/// A theme made ready for one terminal.
#[derive(Debug, Clone)]
pub struct Theme {
    name: String,
    light: bool,
    depth: ColorDepth,
    styles: [Style; ROLE_COUNT],
    pub glyphs: Glyphs,
}

#[derive(Debug, thiserror::Error)]
pub enum ThemeError {
    /// The text is not a valid theme.
    #[error("theme is not readable: {0}; compare it with themes/dark.toml")]
    Unreadable(#[from] toml::de::Error),
    /// No built-in theme has this name.
    #[error("no theme is called {name:?}; there are {known}")]
    Unknown {
        name: String,
        /// The names of all built-in themes.
        known: String,
    },
}

impl Theme {
    /// Reads a theme's text for a terminal.
    pub fn parse(text: &str, depth: ColorDepth, unicode: bool) -> Result<Theme, ThemeError> {
        let file: ThemeFile = toml::from_str(text)?;
        let roles = &file.roles;
        let paints = [
            (&roles.base, TextRole::Base),
            (&roles.dim, TextRole::Dim),
            (&roles.title, TextRole::Title),
            (&roles.rule, TextRole::Rule),
            (&roles.selected, TextRole::Selected),
            (&roles.ok, TextRole::Ok),
            (&roles.notice, TextRole::Notice),
            (&roles.warning, TextRole::Warning),
            (&roles.critical, TextRole::Critical),
            (&roles.inferred, TextRole::Inferred),
            (&roles.key, TextRole::Key),
            (&roles.header, TextRole::Header),
            (&roles.alert, TextRole::Alert),
            (&roles.input, TextRole::Input),
            (&roles.accent, TextRole::Accent),
            // Red and yellow mean trouble, and a high priority is no trouble.
            (&roles.key, TextRole::PriorityCritical),
            (&roles.notice, TextRole::PriorityHigh),
            (&roles.base, TextRole::PriorityNormal),
            (&roles.dim, TextRole::PriorityLow),
        ];
        let mut styles = [Style::new(); ROLE_COUNT];
        for (paint, role) in paints {
            styles[role as usize] = build_style(paint, role, depth);
        }
        // The base paint has a background, which would cover that of a selected row.
        styles[TextRole::PriorityNormal as usize].bg = None;
        styles[TextRole::LostTint as usize].bg = choose_lost_tint(&file, depth);
        let glyphs = if unicode { UNICODE_GLYPHS } else { ASCII_GLYPHS };
        Ok(Theme { name: file.name, light: file.light, depth, styles, glyphs })
    }

    /// Returns a built-in theme for this terminal. Without a name, returns the theme that suits the background.
    pub fn for_terminal(name: &str, terminal: &TerminalEnv) -> Result<Theme, ThemeError> {
        let find = |name: &str| Theme::find_built_in(name, terminal.color_depth(), terminal.has_unicode());
        let suited = if terminal.is_light == Some(true) { "light" } else { "dark" };
        let mut theme = match name.trim().to_lowercase().as_str() {
            "" | "auto" => find(suited)?,
            name => find(name)?,
        };
        // With sixteen colours most themes use the terminal's own background, and are unreadable on the wrong one.
        if theme.style_for(TextRole::Base).bg.is_none() && terminal.is_light == Some(!theme.light) {
            theme.styles = find(suited)?.styles;
        }
        Ok(theme)
    }

    pub fn find_built_in(name: &str, depth: ColorDepth, unicode: bool) -> Result<Theme, ThemeError> {
        for text in EMBEDDED {
            let theme = Theme::parse(text, depth, unicode)?;
            if theme.name == name {
                return Ok(theme);
            }
        }
        Err(ThemeError::Unknown { name: name.to_owned(), known: Theme::built_in_names().join(", ") })
    }

    pub fn built_in_names() -> Vec<String> {
        EMBEDDED
            .iter()
            .filter_map(|text| Theme::parse(text, ColorDepth::Mono, false).ok())
            .map(|theme| theme.name)
            .collect()
    }

    /// The name of the built-in theme after this one.
    pub fn next_name(&self) -> String {
        let mut names = Theme::built_in_names();
        let at = names.iter().position(|name| *name == self.name).map_or(0, |at| (at + 1) % names.len());
        names.swap_remove(at)
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// True if the theme is made for a light background.
    pub fn is_light(&self) -> bool {
        self.light
    }

    /// True if there are enough colours for a faint background behind text of any role.
    pub fn has_shades(&self) -> bool {
        matches!(self.depth, ColorDepth::Indexed | ColorDepth::TrueColor) && self.name != "contrast"
    }

    pub fn color_depth(&self) -> ColorDepth {
        self.depth
    }

    pub fn style_for(&self, role: TextRole) -> Style {
        self.styles[role as usize]
    }

    /// Returns the style of a graph at a load: the colour of `calm` at first, then that of a warning, then of an alarm.
    pub fn graph_style(&self, calm: TextRole, percent: u32) -> Style {
        let [calm_until, warning_at, alarm_at] = GRAPH_STOPS;
        let (from, to, start, end) = if percent < warning_at {
            (calm, TextRole::Warning, calm_until, warning_at)
        } else {
            (TextRole::Warning, TextRole::Critical, warning_at, alarm_at)
        };
        let share = (percent.clamp(start, end) - start) * 100 / (end - start);
        let blend = |from, to, share| blend_colours(self.bar_colour(from)?, self.bar_colour(to)?, share);
        // Blue and yellow would blend into grey, so the way between them leads through green.
        let blended = match from {
            TextRole::Notice if share < 50 => blend(from, TextRole::Ok, 2 * share),
            TextRole::Notice => blend(TextRole::Ok, to, 2 * share - 100),
            _ => blend(from, to, share),
        };
        let colour = blended.or_else(|| self.bar_colour(if share < 100 { from } else { to }));
        colour.map_or_else(Style::new, |colour| Style::new().fg(colour))
    }

    /// Returns the style of a chart's bars at their upper edge.
    pub fn chart_style(&self, role: TextRole) -> Style {
        self.bar_colour(role).map_or_else(Style::new, |colour| Style::new().fg(colour))
    }

    /// Fades a cell of a bar whose upper edge is so many eighths above the cell's base. A chart then reads as a bright
    /// line over a faint area.
    pub fn fade_bar(&self, style: Style, eighths: usize) -> Style {
        let strength = BAR_STRENGTHS[eighths.min(FADED_DEPTH) / 2];
        let ground = self.style_for(TextRole::Base).bg.filter(|_| self.has_shades());
        match ground.zip(style.fg).and_then(|(ground, colour)| blend_colours(ground, colour, strength)) {
            Some(faded) => style.fg(faded),
            None if self.has_shades() && !self.light && eighths > 8 => style.add_modifier(Modifier::DIM),
            None => style,
        }
    }

    fn bar_colour(&self, role: TextRole) -> Option<Color> {
        if !self.light {
            return self.style_for(role).fg;
        }
        let bright = LIGHT_BARS.into_iter().find(|(bar, _)| *bar == role);
        match (bright, self.depth) {
            (Some((_, colour)), ColorDepth::TrueColor) => Some(colour),
            (Some((_, colour)), ColorDepth::Indexed) => Some(nearest_indexed(ThemeColor(colour)).0),
            _ => self.style_for(role).fg,
        }
    }
}

/// Mixes `percent` of `to` into `from`. Returns `None` unless both are true colours.
fn blend_colours(from: Color, to: Color, percent: u32) -> Option<Color> {
    let (Color::Rgb(r1, g1, b1), Color::Rgb(r2, g2, b2)) = (from, to) else { return None };
    let mix = |a: u8, b: u8| ((u32::from(a) * (100 - percent) + u32::from(b) * percent) / 100) as u8;
    Some(Color::Rgb(mix(r1, r2), mix(g1, g2), mix(b1, b2)))
}

fn choose_lost_tint(file: &ThemeFile, depth: ColorDepth) -> Option<Color> {
    match depth {
        ColorDepth::Mono | ColorDepth::Sixteen => None,
        // The nearest colour of the palette to a faint red is a grey, so take its palest or darkest red.
        ColorDepth::Indexed => Some(Color::Indexed(if file.light { 224 } else { 52 })),
        ColorDepth::TrueColor => {
            blend_colours(file.roles.base.bg?.0, file.roles.alert.bg?.0, if file.light { 10 } else { 18 })
        }
    }
}

fn build_style(paint: &Paint, role: TextRole, depth: ColorDepth) -> Style {
    let mut style = Style::new();
    let (fg, bg) = match depth {
        ColorDepth::Mono => (None, None),
        ColorDepth::Sixteen => (paint.fg16, paint.bg16),
        ColorDepth::Indexed => (paint.fg.map(nearest_indexed), paint.bg.map(nearest_indexed)),
        ColorDepth::TrueColor => (paint.fg, paint.bg),
    };
    style.fg = fg.map(|colour| colour.0);
    style.bg = bg.map(|colour| colour.0);
    let reversed =
        depth == ColorDepth::Mono && matches!(role, TextRole::Selected | TextRole::Header | TextRole::Alert);
    let faint = depth == ColorDepth::Mono && matches!(role, TextRole::Dim | TextRole::Inferred);
    for (on, modifier) in [
        (paint.bold, Modifier::BOLD),
        (paint.italic, Modifier::ITALIC),
        (paint.underline || (depth == ColorDepth::Mono && role == TextRole::Input), Modifier::UNDERLINED),
        (reversed, Modifier::REVERSED),
        (faint, Modifier::DIM),
    ] {
        if on {
            style = style.add_modifier(modifier);
        }
    }
    style
}

/// Returns the nearest colour of the 6x6x6 cube and the 24 greys.
fn nearest_indexed(colour: ThemeColor) -> ThemeColor {
    let Color::Rgb(r, g, b) = colour.0 else { return colour };
    let level = |c: u8| if c < 48 { 0 } else { ((u16::from(c).saturating_sub(35)) / 40).min(5) as u8 };
    let value = |l: u8| if l == 0 { 0i32 } else { 55 + 40 * i32::from(l) };
    let distance = |x: i32, y: i32, z: i32| {
        let dr = x - i32::from(r);
        let dg = y - i32::from(g);
        let db = z - i32::from(b);
        dr * dr + dg * dg + db * db
    };
    let lr = level(r);
    let lg = level(g);
    let lb = level(b);
    let mean = (u16::from(r) + u16::from(g) + u16::from(b)) / 3;
    let grey = (mean.saturating_sub(3) / 10).min(23) as u8;
    let shade = 8 + 10 * i32::from(grey);
    if distance(shade, shade, shade) < distance(value(lr), value(lg), value(lb)) {
        ThemeColor(Color::Indexed(232 + grey))
    } else {
        ThemeColor(Color::Indexed(16 + 36 * lr + 6 * lg + lb))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_theme_reads_and_differs_by_name() {
        let names = Theme::built_in_names();
        assert_eq!(names, ["dark", "light", "contrast", "safe", "paper", "frost", "ember", "dusk"]);
        assert!(
            Theme::find_built_in("light", ColorDepth::TrueColor, true).is_ok_and(|theme| theme.is_light())
        );
        assert!(Theme::find_built_in("none", ColorDepth::TrueColor, true).is_err());
    }

    #[test]
    fn without_colour_no_role_has_one_and_selection_still_shows() -> Result<(), ThemeError> {
        let around = TerminalEnv { no_color: true, term: "xterm-256color".into(), ..TerminalEnv::default() };
        let theme = Theme::for_terminal("", &around)?;
        assert!(theme.styles.iter().all(|style| style.fg.is_none() && style.bg.is_none()));
        assert!(theme.style_for(TextRole::Selected).add_modifier.contains(Modifier::REVERSED));
        assert_eq!(theme.glyphs, ASCII_GLYPHS, "a locale that promises nothing gets ASCII");
        Ok(())
    }

    /// As WCAG defines it.
    fn luminance(color: Option<Color>) -> f64 {
        let Some(Color::Rgb(r, g, b)) = color else { panic!("{color:?}") };
        let [r, g, b] = [r, g, b]
            .map(|c| f64::from(c) / 255.0)
            .map(|c| if c <= 0.04045 { c / 12.92 } else { ((c + 0.055) / 1.055).powf(2.4) });
        0.2126 * r + 0.7152 * g + 0.0722 * b
    }

    #[test]
    fn all_text_of_every_theme_stands_out_from_its_background() -> Result<(), ThemeError> {
        for name in Theme::built_in_names() {
            let theme = Theme::find_built_in(&name, ColorDepth::TrueColor, true)?;
            for (role, style) in
                theme.styles.iter().enumerate().filter(|(role, _)| *role != TextRole::Rule as usize)
            {
                let style = theme.style_for(TextRole::Base).patch(*style);
                let ratio = (luminance(style.fg) + 0.05) / (luminance(style.bg) + 0.05);
                assert!(ratio.max(1.0 / ratio) >= 4.5, "{name}, role {role}: {ratio}");
            }
        }
        Ok(())
    }

    #[test]
    fn no_theme_writes_white_or_yellow_on_a_white_terminal_of_sixteen_colours() -> Result<(), ThemeError> {
        let white = TerminalEnv { term: "xterm".into(), is_light: Some(true), ..TerminalEnv::default() };
        for name in Theme::built_in_names() {
            let theme = Theme::for_terminal(&name, &white)?;
            for style in theme.styles.map(|style| theme.style_for(TextRole::Base).patch(style)) {
                assert!(
                    style.bg.is_some()
                        || !matches!(style.fg, Some(Color::White | Color::Yellow | Color::LightYellow)),
                    "{name}"
                );
            }
        }
        Ok(())
    }

    #[test]
    fn text_is_readable_on_the_tint_of_a_lost_node() -> Result<(), ThemeError> {
        for name in Theme::built_in_names() {
            let theme = Theme::find_built_in(&name, ColorDepth::TrueColor, true)?;
            let tint = theme.style_for(TextRole::LostTint).bg;
            assert_ne!(tint, theme.style_for(TextRole::Base).bg, "{name}");
            for role in [TextRole::Base, TextRole::Warning, TextRole::Critical] {
                let ratio = (luminance(theme.style_for(role).fg) + 0.05) / (luminance(tint) + 0.05);
                assert!(ratio.max(1.0 / ratio) >= 4.5, "{name}, {role:?}: {ratio}");
            }
        }
        Ok(())
    }

    #[test]
    fn a_graph_goes_from_its_own_colour_to_that_of_an_alarm() -> Result<(), ThemeError> {
        for depth in [ColorDepth::Sixteen, ColorDepth::Indexed, ColorDepth::TrueColor] {
            let theme = Theme::find_built_in("dark", depth, true)?;
            let colours = [0, 75, 100].map(|percent| theme.graph_style(TextRole::Ok, percent).fg);
            let expected = [TextRole::Ok, TextRole::Warning, TextRole::Critical];
            assert_eq!(colours, expected.map(|role| theme.style_for(role).fg), "{depth:?}");
        }
        Ok(())
    }

    #[test]
    fn colours_fall_to_the_nearest_of_the_palette() {
        assert_eq!(nearest_indexed(ThemeColor(Color::Rgb(255, 0, 0))).0, Color::Indexed(196));
        assert_eq!(nearest_indexed(ThemeColor(Color::Rgb(18, 22, 28))).0, Color::Indexed(233));
        assert_eq!(nearest_indexed(ThemeColor(Color::Rgb(255, 255, 255))).0, Color::Indexed(231));
    }
}
