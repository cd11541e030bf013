//! The hop: the one proxy between Caddy and the applications. It chooses an instance for each request, holds the request
//! while there is none, and counts how it ended.
//!
//! Caddy cannot do this itself. It knows neither whether a request was sent nor how many wait for an instance, and two of
//! its proxies in one request share the address to dial, so that a request can reach another application.

mod connection;
mod download;
mod exchange;
mod headers;
mod pace;
mod pages;
mod passwords;
mod pool;
mod server;
#[cfg(test)]
mod tests;
mod upload;
mod visit;

pub(crate) use self::connection::HopProtocol;
pub(crate) use self::pace::DIAL_LIMIT;
pub(crate) use self::passwords::PasswordChecker;
pub(crate) use self::pool::ServicePools;
pub(crate) use self::server::serve_hop;

/// Only the front's account can open the folder of the sockets, so the hop believes the headers that arrive there.
pub(crate) const HTTP_SOCKET: &str = "run/hop.sock";
/// gRPC needs HTTP/2, over which Caddy cannot pass a WebSocket. So gRPC has a socket of its own.
pub(crate) const GRPC_SOCKET: &str = "run/grpc.sock";

/// The path for load balancers, on every host name and address.
pub(crate) const HEALTH_PATH: &str = "/.well-known/quorate/health";
/// Marks an answer for that path as a front's.
pub(crate) const HEALTH_HEADER: &str = "quorate-front";
/// Has the request's [`RequestTarget`](crate::routing::RequestTarget).
pub(crate) const TARGET_HEADER: &str = "quorate-front-target";
/// Has the query, which Caddy takes out of the URI. Scripts send characters there that a URI may not have, such as the quotes
/// of JSON. Most servers accept them, but hyper would refuse the request.
pub(crate) const QUERY_HEADER: &str = "quorate-front-query";
/// Has the `X-Forwarded-For` with which the request arrived, if the front trusts any proxy.
pub(crate) const CHAIN_HEADER: &str = "quorate-front-chain";
/// Asks Caddy to close the visitor's connection after this answer. Caddy's matchers need this name and the next in this case.
pub(crate) const CLOSING_HEADER: &str = "Quorate-Front-Closing";
/// Marks a 502 or 504 as the front's own.
pub(crate) const FAILURE_HEADER: &str = "Quorate-Front-Failure";

/// Caddy refuses a request with larger headers.
pub(crate) const MAX_HEADER_BYTES: usize = 64 * 1024;
const MAX_HEADERS: usize = 500;
/// What one direction of a connection may keep in memory. It has room for the headers that Caddy adds.
const BUFFER_BYTES: usize = 2 * MAX_HEADER_BYTES;

type BodyError = Box<dyn std::error::Error + Send + Sync>;
