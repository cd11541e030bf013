//! Forwards datagrams over a link. Datagrams need no reply, so they show that one direction works even when no
//! connection can be established.

use std::io;
use std::net::SocketAddr;

use tokio::net::UdpSocket;
use tokio::sync::watch;

use crate::relay::link_faults::InjectedFault;

/// Larger than any that nodes send.
const MAX_BYTES: usize = 2_048;

/// Forwards the datagrams that arrive at `address`, unless that direction is cut. Delay and loss are not applied,
/// because the datagrams only test whether the direction works.
pub(super) async fn forward_datagrams(
    address: SocketAddr,
    target: SocketAddr,
    fault: watch::Receiver<InjectedFault>,
) -> io::Result<()> {
    let socket = UdpSocket::bind(address).await?;
    let mut buffer = [0; MAX_BYTES];
    loop {
        let (count, _) = socket.recv_from(&mut buffer).await?;
        if !fault.borrow().cut {
            // Ignore errors: the target may not be running.
            let _ = socket.send_to(&buffer[..count], target).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn they_pass_until_their_direction_is_cut() {
        let far = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let near = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let port = quorate_host::free_ports::free_ports(1).unwrap()[0];
        let at: SocketAddr = ([127, 0, 0, 1], port).into();
        let (cut, fault) = watch::channel(InjectedFault::default());
        tokio::spawn(forward_datagrams(at, far.local_addr().unwrap(), fault));
        let mut buffer = [0; 8];
        let arrived = async |buffer: &mut [u8; 8]| {
            for _ in 0..100 {
                near.send_to(b"ping", at).await.unwrap();
                if timeout(Duration::from_millis(50), far.recv_from(buffer)).await.is_ok() {
                    return true;
                }
            }
            false
        };
        assert!(arrived(&mut buffer).await);
        cut.send_replace(InjectedFault { cut: true, ..InjectedFault::default() });
        // What was under way arrives before.
        while timeout(Duration::from_millis(100), far.recv_from(&mut buffer)).await.is_ok() {}
        near.send_to(b"ping", at).await.unwrap();
        assert!(timeout(Duration::from_millis(300), far.recv_from(&mut buffer)).await.is_err());
    }
}
