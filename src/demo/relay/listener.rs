//! The listening end of a link. It accepts connections, ignores them like a network that drops everything, or refuses
//! them like a host without a listener.
//!
//! Ignoring needs no root: when the accept queue is full, the kernel drops new connections without a reply.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::os::fd::OwnedFd;

use rustix::io::Errno;
use rustix::net::sockopt::set_socket_reuseaddr;
use rustix::net::{
    AddressFamily, Shutdown, SocketFlags, SocketType, bind, connect, getsockname, listen, shutdown,
    socket_with,
};
use tokio::net::{TcpListener, TcpStream};

/// Nodes that connect faster than the relay accepts have to wait, and are not refused.
const BACKLOG: i32 = 128;
/// The shortest accept queue that does not trigger the kernel's SYN flood handling.
const MIN_BACKLOG: i32 = 1;

/// What happens to new connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ListenerMode {
    Open,
    /// They get no answer, as when their packets or the answers are lost.
    Silent,
    /// They are refused, as by a host without a listener.
    Refusing,
}

/// A port, and what happens to new connections there. No other process can take the port, whatever the mode.
#[derive(Debug)]
pub(super) struct RelayListener {
    socket: OwnedFd,
    pub address: SocketAddr,
    mode: ListenerMode,
    /// Set while the mode is `Open`. It is created again each time, because once the runtime has seen a socket as
    /// closed it never sees that socket as open again.
    listener: Option<TcpListener>,
    /// The relay's own connections that fill the queue.
    fillers: Vec<OwnedFd>,
    /// The addresses of those connections.
    filler_addresses: Vec<SocketAddr>,
}

fn tcp_socket(flags: SocketFlags) -> io::Result<OwnedFd> {
    Ok(socket_with(AddressFamily::INET, SocketType::STREAM, flags | SocketFlags::CLOEXEC, None)?)
}

fn local_address(socket: &OwnedFd) -> io::Result<SocketAddr> {
    Ok(SocketAddr::V4(SocketAddrV4::try_from(getsockname(socket)?)?))
}

impl RelayListener {
    /// Reserves a loopback port. The listener starts in the mode `Refusing`.
    pub(super) fn new(port: u16) -> io::Result<Self> {
        // Binding an explicit port without SO_REUSEADDR keeps it reserved even while the socket is not listening.
        let socket = tcp_socket(SocketFlags::NONBLOCK)?;
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        bind(&socket, &address).map_err(|error| {
            io::Error::new(error.kind(), format!("cannot take {address} for a road of the demo: {error}"))
        })?;
        let address = address.into();
        Ok(Self {
            socket,
            address,
            mode: ListenerMode::Refusing,
            listener: None,
            fillers: Vec::new(),
            filler_addresses: Vec::new(),
        })
    }

    /// Changes how new connections are treated. Must be called on the runtime that accepts them.
    pub(super) fn set_mode(&mut self, mode: ListenerMode) -> io::Result<()> {
        if mode == self.mode {
            return Ok(());
        }
        self.listener = None;
        // Listening again needs SO_REUSEADDR, because earlier connections still use the port. While the socket is not
        // listening, the option must be off, or another process could bind the port.
        set_socket_reuseaddr(&self.socket, mode != ListenerMode::Refusing)?;
        match mode {
            ListenerMode::Open => {
                listen(&self.socket, BACKLOG)?;
                self.listener = Some(TcpListener::from_std(self.socket.try_clone()?.into())?);
            }
            ListenerMode::Silent => {
                listen(&self.socket, MIN_BACKLOG)?;
                self.fill_backlog()?;
            }
            ListenerMode::Refusing => shutdown(&self.socket, Shutdown::Read)?,
        }
        if mode != ListenerMode::Silent {
            self.fillers.clear();
        }
        self.mode = mode;
        Ok(())
    }

    /// Fills the queue, so that no other connection gets in.
    fn fill_backlog(&mut self) -> io::Result<()> {
        self.filler_addresses.clear();
        for _ in 0..=MIN_BACKLOG {
            let filler = tcp_socket(SocketFlags::NONBLOCK)?;
            match connect(&filler, &self.address) {
                Ok(()) | Err(Errno::INPROGRESS) => self.filler_addresses.push(local_address(&filler)?),
                Err(error) => return Err(error.into()),
            }
            self.fillers.push(filler);
        }
        Ok(())
    }

    /// Accepts the next connection. Never completes unless the mode is `Open`.
    pub(super) async fn accept(&mut self) -> io::Result<TcpStream> {
        let Some(listener) = &self.listener else { return std::future::pending().await };
        loop {
            let (stream, from) = listener.accept().await?;
            match self.filler_addresses.iter().position(|own| *own == from) {
                Some(own) => drop(self.filler_addresses.swap_remove(own)),
                None => return Ok(stream),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;

    const SHORT: Duration = Duration::from_millis(300);
    const LONG: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn a_gate_is_open_silent_or_shut_and_may_change_at_any_time() {
        let mut gate = RelayListener::new(quorate_host::free_ports::free_ports(1).unwrap()[0]).unwrap();
        let address = gate.address;
        let knock = || TcpStream::connect(address);
        let refused = async || knock().await.unwrap_err().kind() == io::ErrorKind::ConnectionRefused;
        assert!(refused().await, "it begins shut");
        gate.set_mode(ListenerMode::Open).unwrap();
        let (came, went) = tokio::join!(gate.accept(), knock());
        assert_eq!(came.unwrap().peer_addr().unwrap(), went.unwrap().local_addr().unwrap());

        gate.set_mode(ListenerMode::Silent).unwrap();
        for _ in 0..5 {
            assert!(timeout(SHORT, knock()).await.is_err(), "no answer at all, not even a refusal");
        }
        let waiting = tokio::spawn(TcpStream::connect(address));
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert!(!waiting.is_finished());
        gate.set_mode(ListenerMode::Open).unwrap();
        let came = timeout(LONG, gate.accept()).await.expect("who waits comes in once it is open").unwrap();
        let went = waiting.await.unwrap().unwrap();
        assert_eq!(came.peer_addr().unwrap(), went.local_addr().unwrap());
        let (came, _went) = tokio::join!(gate.accept(), knock());
        came.unwrap();

        for _ in 0..3 {
            gate.set_mode(ListenerMode::Silent).unwrap();
            assert!(timeout(SHORT, knock()).await.is_err());
            gate.set_mode(ListenerMode::Refusing).unwrap();
            assert!(refused().await);
        }
        gate.set_mode(ListenerMode::Open).unwrap();
        let (came, _went) = tokio::join!(gate.accept(), knock());
        came.unwrap();
    }

    #[tokio::test]
    async fn a_shut_port_is_nobody_elses() {
        let mut gate = RelayListener::new(quorate_host::free_ports::free_ports(1).unwrap()[0]).unwrap();
        let address = gate.address;
        assert!(std::net::TcpListener::bind(address).is_err());
        gate.set_mode(ListenerMode::Open).unwrap();
        gate.set_mode(ListenerMode::Refusing).unwrap();
        assert!(std::net::TcpListener::bind(address).is_err());
    }
}
