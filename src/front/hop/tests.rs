//! The hop between a scripted Caddy and scripted applications. `tests/partition` tries it with the real ones.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::front::{FrontEndpoint, RequestCounts, RoutedService};
use quorate_model::units::Millis;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};
use tokio::time::{Instant, sleep};

use super::exchange::HOLD_LIMIT;
use super::passwords::make_login;
use super::upload::UPLOAD_SILENCE;
use super::{HopProtocol, serve_hop};
use crate::routing::make_routes;
use crate::shared::SharedFront;

const EMPTY_ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n";

struct Hop {
    front: Arc<SharedFront>,
    folder: tempfile::TempDir,
    /// Its listen queue has five places.
    application: TcpListener,
}

impl Hop {
    fn start() -> Self {
        let (front, folder) = (Arc::new(SharedFront::default()), tempfile::tempdir().unwrap());
        let listener = UnixListener::bind(folder.path().join("hop")).unwrap();
        let shared = front.clone();
        tokio::spawn(async move { serve_hop(listener, HopProtocol::Http, &shared).await });
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let hop = Self { front, folder, application: socket.listen(5).unwrap() };
        hop.route(|_| {});
        hop
    }

    fn route(&self, change: impl FnOnce(&mut RoutedService)) {
        let mut routes = make_routes(&[("shop", "shop.example")]);
        let service = routes.services.values_mut().next().unwrap();
        let port = self.application.local_addr().unwrap().port();
        service.endpoints = vec![FrontEndpoint { host: "127.0.0.1".to_owned(), port, is_local: true }];
        change(service);
        self.front.set_routes(routes);
    }

    fn hold(&self) {
        self.route(|service| (service.endpoints, service.holds) = (Vec::new(), true));
    }

    /// Returns once the hop has the request. `rest` is the remaining headers, the empty line and the body.
    async fn send(&self, start: &str, rest: &str) -> UnixStream {
        let mut stream = UnixStream::connect(self.folder.path().join("hop")).await.unwrap();
        let before = self.front.open_requests.count_arrivals();
        let text = format!("{start} HTTP/1.1\r\nQuorate-Front-Target: https:shop.example\r\n{rest}");
        stream.write_all(text.as_bytes()).await.unwrap();
        await_true(|| self.front.open_requests.count_arrivals() > before).await;
        stream
    }

    /// Returns the connection and the first line of the next request.
    async fn accept(&self) -> (TcpStream, String) {
        loop {
            let (mut stream, _) = self.application.accept().await.unwrap();
            if let Some(line) = read_head(&mut stream).await.lines().next() {
                return (stream, line.to_owned());
            }
        }
    }

    fn read_counts(&self) -> RequestCounts {
        self.front.counter.read_counts().services.into_values().next().unwrap_or_default()
    }
}

async fn await_true(condition: impl Fn() -> bool) {
    let began = Instant::now();
    while !condition() {
        assert!(began.elapsed() < Duration::from_secs(30));
        sleep(Duration::from_millis(1)).await;
    }
}

async fn read_head(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n")
        && let Ok(byte) = stream.read_u8().await
    {
        head.push(char::from(byte));
    }
    head
}

async fn read_status(stream: &mut UnixStream) -> String {
    read_head(stream).await[9..12].to_owned()
}

#[tokio::test]
async fn only_a_password_that_is_still_valid_reaches_the_application() {
    // The user ann with the password a.
    const AS_ANN: &str = "Authorization: Basic YW5uOmE=\r\n\r\n";
    let hop = Hop::start();
    let ask_for = |password, holds| {
        hop.route(|service| {
            service.basic_auth = Some(vec![make_login("ann", password)]);
            service.holds = holds;
            service.endpoints.retain(|_| !holds);
        });
    };
    ask_for("a", false);
    let refusal = read_head(&mut hop.send("GET /anonymous", "\r\n").await).await.to_lowercase();
    assert!(refusal.starts_with("http/1.1 401") && refusal.contains("www-authenticate: basic "), "{refusal}");
    assert_eq!(hop.read_counts(), RequestCounts::default());
    let mut visitor = hop.send("GET /private", AS_ANN).await;
    let (mut instance, line) = hop.accept().await;
    assert_eq!(line, "GET /private HTTP/1.1");
    instance.write_all(EMPTY_ANSWER).await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "200");

    ask_for("a", true);
    let mut held = hop.send("GET /held", AS_ANN).await;
    ask_for("b", false);
    assert_eq!(read_status(&mut held).await, "401");
}

#[tokio::test]
async fn held_requests_pass_a_short_listen_queue_in_their_order() {
    let hop = Hop::start();
    hop.hold();
    let mut visitors = Vec::new();
    for number in 0..100 {
        visitors.push(hop.send(&format!("POST /{number}"), "Content-Length: 0\r\n\r\n").await);
    }
    hop.route(|_| {});
    for (number, visitor) in visitors.iter_mut().enumerate() {
        let (mut stream, line) = hop.accept().await;
        assert_eq!(line, format!("POST /{number} HTTP/1.1"));
        stream.write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 0\r\n\r\n").await.unwrap();
        assert_eq!(read_status(visitor).await, "200");
    }
}

#[tokio::test]
async fn a_request_that_was_held_for_long_still_waits_for_the_new_instance_to_listen() {
    let hop = Hop::start();
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    hop.hold();
    let mut visitor = hop.send("GET /", "\r\n").await;
    tokio::time::pause();
    sleep(HOLD_LIMIT / 2).await;
    hop.route(|service| service.endpoints[0].port = closed.local_addr().unwrap().port());
    sleep(Duration::from_secs(1)).await;
    tokio::time::resume();
    assert_eq!(hop.read_counts().front_failures, 0);
    hop.route(|_| {});
    hop.accept().await.0.write_all(EMPTY_ANSWER).await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "200");
}

#[tokio::test]
async fn only_a_read_is_repeated_and_only_once() {
    let hop = Hop::start();
    for (method, arrivals) in [("POST", 1), ("GET", 2), ("DELETE", 1)] {
        let mut visitor = hop.send(&format!("{method} /"), "\r\n").await;
        for _ in 0..arrivals {
            assert_eq!(hop.accept().await.1, format!("{method} / HTTP/1.1"));
        }
        assert_eq!(read_status(&mut visitor).await, "502");
    }
    assert_eq!(hop.read_counts().front_failures, 3);
}

#[tokio::test]
async fn a_visitor_who_leaves_cancels_a_held_request_and_a_sent_one() {
    let hop = Hop::start();
    hop.hold();
    drop(hop.send("POST /left", "Content-Length: 1\r\n\r\na").await);
    let visitor = hop.send("GET /stayed", "\r\n").await;
    hop.route(|_| {});
    let (mut stream, line) = hop.accept().await;
    assert_eq!(line, "GET /stayed HTTP/1.1");
    drop(visitor);
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    await_true(|| hop.read_counts().abandoned == 2).await;
}

#[tokio::test]
async fn a_password_that_is_set_during_a_hold_stops_the_held_request() {
    let hop = Hop::start();
    hop.hold();
    let mut visitor = hop.send("GET /", "\r\n").await;
    hop.route(|service| service.basic_auth = Some(Vec::new()));
    assert_eq!(read_status(&mut visitor).await, "401");
}

#[tokio::test]
async fn a_connection_is_kept_for_its_instance_and_not_for_the_address() {
    let hop = Hop::start();
    let mut visitor = hop.send("GET /1", "\r\n").await;
    let (mut stream, _) = hop.accept().await;
    let mut next = hop.send("GET /2", "\r\n").await;
    let (mut second, _) = hop.accept().await;
    stream.write_all(EMPTY_ANSWER).await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "200");
    hop.hold();
    hop.route(|_| {});
    second.write_all(EMPTY_ANSWER).await.unwrap();
    assert_eq!(read_status(&mut next).await, "200");
    let _visitor = hop.send("GET /3", "\r\n").await;
    for mut old in [stream, second] {
        assert_eq!(read_head(&mut old).await, "");
    }
    assert_eq!(hop.accept().await.1, "GET /3 HTTP/1.1");
}

#[tokio::test]
async fn a_silent_instance_meets_the_timeout_before_and_within_its_answer() {
    let hop = Hop::start();
    hop.route(|service| service.timeout = Some(Millis(300)));
    let mut visitor = hop.send("GET /", "\r\n").await;
    let _silent = hop.accept().await;
    assert_eq!(read_status(&mut visitor).await, "504");
    let mut visitor = hop.send("GET /", "\r\n").await;
    let (mut stream, _) = hop.accept().await;
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na").await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "200");
    assert_eq!(read_head(&mut visitor).await, "a");
    assert_eq!(hop.read_counts().front_failures, 2);
}

#[tokio::test]
async fn an_answer_that_breaks_off_at_once_still_has_its_head() {
    let hop = Hop::start();
    let mut visitor = hop.send("GET /", "\r\n").await;
    let (mut stream, _) = hop.accept().await;
    stream.write_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n").await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "200");
    assert_eq!(read_head(&mut visitor).await, "");
}

#[tokio::test]
async fn an_upgraded_connection_ends_with_its_instance_while_the_visitor_still_sends() {
    let hop = Hop::start();
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n\r\n";
    let mut visitor = hop.send("GET /", upgrade).await;
    let (mut stream, _) = hop.accept().await;
    stream.write_all(format!("HTTP/1.1 101 -\r\n{upgrade}").as_bytes()).await.unwrap();
    assert_eq!(read_status(&mut visitor).await, "101");
    drop(stream);
    while visitor.write_all(&[0; 1024]).await.is_ok() {}
    await_true(|| hop.read_counts().requests == 1).await;
}

#[tokio::test]
async fn an_instance_that_fails_at_once_does_not_attract_the_requests() {
    let hop = Hop::start();
    let failing = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = failing.local_addr().unwrap().port();
    hop.route(|service| service.endpoints.push(FrontEndpoint { port, ..service.endpoints[0].clone() }));
    let mut open = Vec::new();
    let mut errors = 0;
    for _ in 0..10 {
        let mut visitor = hop.send("GET /", "\r\n").await;
        let (is_failing, accepted) = tokio::select! {
            accepted = failing.accept() => (true, accepted),
            accepted = hop.application.accept() => (false, accepted),
        };
        let (mut stream, _) = accepted.unwrap();
        read_head(&mut stream).await;
        if is_failing {
            stream.write_all(b"HTTP/1.0 500 -\r\nContent-Length: 0\r\n\r\n").await.unwrap();
            assert_eq!(read_status(&mut visitor).await, "500");
            errors += 1;
        }
        open.push((visitor, stream));
    }
    // The errors are forgotten once a second, which may happen once in this test.
    assert!(errors <= 8, "{errors}");
}

#[tokio::test]
async fn a_silent_visitor_meets_its_own_limit_and_is_not_the_instances_fault() {
    let hop = Hop::start();
    hop.route(|service| service.timeout = Some(Millis(10_000)));
    let began = Instant::now();
    let mut visitor = hop.send("POST /", "Content-Length: 2\r\n\r\na").await;
    let (mut stream, _) = hop.accept().await;
    assert_eq!(stream.read_u8().await.unwrap(), b'a');
    tokio::time::pause();
    assert_eq!(read_status(&mut visitor).await, "408");
    assert!(began.elapsed() >= UPLOAD_SILENCE);
    assert_eq!(hop.read_counts().failures(), 0);
}

#[tokio::test]
async fn a_hold_ends_with_the_maintenance_page_and_maintenance_is_no_failure() {
    let hop = Hop::start();
    let page = || Some("<p>Back soon</p>\r\n\r\n".to_owned());
    hop.route(|service| (service.is_in_maintenance, service.maintenance_page) = (true, page()));
    let mut visitor = hop.send("GET /", "\r\n").await;
    assert!(read_head(&mut visitor).await.contains("retry-after"));
    assert_eq!(Some(read_head(&mut visitor).await), page());
    assert_eq!(hop.read_counts().failures(), 0);

    hop.route(|service| {
        (service.endpoints, service.holds, service.maintenance_page) = (Vec::new(), true, page());
    });
    let began = Instant::now();
    let mut visitor = hop.send("GET /", "\r\n").await;
    tokio::time::pause();
    assert_eq!(read_status(&mut visitor).await, "503");
    assert_eq!(Some(read_head(&mut visitor).await), page());
    assert!(began.elapsed() >= HOLD_LIMIT);
    assert_eq!(hop.read_counts().failures(), 1);
}
