//! Answers Caddy's DNS queries on loopback, so that its back ends change without a reload.
//!
//! `TARGET.invalid` has an SRV record for each instance that is known to accept connections. Such a record cannot hold an
//! address, so it holds a name that spells the address. A request that finds no record goes to the gate.

use std::net::{IpAddr, SocketAddr};

use tokio::net::UdpSocket;

use crate::probes::BackendState;
use crate::routing::FrontDestination;
use crate::shared::SharedFront;

const HEADER_BYTES: usize = 12;
/// The longest answer that Go's resolver reads over UDP.
const MAX_ANSWER_BYTES: usize = 1_232;
const TYPE_A: u16 = 1;
const TYPE_AAAA: u16 = 28;
const TYPE_SRV: u16 = 33;

/// Never returns.
pub(crate) async fn serve_records(socket: UdpSocket, front: &SharedFront) {
    let mut query = [0_u8; 512];
    loop {
        if let Ok((length, asker)) = socket.recv_from(&mut query).await
            && let Some(answer) = answer_query(&query[..length], |target| list_open(front, target))
        {
            socket.send_to(&answer, asker).await.ok();
        }
    }
}

fn list_open(front: &SharedFront, target: &str) -> Vec<SocketAddr> {
    let routing = front.routing.borrow();
    let mut open = Vec::new();
    if let FrontDestination::Instances { endpoints, .. } = routing.find_destination(target) {
        for endpoint in endpoints {
            if let Some(BackendState::Open(address)) = front.probes.recall(endpoint) {
                front.probes.record_use(endpoint, address);
                open.push(address);
            }
        }
    }
    open
}

fn answer_query(query: &[u8], list_addresses: impl FnOnce(&str) -> Vec<SocketAddr>) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut end = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(end)?) {
        labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?).into_owned());
        end += 1 + length;
    }
    let mut answer = query.get(..end + 5)?.to_vec();
    let kind = u16::from_be_bytes([query[end + 1], query[end + 2]]);
    let name = labels.join(".");
    let mut records: Vec<Vec<u8>> = match name.strip_suffix(".invalid") {
        Some(target) if kind == TYPE_SRV => list_addresses(target).into_iter().map(encode_instance).collect(),
        Some(label) => decode_address(label, kind).into_iter().collect(),
        None => Vec::new(),
    };
    // If not all records fit, the query's random id gives each its turn.
    let first = usize::from(u16::from_be_bytes([query[0], query[1]])) % records.len().max(1);
    records.rotate_left(first);
    // An authoritative answer to one question, with no record so far.
    answer[2..HEADER_BYTES].copy_from_slice(&[0x85, 0x80, 0, 1, 0, 0, 0, 0, 0, 0]);
    for data in records {
        // A pointer to the question's name, the type, the class, a lifetime of zero, and the length.
        let head = [0xc00c, kind, 1, 0, 0, data.len() as u16].map(u16::to_be_bytes).concat();
        if answer.len() + head.len() + data.len() > MAX_ANSWER_BYTES {
            break;
        }
        answer.extend(head);
        answer.extend(data);
        answer[7] += 1;
    }
    Some(answer)
}

fn encode_instance(address: SocketAddr) -> Vec<u8> {
    let label = match address.ip() {
        IpAddr::V4(ip) => format!("a{:x}", ip.to_bits()),
        IpAddr::V6(ip) => format!("b{:x}", ip.to_bits()),
    };
    // The priority and the weight precede the port.
    let mut data = [0, 1, address.port()].map(u16::to_be_bytes).concat();
    data.push(label.len() as u8);
    data.extend_from_slice(label.as_bytes());
    data.extend_from_slice(b"\x07invalid\0");
    data
}

fn decode_address(label: &str, kind: u16) -> Option<Vec<u8>> {
    match (label.split_at_checked(1)?, kind) {
        (("a", digits), TYPE_A) => Some(u32::from_str_radix(digits, 16).ok()?.to_be_bytes().to_vec()),
        (("b", digits), TYPE_AAAA) => Some(u128::from_str_radix(digits, 16).ok()?.to_be_bytes().to_vec()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"id\x01\0\0\x01\0\0\0\0\0\0\x03web\x04http\x07invalid\0\0\x21\0\x01";

    #[test]
    fn a_record_names_the_address_of_an_instance() {
        let answer = answer_query(QUERY, |target| {
            assert_eq!(target, "web.http");
            vec![SocketAddr::from(([127, 0, 0, 1], 80))]
        });
        let answer = answer.unwrap();
        assert!(answer.starts_with(b"id\x85\x80\0\x01\0\x01"));
        assert!(answer.ends_with(b"\0\x19\0\0\0\x01\0\x50\x09a7f000001\x07invalid\0"));
        assert_eq!(decode_address("a7f000001", TYPE_A), Some(vec![127, 0, 0, 1]));
        assert_eq!(decode_address("a7f000001", TYPE_AAAA), None);
    }

    #[test]
    fn an_answer_fits_one_datagram_and_a_cut_query_gets_none() {
        let answer = answer_query(QUERY, |_| vec![SocketAddr::from(([127, 0, 0, 1], 80)); 500]).unwrap();
        assert_eq!((answer[7], answer.len()), (32, 1_218));
        for length in 0..QUERY.len() {
            assert_eq!(answer_query(&QUERY[..length], |_| Vec::new()), None);
        }
    }
}
