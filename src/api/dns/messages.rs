//! Decodes a DNS query, and encodes its response within the size that the client accepts.

use std::net::IpAddr;

use hickory_server::proto::op::{Edns, Header, Message, MessageType, Metadata, OpCode, ResponseCode};
use hickory_server::proto::rr::rdata::opt::EdnsOption;
use hickory_server::proto::rr::{DNSClass, RecordType};
use hickory_server::proto::serialize::binary::{BinDecodable, BinEncodable, BinEncoder};
use rand::seq::SliceRandom;

use super::zone::{Zone, ZoneAnswer};

/// The longest query that is read.
pub(super) const MAX_QUERY_BYTES: u16 = 4_096;
/// The largest payload of a UDP datagram over IPv4.
const MAX_RESPONSE_BYTES: u16 = 65_507;
/// The EDNS option code for extended errors, and the error "stale answer" (RFC 8914).
const STALE_ANSWER: (u16, [u8; 2]) = (15, [0, 3]);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DnsTransport {
    Udp,
    Tcp,
}

/// Returns the response to a message that arrived at the address `asked`, or `None` if the message is not a query.
pub(super) async fn respond(
    zone: &Zone,
    bytes: &[u8],
    asked: IpAddr,
    transport: DnsTransport,
) -> Option<Vec<u8>> {
    let head = Header::from_bytes(bytes).ok()?.metadata;
    if head.message_type != MessageType::Query {
        return None;
    }
    let Some(request) = Message::from_vec(bytes).ok().filter(|request| request.queries.len() == 1) else {
        let code = if head.op_code == OpCode::Query { ResponseCode::FormErr } else { ResponseCode::NotImp };
        return Message::error_msg(head.id, head.op_code, code).to_vec().ok();
    };
    let query = &request.queries[0];
    let answer = match (query.query_class(), query.query_type()) {
        _ if head.op_code != OpCode::Query => ZoneAnswer::with_code(ResponseCode::NotImp),
        _ if request.version() > 0 => ZoneAnswer::with_code(ResponseCode::BADVERS),
        (_, RecordType::AXFR | RecordType::IXFR) => ZoneAnswer::with_code(ResponseCode::NotImp),
        (DNSClass::IN | DNSClass::ANY, kind) => {
            zone.answer_question(query.name(), kind, asked.to_canonical()).await
        }
        _ => ZoneAnswer::with_code(ResponseCode::Refused),
    };
    let offered = if transport == DnsTransport::Udp { request.max_payload() } else { u16::MAX };
    encode_to_fit(build_response(request, answer), offered.min(MAX_RESPONSE_BYTES), transport)
}

fn build_response(request: Message, answer: ZoneAnswer) -> Message {
    let mut response = Message::response(request.metadata.id, request.metadata.op_code);
    response.metadata = Metadata::response_from_request(&request.metadata);
    response.metadata.response_code = answer.code;
    response.metadata.authoritative = matches!(answer.code, ResponseCode::NoError | ResponseCode::NXDomain);
    response.edns = request.edns.map(|requested| {
        let mut edns = Edns::new();
        edns.set_max_payload(MAX_QUERY_BYTES).set_dnssec_ok(requested.flags().dnssec_ok);
        if answer.is_stale {
            edns.options_mut().insert(EdnsOption::Unknown(STALE_ANSWER.0, STALE_ANSWER.1.to_vec()));
        }
        edns
    });
    response.queries = request.queries;
    response.answers = answer.records;
    response.authorities.extend(answer.authority);
    response.additionals = answer.additional;
    response
}

/// SRV records are shuffled only if everything fits. A load balancer that stays on UDP would otherwise get a different
/// subset each time, and keep replacing its servers.
fn encode_to_fit(mut response: Message, limit: u16, transport: DnsTransport) -> Option<Vec<u8>> {
    let (bytes, Header { metadata, counts }) = encode_within(&response, limit)?;
    if metadata.truncation {
        let lacks_records = usize::from(counts.answers) < response.answers.len()
            || usize::from(counts.authorities) < response.authorities.len();
        let additionals =
            usize::from(counts.additionals).saturating_sub(usize::from(response.edns.is_some()));
        response.answers.truncate(counts.answers.into());
        response.authorities.truncate(counts.authorities.into());
        response.additionals.truncate(if lacks_records { 0 } else { additionals });
        // Missing additional records are no reason to ask again over TCP (RFC 2181, section 9).
        response.metadata.truncation = lacks_records && transport == DnsTransport::Udp;
        return response.to_vec().ok();
    }
    if response.answers.get(1).is_some_and(|record| record.record_type() == RecordType::SRV) {
        response.answers.shuffle(&mut rand::rng());
        // The order affects how well names are compressed.
        return response
            .to_vec()
            .ok()
            .filter(|shuffled| shuffled.len() <= usize::from(limit))
            .or(Some(bytes));
    }
    Some(bytes)
}

/// Returns the bytes, and the header that counts the records that fit.
fn encode_within(response: &Message, limit: u16) -> Option<(Vec<u8>, Header)> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(limit);
    response.emit(&mut encoder).ok()?;
    let header = Header::from_bytes(&bytes).ok()?;
    Some((bytes, header))
}
