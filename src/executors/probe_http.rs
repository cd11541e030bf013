//! Probes an instance over HTTP or HTTPS. A failure message names the configuration key that would fix it.

use http_body_util::{BodyExt, Limited};
use hyper::header::LOCATION;
use quorate_host::http_request::{Connection, send_http_request};
use quorate_model::config::Address;
use quorate_model::spec::HttpOptions;
use url::Url;

use crate::probe_address::ProbeAddress;
use crate::probe_tls;

const MAX_REDIRECTS: usize = 5;
/// How much of the body of a 400 response is read.
const MAX_EXPLANATION_BYTES: usize = 16 * 1024;
/// The statuses returned by servers that only accept their own host name.
const WRONG_HOST_STATUSES: [u16; 3] = [400, 403, 421];

/// A page of the instance.
struct Page {
    tls: bool,
    port: u16,
    path: String,
}

struct ProbeReply {
    url: String,
    status: u16,
    location: Option<String>,
}

/// Requests a page, following redirects if so configured. Returns a description of the response, as an error if its
/// status is not accepted.
pub(super) async fn probe_http(
    address: &ProbeAddress,
    path: &str,
    options: &HttpOptions,
) -> Result<String, String> {
    let mut page = Page { tls: options.tls, port: address.port, path: path.to_owned() };
    let mut trail = String::new();
    for _ in 0..=MAX_REDIRECTS {
        let ProbeReply { url, status, location } = ask_page(address, &page, options).await?;
        let leads = location.as_ref().map(|location| format!(" to {location}")).unwrap_or_default();
        let told = format!("{trail}{url} answered {status}{leads}");
        match location.filter(|_| options.follow_redirects) {
            Some(location) => {
                page = follow_redirect(&url, &location, host_header(options))
                    .ok_or_else(|| format!("{told}, which is another host's page"))?;
                trail = format!("{told}; ");
            }
            None if options.accepts_status(status) => return Ok(told),
            None if WRONG_HOST_STATUSES.contains(&status) && host_header(options).is_none() => {
                let remedy =
                    "if it answers only to its own name, write headers: {Host: NAME} under health.http";
                return Err(format!("{told}; {remedy}"));
            }
            None => return Err(told),
        }
    }
    Err(format!("{trail}it was redirected {MAX_REDIRECTS} times"))
}

fn host_header(options: &HttpOptions) -> Option<&str> {
    options
        .headers
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case("host"))
        .map(|(_, value)| value.as_str())
}

/// Returns the target of a redirect, if that page belongs to the same instance.
fn follow_redirect(from: &str, location: &str, host_header: Option<&str>) -> Option<Page> {
    let from = Url::parse(from).ok()?;
    let to = from.join(location).ok()?;
    // A server addressed by name redirects to that name, and does not know which port the probe used.
    let named = host_header.and_then(|name| Url::parse(&format!("{}://{name}", from.scheme())).ok());
    let is_by_name = named.is_some_and(|named| named.host() == to.host() && to.scheme() == from.scheme());
    let at = if is_by_name { &from } else { &to };
    if at.host() != from.host() || !["http", "https"].contains(&at.scheme()) {
        return None;
    }
    let query = to.query().map(|query| format!("?{query}")).unwrap_or_default();
    Some(Page {
        tls: at.scheme() == "https",
        port: at.port_or_known_default()?,
        path: format!("{}{query}", to.path()),
    })
}

async fn ask_page(address: &ProbeAddress, page: &Page, options: &HttpOptions) -> Result<ProbeReply, String> {
    let address = address.with_port(page.port);
    let (stream, asked) = address.connect().await?;
    let scheme = if page.tls { "https" } else { "http" };
    let url = format!("{scheme}://{asked}{}", page.path);
    let answer = if page.tls {
        let name =
            host_header(options).map_or(asked.host.as_str(), |name| name.split(':').next().unwrap_or(name));
        let stream = probe_tls::open_tls(stream, name, options.tls_skip_verify).await;
        let stream = stream.map_err(|why| format!("{url}: {why}"))?;
        send_request(Box::new(stream), &asked, &page.path, options).await
    } else {
        send_request(Box::new(stream), &asked, &page.path, options).await
    };
    // Some servers say in a 400 response that they expect TLS. Others send nothing readable. Try a TLS handshake only
    // for the latter, because it would add noise to the log of a server that understood the request.
    let expects_tls = match &answer {
        Ok(response) => response.expects_tls,
        Err(_) => match address.connect().await {
            Ok((stream, _)) => probe_tls::speaks_tls(stream).await,
            Err(_) => false,
        },
    };
    if !page.tls && expects_tls {
        return Err(format!("{asked} speaks TLS: write scheme: https under health.http"));
    }
    let Response { status, location, .. } = answer.map_err(|why| format!("{url}: {why}"))?;
    Ok(ProbeReply { url, status, location })
}

struct Response {
    status: u16,
    location: Option<String>,
    /// True if the response says that the request should have used TLS.
    expects_tls: bool,
}

/// True if the body of a 400 response suggests that plain HTTP was sent to a TLS port.
fn explains_tls(body: &[u8]) -> bool {
    let text = String::from_utf8_lossy(body).to_ascii_lowercase();
    ["https", "ssl", "tls"].iter().any(|word| text.contains(word))
}

async fn send_request(
    stream: Box<dyn Connection>,
    address: &Address,
    path: &str,
    options: &HttpOptions,
) -> Result<Response, String> {
    let mut request = hyper::Request::get(path).header("connection", "close");
    if host_header(options).is_none() {
        request = request.header("host", address.to_string());
    }
    for (name, value) in &options.headers {
        // As text, only ASCII would be accepted.
        request = request.header(name, value.as_bytes());
    }
    let request = request.body(String::new()).map_err(|error| error.to_string())?;
    let (answer, _connection) =
        send_http_request(stream, request).await.map_err(|error| error.to_string())?;
    let location = answer.headers().get(LOCATION).filter(|_| answer.status().is_redirection());
    let location = location.and_then(|location| location.to_str().ok()).map(ToOwned::to_owned);
    let status = answer.status().as_u16();
    let expects_tls = status == 400 && {
        let body = Limited::new(answer.into_body(), MAX_EXPLANATION_BYTES).collect().await;
        body.is_ok_and(|body| explains_tls(&body.to_bytes()))
    };
    Ok(Response { status, location, expects_tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_that_expect_tls_say_so_in_their_own_words() {
        for text in [
            "<title>400 The plain HTTP request was sent to HTTPS port</title>",
            "Client sent an HTTP request to an HTTPS server.",
            "Reason: You're speaking plain HTTP to an SSL-enabled server port.",
        ] {
            assert!(explains_tls(text.as_bytes()), "{text}");
        }
        assert!(!explains_tls(b"Invalid host header"));
    }

    #[tokio::test]
    async fn a_header_that_is_not_ascii_is_sent_as_it_was_written() {
        use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

        let (client, server) = tokio::io::duplex(1024);
        let serving = tokio::spawn(async move {
            let mut server = BufReader::new(server);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") && server.read_line(&mut head).await.unwrap() > 0 {}
            server.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            head
        });
        let options = HttpOptions {
            headers: [("shop".to_owned(), "Café".to_owned())].into(),
            ..HttpOptions::default()
        };
        send_request(Box::new(client), &"127.0.0.1:80".parse().unwrap(), "/", &options).await.unwrap();
        assert!(serving.await.unwrap().contains("shop: Café\r\n"));
    }

    #[test]
    fn redirects_are_followed_within_the_instance() {
        let follow = |location, name| {
            let page = follow_redirect("http://127.0.0.1:8080/a/b?c", location, name)?;
            Some((page.tls, page.port, page.path))
        };
        assert_eq!(follow("/login?next=a", None), Some((false, 8080, "/login?next=a".to_owned())));
        assert_eq!(follow("login", None), Some((false, 8080, "/a/login".to_owned())));
        assert_eq!(follow("https://127.0.0.1:8443/", None), Some((true, 8443, "/".to_owned())));
        assert_eq!(
            follow("http://shop.example/x", Some("shop.example")),
            Some((false, 8080, "/x".to_owned()))
        );
        assert_eq!(follow("http://shop.example/x", None), None);
        assert_eq!(follow("https://shop.example/x", Some("shop.example")), None);
    }
}
