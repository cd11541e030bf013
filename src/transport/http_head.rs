//! Recognizes an HTTP request whose head is too long. A connection is not read beyond that length before its caller is
//! known, so the server would otherwise wait for the rest in silence.

use crate::MAX_UNAUTHENTICATED_BYTES;
use http::StatusCode;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Follows the bytes of one request up to the empty line after its headers.
#[derive(Default)]
pub struct HeadMeter {
    bytes: usize,
    lines: usize,
    line_bytes: usize,
    is_complete: bool,
}

impl HeadMeter {
    /// Counts bytes that were read. Returns the status to answer with, once the head is known to be too long.
    pub fn count(&mut self, bytes: &[u8]) -> Option<StatusCode> {
        for byte in bytes {
            if self.is_complete {
                break;
            }
            self.bytes += 1;
            match byte {
                b'\n' if self.line_bytes == 0 => self.is_complete = self.lines > 0,
                b'\n' => (self.lines, self.line_bytes) = (self.lines + 1, 0),
                b'\r' => {}
                _ => self.line_bytes += 1,
            }
        }
        (!self.is_complete && self.bytes >= MAX_UNAUTHENTICATED_BYTES).then_some(match self.lines {
            0 => StatusCode::URI_TOO_LONG,
            _ => StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
        })
    }
}

/// Answers with this status, and keeps the connection until its time is up. Closing it with unread input would reset
/// it, and the caller could lose the answer.
pub async fn refuse_head(
    mut connection: impl AsyncRead + AsyncWrite + Unpin,
    status: StatusCode,
) -> std::io::Result<()> {
    let body =
        format!("the URL and the headers may have {} KiB together\n", MAX_UNAUTHENTICATED_BYTES / 1024);
    let answer = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    connection.write_all(answer.as_bytes()).await?;
    connection.shutdown().await?;
    connection.read_u8().await.map(drop)
}
