//! Calls restic for one instance's repository. The password and the keys reach it through its environment, which only
//! the node's account can read.
//!
//! restic's exit code 0 proves little: it passes over a snapshot that it cannot list, load or remove with a mere warning.
//! So each result is checked by a second look.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use quorate_host::confinement::ReadBarrier;
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::layout::DEFAULT_PATH;
use quorate_host::subprocess::{ProgramCall, ProgramOutput, find_program};
use quorate_model::data_backup::{DataBackup, OPTIONAL_VARIABLES, PASSWORD, S3_KEYS, limit_transfer};
use quorate_model::env_file::Variables;
use quorate_model::ids::SlotId;
use quorate_model::job::format_utc;
use quorate_model::spec::DataBackupPolicy;
use quorate_model::units::WallMs;
use quorate_state::State;
use rustix::process::setpriority_process;
use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::BackupNode;
use crate::background::BACKGROUND_NICENESS;
use crate::catalog::{BackupCatalog, BackupMaker, CatalogEntry};
use crate::restic_run::{
    ResticCaller, ResticFailure, TimeLimits, explain_failure, is_locked_out, run_watched,
};
use crate::work_folder::{CACHE, FOLDERS, STATE, open_work_root, work_root};

/// What it gets from the node's own environment.
const HOST_VARIABLES: [&str; 6] =
    ["PATH", "SSL_CERT_FILE", "SSL_CERT_DIR", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"];

/// The check that reads no contents of files.
pub(crate) const CHECK: [&str; 4] = ["check", "--quiet", "--no-lock", "--with-cache"];

/// The time for a call that moves no data.
pub(crate) const SHORT_CALL: TimeLimits =
    TimeLimits { usual: Duration::from_secs(30), longest: Duration::from_secs(120) };
const TIGHT_DISK_BYTES: u64 = 512 << 20;
const MAX_OUTPUT_BYTES: usize = 32 << 20;
/// restic's exit code if it has made a snapshot that lacks some files.
const INCOMPLETE: i32 = 3;
/// Its exit code, from release 0.17 on, if there is no repository.
const NO_REPOSITORY: i32 = 10;
/// How earlier releases say that, for a folder, SFTP and S3.
const ABSENCES: [&str; 4] =
    ["no such file or directory", "file does not exist", "key does not exist", "bucket does not exist"];

/// A line of `restic ls --json`.
#[derive(Deserialize)]
struct ListedLine {
    /// Only the lines about entries have one.
    path: Option<IgnoredAny>,
}

/// `restic init` writes a key and then the configuration, and cannot continue if it was interrupted between the two.
#[derive(Debug, thiserror::Error)]
#[error(
    "{0} has lost its file config, or has a key that does not fit it. If its folder snapshots has files, bring back the \
     original config and keys. Otherwise its creation was interrupted, so remove the repository"
)]
pub(crate) struct BrokenRepository(String);

/// The draft that has the contents of a copy's placeholders.
pub(crate) struct DraftParent {
    pub(crate) snapshot: String,
    /// Keeps restic from opening a placeholder.
    pub(crate) barrier: ReadBarrier,
}

/// What restic says of a snapshot that it has made.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SavedSnapshot {
    /// It has so many files and folders. restic does not count links and pipes.
    Counted(u64),
    /// With restic's reason.
    LacksFiles(String),
}

#[derive(Clone)]
pub(crate) struct Restic<'a> {
    /// The instance's repository.
    pub(crate) repository: String,
    program: PathBuf,
    variables: Variables,
    pub(crate) cache: PathBuf,
    /// A folder that restic uses in place of what it has cached on this node.
    pub(crate) separate_cache: Option<PathBuf>,
    us: BackupMaker,
    niceness: i32,
    pub(crate) caller: ResticCaller<'a>,
}

impl<'a> Restic<'a> {
    pub(crate) fn open(
        node: &dyn BackupNode,
        state: &State,
        (slot, policy): (&SlotId, &DataBackupPolicy),
        caller: ResticCaller<'a>,
    ) -> anyhow::Result<Self> {
        let name = node.name();
        let program = find_program("restic").with_context(|| format!("restic is not installed on {name}"))?;
        // restic would create the folder. If a mount is missing, the backups would then stay on this host's own disk.
        let folder = Path::new(&policy.repository);
        ensure!(
            !folder.is_absolute() || folder.is_dir(),
            "{name} has no folder {}; create or mount it",
            folder.display()
        );
        open_work_root(node.layout())?;
        let cache = work_root(node.layout()).join(CACHE);
        make_folder(&cache, OWNER_ONLY).with_context(|| format!("cannot make {}", cache.display()))?;
        let variables = read_variables(node, state, policy)?;
        let us = BackupMaker::of_state(state);
        Ok(Self {
            repository: policy.repository_of(slot),
            program,
            variables,
            cache,
            separate_cache: None,
            us,
            niceness: BACKGROUND_NICENESS,
            caller,
        })
    }

    /// For a repository below `place` that belongs to no instance. It needs no running node.
    pub(crate) fn open_named(
        place: &str,
        name: &str,
        variables: Variables,
        scratch: &Path,
        caller: ResticCaller<'a>,
    ) -> anyhow::Result<Self> {
        let program = find_program("restic").context("restic is not installed")?;
        let folder = Path::new(place);
        ensure!(!folder.is_absolute() || folder.is_dir(), "there is no folder {place}; create or mount it");
        let cache = std::path::absolute(scratch)?.join(CACHE);
        make_folder(&cache, OWNER_ONLY).with_context(|| format!("cannot make {}", cache.display()))?;
        let variables = select_variables(variables, place, quorate_model::spec::BACKUP_SECRET)?;
        let us = BackupMaker::of_state(&State::empty());
        Ok(Self {
            repository: format!("{place}/{name}"),
            program,
            variables,
            cache,
            separate_cache: None,
            us,
            niceness: BACKGROUND_NICENESS,
            caller,
        })
    }

    /// For another repository in the same place.
    pub(crate) fn with_repository(&self, repository: String) -> Self {
        Self { repository, ..self.clone() }
    }

    pub(crate) fn for_caller<'b>(&self, caller: ResticCaller<'b>) -> Restic<'b> {
        let Self { repository, program, variables, cache, separate_cache, us, niceness, .. } = self.clone();
        Restic { repository, program, variables, cache, separate_cache, us, niceness, caller }
    }

    /// For the upload of a dump. It gets the priority of a service, because the dump holds its locks until it has ended.
    pub(crate) fn for_dump<'b>(&self, caller: ResticCaller<'b>) -> Restic<'b> {
        Restic { niceness: 0, ..self.for_caller(caller) }
    }

    /// For another repository, and sorts the backups as the cluster with this State would.
    pub(crate) fn read_as(&self, state: &State, repository: String) -> Self {
        Self { us: BackupMaker::of_state(state), ..self.with_repository(repository) }
    }

    /// The names directly in a snapshot's state folder.
    pub(crate) fn list_top_names(&self, entry: &CatalogEntry) -> anyhow::Result<Vec<String>> {
        let top = format!("/{STATE}");
        let output = require_success(self.run(
            &["ls", "--json", "--no-lock", &entry.snapshot, &top],
            &self.cache,
            SHORT_CALL,
        )?)?;
        let lines =
            output.stdout.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let paths = Vec::from_iter(
            lines.filter_map(|line| Some(line["path"].as_str()?.strip_prefix(&top)?.to_owned())),
        );
        ensure!(
            !paths.is_empty(),
            "the snapshot {} cannot be read: {}",
            entry.backup.id,
            explain_failure(&output)
        );
        Ok(paths.iter().filter_map(|path| path.strip_prefix('/')).map(str::to_owned).collect())
    }

    pub(crate) fn empty_catalog(&self) -> BackupCatalog {
        BackupCatalog::empty(self.us.clone())
    }

    /// Returns `None` only if the storage has answered that there is no repository. It takes no lock, so that it also
    /// reads a repository that is full, locked or read-only.
    pub(crate) fn list(&self) -> anyhow::Result<Option<BackupCatalog>> {
        self.list_stored()?.map(|stored| self.read_snapshots(stored)).transpose()
    }

    /// Like [`Self::list`]. The second look is spared if restic shows exactly the `recorded` backups without any warning.
    pub(crate) fn list_expecting(&self, recorded: &[DataBackup]) -> anyhow::Result<Option<BackupCatalog>> {
        if !recorded.is_empty() {
            let command = self.build_command(&["snapshots", "--json", "--no-lock"], &self.cache);
            let output = run_watched(command, SHORT_CALL, self.caller, &mut limit_output, lacks_bucket)?;
            if output.status.success() && output.stderr.is_empty() {
                let catalog = self.parse_catalog(&output.stdout, BTreeSet::new())?;
                if catalog.list_backups() == recorded {
                    return Ok(Some(catalog));
                }
            }
        }
        self.list()
    }

    /// The catalog is whole if it has all the `stored` snapshots.
    pub(crate) fn read_snapshots(&self, stored: BTreeSet<String>) -> anyhow::Result<BackupCatalog> {
        let output = self.run(&["snapshots", "--json", "--no-lock"], &self.cache, SHORT_CALL)?;
        let output = require_success(output)?;
        let mut catalog = self.parse_catalog(&output.stdout, stored)?;
        catalog.complaint = explain_failure(&output);
        Ok(catalog)
    }

    fn parse_catalog(&self, json: &str, stored: BTreeSet<String>) -> anyhow::Result<BackupCatalog> {
        let mut catalog = BackupCatalog::parse(json, stored, self.us.clone())?;
        catalog.add_stored_times(|snapshot| self.find_stored_time(snapshot));
        Ok(catalog)
    }

    /// The names of the snapshots' files. Unlike `restic snapshots`, this fails if the storage does.
    pub(crate) fn list_stored(&self) -> anyhow::Result<Option<BTreeSet<String>>> {
        let command = self.build_command(&["list", "snapshots", "--quiet", "--no-lock"], &self.cache);
        let output = run_watched(command, SHORT_CALL, self.caller, &mut limit_output, lacks_bucket)?;
        if is_absent(&output) {
            let folder = Path::new(&self.repository).join("snapshots");
            let has_snapshots =
                folder.is_absolute() && folder.read_dir().is_ok_and(|mut files| files.next().is_some());
            ensure!(!has_snapshots, BrokenRepository(self.repository.clone()));
            return Ok(None);
        }
        self.refuse_remains(&output)?;
        ensure!(
            output.status.success() || !output.stderr.contains("unsupported repository version"),
            "a newer restic has created {}, and the one on this node cannot open it; install the same release of \
             restic on all nodes, at least 0.14",
            self.repository
        );
        Ok(Some(require_success(output)?.stdout.lines().map(str::to_owned).collect()))
    }

    /// Fails if a snapshot needs data that the storage lacks. With `(n, parts)`, also reads that part of the data.
    pub(crate) fn check(&self, bytes: u64, part: Option<(u64, u64)>) -> anyhow::Result<()> {
        let subset = part.map(|(number, parts)| format!("--read-data-subset={number}/{parts}"));
        let mut arguments = CHECK.to_vec();
        arguments.extend(subset.as_deref());
        self.require_intact(self.run(&arguments, &self.cache, transfer_time(bytes))?)
    }

    pub(crate) fn create(&self) -> anyhow::Result<()> {
        let output = self.run(&["init"], &self.cache, SHORT_CALL)?;
        self.refuse_remains(&output)?;
        require_success(output)?;
        // Before release 0.17, restic creates a repository over the remains of another.
        let stored = self.list_stored()?.context("the new repository is gone")?;
        ensure!(stored.is_empty(), BrokenRepository(self.repository.clone()));
        Ok(())
    }

    /// restic knows a repository by its file `config` alone. On a server, only an attempt to create one shows whether other
    /// files are left.
    pub(crate) fn confirm_absence(&self) -> anyhow::Result<()> {
        if Path::new(&self.repository).is_absolute() {
            return Ok(());
        }
        self.create()
    }

    fn refuse_remains(&self, output: &ProgramOutput) -> anyhow::Result<()> {
        let says_so = |line: &str| {
            line.contains("repository already contains ")
                || (line.contains("config ") && line.ends_with("ciphertext verification failed"))
        };
        let has_remains = !output.status.success() && output.stderr.lines().any(says_so);
        ensure!(!has_remains, BrokenRepository(self.repository.clone()));
        Ok(())
    }

    /// Stores the copy in `parent`. With a `draft`, it may have placeholders.
    pub(crate) fn save(
        &self,
        draft: Option<&DraftParent>,
        parent: &Path,
        tags: &str,
        at: WallMs,
        bytes: u64,
    ) -> anyhow::Result<SavedSnapshot> {
        let time = format_snapshot_time(at);
        let mut arguments = vec!["backup", "--host", "quorate", "--tag", tags, "--time", &time];
        match draft {
            Some(draft) => arguments.extend(["--ignore-inode", "--parent", draft.snapshot.as_str()]),
            // Each copy has new files, so their times say nothing about what has changed.
            None => arguments.push("--force"),
        }
        arguments.push(STATE);
        arguments.extend(parent.join(FOLDERS).try_exists()?.then_some(FOLDERS));
        self.mark_upload();
        let output = self.run_prepared(&arguments, parent, transfer_time(bytes), &|command| {
            Ok(draft.map_or(Ok(()), |draft| draft.barrier.impose_on(command))?)
        })?;
        if output.status.code() == Some(INCOMPLETE) {
            return Ok(SavedSnapshot::LacksFiles(explain_failure(&output)));
        }
        Ok(SavedSnapshot::Counted(count_saved(&require_success(output)?.stdout)))
    }

    /// True if the snapshot has every entry that its folder had, and its dump is there. restic leaves out a file that it
    /// cannot read to the end.
    pub(crate) fn is_complete(&self, entry: &CatalogEntry) -> anyhow::Result<bool> {
        if entry.lacks_dump() {
            return Ok(false);
        }
        let command = self.build_command(&["ls", "--json", "--no-lock", &entry.snapshot], &self.cache);
        let is_entry =
            |line: &&[u8]| serde_json::from_slice::<ListedLine>(line).is_ok_and(|it| it.path.is_some());
        let mut count = 0;
        // The list of a large folder would not fit into memory.
        let mut count_entries = |stdout: &mut Vec<u8>| {
            let end = stdout.iter().rposition(|&byte| byte == b'\n').map_or(0, |last| last + 1);
            count += stdout[..end].split(|&byte| byte == b'\n').filter(is_entry).count() as u64;
            stdout.drain(..end);
        };
        let limit = transfer_time(entry.backup.bytes);
        let output =
            require_success(run_watched(command, limit, self.caller, &mut count_entries, |_| false)?)?;
        // A snapshot that is called incomplete gets removed. One that was read has at least the state folder itself.
        ensure!(count > 0, "the snapshot {} cannot be read: {}", entry.backup.id, explain_failure(&output));
        Ok(count >= entry.entries)
    }

    /// The snapshots without some files that this cluster has made since its last complete one. Those in `recorded` were
    /// checked when they were made.
    pub(crate) fn list_incomplete(
        &self,
        catalog: &BackupCatalog,
        recorded: &[DataBackup],
    ) -> anyhow::Result<Vec<String>> {
        let mut incomplete = Vec::new();
        for entry in catalog.list_unrecorded(recorded) {
            if self.is_complete(entry)? {
                break;
            }
            incomplete.push(entry.snapshot.clone());
        }
        Ok(incomplete)
    }

    /// A node that died has left its lock. `restic unlock` removes only locks whose holder is gone.
    pub(crate) fn run_locking(
        &self,
        arguments: &[&str],
        folder: &Path,
        limit: TimeLimits,
    ) -> anyhow::Result<ProgramOutput> {
        self.run_prepared(arguments, folder, limit, &|_| Ok(()))
    }

    /// Like [`Self::run_locking`], with a command that `prepare` has completed.
    pub(crate) fn run_prepared(
        &self,
        arguments: &[&str],
        folder: &Path,
        limit: TimeLimits,
        prepare: &dyn Fn(&mut Command) -> anyhow::Result<()>,
    ) -> anyhow::Result<ProgramOutput> {
        let run = || {
            let mut command = self.build_command(arguments, folder);
            prepare(&mut command)?;
            run_watched(command, limit, self.caller, &mut limit_output, |_| false)
        };
        let output = run()?;
        if !is_locked_out(&output) {
            return Ok(output);
        }
        if !self.run(&["unlock"], folder, SHORT_CALL)?.status.success() {
            return Ok(output);
        }
        run()
    }

    pub(crate) fn run(
        &self,
        arguments: &[&str],
        folder: &Path,
        limit: TimeLimits,
    ) -> anyhow::Result<ProgramOutput> {
        let command = self.build_command(arguments, folder);
        run_watched(command, limit, self.caller, &mut limit_output, |_| false)
    }

    pub(crate) fn build_command(&self, arguments: &[&str], folder: &Path) -> Command {
        let mut command = ProgramCall::new(&self.program).args(arguments).command;
        let inherited = HOST_VARIABLES.iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        command
            .current_dir(folder)
            .env_clear()
            .env("PATH", DEFAULT_PATH)
            .envs(inherited)
            .envs(&self.variables);
        let cache = self.separate_cache.as_ref().unwrap_or(&self.cache);
        command.env("RESTIC_REPOSITORY", &self.repository).env("RESTIC_CACHE_DIR", cache);
        command.env("TMPDIR", &self.cache).env("TZ", "UTC").env("LC_ALL", "C").stdin(Stdio::null());
        let niceness = self.niceness;
        #[expect(unsafe_code, reason = "the priority is set between fork and exec")]
        // SAFETY: the closure makes one system call, which takes no lock and allocates no memory.
        unsafe {
            command.pre_exec(move || {
                let _else_it_keeps_that_of_the_node = setpriority_process(None, niceness);
                Ok(())
            });
        }
        // restic assembles several packs of 16 MiB at once in TMPDIR, which is on the disk of the services.
        if rustix::fs::statvfs(&self.cache)
            .is_ok_and(|disk| disk.f_bavail.saturating_mul(disk.f_frsize) < TIGHT_DISK_BYTES)
        {
            command.env("RESTIC_PACK_SIZE", "4");
        }
        command
    }
}

fn read_variables(
    node: &dyn BackupNode,
    state: &State,
    policy: &DataBackupPolicy,
) -> anyhow::Result<Variables> {
    let name = &policy.secret;
    let (version, secret) =
        state.configs.find_version(name, 0).with_context(|| format!("there is no secret {name}"))?;
    let parsed = secret.content.env_syntax.parse(&node.read_config(name, version)?);
    let variables = parsed.map_err(|why| anyhow!("the secret {name} is not a list of variables: {why}"))?;
    select_variables(variables, &policy.repository, name.as_str())
}

/// Keeps what restic may get of the secret `name`.
fn select_variables(mut variables: Variables, repository: &str, name: &str) -> anyhow::Result<Variables> {
    let keys: &[&str] = if repository.starts_with("s3:") { &S3_KEYS } else { &[] };
    for &required in keys.iter().chain([&PASSWORD]) {
        ensure!(
            variables.get(required).is_some_and(|value| !value.is_empty()),
            "the secret {name} has no {required}"
        );
    }
    variables
        .retain(|name, _| [&[PASSWORD][..], keys, &OPTIONAL_VARIABLES[..]].concat().contains(&name.as_str()));
    Ok(variables)
}

/// The value of `--time`.
pub(crate) fn format_snapshot_time(at: WallMs) -> String {
    format_utc(WallMs(at.0 / 1_000 * 1_000)).replace('T', " ").replace('Z', "")
}

pub(crate) fn transfer_time(bytes: u64) -> TimeLimits {
    let longest = Duration::from_millis(limit_transfer(bytes).0);
    // Silence says nothing here, because restic is also silent while it works.
    TimeLimits { usual: Duration::MAX, longest }
}

/// Adds up the lines such as `Files: 4 new, 0 changed, 7 unmodified`.
fn count_saved(summary: &str) -> u64 {
    let lines = summary.lines().filter(|line| line.starts_with("Files: ") || line.starts_with("Dirs: "));
    lines.flat_map(str::split_whitespace).filter_map(|word| word.parse::<u64>().ok()).sum()
}

fn limit_output(stdout: &mut Vec<u8>) {
    stdout.truncate(MAX_OUTPUT_BYTES);
}

/// restic 0.18 does not take a missing bucket for an answer, and would ask again for 15 minutes.
fn lacks_bucket(line: &str) -> bool {
    line.starts_with("Stat(<config/>) returned error")
        && line.trim_end_matches('.').ends_with("The specified bucket does not exist")
}

/// Every other failure to open a repository must not pass for this one, or an instance would start empty.
fn is_absent(output: &ProgramOutput) -> bool {
    let says_so = |line: &str| {
        line.contains("unable to open config file")
            && !line.contains("dial ")
            && ABSENCES.iter().any(|words| line.trim_end_matches('.').ends_with(words))
    };
    output.status.code() == Some(NO_REPOSITORY)
        || (!output.status.success() && output.stderr.lines().any(|line| says_so(line) || lacks_bucket(line)))
}

pub(crate) fn require_success(output: ProgramOutput) -> anyhow::Result<ProgramOutput> {
    if !output.status.success() {
        bail!(ResticFailure::of_output(&output));
    }
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::ExitStatus;

    use super::*;

    fn failure(cause: &str) -> ProgramOutput {
        let stderr = format!(
            "Fatal: unable to open config file: {cause}\nIs there a repository at the following location?\n"
        );
        ProgramOutput { status: ExitStatus::from_raw(1 << 8), stdout: String::new(), stderr }
    }

    #[test]
    fn of_all_that_restic_retries_only_a_missing_bucket_shows_that_there_is_no_repository() {
        let killed_after = |cause: &str| ProgramOutput {
            status: ExitStatus::from_raw(9),
            stdout: String::new(),
            stderr: format!("Stat(<config/>) returned error, retrying after 1.04s: Stat: {cause}\n"),
        };
        assert!(is_absent(&killed_after("The specified bucket does not exist")));
        assert!(!is_absent(&killed_after("The Access Key Id you provided does not exist in our records.")));
    }

    #[test]
    fn only_an_answer_of_the_storage_shows_that_there_is_no_repository() {
        for cause in
            ["stat /b/db.0/config: no such file or directory", "Stat: The specified key does not exist."]
        {
            assert!(is_absent(&failure(cause)), "{cause}");
        }
        for cause in [
            "Stat: Access Denied.",
            "Stat: dial tcp: lookup s3: no such host",
            "stat /b/config: permission denied",
        ] {
            assert!(!is_absent(&failure(cause)), "{cause}");
            assert_eq!(
                explain_failure(&failure(cause)),
                format!("restic: unable to open config file: {cause}")
            );
        }
    }
}
