//! Runs the real program in a pseudo-terminal, reads its screen and sends it keys.

use std::io::{Read, Write};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use portable_pty::{Child, CommandBuilder, MasterPty, PtySize, native_pty_system};

/// A pseudo-terminal with a running program.
pub struct Screen {
    drawn: Arc<Mutex<vt100::Parser>>,
    keys: Box<dyn Write + Send>,
    child: Box<dyn Child + Send + Sync>,
    master: Box<dyn MasterPty + Send>,
}

impl Screen {
    /// Starts the program with these arguments. All of its default directories are under `home`.
    pub fn of(arguments: &[&str], home: &Path) -> Self {
        Self::through(&[], arguments, home)
    }

    /// Starts the program through `env`. `before` holds variables to set, or a wrapper program with its arguments.
    pub fn through(before: &[&str], arguments: &[&str], home: &Path) -> Self {
        let mut command = CommandBuilder::new("env");
        command.args(before);
        command.arg(env!("CARGO_BIN_EXE_quorate"));
        command.args(arguments);
        Self::with(command, home, (80, 24))
    }

    /// Like [`Self::of`], but starts another build of the program.
    pub fn of_program(program: &Path, arguments: &[&str], home: &Path) -> Self {
        let mut command = CommandBuilder::new(program);
        command.args(arguments);
        Self::with(command, home, (80, 24))
    }

    /// Starts a shell in a larger terminal, with the program on its `PATH`.
    pub fn shell(home: &Path) -> Self {
        let mut command = CommandBuilder::new("/bin/sh");
        let folder = Path::new(env!("CARGO_BIN_EXE_quorate")).parent().unwrap();
        let path = format!("{}:{}", folder.display(), std::env::var("PATH").unwrap_or_default());
        command.env("PATH", path);
        command.env("PS1", "$");
        Self::with(command, home, (120, 36))
    }

    fn with(mut command: CommandBuilder, home: &Path, (cols, rows): (u16, u16)) -> Self {
        let size = PtySize { rows, cols, pixel_width: 0, pixel_height: 0 };
        let pair = native_pty_system().openpty(size).unwrap();
        for name in
            ["QUORATE_ENDPOINT", "QUORATE_DATA_DIR", "QUORATE_SECRET_FILE", "NO_COLOR", "TMUX", "COLORFGBG"]
        {
            command.env_remove(name);
        }
        command.env("TERM", "xterm-256color");
        command.env("LANG", "C.UTF-8");
        command.env("TZ", "UTC");
        command.env("HOME", home);
        command.env("XDG_STATE_HOME", home.join("state"));
        command.env("XDG_CONFIG_HOME", home.join("config"));
        command.cwd(home);
        // `ENV` would make the shell read a startup file from the environment that runs the tests.
        command.env_remove("ENV");
        let child = pair.slave.spawn_command(command).unwrap();
        drop(pair.slave);
        let drawn =
            Arc::new(Mutex::new(vt100::Parser::new(rows.try_into().unwrap(), cols.try_into().unwrap(), 0)));
        let mut output = pair.master.try_clone_reader().unwrap();
        let parser = drawn.clone();
        std::thread::spawn(move || {
            let mut piece = [0_u8; 4_096];
            while let Ok(count @ 1..) = output.read(&mut piece) {
                parser.lock().unwrap().process(&piece[..count]);
            }
        });
        let keys = pair.master.take_writer().unwrap();
        Self { drawn, keys, child, master: pair.master }
    }

    pub fn pid(&self) -> u32 {
        self.child.process_id().unwrap()
    }

    /// Returns the text that is on the screen now.
    pub fn text(&self) -> String {
        self.drawn.lock().unwrap().screen().contents()
    }

    /// True if the program is on the alternate screen, as a full-screen program is.
    pub fn taken(&self) -> bool {
        self.drawn.lock().unwrap().screen().alternate_screen()
    }

    /// Waits until the screen's text satisfies `holds`.
    #[track_caller]
    pub fn until(&self, what: &str, within: Duration, holds: impl Fn(&str) -> bool) {
        let deadline = Instant::now() + within;
        while !holds(&self.text()) {
            assert!(Instant::now() < deadline, "not within {within:?}: {what}; drawn is\n{}", self.text());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until the screen contains `text`.
    #[track_caller]
    pub fn shows(&self, text: &str) {
        self.until(text, Duration::from_secs(60), |drawn| drawn.contains(text));
    }

    /// Confirms the open dialog once its plan is drawn. An earlier `y` does not count if the plan has a warning.
    #[track_caller]
    pub fn confirm(&mut self) {
        self.until("the dialog has its plan", Duration::from_secs(60), |drawn| {
            drawn.contains("yes, do it") && !drawn.contains("asking the planner")
        });
        // The arrow shows that the keys before it, which came faster than a person's, were not a word.
        self.press("\x1b[Ay");
        self.until("the answer has taken effect", Duration::from_secs(60), |drawn| {
            !drawn.contains("yes, do it") && !drawn.contains("confirmed   esc")
        });
    }

    /// Gives `look` the whole terminal state, including colours and modes.
    pub fn inspect<T>(&self, look: impl FnOnce(&vt100::Screen) -> T) -> T {
        look(self.drawn.lock().unwrap().screen())
    }

    /// Reports a new terminal size to the program. Its output is still parsed at the original size.
    pub fn resize(&self, cols: u16, rows: u16) {
        self.master.resize(PtySize { rows, cols, pixel_width: 0, pixel_height: 0 }).unwrap();
    }

    /// Presses keys.
    pub fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).unwrap();
        self.keys.flush().unwrap();
    }

    /// Waits until the program exits, and returns its exit code.
    #[track_caller]
    pub fn ended(&mut self, within: Duration) -> u32 {
        let deadline = Instant::now() + within;
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.exit_code();
            }
            assert!(Instant::now() < deadline, "the program goes on; drawn is\n{}", self.text());
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
