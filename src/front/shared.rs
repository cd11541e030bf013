//! What the tasks of a front share, and the task that keeps it in step with the node's file.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use quorate_model::front::{FrontRoutes, NODE_SILENCE, ROUTES_FILE};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::access_log::AccessLog;
use crate::counting::RequestCounter;
use crate::hop::{PasswordChecker, ServicePools};
use crate::open_requests::OpenRequests;
use crate::routing::FrontRouting;

/// How often the file is looked at if the host has no inotify instance left.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How many of its services the front can serve. With current routes, no other front could serve more.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum FrontAbility {
    #[default]
    Full,
    /// The front serves what it can, and tells load balancers to prefer another host.
    Partial,
    Refusing,
}

#[derive(Default)]
pub(crate) struct SharedFront {
    pub(crate) routing: watch::Sender<FrontRouting>,
    /// The same routes, for the tasks that look after the certificates.
    pub(crate) routes: watch::Sender<Arc<FrontRoutes>>,
    pub(crate) ability: watch::Sender<FrontAbility>,
    pub(crate) pools: ServicePools,
    pub(crate) passwords: PasswordChecker,
    pub(crate) open_requests: OpenRequests,
    pub(crate) counter: RequestCounter,
    pub(crate) access_log: AccessLog,
    /// True from when Caddy is stopped in order to refuse connections until it serves again.
    pub(crate) is_paused: AtomicBool,
}

impl SharedFront {
    pub(crate) fn set_routes(&self, routes: FrontRoutes) {
        self.pools.set_routes(&routes);
        self.counter.set_routes(&routes);
        if routes.instance.stop.is_some() || self.routes.borrow().instance.stop.is_some() {
            self.open_requests.set_notice(routes.instance.stop.is_some());
        }
        self.routes.send_replace(Arc::new(routes.clone()));
        self.routing.send_modify(|routing| routing.set_routes(routes));
    }
}

pub(crate) fn log(line: &str) {
    // A full log must not stop the front.
    writeln!(std::io::stderr(), "{line}").ok();
}

pub(crate) fn read_routes() -> anyhow::Result<FrontRoutes> {
    let bytes = std::fs::read(ROUTES_FILE).with_context(|| format!("cannot read {ROUTES_FILE}"))?;
    serde_json::from_slice(&bytes).with_context(|| format!("cannot parse {ROUTES_FILE}"))
}

#[expect(unsafe_code, reason = "tokio has no safe way to await a descriptor of inotify")]
fn register_readable(queue: OwnedFd) -> Option<AsyncFd<OwnedFd>> {
    // SAFETY: the result owns the descriptor, so it stays open and the same until that is dropped.
    unsafe { AsyncFd::register_with_interest(queue, Interest::READABLE) }.ok()
}

/// Never returns. A file that cannot be read leaves the last routes in place, and counts as silence.
pub(crate) async fn follow_routes(front: &SharedFront) {
    let renames = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)
        .ok()
        .filter(|queue| inotify::add_watch(queue, ".", WatchFlags::MOVED_TO).is_ok())
        .and_then(register_readable);
    let mut last_stamp = None;
    let mut heard = Instant::now();
    loop {
        let stamp =
            std::fs::metadata(ROUTES_FILE).ok().map(|file| (file.ino(), file.len(), file.modified().ok()));
        if stamp != last_stamp
            && let Ok(routes) = read_routes()
        {
            last_stamp = stamp;
            heard = Instant::now();
            let has_changed = front.routing.borrow().routes != routes;
            if has_changed {
                front.set_routes(routes);
            }
        }
        front.routing.send_if_modified(|routing| {
            let is_stale =
                routing.routes.is_cut_off || heard.elapsed() >= Duration::from_millis(NODE_SILENCE.0);
            std::mem::replace(&mut routing.is_stale, is_stale) != is_stale
        });
        if let Some(renames) = &renames {
            let event =
                renames.async_io(Interest::READABLE, |queue| Ok(rustix::io::read(queue, &mut [0_u8; 4096])?));
            timeout(Duration::from_secs(1), event).await.ok();
        } else {
            sleep(POLL_INTERVAL).await;
        }
    }
}
