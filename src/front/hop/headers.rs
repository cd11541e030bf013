//! What the hop reads from headers and changes in them. Caddy has already dropped those that a visitor must not send.

use std::net::{IpAddr, SocketAddr};

use hyper::header::{
    CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HeaderName, HeaderValue, TRANSFER_ENCODING, UPGRADE,
};
use hyper::{HeaderMap, Request, Uri};
use percent_encoding::{AsciiSet, CONTROLS, percent_encode};
use quorate_model::config::ClientNetwork;

use super::{CHAIN_HEADER, QUERY_HEADER};

const NOT_IN_QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'<').add(b'>');

const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");

/// Puts the query back into the URI, and escapes only what a URI may not have. Returns `None` if that makes it too long.
pub(super) fn restore_query<B>(request: &mut Request<B>) -> Option<()> {
    let Some(query) = request.headers_mut().remove(QUERY_HEADER).filter(|query| !query.is_empty()) else {
        return Some(());
    };
    let whole = format!("{}?{}", request.uri().path(), percent_encode(query.as_bytes(), NOT_IN_QUERY));
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = Some(whole.try_into().ok()?);
    *request.uri_mut() = Uri::from_parts(parts).ok()?;
    Some(())
}

/// Finds the visitor's address, and tells it to the application. A service's own lines may have set `X-Real-IP`.
pub(super) fn identify_visitor(headers: &mut HeaderMap, trusted: &[ClientNetwork]) -> Option<IpAddr> {
    let chain = headers.remove(CHAIN_HEADER);
    let mut written = headers.get(FORWARDED_FOR)?.clone();
    let peer = parse_address(written.as_bytes())?;
    let visitor = follow_chain(peer, chain.as_ref().map_or(&[], HeaderValue::as_bytes), trusted);
    if visitor != peer {
        written = HeaderValue::try_from(visitor.to_string()).ok()?;
        headers.insert(FORWARDED_FOR, written.clone());
    }
    if headers.get(REAL_IP).is_none_or(HeaderValue::is_empty) {
        headers.insert(REAL_IP, written);
    }
    Some(visitor)
}

/// Each proxy appends the address of its own client. So only the end of the list is true, as far as trusted proxies wrote it.
fn follow_chain(peer: IpAddr, chain: &[u8], trusted: &[ClientNetwork]) -> IpAddr {
    let mut earlier = chain.rsplit(|byte| *byte == b',').map_while(parse_address);
    let mut client = peer;
    while trusted.iter().any(|network| network.contains(client))
        && let Some(next) = earlier.next()
    {
        client = next;
    }
    client
}

/// Some load balancers add the port.
fn parse_address(text: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(text).ok()?.trim();
    text.parse().ok().or_else(|| text.parse::<SocketAddr>().ok().map(|address| address.ip()))
}

/// After an upgrade to HTTP/2, a visitor could send the application requests that Caddy's rules never see.
pub(super) fn remove_http2_upgrade(headers: &mut HeaderMap) {
    let mut offers =
        headers.get_all(UPGRADE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    if offers.any(|offer| offer.trim_ascii().eq_ignore_ascii_case(b"h2c")) {
        headers.remove(UPGRADE);
        headers.remove(CONNECTION);
    }
}

/// Removes the headers of an answer that concern only the connection to the instance.
pub(super) fn remove_connection_headers(headers: &mut HeaderMap) {
    if let Some(listed) = headers.remove(CONNECTION) {
        for name in listed.to_str().unwrap_or_default().split(',') {
            headers.remove(name.trim());
        }
    }
    // The length of an answer that also has chunks does not count.
    if headers.remove(TRANSFER_ENCODING).is_some() {
        headers.remove(CONTENT_LENGTH);
    }
}

/// Adds a header that a matcher of Caddy's configuration looks for.
pub(super) fn set_mark(headers: &mut HeaderMap, name: &str) {
    headers.extend(name.parse::<HeaderName>().ok().map(|name| (name, HeaderValue::from_static("1"))));
}

pub(super) fn is_event_stream(headers: &HeaderMap) -> bool {
    const TYPE: &[u8] = b"text/event-stream";
    let start = headers.get(CONTENT_TYPE).and_then(|value| value.as_bytes().get(..TYPE.len()));
    start.is_some_and(|start| start.eq_ignore_ascii_case(TYPE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_trusted_proxies_have_appended_names_the_visitor() {
        let trusted = ["10.0.0.0/8".parse().unwrap()];
        for (peer, chain, expected) in [
            ("192.0.2.1", "203.0.113.9", "192.0.2.1"),
            ("10.0.0.1", "203.0.113.9, 192.0.2.1:4711, 10.0.0.2", "192.0.2.1"),
            ("10.0.0.1", "ü,2001:db8::1", "2001:db8::1"),
            ("10.0.0.1", "203.0.113.9, unknown", "10.0.0.1"),
            ("10.0.0.1", "", "10.0.0.1"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(FORWARDED_FOR, peer.parse().unwrap());
            headers.insert(CHAIN_HEADER, HeaderValue::from_bytes(chain.as_bytes()).unwrap());
            assert_eq!(identify_visitor(&mut headers, &trusted), expected.parse().ok());
            assert_eq!(Vec::from_iter(headers.values()), [expected; 2]);
        }
    }
}
