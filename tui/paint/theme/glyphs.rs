//! The signs that the cockpit draws, in Unicode and in ASCII.

/// The characters used, each one column wide.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Glyphs {
    pub ok: &'static str,
    pub notice: &'static str,
    pub warning: &'static str,
    pub critical: &'static str,
    pub horizontal: &'static str,
    pub vertical: &'static str,
    pub corners: [&'static str; 4],
    pub cursor: &'static str,
    pub marked: &'static str,
    pub full: &'static str,
    pub empty: &'static str,
    pub up: &'static str,
    pub down: &'static str,
    pub cut: &'static str,
    pub child: &'static str,
    /// A row whose parts are listed below it, and one whose parts are not.
    pub opened: &'static str,
    pub closed: &'static str,
    pub separator: &'static str,
    pub arrow: &'static str,
    pub left_arrow: &'static str,
    pub dot: &'static str,
    pub steady: &'static str,
    /// The line between the sides of a split.
    pub crack: &'static str,
    /// The node that leads.
    pub leader: &'static str,
    /// A node that votes and is alive.
    pub voter: &'static str,
    /// A node that is lost or cannot be reached.
    pub lost: &'static str,
    /// A node that is alive and has no vote.
    pub non_voter: &'static str,
    /// The member of a service that is its primary.
    pub primary: &'static str,
    /// The instance that holds a floating address.
    pub address: &'static str,
    /// The newest data of an instance.
    pub newest_data: &'static str,
    /// A standby copy, or other older data.
    pub copy: &'static str,
    /// A release on an axis of time.
    pub release: &'static str,
    /// The line of a scale, beside one of its values.
    pub tick: &'static str,
    /// A cell of a graph, filled by eighths.
    pub levels: [char; 9],
}

pub(super) const UNICODE_GLYPHS: Glyphs = Glyphs {
    ok: "✓",
    notice: "•",
    warning: "!",
    critical: "✗",
    horizontal: "─",
    vertical: "│",
    corners: ["╭", "╮", "╰", "╯"],
    cursor: "›",
    marked: "▪",
    full: "█",
    empty: "░",
    up: "↑",
    down: "↓",
    cut: "…",
    child: "└",
    opened: "▾",
    closed: "▸",
    separator: "│",
    arrow: "→",
    left_arrow: "←",
    dot: "·",
    steady: "━",
    crack: "╎",
    leader: "◉",
    voter: "●",
    lost: "○",
    non_voter: "◦",
    primary: "★",
    address: "@",
    newest_data: "◆",
    copy: "◇",
    release: "▲",
    tick: "├",
    levels: [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'],
};

pub(super) const ASCII_GLYPHS: Glyphs = Glyphs {
    ok: "+",
    notice: "*",
    warning: "!",
    critical: "X",
    horizontal: "-",
    vertical: "|",
    corners: ["+", "+", "+", "+"],
    cursor: ">",
    marked: "*",
    full: "#",
    empty: "-",
    up: "^",
    down: "v",
    cut: "~",
    child: "`",
    opened: "-",
    closed: "+",
    separator: "|",
    arrow: ">",
    left_arrow: "<",
    dot: ".",
    steady: "=",
    crack: ":",
    leader: "O",
    voter: "o",
    lost: "x",
    non_voter: "-",
    primary: "^",
    address: "@",
    newest_data: "#",
    copy: "%",
    release: "^",
    tick: "+",
    levels: [' ', '_', '_', '-', '-', '=', '=', '#', '#'],
};

/// The glyphs for screen readers. Status glyphs are empty, because each accompanies a word with the same meaning.
pub const WITHOUT_GLYPHS: Glyphs =
    Glyphs { ok: "", notice: "", warning: "", critical: "", full: "", empty: "", child: "", ..ASCII_GLYPHS };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_glyph_is_one_column_wide() {
        use unicode_width::UnicodeWidthStr;
        for glyphs in [UNICODE_GLYPHS, ASCII_GLYPHS] {
            let all = [
                glyphs.ok,
                glyphs.notice,
                glyphs.warning,
                glyphs.critical,
                glyphs.horizontal,
                glyphs.vertical,
                glyphs.cursor,
                glyphs.marked,
                glyphs.full,
                glyphs.empty,
                glyphs.up,
                glyphs.down,
                glyphs.cut,
                glyphs.child,
                glyphs.opened,
                glyphs.closed,
                glyphs.separator,
                glyphs.arrow,
                glyphs.left_arrow,
                glyphs.dot,
                glyphs.steady,
                glyphs.leader,
                glyphs.voter,
                glyphs.lost,
                glyphs.non_voter,
                glyphs.primary,
                glyphs.address,
                glyphs.newest_data,
                glyphs.copy,
                glyphs.release,
                glyphs.tick,
            ];
            for glyph in all.iter().chain(&glyphs.corners) {
                assert_eq!(glyph.width(), 1, "{glyph:?}");
            }
        }
    }
}
