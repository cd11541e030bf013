//! Connects an operator to a machine's serial console. libvirt makes the socket and hands it to the emulator, so its
//! folder is closed to all but root. The path is the same on every host, and survives a live migration.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream};
use quorate_host::file_modes::{OWNER_ONLY, make_folder};
use quorate_host::ports::{ExecEvent, RunningExec};
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio_util::io::ReaderStream;

const CONSOLES_DIR: &str = "/run/quorate-consoles";
/// Ctrl-], as in telnet and virsh.
const LEAVE_KEY: u8 = 0x1d;
/// A console never ends by itself, so the guest gets this long to answer the last input.
const ANSWER_TIME: Duration = Duration::from_secs(2);
const PIECE_BYTES: usize = 4 << 10;

pub(super) fn make_consoles_folder() -> io::Result<()> {
    make_folder(Path::new(CONSOLES_DIR), OWNER_ONLY)
}

pub(super) fn socket_path(uuid: &str) -> PathBuf {
    Path::new(CONSOLES_DIR).join(uuid)
}

pub(super) async fn open_console(uuid: &str, has_terminal: bool) -> Result<RunningExec, String> {
    let path = socket_path(uuid);
    if !path.exists() {
        return Err(
            "this machine was started without a console; restart it once the cluster's upgrade is finished"
                .to_owned(),
        );
    }
    let describe = |error: io::Error| format!("cannot open the console: {error}");
    // The emulator would leave a second connection waiting without a word.
    let turn = File::create(path.with_extension("lock")).map_err(describe)?;
    turn.try_lock()
        .map_err(|_| "somebody else has this console open; `quorate audit` shows who".to_owned())?;
    let (from_guest, to_guest) = UnixStream::connect(&path).await.map_err(describe)?.into_split();
    let (stdin, typed) = tokio::io::duplex(PIECE_BYTES);
    let greeting = has_terminal.then(|| {
        ExecEvent::Stdout(Bytes::from_static(b"This is the serial console. Press ctrl-] to leave it.\r\n"))
    });
    let output = ReaderStream::new(from_guest)
        .filter_map(|piece| std::future::ready(piece.ok().map(ExecEvent::Stdout)))
        .chain(stream::iter([ExecEvent::Ended(Err("the machine has stopped or moved".to_owned()))]));
    let input = async move {
        let _held = turn;
        ExecEvent::Ended(
            pass_input(typed, to_guest, has_terminal).await.map(|()| 0).map_err(|error| error.to_string()),
        )
    };
    let both = stream::iter(greeting).chain(stream::select(output, input.into_stream())).boxed();
    // Either direction may end first, and the other is dropped then.
    let events = stream::unfold(Some(both), |both| async move {
        let mut both = both?;
        let event = both.next().await?;
        let rest = (!matches!(event, ExecEvent::Ended(_))).then_some(both);
        Some((event, rest))
    });
    Ok(RunningExec {
        events: events.fuse().boxed(),
        stdin: Box::pin(stdin),
        resize: Box::new(|_| std::future::ready(()).boxed()),
    })
}

async fn pass_input(
    mut typed: DuplexStream,
    mut to_guest: OwnedWriteHalf,
    has_terminal: bool,
) -> io::Result<()> {
    let mut piece = vec![0; PIECE_BYTES];
    loop {
        let count = typed.read(&mut piece).await?;
        if count == 0 {
            tokio::time::sleep(ANSWER_TIME).await;
            return Ok(());
        }
        let leave_at = piece[..count].iter().position(|byte| has_terminal && *byte == LEAVE_KEY);
        to_guest.write_all(&piece[..leave_at.unwrap_or(count)]).await?;
        if leave_at.is_some() {
            return Ok(());
        }
    }
}
