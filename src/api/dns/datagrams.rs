//! A UDP socket that answers from the address that was asked. On a wildcard address, the kernel would otherwise choose
//! the source by the route, and the client would drop the answer.

use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg, setsockopt, sockopt,
};
use tokio::io::Interest;
use tokio::net::UdpSocket;

pub(super) struct DnsSocket(UdpSocket);

/// The two ends of a received datagram.
pub(super) struct ReturnPath {
    client: SockaddrStorage,
    asked: AskedAddress,
}

enum AskedAddress {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

impl ReturnPath {
    pub fn asked_address(&self) -> IpAddr {
        match self.asked {
            AskedAddress::V4(info) => info.ipi_spec_dst.s_addr.to_ne_bytes().into(),
            AskedAddress::V6(info) => info.ipi6_addr.s6_addr.into(),
        }
    }
}

impl DnsSocket {
    pub async fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = UdpSocket::bind(address).await?;
        match address {
            SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
            SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
        }
        Ok(Self(socket))
    }

    pub async fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, ReturnPath)> {
        let receive = || -> io::Result<(usize, ReturnPath)> {
            let mut control = nix::cmsg_space!(in6_pktinfo);
            let mut parts = [IoSliceMut::new(&mut *buffer)];
            let received = recvmsg::<SockaddrStorage>(
                self.0.as_raw_fd(),
                &mut parts,
                Some(&mut control),
                MsgFlags::empty(),
            )?;
            // The route back may use another interface, so only the address is kept.
            let asked = received.cmsgs()?.find_map(|message| match message {
                ControlMessageOwned::Ipv4PacketInfo(info) => {
                    Some(AskedAddress::V4(in_pktinfo { ipi_ifindex: 0, ..info }))
                }
                ControlMessageOwned::Ipv6PacketInfo(info) => {
                    Some(AskedAddress::V6(in6_pktinfo { ipi6_ifindex: 0, ..info }))
                }
                _ => None,
            });
            let (client, asked) = received.address.zip(asked).ok_or(io::ErrorKind::InvalidData)?;
            Ok((received.bytes, ReturnPath { client, asked }))
        };
        self.0.async_io(Interest::READABLE, receive).await
    }

    pub async fn send(&self, bytes: &[u8], path: &ReturnPath) -> io::Result<usize> {
        let send = || {
            let source = match &path.asked {
                AskedAddress::V4(info) => ControlMessage::Ipv4PacketInfo(info),
                AskedAddress::V6(info) => ControlMessage::Ipv6PacketInfo(info),
            };
            sendmsg(
                self.0.as_raw_fd(),
                &[IoSlice::new(bytes)],
                &[source],
                MsgFlags::empty(),
                Some(&path.client),
            )
            .map_err(io::Error::from)
        };
        self.0.async_io(Interest::WRITABLE, send).await
    }
}
