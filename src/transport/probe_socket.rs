//! The socket under a probe's channel. TCP hides lost packets from its user, so a probe has to ask the kernel about them.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex};

use quorate_host::lock::lock;
use quorate_host::network::tcp::{TcpCounters, connect_with_mtu, read_tcp_counters};
use tokio::net::{TcpStream, lookup_host};

/// The connection stays open for as long as a clone of this exists.
#[derive(Clone, Default)]
pub struct ProbeSocket {
    mtu: Option<u16>,
    connected: Arc<Mutex<Option<OwnedFd>>>,
}

impl ProbeSocket {
    pub fn with_mtu(mtu: u16) -> Self {
        Self { mtu: Some(mtu), ..Self::default() }
    }

    pub fn read_counters(&self) -> Option<TcpCounters> {
        read_tcp_counters(lock(&self.connected).as_ref()?).ok()
    }

    pub(crate) async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let stream = match self.mtu {
            None => TcpStream::connect(address).await?,
            Some(mtu) => {
                let to = lookup_host(address).await?.next().ok_or(io::ErrorKind::AddrNotAvailable)?;
                connect_with_mtu(to, mtu).await?
            }
        };
        *lock(&self.connected) = stream.as_fd().try_clone_to_owned().ok();
        Ok(stream)
    }
}
