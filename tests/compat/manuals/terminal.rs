//! Types lines into a shell whose `quorate` is a given program, and compares the answers with those of a release.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use quorate_rig::wait::SOON;
use serde_json::Value;
use tempfile::TempDir;

use super::script::{ScriptLine, script_folder};
use crate::cluster::data_backups::containers::make_image;
use crate::cluster::rig::{Cluster, free_ports, program};
use crate::cluster::state_folders::Image;
use crate::compat::compare::{losses, shape};

/// Every release omits these fields until it has measured them.
const MEASURED: [&str; 2] = ["/answers is missing", "/freeze_ms is missing"];
const POLL: Duration = Duration::from_millis(200);

/// What all clusters of a trial share.
pub struct Surroundings {
    pub storage: TempDir,
    image: Image,
    ports: Vec<u16>,
}

impl Surroundings {
    pub fn new() -> Self {
        let storage = tempfile::tempdir().unwrap();
        let image = make_image(storage.path(), "manuals");
        Self { storage, image, ports: free_ports(4) }
    }
}

/// A line with which the released program succeeded, and the shape of its JSON.
pub struct AcceptedLine {
    line: ScriptLine,
    shape: Value,
}

pub struct Terminal {
    folder: PathBuf,
    variables: Vec<(String, String)>,
}

fn read_shape(output: &Output) -> Value {
    shape(&serde_json::from_slice(&output.stdout).unwrap_or_default())
}

/// Returns the first answer that is `Ok`, or else the last one.
fn poll<T, E>(mut look: impl FnMut() -> Result<T, E>) -> Result<T, E> {
    let began = Instant::now();
    loop {
        match look() {
            Err(_) if began.elapsed() < SOON => std::thread::sleep(POLL),
            answer => return answer,
        }
    }
}

impl Terminal {
    /// Works in the cluster's folder, which gets the script's files.
    pub fn open(cluster: &Cluster, quorate: &Path, surroundings: &Surroundings) -> Self {
        let folder = cluster.dir.path().to_owned();
        // A database runs under its own account.
        fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
        let bin = tempfile::tempdir_in(&folder).unwrap().keep();
        symlink(quorate, bin.join("quorate")).unwrap();
        let storage = surroundings.storage.path().display().to_string();
        let mut values =
            vec![("STORAGE".to_owned(), storage), ("IMAGE".to_owned(), surroundings.image.0.clone())];
        values.extend(
            surroundings.ports.iter().zip(1..).map(|(port, at)| (format!("PORT_{at}"), port.to_string())),
        );
        for entry in fs::read_dir(script_folder().join("files")).unwrap().flatten() {
            let text = fs::read_to_string(entry.path()).unwrap();
            let text = values.iter().fold(text, |text, (name, value)| text.replace(name, value));
            fs::write(folder.join(entry.file_name()), text).unwrap();
        }
        values.extend([
            ("PATH".to_owned(), format!("{}:{}", bin.display(), std::env::var("PATH").unwrap())),
            ("QUORATE_DATA_DIR".to_owned(), cluster.data(0).display().to_string()),
            ("XDG_STATE_HOME".to_owned(), folder.display().to_string()),
        ]);
        Self { folder, variables: values }
    }

    fn type_command(&self, command: &str) -> Result<Output, String> {
        let mut shell = program(Path::new("bash"));
        shell.args(["-eo", "pipefail", "-c", command]).current_dir(&self.folder).stdin(Stdio::null());
        let output = shell.envs(self.variables.iter().cloned()).output().unwrap();
        if output.status.success() {
            return Ok(output);
        }
        let said = String::from_utf8_lossy(&output.stderr);
        Err(format!("`{command}` ends with {}: {}", output.status, said.trim()))
    }

    fn type_line(&self, line: &ScriptLine) -> Result<Output, String> {
        let Some(awaited) = &line.awaited else { return self.type_command(&line.command) };
        poll(|| {
            let output = self.type_command(&line.command)?;
            let printed =
                Vec::from_iter(String::from_utf8_lossy(&output.stdout).split_whitespace()).join(" ");
            if printed == *awaited {
                return Ok(output);
            }
            Err(format!("`{}` prints {printed:?} instead of {awaited:?}", line.command))
        })
    }

    /// Every line has to succeed.
    pub fn record_script(&self, lines: Vec<ScriptLine>) -> Vec<AcceptedLine> {
        let record = |line| {
            let output = self.type_line(&line).unwrap_or_else(|why| panic!("{why}"));
            AcceptedLine { line, shape: read_shape(&output) }
        };
        lines.into_iter().map(record).collect()
    }

    /// Keeps the commands that succeed.
    pub fn record_probes(&self, commands: impl IntoIterator<Item = String>) -> Vec<AcceptedLine> {
        let record = |command: String| {
            let shape = read_shape(&self.type_command(&command).ok()?);
            Some(AcceptedLine { line: ScriptLine { command, awaited: None }, shape })
        };
        commands.into_iter().filter_map(record).collect()
    }

    fn find_breach(&self, accepted: &AcceptedLine) -> Option<String> {
        let command = &accepted.line.command;
        let now = match self.type_line(&accepted.line) {
            Ok(output) => read_shape(&output),
            Err(why) => return Some(why),
        };
        if accepted.shape.is_object() && !now.is_object() {
            return Some(format!("`{command}` prints no JSON"));
        }
        let mut lost = losses(&accepted.shape, &now);
        lost.retain(|loss| !MEASURED.iter().any(|field| loss.ends_with(field)));
        (!lost.is_empty()).then(|| format!("`{command}`: {}", lost.join(", ")))
    }

    /// Lists how the answers differ from the released program's.
    pub fn repeat_script(&self, lines: &[AcceptedLine]) -> Vec<String> {
        lines
            .iter()
            .filter_map(|line| self.find_breach(line))
            .inspect(|breach| println!("{breach}"))
            .collect()
    }

    /// Probes change nothing, so each may wait until the cluster has as much to tell as it had for the released program.
    pub fn repeat_probes(&self, probes: &[AcceptedLine]) -> Vec<String> {
        let mut open = Vec::from_iter(probes);
        let outcome = poll(|| {
            let mut breaches = Vec::new();
            open.retain(|probe| self.find_breach(probe).map(|breach| breaches.push(breach)).is_some());
            if breaches.is_empty() { Ok(()) } else { Err(breaches) }
        });
        outcome.err().unwrap_or_default()
    }
}
