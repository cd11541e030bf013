//! A libvirt connection with its own thread. libvirt's calls block, so a hung daemon blocks only that thread. A queued
//! call is skipped if its caller has stopped waiting.

use std::sync::Mutex;
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};

use quorate_host::lock::lock;
use tokio::sync::oneshot;
use virt::connect::Connect;
use virt::error::clear_error_callback;

use crate::libvirt::library::load_library;

/// The maximum number of queued calls. Further calls are refused.
const MAX_WAITING: usize = 64;

type LibvirtJob = Box<dyn FnOnce(&mut Option<Connect>) + Send>;

/// Returns true while the caller is still waiting for the result.
pub(super) type StillWanted<'a> = &'a dyn Fn() -> bool;

/// A handle on the thread that calls one libvirt.
pub(super) struct LibvirtConnection {
    uri: String,
    jobs: Mutex<SyncSender<LibvirtJob>>,
}

impl LibvirtConnection {
    /// Creates a connection to the libvirt at `uri`. It connects on the first call, and reconnects when necessary.
    pub(super) fn new(uri: &str) -> Self {
        let (jobs, receiver) = sync_channel::<LibvirtJob>(MAX_WAITING);
        let work = move |receiver: Receiver<LibvirtJob>| {
            let mut connection = None;
            while let Ok(job) = receiver.recv() {
                job(&mut connection);
            }
        };
        // If the thread cannot be spawned, the channel is closed and every call fails.
        let _ = std::thread::Builder::new().name("quorate-libvirt".to_owned()).spawn(move || work(receiver));
        Self { uri: uri.to_owned(), jobs: Mutex::new(jobs) }
    }

    /// Makes a call on the thread.
    pub(super) async fn run_on_thread<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Connect, StillWanted<'_>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let (reply, answer) = oneshot::channel();
        let uri = self.uri.clone();
        let job: LibvirtJob = Box::new(move |cached| {
            if reply.is_closed() {
                return;
            }
            let outcome = ensure_connected(cached, &uri)
                .and_then(|connection| call(connection, &|| !reply.is_closed()));
            if outcome.is_err() && !cached.as_ref().is_some_and(is_connection_alive) {
                *cached = None;
            }
            let _ = reply.send(outcome);
        });
        let jobs = lock(&self.jobs).clone();
        match jobs.try_send(job) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                return Err(format!("{MAX_WAITING} questions wait for libvirt already"));
            }
            Err(TrySendError::Disconnected(_)) => return Err("there is no thread to ask libvirt".to_owned()),
        }
        answer.await.unwrap_or_else(|_| Err("libvirt was not asked".to_owned()))
    }
}

fn ensure_connected<'a>(cached: &'a mut Option<Connect>, uri: &str) -> Result<&'a Connect, String> {
    if !cached.as_ref().is_some_and(is_connection_alive) {
        *cached = None;
    }
    match cached {
        Some(connection) => Ok(connection),
        None => {
            load_library().map_err(|missing| missing.why)?;
            // Callers report errors, so stop the library from printing them to the terminal.
            clear_error_callback();
            let opened = Connect::open(Some(uri)).map_err(|error| error.message().to_owned())?;
            Ok(cached.insert(opened))
        }
    }
}

fn is_connection_alive(connection: &Connect) -> bool {
    connection.is_alive().unwrap_or(false)
}
