//! Datagrams between nodes, authenticated with the cluster secret. A datagram needs no response, so it shows in which
//! direction a link works, whereas a connection only shows that the link is broken. Lost datagrams are not resent. The
//! content is opaque to this module.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use quorate_model::ids::Endpoint;
use tokio::net::UdpSocket;

use super::cluster_secret::ClusterSecret;
use crate::address_overrides::AddressOverrides;
use crate::hmac::SEAL_BYTES;

/// The maximum datagram size, chosen to avoid fragmentation. Larger datagrams are not sent, and are truncated on
/// receipt.
pub const MAX_DATAGRAM_BYTES: usize = 1_200;

/// A socket for datagrams. Clones share it.
#[derive(Clone)]
pub struct DatagramSocket {
    socket: Arc<UdpSocket>,
    secret: ClusterSecret,
    address_overrides: AddressOverrides,
}

impl DatagramSocket {
    /// Listens on this address. Must be called on the runtime that will use it.
    pub fn bind(
        address: SocketAddr,
        secret: ClusterSecret,
        address_overrides: AddressOverrides,
    ) -> io::Result<Self> {
        let socket = std::net::UdpSocket::bind(address)?;
        socket.set_nonblocking(true)?;
        Ok(Self { socket: Arc::new(UdpSocket::from_std(socket)?), secret, address_overrides })
    }

    /// The address that datagrams to an endpoint go to; resolves its name if it has one.
    pub async fn resolve(&self, endpoint: &Endpoint) -> io::Result<SocketAddr> {
        // `send` does not wait, and tokio treats a new socket as unwritable until it has been polled.
        self.socket.writable().await?;
        let mut found = tokio::net::lookup_host(self.address_overrides.dial_endpoint(endpoint)).await?;
        let own = self.socket.local_addr()?;
        found.find(|address| address.is_ipv4() == own.is_ipv4()).ok_or_else(|| {
            io::Error::new(io::ErrorKind::AddrNotAvailable, format!("{endpoint} has no such address"))
        })
    }

    /// Sends a datagram without waiting. Fails if the socket's send buffer is full.
    pub fn send(&self, to: SocketAddr, body: &[u8]) -> io::Result<()> {
        let mut sealed = self.secret.seal(body).to_vec();
        sealed.extend_from_slice(body);
        if sealed.len() > MAX_DATAGRAM_BYTES {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "a datagram is too large"));
        }
        self.socket.try_send_to(&sealed, to).map(|_| ())
    }

    /// The next datagram with a valid seal.
    pub async fn receive(&self) -> io::Result<Vec<u8>> {
        let mut buffer = [0; MAX_DATAGRAM_BYTES];
        loop {
            let (length, _) = self.socket.recv_from(&mut buffer).await?;
            if let Some((seal, body)) = buffer[..length].split_at_checked(SEAL_BYTES)
                && self.secret.is_sealed(body, seal)
            {
                return Ok(body.to_vec());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_model::ids::Segment;

    use super::*;

    async fn socket(secret: &str) -> (DatagramSocket, Endpoint) {
        let secret = ClusterSecret::new(secret).unwrap();
        let datagrams =
            DatagramSocket::bind("127.0.0.1:0".parse().unwrap(), secret, AddressOverrides::default())
                .unwrap();
        let port = datagrams.socket.local_addr().unwrap().port();
        let endpoint = Endpoint { segment: Segment::new("a").unwrap(), host: "127.0.0.1".to_owned(), port };
        (datagrams, endpoint)
    }

    #[tokio::test]
    async fn only_what_the_secret_sealed_comes_in() {
        let (near, at) = socket("a-secret-of-some-length").await;
        let (stranger, _) = socket("another-secret-altogether").await;
        let (friend, _) = socket("a-secret-of-some-length").await;
        let to = stranger.resolve(&at).await.unwrap();
        assert_eq!(friend.resolve(&at).await.unwrap(), to);
        stranger.send(to, b"from a stranger").unwrap();
        friend.socket.send_to(b"short", to).await.unwrap();
        friend.send(to, b"from a friend").unwrap();
        let first = tokio::time::timeout(Duration::from_secs(10), near.receive()).await.unwrap().unwrap();
        assert_eq!(first, b"from a friend");
        assert!(friend.send(to, &[0; MAX_DATAGRAM_BYTES]).is_err());
    }
}
