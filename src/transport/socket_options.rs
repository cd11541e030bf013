//! Tunes TCP for small messages that must not be late.

use std::io;

use rustix::net::sockopt::set_tcp_thin_linear_timeouts;
use tokio::net::TcpStream;

/// Sends small messages at once, and repeats lost ones at even intervals. TCP normally doubles the interval, so that at
/// a round trip of 150 ms, four losses in a row would outlast a lease. Bulk transfers still back off.
pub(crate) fn prefer_low_latency(stream: &TcpStream) -> io::Result<()> {
    // Emulators and sandboxes may lack this option.
    let _ = set_tcp_thin_linear_timeouts(stream, true);
    stream.set_nodelay(true)
}
