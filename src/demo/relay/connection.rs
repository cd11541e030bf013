//! Forwards one connection through the relay, in order, applying the faults of its link.
//!
//! A cut link holds back both data and the end of the stream. Buffers are small, so the sender soon blocks.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use rand::RngExt;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::relay::link_faults::InjectedFault;

/// How much is buffered in each direction; the rest waits in the sender.
const MAX_BUFFERED_BYTES: usize = 256 * 1024;
const CHUNK_BYTES: usize = 16 * 1024;
/// The delay of the first retransmission of a lost chunk. It doubles with each further loss, as in TCP.
const RETRANSMIT_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRANSMITS: u32 = 5;

/// Forwards a connection to `target` until both directions are closed. Calls `dialer_ended` when the dialling side
/// closes, and `target_ended` when the target closes or cannot be reached.
pub(super) async fn forward_connection(
    near: TcpStream,
    target: SocketAddr,
    [out, back]: [watch::Receiver<InjectedFault>; 2],
    dialer_ended: impl Fn(),
    target_ended: impl Fn(),
) -> io::Result<()> {
    let far = match TcpStream::connect(target).await {
        Ok(far) => far,
        Err(error) => {
            target_ended();
            // Reset the connection instead of closing it cleanly, as a host without a listener would.
            near.set_zero_linger()?;
            return Err(error);
        }
    };
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (near_read, near_write) = near.into_split();
    let (far_read, far_write) = far.into_split();
    let outbound = forward_direction(near_read, far_write, out, dialer_ended);
    let inbound = forward_direction(far_read, near_write, back, target_ended);
    tokio::join!(outbound, inbound);
    Ok(())
}

/// Chunks that are in transit, each with its delivery time.
#[derive(Debug, Default)]
struct DelayQueue {
    chunks: VecDeque<(Instant, Bytes)>,
    bytes: usize,
    last_due: Option<Instant>,
}

impl DelayQueue {
    /// Queues a chunk with the delay that the link's fault causes. A chunk never overtakes an earlier one.
    fn push(&mut self, chunk: Bytes, now: Instant, fault: InjectedFault) {
        let at = now + draw_delay(fault);
        let due = self.last_due.map_or(at, |last| last.max(at));
        self.last_due = Some(due);
        self.bytes += chunk.len();
        self.chunks.push_back((due, chunk));
    }

    fn next_due(&self) -> Option<Instant> {
        self.chunks.front().map(|(due, _)| *due)
    }

    fn first_chunk(&self) -> &[u8] {
        self.chunks.front().map_or(&[], |(_, chunk)| chunk)
    }

    /// Removes `count` bytes that were sent from the first chunk.
    fn consume(&mut self, count: usize) {
        let Some((_, chunk)) = self.chunks.front_mut() else { return };
        let _ = chunk.split_to(count);
        self.bytes -= count;
        if chunk.is_empty() {
            self.chunks.pop_front();
        }
    }
}

fn draw_delay(fault: InjectedFault) -> Duration {
    if fault == InjectedFault::default() {
        return Duration::ZERO;
    }
    let mut rng = rand::rng();
    let delay = Duration::from_millis(fault.delay_ms.into());
    let jitter = rng.random_range(0.0..=2.0) * f64::from(fault.jitter_ms) / 1_000.0;
    let late = delay + Duration::from_secs_f64(jitter);
    let mut late = late.saturating_sub(Duration::from_millis(fault.jitter_ms.into()));
    let mut times = 0;
    while times < MAX_RETRANSMITS && rng.random_range(0..100) < u32::from(fault.loss_percent) {
        late += RETRANSMIT_DELAY * 2_u32.pow(times);
        times += 1;
    }
    late
}

/// Forwards one direction of a connection until it is closed.
async fn forward_direction(
    read: OwnedReadHalf,
    mut write: OwnedWriteHalf,
    mut link_fault: watch::Receiver<InjectedFault>,
    ended: impl Fn(),
) {
    let mut queue = DelayQueue::default();
    let mut is_eof = false;
    let mut broken = false;
    loop {
        let fault = *link_fault.borrow_and_update();
        let now = Instant::now();
        if is_eof && queue.chunks.is_empty() && !fault.cut {
            // Ignore errors: the receiver may be gone already.
            let _ = write.shutdown().await;
            return;
        }
        let due = queue.next_due().filter(|_| !fault.cut);
        let later = due.filter(|due| *due > now);
        tokio::select! {
            biased;
            changed = link_fault.changed() => if changed.is_err() { return },
            () = wait_until(later) => {}
            written = write.write(queue.first_chunk()), if due.is_some() && later.is_none() => match written {
                Ok(count) if count > 0 => queue.consume(count),
                // The receiver is gone. Keep reading from the sender and discard the data, as a network would.
                Ok(_) | Err(_) => (broken, queue) = (true, DelayQueue::default()),
            },
            ready = read.readable(), if !is_eof && queue.bytes < MAX_BUFFERED_BYTES => match ready.and_then(|()| read_chunk(&read)) {
                Ok(Some(chunk)) if !chunk.is_empty() => if !broken { queue.push(chunk, Instant::now(), fault) },
                Ok(None) => {}
                Ok(Some(_)) | Err(_) => {
                    is_eof = true;
                    ended();
                }
            },
        }
    }
}

async fn wait_until(due: Option<Instant>) {
    match due {
        Some(due) => sleep_until(due).await,
        None => pending().await,
    }
}

/// Reads the available bytes. Returns `None` if the read would block, and an empty chunk at the end of the stream.
fn read_chunk(read: &OwnedReadHalf) -> io::Result<Option<Bytes>> {
    let mut chunk = [0_u8; CHUNK_BYTES];
    match read.try_read(&mut chunk) {
        Ok(count) => Ok(Some(Bytes::copy_from_slice(chunk.get(..count).unwrap_or_default()))),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(None),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const SHORT: Duration = Duration::from_millis(200);
    const LONG: Duration = Duration::from_secs(20);
    const CUT: InjectedFault = InjectedFault { cut: true, delay_ms: 0, jitter_ms: 0, loss_percent: 0 };

    struct Line {
        near: TcpStream,
        far: TcpStream,
        out: watch::Sender<InjectedFault>,
        back: watch::Sender<InjectedFault>,
    }

    async fn line() -> Line {
        let front = listener().await;
        let end = listener().await;
        let near = TcpStream::connect(front.local_addr().unwrap());
        let (near, came) = tokio::join!(near, front.accept());
        let out = watch::Sender::default();
        let back = watch::Sender::default();
        let far_at = end.local_addr().unwrap();
        let ways = [out.subscribe(), back.subscribe()];
        tokio::spawn(async move { forward_connection(came.unwrap().0, far_at, ways, || {}, || {}).await });
        let far = end.accept().await.unwrap().0;
        Line { near: near.unwrap(), far, out, back }
    }

    async fn listener() -> TcpListener {
        TcpListener::bind("127.0.0.1:0").await.unwrap()
    }

    async fn hears(stream: &mut TcpStream, text: &str) {
        let mut heard = vec![0; text.len()];
        timeout(LONG, stream.read_exact(&mut heard)).await.unwrap().unwrap();
        assert_eq!(String::from_utf8(heard).unwrap(), text);
    }

    async fn hears_nothing(stream: &mut TcpStream) {
        assert!(timeout(SHORT, stream.read(&mut [0; 8])).await.is_err());
    }

    #[tokio::test]
    async fn a_cut_one_way_holds_what_goes_that_way_and_lets_the_other_through() {
        let mut line = line().await;
        line.near.write_all(b"one").await.unwrap();
        hears(&mut line.far, "one").await;
        line.out.send_replace(CUT);
        line.near.write_all(b"two").await.unwrap();
        line.far.write_all(b"back").await.unwrap();
        hears(&mut line.near, "back").await;
        hears_nothing(&mut line.far).await;
        line.out.send_replace(InjectedFault::default());
        hears(&mut line.far, "two").await;
    }

    #[tokio::test]
    async fn an_ending_does_not_cross_a_cut_either() {
        let mut line = line().await;
        line.back.send_replace(CUT);
        line.far.write_all(b"last words").await.unwrap();
        drop(line.far);
        hears_nothing(&mut line.near).await;
        line.back.send_replace(InjectedFault::default());
        hears(&mut line.near, "last words").await;
        assert_eq!(timeout(LONG, line.near.read(&mut [0; 8])).await.unwrap().unwrap(), 0);
    }

    #[tokio::test]
    async fn whoever_sends_into_a_cut_has_to_wait_in_the_end() {
        let mut line = line().await;
        line.out.send_replace(CUT);
        let lot = vec![7_u8; 64 * 1024 * 1024];
        assert!(timeout(SHORT, line.near.write_all(&lot)).await.is_err());
        line.out.send_replace(InjectedFault::default());
        let mut heard = vec![0; 1024 * 1024];
        timeout(LONG, line.far.read_exact(&mut heard)).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn a_delayed_way_is_late_in_order_and_whole() {
        let mut line = line().await;
        line.out.send_replace(InjectedFault { delay_ms: 150, jitter_ms: 100, loss_percent: 20, cut: false });
        // The time for which a connection was idle does not count towards the delay.
        tokio::time::sleep(SHORT * 2).await;
        let began = Instant::now();
        for number in 0..100_u8 {
            line.near.write_all(&[number; 100]).await.unwrap();
        }
        let mut heard = vec![0; 100 * 100];
        timeout(LONG, line.far.read_exact(&mut heard[..1])).await.unwrap().unwrap();
        assert!(began.elapsed() >= Duration::from_millis(50));
        timeout(LONG, line.far.read_exact(&mut heard[1..])).await.unwrap().unwrap();
        assert!(heard.iter().enumerate().all(|(at, byte)| usize::from(*byte) == at / 100));
    }

    #[test]
    fn lateness_is_within_its_bounds_and_loss_makes_it_longer() {
        let late = |delay_ms, jitter_ms, loss_percent| {
            let fault = InjectedFault { cut: false, delay_ms, jitter_ms, loss_percent };
            (0..200).map(|_| draw_delay(fault).as_millis()).collect::<Vec<_>>()
        };
        assert!(late(0, 0, 0).iter().all(|ms| *ms == 0));
        assert!(late(50, 20, 0).iter().all(|ms| (30..=70).contains(ms)));
        let lossy = late(10, 0, 50);
        assert!(lossy.contains(&10) && lossy.contains(&210) && lossy.contains(&610), "{lossy:?}");
    }
}
