//! Serves the catalogue over DNS, on UDP and TCP. It answers only for its own domains, and never forwards a query.

mod zone;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hickory_server::Server;
use hickory_server::net::runtime::Time;
use hickory_server::proto::op::{Edns, Header, HeaderCounts, Metadata, OpCode, ResponseCode};
use hickory_server::proto::rr::DNSClass;
use hickory_server::proto::rr::rdata::opt::EdnsOption;
use hickory_server::server::{Request, RequestHandler, ResponseHandler, ResponseInfo};
use hickory_server::zone_handler::MessageResponseBuilder;
use quorate_model::config::DnsConfig;
use tokio::net::{TcpListener, UdpSocket};

use self::zone::{Zone, ZoneAnswer};
use crate::ports::NodeApi;

/// The largest UDP payload that avoids IP fragmentation on common paths.
const MAX_DATAGRAM_BYTES: u16 = 1_232;
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The EDNS option code for extended errors, and the error "stale answer" (RFC 8914).
const STALE_ANSWER: (u16, [u8; 2]) = (15, [0, 3]);

/// The bound UDP and TCP sockets of the DNS server.
pub struct DnsPort {
    datagrams: UdpSocket,
    listener: TcpListener,
    domains: Vec<String>,
}

impl DnsPort {
    /// Binds the sockets to the configured address.
    pub async fn open(config: &DnsConfig) -> anyhow::Result<Self> {
        let address = std::net::SocketAddr::new(config.host, config.port);
        let (datagrams, listener) = tokio::try_join!(UdpSocket::bind(address), TcpListener::bind(address))
            .with_context(|| format!("dns: cannot listen on {address}"))?;
        Ok(Self { datagrams, listener, domains: config.domains.clone() })
    }

    /// Answers queries from this node's catalogue until the server fails.
    pub async fn serve(self, node: Arc<dyn NodeApi>) {
        let mut server = Server::new(Zone { node, domains: self.domains });
        server.register_socket(self.datagrams);
        server.register_listener(self.listener, IDLE_TIMEOUT, 32);
        if let Err(error) = server.block_until_done().await {
            tracing::error!(%error, "DNS is not served any more");
        }
    }
}

#[tonic::async_trait]
impl RequestHandler for Zone {
    async fn handle_request<R: ResponseHandler, T: Time>(
        &self,
        request: &Request,
        mut reply: R,
    ) -> ResponseInfo {
        let answer = match request.request_info().map(|info| info.query.original()) {
            _ if request.metadata.op_code != OpCode::Query => ZoneAnswer::with_code(ResponseCode::NotImp),
            _ if request.edns.as_ref().is_some_and(|requested| requested.version() > 0) => {
                ZoneAnswer::with_code(ResponseCode::BADVERS)
            }
            Ok(query) if matches!(query.query_class(), DNSClass::IN | DNSClass::ANY) => {
                self.answer_question(query.name(), query.query_type()).await
            }
            Ok(_) => ZoneAnswer::with_code(ResponseCode::Refused),
            Err(_) => ZoneAnswer::with_code(ResponseCode::FormErr),
        };
        let mut metadata = Metadata::response_from_request(&request.metadata);
        metadata.response_code = answer.code;
        metadata.authoritative = matches!(answer.code, ResponseCode::NoError | ResponseCode::NXDomain);
        let edns = request.edns.as_ref().map(|requested| {
            let mut edns = Edns::new();
            edns.set_max_payload(requested.max_payload().clamp(512, MAX_DATAGRAM_BYTES))
                .set_rcode_high(answer.code.high());
            if answer.is_stale {
                edns.options_mut().insert(EdnsOption::Unknown(STALE_ANSWER.0, STALE_ANSWER.1.to_vec()));
            }
            edns
        });
        let response = MessageResponseBuilder::new(&request.queries, edns.as_ref()).build(
            metadata,
            &answer.records,
            [],
            &answer.authority,
            &answer.additional,
        );
        reply
            .send_response(response)
            .await
            .unwrap_or_else(|_| Header { metadata, counts: HeaderCounts::default() }.into())
    }
}
