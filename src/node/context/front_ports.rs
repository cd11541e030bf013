//! Holds the public ports of a front from its stop until its successor listens, so that a restart refuses no connection.
//! The node does this, and not the front, because it is there in between, and because the front may be of an earlier release.

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_host::account_names::{IdKind, find_id};
use quorate_host::held_port::{HeldPort, PortTakers};
use quorate_host::lock::lock;
use quorate_model::ids::SlotId;
use quorate_state::FrontHandover;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// How soon a front has to start after the old one's grace, and to listen after its start. After that, visitors are better off with another host.
const START_LIMIT: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// For each slot whose ports are held: whether its successor is starting.
#[derive(Default, Clone)]
pub(crate) struct FrontPorts(Arc<Mutex<BTreeMap<SlotId, watch::Sender<bool>>>>);

impl FrontPorts {
    /// A failure costs only some refused connections, so it does not hold up the stop.
    pub(crate) async fn hold(&self, slot: &SlotId, handover: FrontHandover, grace: Duration) {
        if self.is_held(slot) {
            return;
        }
        let [port, _] = handover.ports;
        let held = match spawn_blocking(move || open_ports(&handover))
            .await
            .unwrap_or_else(|lost| Err(lost.into()))
        {
            Ok(held) => held,
            Err(error) => {
                return tracing::warn!(%slot, %error, "the front's ports cannot be held during its restart");
            }
        };
        let (sender, is_starting) = watch::channel(false);
        lock(&self.0).insert(slot.clone(), sender);
        let (ports, slot) = (self.clone(), slot.clone());
        tokio::spawn(async move {
            timeout(grace + START_LIMIT, await_successor(&held, port, is_starting)).await.ok();
            drop(held);
            lock(&ports.0).remove(&slot);
        });
    }

    pub(crate) fn is_held(&self, slot: &SlotId) -> bool {
        lock(&self.0).contains_key(slot)
    }

    pub(crate) fn announce_start(&self, slot: &SlotId) {
        if let Some(is_starting) = lock(&self.0).get(slot) {
            is_starting.send_replace(true);
        }
    }
}

fn open_ports(handover: &FrontHandover) -> io::Result<Vec<HeldPort>> {
    let owner = match &handover.account {
        Some(name) => name.parse().map_or_else(|_| find_id(IdKind::User, name), |id| Ok(Some(id)))?,
        None => None,
    };
    handover.ports.iter().map(|port| HeldPort::open(*port, owner, PortTakers::Earlier)).collect()
}

async fn await_successor(
    held: &[HeldPort],
    port: u16,
    mut is_starting: watch::Receiver<bool>,
) -> io::Result<()> {
    is_starting.wait_for(|is_starting| *is_starting).await.map_err(io::Error::other)?;
    held.iter().try_for_each(|port| port.set_takers(PortTakers::Later))?;
    let deadline = Instant::now() + START_LIMIT;
    while Instant::now() < deadline {
        let next = Instant::now() + PROBE_INTERVAL;
        let attempt = timeout_at(next, TcpStream::connect((Ipv4Addr::LOCALHOST, port))).await;
        // Caddy opens its other port at about the same time.
        sleep_until(next).await;
        if matches!(attempt, Ok(Ok(_))) {
            break;
        }
    }
    Ok(())
}
