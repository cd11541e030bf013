//! Finds out when an instance without a health check listens. An accepted connection does not show that, because an
//! engine's proxy accepts it in the container's place, and then closes it at once.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(100);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A connection that stays open for this long has reached an application, however slow its first page is.
const SILENCE_LIMIT: Duration = Duration::from_secs(2);
/// An application may hang up on every request that it does not expect. It still gets the requests that are being held.
const HANG_UP_LIMIT: Duration = Duration::from_secs(30);

/// Any answer will do, also an error page.
pub(super) async fn await_listener(address: String, name: String) {
    let mut first_hang_up: Option<Instant> = None;
    loop {
        if let Ok(Ok(mut stream)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address.as_str())).await {
            // A server for WebSockets may understand only GET.
            let method = if first_hang_up.is_some() { "GET" } else { "HEAD" };
            let request = format!(
                "{method} / HTTP/1.1\r\nHost: {name}\r\nUser-Agent: quorate-probe\r\nConnection: close\r\n\r\n"
            );
            let answer = async {
                stream.write_all(request.as_bytes()).await?;
                stream.read_u8().await
            };
            let has_hung_up = matches!(timeout(SILENCE_LIMIT, answer).await, Ok(Err(_)));
            if !has_hung_up || first_hang_up.get_or_insert_with(Instant::now).elapsed() >= HANG_UP_LIMIT {
                return;
            }
        }
        sleep(REQUEST_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_connection_shows_no_application_and_a_silent_one_does() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let asking = tokio::spawn(await_listener(address, "shop.example".to_owned()));
        drop(listener.accept().await.unwrap());
        let (mut second, _) = timeout(HANG_UP_LIMIT / 2, listener.accept()).await.unwrap().unwrap();
        assert_eq!(second.read_u8().await.unwrap(), b'G');
        timeout(HANG_UP_LIMIT / 2, asking).await.unwrap().unwrap();
    }
}
