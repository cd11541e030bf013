//! `init --backup`, and the file with a repository's password and keys, which `init --restore` reads too.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use quorate_cli::output_format::print_note;
use quorate_cli::snapshots::unchanged_error;
use quorate_model::env_file::{EnvSyntax, Variables};
use quorate_model::spec::{BACKUP_SECRET, parse_repository};
use quorate_proto::error::ApiError;

const MAX_ENV_FILE_BYTES: u64 = 64 << 10;
const PASSWORD_VARIABLE: &str = "RESTIC_PASSWORD";

/// The content of `--env-file`. It is read only once, because it may come from a pipe.
pub(super) struct BackupSecret {
    bytes: Vec<u8>,
    pub(super) variables: Variables,
}

impl BackupSecret {
    /// Reads the file, or the standard input for `-`.
    pub(super) fn read(file: &Path) -> Result<Self, ApiError> {
        let secret = if file == Path::new("-") {
            Self::parse(std::io::stdin()).context("cannot read the standard input")
        } else {
            let opened = std::fs::File::open(file).map_err(anyhow::Error::from);
            opened.and_then(Self::parse).with_context(|| format!("cannot read {}", file.display()))
        };
        secret.map_err(|error| unchanged_error(&error))
    }

    fn parse(source: impl Read) -> anyhow::Result<Self> {
        let mut bytes = Vec::new();
        source.take(MAX_ENV_FILE_BYTES + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= MAX_ENV_FILE_BYTES, "it is larger than {MAX_ENV_FILE_BYTES} bytes");
        let variables = EnvSyntax::Dotenv.parse(&bytes).map_err(anyhow::Error::msg)?;
        Ok(Self { bytes, variables })
    }

    /// Stores the secret in the cluster of the node that runs in `dir`.
    pub(super) fn store(&self, dir: &Path) -> anyhow::Result<()> {
        run_on_node(dir, &["config", "put", BACKUP_SECRET, "--secret", "-f", "-"], &self.bytes)
    }
}

/// What `init --backup` asks for. It is checked before the node starts.
pub(super) struct BackupChoice<'a> {
    repository: String,
    secret: &'a BackupSecret,
}

impl<'a> BackupChoice<'a> {
    pub(super) fn check(repository: &str, secret: &'a BackupSecret) -> Result<Self, ApiError> {
        let repository = parse_repository(repository).map_err(|why| {
            ApiError::usage(format!("--backup: {why}"), "see `quorate explain backup.repository`")
        })?;
        if secret.variables.get(PASSWORD_VARIABLE).is_none_or(String::is_empty) {
            return Err(ApiError::usage(
                format!("--env-file has no {PASSWORD_VARIABLE}; nothing was changed"),
                format!("write {PASSWORD_VARIABLE}=... into the file, and keep a copy in a safe place"),
            ));
        }
        Ok(Self { repository, secret })
    }

    pub(super) fn switch_on(&self, dir: &Path) -> Result<(), ApiError> {
        let setting = format!("backup.repository={}", self.repository);
        let done =
            self.secret.store(dir).and_then(|()| run_on_node(dir, &["settings", "set", &setting], &[]));
        done.map_err(|error| {
            ApiError::rejected(
                format!("the node runs, but backup.repository was not set: {error:#}"),
                "correct the cause, and run the same command again",
            )
        })?;
        print_note(&format!("backups go to {}; `quorate backups` shows what they protect", self.repository));
        Ok(())
    }
}

fn run_on_node(dir: &Path, words: &[&str], input: &[u8]) -> anyhow::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    // The caller's variables may name another cluster.
    command.env_clear().arg("--data-dir").arg(dir).args(words);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let written = child.stdin.take().context("the command has no input")?.write_all(input);
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(written?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_need_a_repository_and_a_password() {
        let refuse = |repository: &str, file: &str| {
            let secret = BackupSecret::parse(file.as_bytes()).unwrap();
            BackupChoice::check(repository, &secret).err().map(|error| error.message)
        };
        assert_eq!(refuse("/mnt/backup", "RESTIC_PASSWORD=word\n"), None);
        assert!(refuse("backup", "RESTIC_PASSWORD=word\n").unwrap().starts_with("--backup: "));
        for file in ["", "RESTIC_PASSWORD=\n", "AWS_ACCESS_KEY_ID=key\n"] {
            assert!(refuse("/mnt/backup", file).unwrap().contains("has no RESTIC_PASSWORD"), "{file}");
        }
    }
}
