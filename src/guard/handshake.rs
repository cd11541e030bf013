//! Opens a session with a guard: connects, exchanges hellos, and kills a guard that speaks another protocol version.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail};
use quorate_model::ids::NodeId;
use quorate_model::patience::PatienceTable;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use rustix::time::Timespec;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

use super::client::REPLY_TIMEOUT;
use super::protocol::{
    GuardMessage, GuardRequest, NumberedRequest, PROTOCOL_VERSION, Welcome, decode_body, encode_frame,
    encode_hello, parse_other_version,
};
use crate::socket_path::SocketPath;

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn connect_guard(path: &Path) -> anyhow::Result<UnixStream> {
    let address = SocketPath::new(path)?;
    UnixStream::connect(address.as_path()).await.with_context(|| format!("cannot reach {}", path.display()))
}

/// Sends the node's hello and reads the reply. Returns `None` if the guard speaks another protocol version.
pub(super) async fn introduce_node(
    stream: &mut UnixStream,
    node: &NodeId,
) -> anyhow::Result<Option<Welcome>> {
    stream.write_all(&encode_hello(node)).await?;
    let body = read_small_frame(stream).await?;
    if let Some(version) = parse_other_version(&body) {
        tracing::info!(version, own = PROTOCOL_VERSION, "the guard is of another release and is replaced");
        return Ok(None);
    }
    match decode_body(&body)? {
        GuardMessage::Welcome(welcome) => Ok(Some(welcome)),
        GuardMessage::Rejected(why) => bail!("{why}"),
        GuardMessage::Reply { .. } | GuardMessage::Changed | GuardMessage::Holders(_) => {
            bail!("the guard did not greet")
        }
    }
}

async fn read_small_frame(stream: &mut UnixStream) -> anyhow::Result<Vec<u8>> {
    let mut length = [0_u8; 4];
    stream.read_exact(&mut length).await?;
    let length = u32::from_le_bytes(length) as usize;
    if length > 64 * 1024 {
        bail!("what answers at the guard's socket is no guard");
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Ends the guard of a node that will not return, with its twin and its log writer. Any instance that is left stops with
/// the lease, and the guard stays until then. Does nothing if no guard of this release runs.
pub async fn dismiss_guard(socket: &Path) -> anyhow::Result<()> {
    let Ok(mut stream) = connect_guard(socket).await else { return Ok(()) };
    let withdraw = async {
        if introduce_node(&mut stream, &"uninstall".parse()?).await?.is_none() {
            return anyhow::Ok(false);
        }
        let request = GuardRequest::HoldPatience(PatienceTable::default());
        stream.write_all(&encode_frame(&NumberedRequest { number: 1, request })?).await?;
        loop {
            // A guard without a twin refuses, but holds the table. Only its exit shows that nothing runs.
            if let GuardMessage::Reply { .. } = decode_body(&read_small_frame(&mut stream).await?)? {
                return Ok(true);
            }
        }
    };
    if !tokio::time::timeout(EXIT_TIMEOUT, withdraw).await.context("the guard does not answer")?? {
        return Ok(());
    }
    let process = signal_guard(&stream, Signal::TERM)?;
    // A guard stays for as long as it has a session.
    drop(stream);
    await_exit(process, EXIT_TIMEOUT).await
}

/// Kills the guard at the other end of the connection. This is as safe as a crash: the twin holds all deadlines until
/// the node has started a new guard, which adopts the running instances.
pub(super) async fn kill_guard(stream: &UnixStream) -> anyhow::Result<()> {
    await_exit(signal_guard(stream, Signal::KILL)?, REPLY_TIMEOUT).await
}

fn signal_guard(stream: &UnixStream, signal: Signal) -> anyhow::Result<OwnedFd> {
    let pid =
        stream.peer_cred()?.pid().and_then(Pid::from_raw).context("the guard's process is not known")?;
    let process = pidfd_open(pid, PidfdFlags::empty()).context("the guard cannot be ended")?;
    pidfd_send_signal(&process, signal).context("the guard cannot be ended")?;
    Ok(process)
}

async fn await_exit(process: OwnedFd, limit: Duration) -> anyhow::Result<()> {
    let within = Timespec { tv_sec: limit.as_secs() as i64, tv_nsec: 0 };
    let wait = move || poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&within));
    match tokio::task::spawn_blocking(wait).await?? {
        0 => bail!("the guard does not end"),
        _ => Ok(()),
    }
}
