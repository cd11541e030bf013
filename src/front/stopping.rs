//! Stops a front so that its visitors notice little. The successor starts only when this process has ended.
//!
//! The node gives notice some seconds before its signal, and from then on each answer closes its connection.
//! The front keeps accepting connections while its open requests finish, and closes its ports as late as it can. From then
//! until the successor listens, attempts to connect are ignored instead of refused, and clients repeat them after a second.
//! A front without a successor closes its ports at once, so that visitors try another host.

use std::time::Duration;

use quorate_host::held_port::{HeldPort, PortTakers};
use quorate_model::front::FrontStop;
use tokio::time::{Instant, sleep, timeout_at};

use crate::caddy::ServingCaddy;
use crate::open_requests::{OpenRequests, RequestBatch};
use crate::shared::{SharedFront, log};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
const NEWS_TIME: Duration = Duration::from_millis(50);
/// After this long without a request, no accepted connection is probably still on its way to one.
const QUIET_TIME: Duration = Duration::from_millis(350);
/// This much of the grace is kept for the requests that arrive last.
const LAST_REQUESTS_TIME: Duration = Duration::from_millis(3_500);
/// New visitors are not kept waiting for longer, whatever the grace is.
const MAX_CLOSED_TIME: Duration = Duration::from_secs(5);
/// What is left of the grace for the last counts and lines of the log.
const EXIT_TIME: Duration = Duration::from_millis(300);

pub(crate) async fn stop_serving(
    mut caddy: ServingCaddy,
    front: &SharedFront,
    ports: [u16; 2],
) -> anyhow::Result<()> {
    let began = Instant::now();
    let requests = &front.open_requests;
    let earlier = requests.find_earlier();
    // The node writes the routes and orders the stop side by side.
    sleep(NEWS_TIME).await;
    let instance = front.routes.borrow().instance.clone();
    let grace = Duration::from_millis(instance.grace.0);
    let mut deadline = began + grace.saturating_sub(EXIT_TIME);
    let mut held = Vec::new();
    if instance.stop == Some(FrontStop::Leaves) {
        requests.closing.cancel();
    } else {
        timeout_at(began + grace.saturating_sub(LAST_REQUESTS_TIME), await_end(&earlier)).await.ok();
        // Closing a port resets the connections that have not been accepted yet, so Caddy first gets no new ones.
        for port in ports {
            match HeldPort::open(port, None, PortTakers::Later) {
                Ok(port) => held.push(port),
                Err(error) => {
                    log(&format!("port {port} cannot be held, so the stop may reset connections: {error}"));
                }
            }
        }
        requests.closing.cancel();
        earlier.cut_short();
        deadline = deadline.min(Instant::now() + MAX_CLOSED_TIME);
        timeout_at(deadline, await_quiet(requests)).await.ok();
    }
    caddy.ask_to_stop()?;
    // Only Caddy knows when it has sent the end of each answer, and the files that it serves itself.
    timeout_at(deadline, caddy.wait()).await.ok();
    Ok(caddy.kill().await?)
}

async fn await_end(requests: &RequestBatch) {
    while !requests.has_ended() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn await_quiet(requests: &OpenRequests) {
    let mut seen = requests.count_arrivals();
    let mut since = Instant::now();
    while since.elapsed() < QUIET_TIME {
        sleep(POLL_INTERVAL).await;
        let count = requests.count_arrivals();
        if !requests.is_idle() || count != seen {
            seen = count;
            since = Instant::now();
        }
    }
}
