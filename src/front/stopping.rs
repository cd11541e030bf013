//! Stops a front so that its visitors notice little. The successor starts only when this process has ended.
//!
//! So the front keeps accepting connections while its open requests finish, and closes its ports as late as it can. From then
//! until the successor listens, attempts to connect are ignored instead of refused, and clients repeat them after a second.

use std::time::Duration;

use quorate_host::held_port::{HeldPort, PortTakers};
use tokio::time::{Instant, sleep, timeout_at};

use crate::caddy::ServingCaddy;
use crate::open_requests::OpenRequests;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// After this long without a request, no accepted connection is probably still on its way to one.
const QUIET_TIME: Duration = Duration::from_millis(350);
/// New visitors are not kept waiting for longer, whatever the grace is.
const MAX_CLOSED_TIME: Duration = Duration::from_secs(5);
/// What is left of the grace for the last counts and lines of the log.
const EXIT_TIME: Duration = Duration::from_millis(300);

pub(crate) async fn stop_serving(
    mut caddy: ServingCaddy,
    requests: &OpenRequests,
    ports: [u16; 2],
    grace: Duration,
) -> anyhow::Result<()> {
    let began = Instant::now();
    let earlier = requests.take_batch();
    let earlier_ended = async {
        while !earlier.has_ended() {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout_at(began + grace * 7 / 10, earlier_ended).await.ok();

    // Closing a port resets the connections that have not been accepted yet, so Caddy first gets no new ones.
    let _held = ports.map(|port| HeldPort::open(port, None, PortTakers::Later));
    requests.closing.cancel();
    earlier.cut_short();
    let deadline = (began + grace.saturating_sub(EXIT_TIME)).min(Instant::now() + MAX_CLOSED_TIME);
    let finish = async {
        await_quiet(requests).await;
        caddy.ask_to_stop()?;
        // Caddy would wait some seconds for the idle connections of browsers.
        tokio::select! {
            status = caddy.wait() => status.map(drop),
            () = await_quiet(requests) => Ok(()),
        }
    };
    timeout_at(deadline, finish).await.unwrap_or(Ok(()))?;
    Ok(caddy.kill().await?)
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
