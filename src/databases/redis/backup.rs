//! Makes and verifies an RDB file, and starts a member on one.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quorate_model::database::{DatabaseKind, RESTORED_FOLDER};

use super::log_end::LOG_FOLDER;
use crate::backup::{BackupStream, check_room};
use crate::marks::Marks;
use crate::member::DatabaseMember;
use crate::parent::await_exit;

const DUMP: &str = DatabaseKind::Redis.backup_file();
const MESSAGES: &str = "backup.log";
const ROOM_INTERVAL: Duration = Duration::from_millis(20);
/// The size of the file is not known beforehand. It grows by less than this between two looks at the disk.
const STEP_BYTES: u64 = 32 << 20;

/// Fetches the file as a replica would. Unlike `BGSAVE`, that can be ended when the disk runs short.
pub fn send_dump(
    member: &DatabaseMember,
    server: &str,
    socket: &Path,
    scratch: &Marks,
) -> anyhow::Result<u64> {
    check_room(scratch, STEP_BYTES)?;
    let program = server.replace("-server", "-cli");
    let mut command = Command::new(&program);
    command
        .env("REDISCLI_AUTH", member.read_password()?)
        .arg("-s")
        .arg(socket)
        .arg("--rdb")
        .arg(scratch.path(DUMP));
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(member.run.path(MESSAGES))?);
    let mut child = command.spawn().with_context(|| format!("cannot run {program}"))?;
    while await_exit(&mut child, ROOM_INTERVAL)?.is_none() {
        if let Err(shortage) = check_room(scratch, STEP_BYTES) {
            child.kill()?;
            child.wait()?;
            return Err(shortage);
        }
    }
    let messages = member.run.read_text(MESSAGES)?.unwrap_or_default();
    ensure!(
        child.wait()?.success(),
        "{program} has failed: {}",
        messages.lines().next_back().unwrap_or_default()
    );
    check_dump(server, scratch)?;
    let file = File::open(scratch.path(DUMP))?;
    Ok(BackupStream::begin(&file, file.metadata()?.len())?.finish()?)
}

/// Also fails if this host's server is too old for the file.
pub fn check_dump(server: &str, folder: &Marks) -> anyhow::Result<()> {
    let checker = server.replace("-server", "-check-rdb");
    let output =
        Command::new(server).arg0(&checker).arg(folder.path(DUMP)).stdin(Stdio::inherit()).output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    let cause = report.lines().skip_while(|line| !line.contains("RDB ERROR")).nth(1);
    ensure!(output.status.success(), "{checker} has failed: {}", cause.unwrap_or("the file cannot be read"));
    Ok(())
}

/// With `appendonly`, Redis ignores an RDB file unless it is the base of the append-only files.
pub fn install_dump(state: &Marks) -> anyhow::Result<()> {
    state
        .below(RESTORED_FOLDER)
        .write_text("appendonly.aof.manifest", &format!("file {DUMP} seq 1 type b\n"))?;
    state.rename(RESTORED_FOLDER, LOG_FOLDER)
}
