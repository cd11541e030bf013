//! The file name `-`, which stands for standard input or standard output wherever a command takes a file.

use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

static IS_INPUT_TAKEN: AtomicBool = AtomicBool::new(false);

/// True if the path is `-`. A file of that name is written `./-`.
pub fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Names an input in a message.
pub fn describe_input(path: &Path) -> String {
    if is_standard_stream(path) { "standard input".to_owned() } else { path.display().to_string() }
}

/// Opens a file for reading, or standard input for `-`. Standard input can be opened only once, because a second reader
/// would silently get nothing.
pub fn open_input(path: &Path) -> io::Result<File> {
    if !is_standard_stream(path) {
        return File::open(path);
    }
    if IS_INPUT_TAKEN.swap(true, Ordering::Relaxed) {
        return Err(io::Error::other("`-` is given twice, and only one file can come from standard input"));
    }
    Ok(io::stdin().as_fd().try_clone_to_owned()?.into())
}

/// Like [`open_input`], for data that nobody can type. Refuses a terminal rather than waiting for it.
pub fn open_binary_input(path: &Path) -> io::Result<File> {
    if is_standard_stream(path) && io::stdin().is_terminal() {
        return Err(io::Error::other("it is a terminal; pipe the file into the command, or name the file"));
    }
    open_input(path)
}

/// Opens standard output for data that take the place of a file.
pub fn open_standard_output() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// True if keys can be read from a terminal. If standard input has supplied a file, they come from the controlling
/// terminal.
pub fn has_keyboard() -> bool {
    io::stdin().is_terminal() || (IS_INPUT_TAKEN.load(Ordering::Relaxed) && File::open("/dev/tty").is_ok())
}
