//! Two clients that query an address every 10 ms, one by HTTP and one by ARP. They are on different hosts, because the
//! ARP answers would refresh the HTTP client's cache and so hide a missing announcement.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use quorate_rig::wait::await_some;
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netdevice, recv, send, socket_with,
};

use crate::partition::lab::{Lab, SEGMENTS, address};

pub const HTTP_HOST: usize = 3;
pub const ARP_HOST: usize = 4;
const INTERVAL: Duration = Duration::from_millis(10);

#[derive(Default)]
struct Record {
    /// When each answered request was sent and answered, and the host that answered.
    answers: Vec<(Instant, Instant, usize)>,
    /// How many ARP requests got no answer, one answer, and several.
    arp_rounds: [u64; 3],
}

/// The clients stop when this value is dropped.
pub struct Witnesses(Arc<Mutex<Record>>);

impl Witnesses {
    pub fn start(lab: &Lab, ip: &str) -> Self {
        let ip: IpAddr = ip.parse().unwrap();
        let record = Arc::<Mutex<Record>>::default();
        repeat(lab.mover(HTTP_HOST), Arc::downgrade(&record), move |record| {
            let sent = Instant::now();
            if let Ok(host) = ask_by_http(ip) {
                record.lock().unwrap().answers.push((sent, Instant::now(), host));
            }
        });
        if let IpAddr::V4(ip) = ip {
            let socket = lab.within(ARP_HOST, open_arp_socket);
            repeat(
                || {},
                Arc::downgrade(&record),
                move |record| {
                    let count = ask_by_arp(&socket, ip);
                    record.lock().unwrap().arp_rounds[count.min(2)] += 1;
                },
            );
        }
        Self(record)
    }

    /// Waits until an accepted host answers a request that was sent after `since`. Returns the host, and the time from
    /// `since` to its first answer.
    #[track_caller]
    pub fn await_answer(&self, since: Instant, accepts: impl Fn(usize) -> bool) -> (usize, Duration) {
        await_some("the address answers", || {
            let answers = &self.0.lock().unwrap().answers;
            let later = &answers[answers.partition_point(|(sent, ..)| *sent < since)..];
            let first = later.iter().find(|(.., host)| accepts(*host));
            first.map(|(_, at, host)| (*host, *at - since)).ok_or_else(|| format!("{:?}", later.last()))
        })
    }

    /// Waits for the next answer, and returns its host.
    #[track_caller]
    pub fn await_holder(&self) -> usize {
        self.await_answer(Instant::now(), |_| true).0
    }

    /// Returns the time between the last answer of the previous host and the first answer of the current one.
    pub fn last_handover(&self) -> Duration {
        let answers = &self.0.lock().unwrap().answers;
        answers.windows(2).rfind(|pair| pair[0].2 != pair[1].2).map(|pair| pair[1].1 - pair[0].1).unwrap()
    }

    /// Returns the number of ARP requests that more than one host answered.
    pub fn count_double_answers(&self) -> u64 {
        self.0.lock().unwrap().arp_rounds[2]
    }

    pub fn describe(&self) -> String {
        let Record { answers, arp_rounds: [none, one, several] } = &*self.0.lock().unwrap();
        format!(
            "{} HTTP answers; ARP answered by no host {none}, by one {one}, by several {several} times",
            answers.len()
        )
    }
}

/// Calls `ask` on a thread of its own, until the record is dropped.
pub fn repeat<T: Send + 'static>(
    enter: impl FnOnce() + Send + 'static,
    record: Weak<Mutex<T>>,
    ask: impl Fn(&Mutex<T>) + Send + 'static,
) {
    std::thread::spawn(move || {
        enter();
        loop {
            let began = Instant::now();
            let Some(()) = record.upgrade().map(|record| ask(&record)) else { return };
            std::thread::sleep(INTERVAL.saturating_sub(began.elapsed()));
        }
    });
}

/// Returns the body of a server's front page.
pub fn fetch_page(server: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&server, INTERVAL)?;
    stream.set_read_timeout(Some(Duration::from_millis(250)))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    answer
        .split_once("\r\n\r\n")
        .map(|(_, body)| body.to_owned())
        .ok_or_else(|| io::Error::other(answer.clone()))
}

fn ask_by_http(ip: IpAddr) -> io::Result<usize> {
    let page = fetch_page((ip, 80).into())?;
    let number = page.strip_prefix('n').and_then(|number| number.parse::<usize>().ok());
    number.map(|number| number - 1).ok_or_else(|| io::Error::other(page))
}

#[expect(unsafe_code, reason = "rustix has no type for link-layer addresses")]
pub fn open_arp_socket() -> OwnedFd {
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None).unwrap();
    let link = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: (libc::ETH_P_ARP as u16).to_be(),
        sll_ifindex: netdevice::name_to_index(&socket, SEGMENTS[0]).unwrap().cast_signed(),
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: the pointer is valid for the given length during the call.
    assert_eq!(
        unsafe { libc::bind(socket.as_raw_fd(), (&raw const link).cast(), size_of_val(&link) as u32) },
        0
    );
    socket
}

/// Counts the hosts that answer. Virtual links deliver the request and its answers within the call that sends it.
pub fn ask_by_arp(socket: &OwnedFd, ip: Ipv4Addr) -> usize {
    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];
    const ARP_REQUEST: [u8; 10] = [8, 6, 0, 1, 8, 0, 6, 4, 0, 1];
    let mut frame = [0; 64];
    while recv(socket, &mut frame, RecvFlags::DONTWAIT).is_ok() {}
    let own = address(ARP_HOST, 0).octets();
    let request = [&[0xff; 6][..], &MAC, &ARP_REQUEST, &MAC, &own, &[0; 6], &ip.octets()].concat();
    let _ = send(socket, &request, SendFlags::empty());
    let mut senders = BTreeSet::new();
    while recv(socket, &mut frame, RecvFlags::DONTWAIT).is_ok() {
        if frame[..6] == MAC && frame[28..32] == ip.octets() {
            senders.insert(frame[22..28].to_vec());
        }
    }
    senders.len()
}
