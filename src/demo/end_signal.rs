//! Detects the signals that end a demo: SIGINT, SIGTERM, SIGHUP, or the end of standard input if that is a pipe.

use std::io::Read;

use anyhow::Context;
use rustix::fs::{FileType, fstat};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

/// Watches for the signals.
pub(super) struct EndSignal {
    signals: [Signal; 3],
    input: Option<oneshot::Receiver<()>>,
}

impl EndSignal {
    /// Installs the signal handlers. From now on, these signals no longer terminate the process directly.
    pub(super) fn watch_signals() -> anyhow::Result<Self> {
        let on = |kind| signal(kind).context("cannot watch for signals");
        let signals = [on(SignalKind::interrupt())?, on(SignalKind::terminate())?, on(SignalKind::hangup())?];
        let input = std::io::stdin();
        let pipe = fstat(&input).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::Fifo);
        Ok(Self { signals, input: if pipe { Some(watch_input()?) } else { None } })
    }

    /// Waits until the demo should shut down.
    pub(super) async fn wait_for_any(&mut self) {
        let [interrupt, terminate, hangup] = &mut self.signals;
        let input = async {
            match &mut self.input {
                Some(input) => drop(input.await),
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = quorate_cockpit::attach::wait_for_interrupt(interrupt) => {}
            _ = terminate.recv() => {}
            _ = hangup.recv() => {}
            () = input => {}
        }
    }
}

/// Watches stdin for its end. A blocking read cannot be cancelled, so it runs on a detached thread.
fn watch_input() -> anyhow::Result<oneshot::Receiver<()>> {
    let (sender, ended) = oneshot::channel();
    let read = move || {
        let mut nothing = [0_u8; 256];
        let mut input = std::io::stdin().lock();
        while !matches!(input.read(&mut nothing), Ok(0) | Err(_)) {}
        let _ = sender.send(());
    };
    std::thread::Builder::new().name("demo-input".to_owned()).spawn(read).context("cannot start a thread")?;
    Ok(ended)
}
