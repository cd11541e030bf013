//! The real terminal, which is taken over and always restored. A frame's changes are written at once inside a
//! synchronized update, and an unchanged frame writes nothing.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use crossterm::event::{self, DisableBracketedPaste, EnableBracketedPaste};
use crossterm::style::{Attribute, Print, SetAttribute};
use crossterm::terminal::{self as tty, BeginSynchronizedUpdate, Clear, ClearType, EndSynchronizedUpdate};
use crossterm::{cursor, queue};
use ratatui::buffer::Buffer;
use ratatui::layout::{Position, Rect};

use crate::frame_diff::TerminalPen;
use crate::theme::TerminalEnv;

/// Terminals refuse longer clipboard texts.
const MAX_CLIPBOARD_BYTES: usize = 50_000;

/// Enables clicks and the wheel in SGR encoding. Motion events stay off, because they would wake the cockpit
/// constantly.
const MOUSE_ON: &str = "\x1b[?1000h\x1b[?1006h";
const MOUSE_OFF: &str = "\x1b[?1006l\x1b[?1000l";

/// Holds the terminal in raw mode, and restores it when dropped, including during a panic.
pub struct TerminalSession;

impl TerminalSession {
    pub fn enter(out: &mut impl Write) -> io::Result<TerminalSession> {
        tty::enable_raw_mode()?;
        let session = TerminalSession;
        queue!(out, tty::EnterAlternateScreen, EnableBracketedPaste, cursor::Hide, Clear(ClearType::All))?;
        out.flush()?;
        Ok(session)
    }
}

impl Drop for TerminalSession {
    fn drop(&mut self) {
        // Errors are ignored: if the terminal is gone, there is nowhere to report them.
        let mut out = io::stdout();
        let _ = queue!(
            out,
            EndSynchronizedUpdate,
            DisableBracketedPaste,
            Print(MOUSE_OFF),
            SetAttribute(Attribute::Reset),
            cursor::Show,
            tty::LeaveAlternateScreen
        );
        let _ = out.flush();
        let _ = tty::disable_raw_mode();
    }
}

/// Drops the input that was typed for another program and never read. No other thread may be reading keys.
pub fn discard_typed_input() -> io::Result<()> {
    // An unfinished line can be read only in raw mode.
    tty::enable_raw_mode()?;
    let deadline = Instant::now() + Duration::from_secs(1);
    // With a timeout of zero, crossterm does not read the terminal at all.
    while Instant::now() < deadline && event::poll(Duration::from_millis(10))? {
        event::read()?;
    }
    tty::disable_raw_mode()
}

/// Writes frames to the terminal, sending only the changes.
#[derive(Debug)]
pub struct Painter<W> {
    out: W,
    shown: Buffer,
    /// The previous frame, whose buffer is reused for the next.
    spare: Buffer,
    pen: TerminalPen,
    cursor: Option<Position>,
    /// The next frame starts from a cleared screen.
    needs_clear: bool,
    has_mouse: bool,
}

impl<W: Write> Painter<W> {
    pub fn new(out: W, columns: u16, rows: u16) -> Painter<W> {
        Painter {
            out,
            shown: Buffer::empty(terminal_area(columns, rows)),
            cursor: None,
            needs_clear: true,
            has_mouse: false,
            spare: Buffer::default(),
            pen: TerminalPen::default(),
        }
    }

    /// Writes the changes of the frame that `draw` makes. Returns true if anything changed. `draw` must fill the whole
    /// buffer, and returns the position of the cursor.
    pub fn paint_with(
        &mut self,
        has_mouse: bool,
        draw: impl FnOnce(&mut Buffer) -> Option<Position>,
    ) -> io::Result<bool> {
        if std::mem::replace(&mut self.has_mouse, has_mouse) != self.has_mouse {
            self.out.write_all(if self.has_mouse { MOUSE_ON } else { MOUSE_OFF }.as_bytes())?;
            self.out.flush()?;
        }
        let mut frame = self.take_frame();
        let cursor = draw(&mut frame);
        self.paint_frame(frame, cursor)
    }

    pub fn resize(&mut self, columns: u16, rows: u16) {
        self.shown = Buffer::empty(terminal_area(columns, rows));
        self.needs_clear = true;
    }

    /// Forgets the terminal's state, after another program has used it.
    pub fn start_again(&mut self, columns: u16, rows: u16) {
        self.resize(columns, rows);
        self.has_mouse = false;
    }

    /// Returns a buffer of the terminal's size, with arbitrary content.
    fn take_frame(&mut self) -> Buffer {
        self.spare.resize(self.shown.area);
        std::mem::take(&mut self.spare)
    }

    fn paint_frame(&mut self, next: Buffer, cursor: Option<Position>) -> io::Result<bool> {
        let mut bytes: Vec<u8> = Vec::with_capacity(4_096);
        queue!(bytes, BeginSynchronizedUpdate)?;
        if self.needs_clear {
            self.pen.reset_style(&mut bytes)?;
            queue!(bytes, Clear(ClearType::All))?;
        }
        if self.cursor.is_some() || self.needs_clear {
            queue!(bytes, cursor::Hide)?;
        }
        let unchanged = bytes.len();
        self.pen.encode_changes(&mut bytes, &self.shown, &next)?;
        self.spare = std::mem::replace(&mut self.shown, next);
        if bytes.len() == unchanged && cursor == self.cursor && !self.needs_clear {
            return Ok(false);
        }
        if let Some(at) = cursor {
            queue!(bytes, cursor::MoveTo(at.x, at.y), cursor::Show)?;
        }
        queue!(bytes, EndSynchronizedUpdate)?;
        self.out.write_all(&bytes)?;
        self.out.flush()?;
        self.cursor = cursor;
        self.needs_clear = false;
        Ok(true)
    }

    pub fn copy_to_clipboard(&mut self, text: &str) -> io::Result<()> {
        let cut = (0..=text.len().min(MAX_CLIPBOARD_BYTES))
            .rev()
            .find(|at| text.is_char_boundary(*at))
            .unwrap_or(0);
        let body = format!("\x1b]52;c;{}\x07", encode_base64(&text.as_bytes()[..cut]));
        self.out.write_all(body.as_bytes())?;
        self.out.flush()
    }
}

fn terminal_area(columns: u16, rows: u16) -> Rect {
    Rect { x: 0, y: 0, width: columns.clamp(1, 1_000), height: rows.clamp(1, 1_000) }
}

fn encode_base64(bytes: &[u8]) -> String {
    const ALPHABET: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    let mut out = String::with_capacity(bytes.len().div_ceil(3) * 4);
    for chunk in bytes.chunks(3) {
        let byte = |at: usize| u32::from(chunk.get(at).copied().unwrap_or(0));
        let group = byte(0) << 16 | byte(1) << 8 | byte(2);
        for at in 0..4 {
            let used = at <= chunk.len();
            let index = (group >> (18 - 6 * at)) & 63;
            out.push(if used { char::from(ALPHABET[index as usize]) } else { '=' });
        }
    }
    out
}

impl TerminalEnv {
    pub fn from_env() -> TerminalEnv {
        let var = |name: &str| std::env::var(name).unwrap_or_default();
        let locale = ["LC_ALL", "LC_CTYPE", "LANG"].map(var).into_iter().find(|value| !value.is_empty());
        TerminalEnv {
            term: var("TERM"),
            colorterm: var("COLORTERM"),
            no_color: !var("NO_COLOR").is_empty(),
            locale: locale.unwrap_or_default(),
            theme: var("QUORATE_THEME"),
            ascii: !var("QUORATE_ASCII").is_empty(),
            is_light: var("COLORFGBG")
                .rsplit(';')
                .next()
                .and_then(|ground| ground.parse().ok())
                .map(|ground: u8| matches!(ground, 7 | 15)),
        }
    }
}

#[cfg(test)]
mod tests {
    use ratatui::style::Style;

    use super::*;

    fn text(buffer: &mut Buffer, words: &str) {
        buffer.set_string(0, 0, words, Style::new());
    }

    #[test]
    fn an_unchanged_frame_is_no_byte_and_a_changed_one_only_its_change() -> io::Result<()> {
        let mut painter = Painter::new(Vec::new(), 200, 50);
        let mut frame = painter.take_frame();
        text(&mut frame, "quorum 3/3");
        assert!(painter.paint_frame(frame.clone(), None)?);
        let first = painter.out.len();
        assert!(!painter.paint_frame(frame.clone(), None)?);
        assert_eq!(painter.out.len(), first, "nothing changed, so nothing is written");
        text(&mut frame, "quorum 2/3");
        assert!(painter.paint_frame(frame, None)?);
        let change = &painter.out[first..];
        assert!(change.starts_with(b"\x1b[?2026h") && change.ends_with(b"\x1b[?2026l"));
        assert!(change.len() < 80, "{} bytes for one digit", change.len());
        Ok(())
    }

    #[test]
    fn copies_are_encoded_as_terminals_want_them() -> io::Result<()> {
        assert_eq!(
            ["", "f", "fo", "foo", "foob"].map(|t| encode_base64(t.as_bytes())),
            ["", "Zg==", "Zm8=", "Zm9v", "Zm9vYg=="]
        );
        let mut painter = Painter::new(Vec::new(), 1, 1);
        painter.copy_to_clipboard("hi")?;
        assert_eq!(painter.out, b"\x1b]52;c;aGk=\x07");
        Ok(())
    }
}
