//! Writes a run's environment variables to a file that systemd reads before starting the program. The variables may
//! contain passwords, and every account on the host can read a unit's properties. The file is owned by root, is kept in
//! /run, and is removed with the unit.

use std::collections::BTreeMap;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use quorate_host::file_modes::{OWNER_ONLY, make_folder, open_private};
use quorate_host::ports::{RunEnvironment, RunId};

use super::bus::SystemdBus;
use super::names;

/// From this release on, systemd accepts every character except NUL in a value. Earlier releases accept only printable
/// characters, tabs and newlines, and silently drop any other variable that they read from a file.
const CONTROL_CHARS_SINCE: u32 = 248;

fn environment_dir(owner: &str) -> PathBuf {
    Path::new("/run/quorate").join(owner).join("environment")
}

/// Writes a run's variables for the manager on this bus, and returns the file's path.
pub(super) async fn write_environment(
    bus: &SystemdBus,
    run: &RunId,
    environment: &RunEnvironment,
) -> Result<PathBuf, String> {
    if let Some(name) = variable_with_control_char(&environment.variables) {
        let version = bus.manager().version().await.map_err(|error| error.to_string())?;
        if !can_take_control_chars(&version) {
            return Err(format!(
                "spec.environment.{name}: holds a control character, which systemd {version} does not take; remove it"
            ));
        }
    }
    let folder = environment_dir(&environment.owner);
    let unit = names::unit_name(&environment.owner, run);
    write_variables(&folder, &unit, &environment.variables)
        .map_err(|error| format!("cannot write its environment to {}: {error}", folder.display()))
}

fn write_variables(folder: &Path, unit: &str, variables: &BTreeMap<String, String>) -> io::Result<PathBuf> {
    make_folder(folder, OWNER_ONLY)?;
    let path = folder.join(unit);
    let mut file = open_private(&path, OpenOptions::new().write(true).create(true).truncate(true))?;
    file.write_all(format_assignments(variables).as_bytes())?;
    Ok(path)
}

/// Removes the file, when the unit is gone.
pub(super) fn remove_environment(owner: &str, run: &RunId) {
    let folder = environment_dir(owner);
    let _ = fs::remove_file(folder.join(names::unit_name(owner, run)));
    // The guard removes the parent folder once nothing runs.
    let _ = fs::remove_dir(folder);
}

/// Quotes values as described in systemd.exec(5). Within double quotes, everything is literal, including newlines,
/// except for four characters.
fn format_assignments(variables: &BTreeMap<String, String>) -> String {
    let mut text = String::new();
    for (name, value) in variables {
        text.push_str(name);
        text.push_str("=\"");
        for one in value.chars() {
            if matches!(one, '"' | '\\' | '`' | '$') {
                text.push('\\');
            }
            text.push(one);
        }
        text.push_str("\"\n");
    }
    text
}

/// Returns the first variable whose value older systemd releases do not accept.
fn variable_with_control_char(variables: &BTreeMap<String, String>) -> Option<&str> {
    let is_odd = |one: char| one.is_ascii_control() && !matches!(one, '\t' | '\n');
    let mut odd = variables.iter().filter(|(_, value)| value.chars().any(is_odd));
    odd.next().map(|(name, _)| name.as_str())
}

/// True if this systemd version accepts control characters. `version` looks like `252` or `252.38-1~deb12u1`.
fn can_take_control_chars(version: &str) -> bool {
    let digits: String = version.chars().take_while(char::is_ascii_digit).collect();
    digits.parse::<u32>().is_ok_and(|release| release >= CONTROL_CHARS_SINCE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_quoted_as_the_manager_reads_them() {
        let variables = [("A", "plain"), ("B", " \"x\" $HOME `id` \\n\n'ü'")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let text = "A=\"plain\"\nB=\" \\\"x\\\" \\$HOME \\`id\\` \\\\n\n'ü'\"\n";
        assert_eq!(format_assignments(&variables), text);
    }

    #[test]
    fn what_an_older_manager_would_leave_out_is_found() {
        let of = |value: &str| BTreeMap::from([("A".to_owned(), value.to_owned())]);
        assert_eq!(variable_with_control_char(&of("a\tb\nc")), None);
        assert_eq!(variable_with_control_char(&of("\u{1b}[1m")), Some("A"));
        let taken = ["252.38-1~deb12u1", "248", "247.3-7+deb11u6", "nothing"].map(can_take_control_chars);
        assert_eq!(taken, [true, true, false, false]);
    }
}
