//! An operator's command inside of a running instance, whatever runs that instance.

use std::collections::BTreeMap;
use std::pin::Pin;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quorate_model::effect::StartInstance;
use quorate_model::ids::InstanceId;
use tokio::io::AsyncWrite;

/// The command of an operator who has named none.
pub const DEFAULT_SHELL: [&str; 3] =
    ["/bin/sh", "-c", "command -v bash >/dev/null && exec bash; exec /bin/sh"];

#[derive(Debug, Clone, Copy)]
pub struct ExecWindow {
    pub columns: u16,
    pub rows: u16,
}

#[derive(Debug, Clone)]
pub struct ExecCommand {
    /// The program and its arguments.
    pub words: Vec<String>,
    /// The value of `TERM` and the size, if the command gets a terminal.
    pub terminal: Option<(String, ExecWindow)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExecEvent {
    /// A piece of its standard output, or of its terminal's.
    Stdout(Bytes),
    Stderr(Bytes),
    /// The last event: the exit code, or why there is none.
    Ended(Result<i32, String>),
}

pub struct RunningExec {
    /// Dropping this stream before its end kills the command.
    pub events: BoxStream<'static, ExecEvent>,
    /// The command's input. To end it, shut it down and drop it.
    pub stdin: Pin<Box<dyn AsyncWrite + Send>>,
    /// Changes the size of the terminal, if there is one.
    pub resize: Box<dyn Fn(ExecWindow) -> BoxFuture<'static, ()> + Send + Sync>,
}

/// Runs commands in the instances of this node. It does not ask who may do that.
pub trait InstanceExec: Send + Sync {
    /// Returns how the instance was started, or why no command can run in it.
    fn find_exec_target(&self, id: &InstanceId) -> Result<StartInstance, String>;
    /// Starts a command, which ends with the instance's current run at the latest.
    fn start_exec<'a>(
        &'a self,
        id: &'a InstanceId,
        command: ExecCommand,
    ) -> BoxFuture<'a, Result<RunningExec, String>>;
    /// Like `start_exec` beside a native process, but with these variables, and under an id that has no account.
    fn start_guest<'a>(
        &'a self,
        id: &'a InstanceId,
        command: ExecCommand,
        variables: BTreeMap<String, String>,
    ) -> BoxFuture<'a, Result<RunningExec, String>>;
}
