//! Reads the wall clock of another node.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The most that is read of a health check's response, which is enough for the headers.
const MAX_ANSWER_BYTES: u64 = 16 * 1024;

/// Returns a node's Unix time in milliseconds, from the `Date` header of its HTTP port.
pub(super) async fn fetch_time(address: &str) -> Option<u64> {
    let mut stream = TcpStream::connect(address).await.ok()?;
    let request = format!("GET /healthz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut answer = Vec::new();
    stream.take(MAX_ANSWER_BYTES).read_to_end(&mut answer).await.ok()?;
    read_date(&String::from_utf8_lossy(&answer))
}

fn read_date(answer: &str) -> Option<u64> {
    let fields = answer.lines().take_while(|line| !line.is_empty()).filter_map(|line| line.split_once(':'));
    let (_, date) = fields.into_iter().find(|(name, _)| name.eq_ignore_ascii_case("date"))?;
    let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date.trim()).ok()?;
    u64::try_from(date.as_millisecond()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_tells_the_time() {
        let answer = "HTTP/1.1 200 OK\r\nDate: Tue, 29 Feb 2000 00:00:07 GMT\r\n\r\ndate: no";
        assert_eq!(read_date(answer), Some(951_782_407_000));
        assert_eq!(read_date("HTTP/1.1 200 OK\r\n\r\n"), None);
    }
}
