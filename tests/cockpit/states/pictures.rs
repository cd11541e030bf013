//! Cockpits in a private tmux, one for each size and theme, and the rules that their screens must keep.

use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;

use crate::cluster::foreign::{KilledAtEnd, run_to_success};
use crate::cluster::rig::{QUORATE, program};

const SIZES: [(usize, usize); 3] = [(80, 24), (120, 36), (200, 55)];
const THEMES: [&str; 2] = ["dark", "light"];

/// The interval between two looks at a screen. A cockpit fetches forecasts and logs within this time after its first view.
const LOOK_INTERVAL: Duration = Duration::from_millis(700);
const MAX_SETTLING_TIME: Duration = Duration::from_secs(30);

/// One screen of one cockpit.
#[derive(Default)]
pub struct CockpitPicture {
    /// As `80x24-dark`. It is also the name of the cockpit's session in tmux.
    pub label: String,
    /// The screen with its colours.
    pub ansi: String,
    pub text: String,
    height: usize,
}

impl CockpitPicture {
    pub fn row(&self, at: usize) -> &str {
        self.text.lines().nth(at).unwrap_or_default().trim_end()
    }

    /// True if the first status line begins with this word, after its glyph.
    pub fn has_status(&self, word: &str) -> bool {
        let after_glyph = self.row(2).trim_start().split_once(' ');
        after_glyph.is_some_and(|(_, line)| line.starts_with(&format!("{word} ")))
    }

    /// True if the keys of the screen are on the last row. They give way to every popup.
    pub fn has_footer(&self) -> bool {
        self.row(self.height - 1).ends_with("? help")
    }

    /// Lists the rules of the frame that this screen breaks.
    pub fn list_breaches(&self, word: &str) -> Vec<&'static str> {
        let status = [2, 3, 4].map(|at| self.row(at));
        let is_rule = |row: &str| row.trim_start().starts_with(['─', '╭']);
        // On a tall screen, the picture of a split has an empty row above it.
        let body = if self.row(5).is_empty() { self.row(6) } else { self.row(5) };
        let rules = [
            (self.row(1).contains("home") && self.row(1).ends_with("jobs"), "the tabs are on row 1"),
            (self.has_status(word), "row 2 begins with the expected word"),
            (!status[1].is_empty() && !status.into_iter().any(is_rule), "the status has rows 2 to 4"),
            // The cockpit marks every line that it cuts.
            (!status.iter().any(|line| line.contains('…') || line.ends_with("...")), "no status line is cut"),
            (is_rule(body), "the body begins on row 5"),
            (self.has_footer(), "the footer is on the last row"),
            (self.ansi.contains("48;2;"), "the background has a true colour"),
        ];
        rules.into_iter().filter(|(holds, _)| !holds).map(|(_, rule)| rule).collect()
    }

    /// True if the screens differ at most in their numbers and graphs.
    fn has_same_words(&self, other: &Self) -> bool {
        self.text.matches(char::is_alphabetic).eq(other.text.matches(char::is_alphabetic))
    }
}

/// Six cockpits that are attached to the same node.
pub struct CockpitWall {
    _server: KilledAtEnd,
    home: tempfile::TempDir,
}

impl CockpitWall {
    pub fn attach(data_dir: &Path) -> Self {
        let home = tempfile::tempdir().unwrap();
        let server = KilledAtEnd(build_tmux(home.path()).arg("-D").stdin(Stdio::null()).spawn().unwrap());
        await_some("tmux listens", || {
            UnixStream::connect(home.path().join("socket")).map_err(|error| error.to_string())
        });
        for (label, (width, height), theme) in list_terminals() {
            let mut command = build_tmux(home.path());
            command.args(["new-session", "-d", "-s", &label]);
            command.args(["-x", &width.to_string(), "-y", &height.to_string()]);
            // A cockpit that ended in order would save its position into a folder that is being removed.
            command.args(["setpriv", "--pdeathsig", "KILL", "env", &format!("QUORATE_THEME={theme}")]);
            run_to_success(command.args([QUORATE, "--data-dir"]).arg(data_dir));
        }
        Self { _server: server, home }
    }

    /// Presses a key, by its name in tmux, in every cockpit.
    pub fn press(&self, key: &str) {
        for (label, ..) in list_terminals() {
            run_to_success(build_tmux(self.home.path()).args(["send-keys", "-t", &format!("{label}:"), key]));
        }
    }

    /// Returns the screen of each cockpit, once it is as wanted and has stopped changing. If that takes too long, this
    /// returns the last screen, so that it can be saved before the test fails.
    pub fn await_pictures(&self, is_wanted: impl Fn(&CockpitPicture) -> bool) -> Vec<CockpitPicture> {
        let began = Instant::now();
        let mut changing: Vec<CockpitPicture> = list_terminals()
            .map(|(label, (_, height), _)| CockpitPicture { label, height, ..CockpitPicture::default() })
            .collect();
        let mut settled = Vec::new();
        while !changing.is_empty() && began.elapsed() < MAX_SETTLING_TIME {
            std::thread::sleep(LOOK_INTERVAL);
            for before in std::mem::take(&mut changing) {
                let picture = self.capture(&before.label, before.height);
                if is_wanted(&picture) && picture.has_same_words(&before) {
                    settled.push(picture);
                } else {
                    changing.push(picture);
                }
            }
        }
        settled.extend(changing);
        settled
    }

    fn capture(&self, label: &str, height: usize) -> CockpitPicture {
        let mut command = build_tmux(self.home.path());
        let ansi =
            run_to_success(command.args(["capture-pane", "-p", "-e", "-N", "-t", &format!("{label}:")]));
        // The only sequences in a capture are styles, which end in `m`.
        let mut pieces = ansi.split('\x1b');
        let mut text = pieces.next().unwrap_or_default().to_owned();
        text.extend(pieces.filter_map(|piece| Some(piece.split_once('m')?.1)));
        CockpitPicture { label: label.to_owned(), ansi, text, height }
    }
}

/// Lists the label, the size and the theme of each cockpit.
fn list_terminals() -> impl Iterator<Item = (String, (usize, usize), &'static str)> {
    SIZES.into_iter().flat_map(|(width, height)| {
        THEMES.map(|theme| (format!("{width}x{height}-{theme}"), (width, height), theme))
    })
}

/// Returns a command for the tmux whose socket is in `home`. The cockpits inherit its environment.
fn build_tmux(home: &Path) -> Command {
    let mut command = program(Path::new("tmux"));
    command.args(["-u", "-f", "/dev/null", "-S"]).arg(home.join("socket"));
    for name in ["TMUX", "NO_COLOR", "QUORATE_ASCII", "XDG_STATE_HOME", "XDG_CONFIG_HOME"] {
        command.env_remove(name);
    }
    command.env("HOME", home).envs([("LC_ALL", "C.UTF-8"), ("COLORTERM", "truecolor"), ("TZ", "UTC")]);
    command
}
