//! Runs the programs that make and verify the backup of a database, under the database's own account.

use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use quorate_backups::DatabaseTools;
use quorate_host::beneath::OpenFolder;
use quorate_host::layout::DEFAULT_PATH;
use quorate_host::lock::lock;
use quorate_host::ports::{ExecCommand, ExecEvent};
use quorate_host::subprocess::BlockingRun;
use quorate_model::database::{BACKUP_ACTION, DatabaseKind, MEMBER_ARGUMENT, VERIFY_ACTION};
use quorate_model::ids::{GroupName, InstanceId, NodeId, ServiceName, SlotId};
use quorate_model::project_database::access::DatabaseAccess;
use quorate_model::project_database::orders::{DatabaseAnswer, DatabaseRequest};
use quorate_model::room::CopyRoom;
use tokio::time::timeout;

use crate::context::NodeContext;

pub(super) const PROGRAM: &str = "/proc/self/exe";
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const VERIFY_TIMEOUT: Duration = Duration::from_secs(24 * 3_600);
const MAX_MESSAGE_BYTES: usize = 8 << 10;

pub(super) fn keep_end(messages: &mut Vec<u8>) {
    messages.drain(..messages.len().saturating_sub(MAX_MESSAGE_BYTES));
}

pub(super) fn read_last_line(messages: &[u8]) -> String {
    String::from_utf8_lossy(messages).trim_end().lines().next_back().unwrap_or("it was killed").to_owned()
}

impl DatabaseTools for NodeContext {
    /// The command runs inside of the instance, so it ends with the primary at the latest.
    fn stream_backup(
        &self,
        member: &InstanceId,
        kind: DatabaseKind,
        take: &mut dyn FnMut(&[u8]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let runtime = &self.local_work.runtime;
        let instances =
            self.local_work.instances.as_ref().context("this node runs no instances")?.exec_interface();
        let words = [PROGRAM, MEMBER_ARGUMENT, kind.name(), BACKUP_ACTION].map(str::to_owned).into();
        let started = runtime.block_on(instances.start_exec(member, ExecCommand { words, terminal: None }));
        let mut events = started.map_err(anyhow::Error::msg)?.events;
        let mut messages = Vec::new();
        let mut received = 0;
        let code = loop {
            match runtime.block_on(async { timeout(IDLE_INTERVAL, events.next()).await }) {
                Ok(Some(ExecEvent::Stdout(piece))) => {
                    received += piece.len() as u64;
                    take(&piece)?;
                }
                Ok(Some(ExecEvent::Stderr(piece))) => {
                    messages.extend_from_slice(&piece);
                    keep_end(&mut messages);
                }
                Ok(Some(ExecEvent::Ended(end))) => break end.map_err(anyhow::Error::msg)?,
                Ok(None) => bail!("the node is stopping"),
                Err(_) => take(&[])?,
            }
        };
        let last = read_last_line(&messages);
        ensure!(code == 0, "{last}");
        ensure!(last.parse::<u64>() == Ok(received), "only {received} bytes of the backup have arrived");
        Ok(())
    }

    fn order_database(&self, server: &ServiceName, request: &DatabaseRequest) -> DatabaseAnswer {
        self.local_work.runtime.block_on(NodeContext::order_database(self, server, request))
    }

    fn find_database_access(&self, project: &GroupName) -> anyhow::Result<DatabaseAccess> {
        self.local_work.runtime.block_on(NodeContext::find_database_access(self, project))
    }

    fn find_room_on(&self, node: &NodeId) -> Option<CopyRoom> {
        let stored = lock(&self.node_reports).deleted_data_of(node)?.clone();
        Some(stored.state_folders.as_ref()?.copying.as_ref()?.move_room.clone())
    }

    fn verify_download(
        &self,
        member: &SlotId,
        kind: DatabaseKind,
        folder: &OpenFolder,
        is_wanted: &dyn Fn() -> bool,
    ) -> anyhow::Result<()> {
        let (account, _) = super::state_transfer::state_account(self, member)?;
        let state = self.applied_state();
        let service = state.services.get(&member.service).context("the database was deleted")?;
        let mut command = Command::new(PROGRAM);
        command.args([MEMBER_ARGUMENT, kind.name(), VERIFY_ACTION]).current_dir("/").env_clear();
        command.env("PATH", DEFAULT_PATH).env("USER", &account.name);
        command.envs(service.spec.workload.environment().into_iter().flatten());
        command
            .uid(account.uid)
            .gid(account.gid)
            .process_group(0)
            .stdin(folder.as_fd().try_clone_to_owned()?);
        let mut run = BlockingRun::start(command, |mut command| Ok(command.spawn()?))?;
        while run.wait_briefly(VERIFY_TIMEOUT, None) && is_wanted() {
            run.output.iter_mut().for_each(keep_end);
        }
        ensure!(run.finish()?.success(), "{}", read_last_line(&run.output[1]));
        Ok(())
    }
}
