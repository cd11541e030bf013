//! The DNS names and records of the catalogue, in the same forms as Consul's. Every record has a TTL of 0.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use hickory_server::proto::op::ResponseCode;
use hickory_server::proto::rr::rdata::{CNAME, NS, PTR, SOA, SRV};
use hickory_server::proto::rr::{Name, RData, Record, RecordType};
use quorate_model::ids::{NodeId, ServiceName};
use quorate_state::State;
use quorate_state::catalogue::{ServiceEndpoint, list_names, weigh_endpoint};
use rand::seq::SliceRandom;

use super::host_names::HostNames;
use super::parent_names::{find_services_below, is_below};
use crate::ports::NodeApi;

/// The most endpoints in an answer. About this many fit in one TCP message with their addresses.
const MAX_ENDPOINTS: usize = 512;
const MAX_ALIASES: usize = 4;

pub(super) struct Zone {
    pub node: Arc<dyn NodeApi>,
    pub domains: Vec<String>,
    pub started_at: Instant,
    pub host_names: HostNames,
}

#[derive(Default)]
pub(super) struct ZoneAnswer {
    pub code: ResponseCode,
    pub records: Vec<Record>,
    pub authority: Option<Record>,
    pub additional: Vec<Record>,
    pub is_stale: bool,
}

impl ZoneAnswer {
    pub fn with_code(code: ResponseCode) -> Self {
        Self { code, ..Self::default() }
    }

    fn with_records(name: &Name, data: impl IntoIterator<Item = RData>) -> Self {
        Self {
            records: data.into_iter().map(|data| Record::from_rdata(name.clone(), 0, data)).collect(),
            ..Self::default()
        }
    }
}

fn to_name(text: &str) -> Option<Name> {
    Name::from_labels(text.trim_end_matches('.').split('.').map(str::as_bytes)).ok()
}

/// Returns the address of a host, unless it takes another DNS server to find it.
fn parse_host(host: &str) -> Option<IpAddr> {
    let is_localhost = host.trim_end_matches('.').eq_ignore_ascii_case("localhost");
    if is_localhost {
        Some(Ipv4Addr::LOCALHOST.into())
    } else {
        host.parse().ok().map(|it: IpAddr| it.to_canonical())
    }
}

fn has_tag(endpoint: &ServiceEndpoint, tag: Option<&str>) -> bool {
    tag.is_none_or(|tag| endpoint.tags.iter().any(|own| own.eq_ignore_ascii_case(tag)))
}

fn host_of_node<'a>(state: &'a State, node: &NodeId) -> Option<&'a str> {
    Some(&state.nodes.get(node)?.facts.endpoints.first()?.host)
}

fn find_node_host<'a>(state: &'a State, name: &str) -> Option<&'a str> {
    host_of_node(state, state.nodes.keys().find(|node| node.as_str().eq_ignore_ascii_case(name))?)
}

impl Zone {
    /// `asked` is the address at which the question arrived.
    pub async fn answer_question(&self, name: &Name, kind: RecordType, asked: IpAddr) -> ZoneAnswer {
        let mut answer = self.look_up(name, kind, asked).await;
        // Stub resolvers do not follow an alias themselves.
        let mut followed = vec![name.clone()];
        while let Some(RData::CNAME(CNAME(alias))) = answer.records.last().map(|record| record.data.clone())
            && followed.len() <= MAX_ALIASES
            && !followed.contains(&alias)
        {
            let found = self.look_up(&alias, kind, asked).await;
            if found.code == ResponseCode::ServFail {
                return found;
            }
            let found = found.records.into_iter();
            answer.records.extend(
                found.filter(|it| it.record_type().is_ip_addr() || it.record_type() == RecordType::CNAME),
            );
            followed.push(alias);
        }
        answer
    }

    async fn look_up(&self, name: &Name, kind: RecordType, asked: IpAddr) -> ZoneAnswer {
        let state = self.node.applied_state();
        let text: String = name
            .iter()
            .flat_map(|label| b".".iter().chain(label))
            .map(|byte| char::from(byte.to_ascii_lowercase()))
            .collect();
        let splits = self
            .domains
            .iter()
            .filter_map(|domain| Some((text.strip_suffix(domain)?.strip_suffix('.')?, domain)));
        let Some((inside, domain)) = splits.min_by_key(|(inside, _)| inside.len()) else {
            let found = self
                .domains
                .first()
                .filter(|_| matches!(kind, RecordType::PTR | RecordType::ANY))
                .and_then(|domain| find_name_of_address(&state, name, domain));
            return found.map_or(ZoneAnswer::with_code(ResponseCode::Refused), |found| {
                ZoneAnswer::with_records(name, [RData::PTR(PTR(found))])
            });
        };
        // A node that has just started has no State yet, so it must not claim that the name does not exist.
        if state.nodes.is_empty() {
            return ZoneAnswer::with_code(ResponseCode::ServFail);
        }
        let [zone, server, contact] =
            ["", "ns.", "hostmaster."].map(|label| to_name(&format!("{label}{domain}")).unwrap_or_default());
        let soa =
            RData::SOA(SOA::new(server.clone(), contact, state.revision.0 as u32, 3_600, 600, 86_400, 0));
        let (subject, class) =
            inside.strip_suffix(".dc1").unwrap_or(inside).rsplit_once('.').unwrap_or_default();
        let found = match (subject.trim_start_matches('.'), class) {
            _ if inside.is_empty() => {
                let all = [soa.clone(), RData::NS(NS(server.clone()))].into_iter();
                let wanted = all.filter(|data| kind == RecordType::ANY || data.record_type() == kind);
                let glue = (kind == RecordType::NS).then(|| Record::from_rdata(server, 0, asked.into()));
                Some(ZoneAnswer {
                    additional: Vec::from_iter(glue),
                    ..ZoneAnswer::with_records(name, wanted)
                })
            }
            ("", "ns") => Some(answer_addresses(name, kind, [asked])),
            ("", "" | "service" | "node" | "addr") => Some(ZoneAnswer::default()),
            (subject, "service") => self.answer_service_or_parent(&state, name, kind, subject, domain).await,
            (subject, tag) if tag.starts_with('_') => {
                let subject = format!("{subject}.{tag}");
                self.answer_service_or_parent(&state, name, kind, subject.trim_start_matches('.'), domain)
                    .await
            }
            (subject, "node") => {
                let host = find_node_host(&state, subject);
                let is_parent = || state.nodes.keys().any(|node| is_below(&[node.as_str()], subject));
                match host {
                    Some(host) => Some(self.answer_hosts(&state, name, kind, &[host]).await),
                    None => is_parent().then(ZoneAnswer::default),
                }
            }
            (subject, "addr") => {
                parse_hex_address(subject).map(|address| answer_addresses(name, kind, [address]))
            }
            _ => None,
        };
        // A node that is out of contact with the quorum cannot know which services and nodes were added since.
        let is_unknown = || {
            (class == "service" || class == "node" || class.starts_with('_'))
                && self.node.is_catalogue_stale()
        };
        let mut answer = found.unwrap_or_else(|| {
            ZoneAnswer::with_code(if is_unknown() { ResponseCode::ServFail } else { ResponseCode::NXDomain })
        });
        if answer.code == ResponseCode::ServFail {
            return answer;
        }
        answer.authority = answer.records.is_empty().then(|| Record::from_rdata(zone, 0, soa));
        answer
    }

    async fn answer_service_or_parent(
        &self,
        state: &State,
        name: &Name,
        kind: RecordType,
        subject: &str,
        domain: &str,
    ) -> Option<ZoneAnswer> {
        let mut answer = self.answer_service(state, name, kind, subject, domain).await;
        if answer.as_ref().is_some_and(|answer| answer.code != ResponseCode::NXDomain) {
            return answer;
        }
        for (service, tag) in find_services_below(state, subject) {
            let listing = self.node.watch_listing(service.clone()).await.borrow().clone();
            if listing.endpoints.iter().any(|it| has_tag(it, tag)) {
                return Some(ZoneAnswer::default());
            } else if listing.is_stale {
                answer = Some(ZoneAnswer::with_code(ResponseCode::ServFail));
            }
        }
        answer
    }

    async fn answer_service(
        &self,
        state: &State,
        name: &Name,
        kind: RecordType,
        subject: &str,
        domain: &str,
    ) -> Option<ZoneAnswer> {
        let (service, tag) = find_service(state, subject)?;
        let listing = self.node.watch_listing(service).await.borrow().clone();
        // A node that has just started knows only some of the endpoints, and a load balancer would remove the others.
        let lease = Duration::from_millis(state.cluster.settings.terms.lease.0);
        if listing.is_stale && self.started_at.elapsed() < lease {
            return Some(ZoneAnswer::with_code(ResponseCode::ServFail));
        }
        let mut seen = BTreeSet::new();
        let mut endpoints: Vec<_> = listing
            .endpoints
            .iter()
            .filter(|it| has_tag(it, tag))
            .filter(|it| {
                seen.insert((
                    parse_host(&it.host).ok_or(&it.host),
                    (kind == RecordType::SRV).then_some(it.port),
                ))
            })
            .collect();
        if kind == RecordType::SRV {
            // Every node cuts an answer that is too long to the same endpoints.
            endpoints.sort_by_cached_key(|it| (it.port == 0, weigh_endpoint(&it.host, &it.id)));
        } else {
            endpoints.shuffle(&mut rand::rng());
        }
        endpoints.truncate(MAX_ENDPOINTS);
        let answer = match kind {
            // Clients take NXDOMAIN as a fact. After SERVFAIL they ask the next server, or keep what they have.
            _ if endpoints.is_empty() && listing.is_stale => ZoneAnswer::with_code(ResponseCode::ServFail),
            _ if endpoints.is_empty() => ZoneAnswer::with_code(ResponseCode::NXDomain),
            RecordType::SRV => answer_ports(state, name, domain, &endpoints),
            _ => {
                let hosts = Vec::from_iter(endpoints.iter().map(|it| it.host.as_str()));
                self.answer_hosts(state, name, kind, &hosts).await
            }
        };
        Some(ZoneAnswer { is_stale: listing.is_stale, ..answer })
    }

    /// Answers with the addresses of the hosts, or else with one CNAME. DNS does not allow both, or two CNAMEs.
    async fn answer_hosts(&self, state: &State, name: &Name, kind: RecordType, hosts: &[&str]) -> ZoneAnswer {
        let addresses = match hosts {
            // `answer_question` follows such an alias.
            [only] if self.strip_domain(only).is_some() => Vec::new(),
            _ => join_all(hosts.iter().map(|host| self.find_addresses(state, host))).await.concat(),
        };
        if addresses.is_empty() {
            let alias = hosts.iter().filter_map(|host| to_name(host)).find(|host| host != name);
            return ZoneAnswer::with_records(name, alias.map(|host| RData::CNAME(CNAME(host))));
        }
        answer_addresses(name, kind, addresses)
    }

    async fn find_addresses(&self, state: &State, host: &str) -> Vec<IpAddr> {
        let inside = self.strip_domain(host);
        let host = inside.and_then(|it| find_node_host(state, it.strip_suffix(".node")?)).unwrap_or(host);
        match parse_host(host) {
            Some(address) => vec![address],
            // The resolver would send our own names back to us, and RFC 6761 says that no `.invalid` name exists.
            None if self.strip_domain(host).is_some() || host.ends_with(".invalid") => Vec::new(),
            None => self.host_names.resolve(host).await,
        }
    }

    /// Returns the part of a host name before the domain, if that domain is served here.
    fn strip_domain(&self, host: &str) -> Option<String> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        self.domains.iter().find_map(|domain| Some(host.strip_suffix(domain)?.strip_suffix('.')?.to_owned()))
    }
}

/// Parses `NAME`, `TAG.NAME` and `_NAME._TAG`. Names and tags may contain dots, so the longest existing name wins.
fn find_service<'t>(state: &State, subject: &'t str) -> Option<(ServiceName, Option<&'t str>)> {
    let underscored = subject
        .strip_prefix('_')
        .and_then(|rest| rest.rsplit_once("._"))
        .map(|(name, tag)| (name, Some(tag).filter(|tag| !["tcp", "udp"].contains(tag))));
    let tagged = subject.match_indices('.').take(8).map(|(at, _)| (&subject[at + 1..], Some(&subject[..at])));
    let readings: Vec<_> = underscored.into_iter().chain([(subject, None)]).chain(tagged).collect();
    let is_deployed = |name: &ServiceName| state.services.get(name).is_some_and(|service| !service.is_job());
    // Deployed services take precedence, so that a program cannot take their traffic by registering `leader.web`.
    let exact = readings.iter().find_map(|(name, tag)| Some((name.parse().ok().filter(is_deployed)?, *tag)));
    exact.or_else(|| {
        let found = readings.iter().filter_map(|(name, tag)| {
            Some((list_names(state).find(|known| known.as_str().eq_ignore_ascii_case(name))?.clone(), *tag))
        });
        found.min_by_key(|(name, _)| !is_deployed(name))
    })
}

fn answer_addresses(
    name: &Name,
    kind: RecordType,
    addresses: impl IntoIterator<Item = IpAddr>,
) -> ZoneAnswer {
    let mut seen = BTreeSet::new();
    let distinct = addresses.into_iter().map(|it| it.to_canonical()).filter(|it| seen.insert(*it));
    let wanted =
        distinct.map(RData::from).filter(|data| kind == RecordType::ANY || data.record_type() == kind);
    ZoneAnswer::with_records(name, wanted.take(MAX_ENDPOINTS))
}

fn answer_ports(state: &State, name: &Name, domain: &str, endpoints: &[&ServiceEndpoint]) -> ZoneAnswer {
    let mut answer = ZoneAnswer::default();
    let mut targets = BTreeSet::new();
    for ServiceEndpoint { node, host, port, .. } in endpoints.iter().filter(|it| it.port != 0) {
        let address = parse_host(host);
        let target = match (address, node) {
            (None, _) => host.clone(),
            (_, Some(node)) if host_of_node(state, node) == Some(host) => format!("{node}.node.{domain}"),
            (Some(IpAddr::V4(address)), _) => format!("{:08x}.addr.{domain}", address.to_bits()),
            (Some(IpAddr::V6(address)), _) => format!("{:032x}.addr.{domain}", address.to_bits()),
        };
        let is_new = targets.insert(target.clone());
        let Some(target) = to_name(&target) else { continue };
        let glue =
            address.filter(|_| is_new).map(|address| Record::from_rdata(target.clone(), 0, address.into()));
        answer.additional.extend(glue);
        answer.records.push(Record::from_rdata(name.clone(), 0, RData::SRV(SRV::new(1, 1, *port, target))));
    }
    answer
}

fn parse_hex_address(text: &str) -> Option<IpAddr> {
    match text.len() {
        8 => Some(u32::from_str_radix(text, 16).ok()?.to_be_bytes().into()),
        32 => Some(u128::from_str_radix(text, 16).ok()?.to_be_bytes().into()),
        _ => None,
    }
}

/// Reverse lookup: returns the node with this address, or else the service of a program that registered it.
fn find_name_of_address(state: &State, reversed: &Name, domain: &str) -> Option<Name> {
    let address =
        reversed.parse_arpa_name().ok().filter(|net| net.prefix_len() == net.max_prefix_len())?.addr();
    let has_address = |host: &str| host.parse() == Ok(address);
    let nodes = state
        .nodes
        .iter()
        .filter(|(_, node)| node.facts.endpoints.iter().any(|it| has_address(&it.host)))
        .map(|(node, _)| format!("{node}.node.{domain}"));
    let programs = state
        .sessions
        .iter()
        .filter(|(id, it)| has_address(&it.spec.host) && !state.services.contains_key(&id.group))
        .map(|(id, _)| format!("{}.service.{domain}", id.group));
    to_name(&nodes.chain(programs).next()?)
}
