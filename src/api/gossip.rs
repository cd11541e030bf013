//! GossipService: the member of gossip in this process. No call here needs a quorum or enters the log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use quorate_gossip::{
    Coordinate, GossipEngine, GossipError, GossipEvent, GossipKey, GossipMember, KeyId, KeyUsage,
    MemberFilter, QueryProgress, QueryRequest, is_pattern_match,
};
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::BroadcastStream;
use tokio_stream::wrappers::errors::BroadcastStreamRecvError;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::error::{ApiError, ErrorCode};
use super::proto::gossip_service_server::{GossipService, GossipServiceServer};
use super::proto::{
    self, GossipNotice, KeyRow, ListKeysResponse, ListMembersResponse, MemberReply, MemberRow, OwnMember,
};
use super::stream_limit::StreamLimit;
use crate::ports::{Caller, LocalMember, NodeApi, name_gossip_event};

/// How long a join or a change of keys is waited for.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_JOIN_ADDRESSES: usize = 32;

pub(super) struct GossipApi {
    find_member: Box<dyn Fn() -> Option<LocalMember> + Send + Sync>,
    streams: StreamLimit,
}

/// The API of a member without a cluster. The caller checks who calls.
pub fn build_gossip_routes(member: LocalMember) -> Routes {
    let api =
        GossipApi { find_member: Box::new(move || Some(member.clone())), streams: StreamLimit::default() };
    let refuse = async || {
        let remedy = "it answers members, event, query, monitor and gossip";
        let error =
            ApiError::new(ErrorCode::Rejected, "this is a member of gossip without a cluster", remedy);
        Status::from(error).into_http::<axum::body::Body>()
    };
    Routes::new(GossipServiceServer::new(api)).into_axum_router().fallback(refuse).into()
}

impl From<GossipError> for ApiError {
    fn from(error: GossipError) -> Self {
        let (code, remedy) = match error {
            GossipError::BadName(_)
            | GossipError::BadTag(_)
            | GossipError::BadKey
            | GossipError::TooLarge { .. } => (ErrorCode::Usage, ""),
            GossipError::UnknownMember(_) => (ErrorCode::NotFound, "see `quorate members`"),
            GossipError::UnknownKey(_) => (ErrorCode::NotFound, "see `quorate gossip key list`"),
            GossipError::KeyStillNeeded { .. } => (
                ErrorCode::Rejected,
                "wait until they are back, or give them up: `quorate gossip force-leave NAME`",
            ),
            GossipError::KeysNotShared => (
                ErrorCode::Rejected,
                "a node's keys follow from the cluster's secret: `quorate secret change`",
            ),
            _ => (ErrorCode::Rejected, ""),
        };
        Self::new(code, error.to_string(), remedy)
    }
}

fn usage_error(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::Usage, message, "")
}

impl GossipApi {
    pub(super) fn of_node(port: Arc<dyn NodeApi>, streams: StreamLimit) -> Self {
        Self { find_member: Box::new(move || port.gossip_member()), streams }
    }

    fn require_member(&self) -> Result<LocalMember, ApiError> {
        let remedy = "write gossip: {port: 7946} into its file, and start it again";
        (self.find_member)()
            .ok_or_else(|| ApiError::new(ErrorCode::Rejected, "gossip is off on this node", remedy))
    }

    fn call_engine<T>(
        &self,
        call: impl FnOnce(&mut GossipEngine, Duration) -> Result<T, GossipError>,
    ) -> Result<T, ApiError> {
        Ok(self.require_member()?.handle.call_engine(call)?)
    }

    fn describe_own(&self) -> Result<Response<OwnMember>, Status> {
        Ok(Response::new(self.require_member()?.handle.read_engine(|engine, _| {
            let counters = engine.counters();
            OwnMember {
                name: engine.name().to_owned(),
                address: engine.address().to_string(),
                tags: engine.tags().clone().into_iter().collect(),
                health_score: engine.health_score(),
                packets_sent: counters.packets_sent,
                bytes_sent: counters.bytes_sent,
                packets_received: counters.packets_received,
                refused_unsealed: counters.refused_unsealed,
                refused_foreign: counters.refused_foreign,
                refused_repeated: counters.refused_repeated,
                refused_unreadable: counters.refused_unreadable,
                accusations: counters.accusations,
                stalls: counters.stalls,
            }
        })))
    }

    /// Returns whether it became so in time.
    async fn await_spread(
        &self,
        is_done: impl Fn(&GossipEngine, Duration) -> bool,
    ) -> Result<bool, ApiError> {
        let (member, deadline) = (self.require_member()?, Instant::now() + SPREAD_TIMEOUT);
        while !member.handle.read_engine(&is_done) {
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    }
}

fn parse_filter(names: Vec<String>, tags: &[String]) -> Result<MemberFilter, ApiError> {
    let parse_tag = |tag: &String| {
        let pair = tag.split_once('=').map(|(key, pattern)| (key.to_owned(), pattern.to_owned()));
        pair.ok_or_else(|| usage_error("a tag is written KEY=PATTERN"))
    };
    Ok(MemberFilter { names, tags: tags.iter().map(parse_tag).collect::<Result<_, _>>()? })
}

fn member_to_proto(member: &GossipMember, origin: Option<&Coordinate>) -> MemberRow {
    let rtt = origin.zip(member.coordinate.as_ref()).map(|(origin, own)| origin.estimate_rtt(own));
    MemberRow {
        name: member.name.clone(),
        address: member.address.to_string(),
        status: member.status.as_str().to_owned(),
        age_ms: u64::try_from(member.status_age.as_millis()).unwrap_or(u64::MAX),
        accusers: member.accusers.clone(),
        tags: member.tags.clone().into_iter().collect(),
        rtt_us: rtt.map(|rtt| u64::try_from(rtt.as_micros()).unwrap_or(u64::MAX)),
    }
}

/// An event as watchers get it.
pub fn event_to_notice(event: &GossipEvent) -> GossipNotice {
    let (kind, name) = name_gossip_event(event).unwrap_or_default();
    let notice = GossipNotice { kind: kind.to_owned(), name: name.to_owned(), ..GossipNotice::default() };
    let sent_by = |from: &str, time, payload: &[u8]| GossipNotice {
        detail: format!("from {from}"),
        from: from.to_owned(),
        time,
        payload: payload.to_vec().into(),
        ..notice.clone()
    };
    match event {
        GossipEvent::User(event) => sent_by(&event.from, event.time, &event.payload),
        GossipEvent::Query(query) => sent_by(&query.from, query.id.time, &query.payload),
        GossipEvent::Member(_, member) => {
            let accusers = Some(member.accusers.join(", ")).filter(|names| !names.is_empty());
            let accused = accusers.map(|names| format!(", accused by {names}")).unwrap_or_default();
            let detail = format!("at {}{accused}", member.address);
            GossipNotice { detail, member: Some(member_to_proto(member, None)), ..notice }
        }
        GossipEvent::NameConflict { holder, claimant, .. } => {
            GossipNotice { detail: format!("stays with {holder}; {claimant} is refused"), ..notice }
        }
        GossipEvent::Progress(..) => notice,
    }
}

fn progress_to_replies(progress: QueryProgress) -> Vec<MemberReply> {
    let reply =
        |kind: &str, member| MemberReply { kind: kind.to_owned(), member, answer: Default::default() };
    match progress {
        QueryProgress::Acknowledged(member) => vec![reply("ack", member)],
        QueryProgress::Answered(member, answer) => {
            vec![MemberReply { answer: answer.into(), ..reply("answer", member) }]
        }
        QueryProgress::Ended { silent, unfinished } => {
            let silent = silent.into_iter().map(|member| reply("silent", member));
            silent.chain(unfinished.into_iter().map(|member| reply("unfinished", member))).collect()
        }
    }
}

async fn resolve_addresses(texts: &[String]) -> Result<Vec<SocketAddr>, ApiError> {
    if !(1..=MAX_JOIN_ADDRESSES).contains(&texts.len()) {
        return Err(usage_error(format!("name 1 to {MAX_JOIN_ADDRESSES} addresses")));
    }
    let mut addresses = Vec::new();
    for text in texts {
        let found = tokio::net::lookup_host(text).await;
        addresses.extend(found.map_err(|error| usage_error(format!("{text:?} is no HOST:PORT: {error}")))?);
    }
    Ok(addresses)
}

/// The active members that `is_done` does not hold of yet.
fn list_laggards(engine: &GossipEngine, now: Duration, key: KeyId, is_done: KeyTest) -> Vec<String> {
    let Some(usage) = engine.list_keys().into_iter().find(|usage| usage.key == key) else {
        return Vec::new();
    };
    let active = engine.members(now).into_iter().filter(|member| member.status.is_active());
    active.map(|member| member.name).filter(|name| !is_done(&usage, name)).collect()
}

type KeyTest = fn(&KeyUsage, &String) -> bool;

#[tonic::async_trait]
impl GossipService for GossipApi {
    async fn list_members(
        &self,
        request: Request<proto::ListMembersRequest>,
    ) -> Result<Response<ListMembersResponse>, Status> {
        let proto::ListMembersRequest { members: names, tags, status, near } = request.into_inner();
        let (handle, filter) = (self.require_member()?.handle, parse_filter(names, &tags)?);
        let is_status = |it: &str| status.is_empty() || is_pattern_match(&status, it);
        if !["alive", "suspect", "failed", "left"].into_iter().any(is_status) {
            return Err(usage_error("a status is alive, suspect, failed or left").into());
        }
        let near =
            if near.is_empty() { handle.read_engine(|engine, _| engine.name().to_owned()) } else { near };
        let members = handle.members();
        let origin = members.iter().find(|member| member.name == near);
        let origin =
            origin.ok_or_else(|| ApiError::from(GossipError::UnknownMember(near.clone())))?.coordinate;
        let wanted =
            members.iter().filter(|it| filter.is_match(&it.name, &it.tags) && is_status(it.status.as_str()));
        let items = wanted.map(|member| match member.name == near {
            true => MemberRow { rtt_us: Some(0), ..member_to_proto(member, None) },
            false => member_to_proto(member, origin.as_ref().filter(|_| member.status.is_active())),
        });
        Ok(Response::new(ListMembersResponse { items: items.collect() }))
    }

    async fn get_own_member(
        &self,
        _: Request<proto::GetOwnMemberRequest>,
    ) -> Result<Response<OwnMember>, Status> {
        self.describe_own()
    }

    async fn send_event(
        &self,
        request: Request<proto::SendEventRequest>,
    ) -> Result<Response<proto::SendEventResponse>, Status> {
        let proto::SendEventRequest { name, payload } = request.into_inner();
        let time = self.call_engine(|engine, now| engine.send_event(now, &name, &payload))?;
        tracing::info!(name, token = ?Caller::current().map(|caller| caller.token), "gossip: an event is sent");
        Ok(Response::new(proto::SendEventResponse { time }))
    }

    type AskMembersStream = BoxStream<'static, Result<MemberReply, Status>>;

    async fn ask_members(
        &self,
        request: Request<proto::AskMembersRequest>,
    ) -> Result<Response<Self::AskMembersStream>, Status> {
        let proto::AskMembersRequest { name, payload, members, tags, timeout_ms } = request.into_inner();
        let (handle, filter) = (self.require_member()?.handle, parse_filter(members, &tags)?);
        let timeout = (timeout_ms > 0).then(|| Duration::from_millis(timeout_ms));
        // Before the query is sent, so that a refusal has had no effect.
        let place = self.streams.admit_stream(futures::stream::empty())?;
        let query = QueryRequest { name: name.clone(), payload: payload.into(), filter, timeout };
        let progress = handle.ask_members(query).map_err(ApiError::from)?;
        tracing::info!(name, token = ?Caller::current().map(|caller| caller.token), "gossip: a query is sent");
        let replies = progress.flat_map(|progress| futures::stream::iter(progress_to_replies(progress)));
        Ok(Response::new(Box::pin(replies.map(Ok).chain(place))))
    }

    type WatchGossipStream = BoxStream<'static, Result<GossipNotice, Status>>;

    async fn watch_gossip(
        &self,
        _: Request<proto::WatchGossipRequest>,
    ) -> Result<Response<Self::WatchGossipStream>, Status> {
        let is_viewer = Caller::is_viewer();
        let notices =
            BroadcastStream::new(self.require_member()?.events.subscribe()).map(move |event| match event {
                Ok(event) if is_viewer => {
                    GossipNotice { payload: Default::default(), ..event_to_notice(&event) }
                }
                Ok(event) => event_to_notice(&event),
                Err(BroadcastStreamRecvError::Lagged(count)) => GossipNotice {
                    kind: "lost".to_owned(),
                    detail: format!("{count} notices"),
                    ..Default::default()
                },
            });
        Ok(Response::new(Box::pin(self.streams.admit_stream(notices.map(Ok))?)))
    }

    async fn change_tags(
        &self,
        request: Request<proto::ChangeTagsRequest>,
    ) -> Result<Response<OwnMember>, Status> {
        let proto::ChangeTagsRequest { set, remove } = request.into_inner();
        self.call_engine(|engine, now| {
            let kept = engine.tags().clone().into_iter().filter(|(key, _)| !remove.contains(key));
            engine.set_tags(now, kept.chain(set).collect())
        })?;
        self.describe_own()
    }

    async fn force_leave(
        &self,
        request: Request<proto::ForceLeaveRequest>,
    ) -> Result<Response<proto::ForceLeaveResponse>, Status> {
        let proto::ForceLeaveRequest { member, prune } = request.into_inner();
        self.call_engine(|engine, now| engine.force_leave(now, &member, prune))?;
        Ok(Response::new(proto::ForceLeaveResponse {}))
    }

    async fn join_members(
        &self,
        request: Request<proto::JoinMembersRequest>,
    ) -> Result<Response<ListMembersResponse>, Status> {
        let handle = self.require_member()?.handle;
        let addresses = resolve_addresses(&request.into_inner().addresses).await?;
        let exchanges = handle.call_engine(|engine, now| {
            engine.join(now, &addresses);
            engine.counters().exchanges
        });
        // A member may be known by another address than the one that it was reached at.
        let has_joined = |engine: &GossipEngine, now| {
            let is_there = |it: &GossipMember| it.status.is_active() && addresses.contains(&it.address);
            engine.counters().exchanges > exchanges || engine.members(now).iter().any(is_there)
        };
        if !self.await_spread(has_joined).await? {
            let remedy = "check the key, --cluster, that its name is free, and UDP and TCP both ways";
            return Err(ApiError::new(
                ErrorCode::Unknown,
                "no member there has let this one in; it goes on trying",
                remedy,
            )
            .into());
        }
        self.list_members(Request::new(Default::default())).await
    }

    async fn leave_members(
        &self,
        _: Request<proto::LeaveMembersRequest>,
    ) -> Result<Response<OwnMember>, Status> {
        let member = self.require_member()?;
        if member.is_node {
            let message = "a node leaves gossip when it leaves the cluster";
            return Err(ApiError::new(ErrorCode::Rejected, message, "see `quorate leave --help`").into());
        }
        member.handle.call_engine(GossipEngine::leave);
        self.describe_own()
    }

    async fn list_keys(
        &self,
        _: Request<proto::ListKeysRequest>,
    ) -> Result<Response<ListKeysResponse>, Status> {
        let keys = self.require_member()?.handle.read_engine(|engine, _| engine.list_keys());
        let items = keys.into_iter().map(|KeyUsage { key, installed_on, used_by, missing_on }| KeyRow {
            id: key.to_string(),
            installed_on,
            used_by,
            missing_on,
        });
        Ok(Response::new(ListKeysResponse { items: items.collect() }))
    }

    async fn change_keys(
        &self,
        request: Request<proto::ChangeKeysRequest>,
    ) -> Result<Response<ListKeysResponse>, Status> {
        let proto::ChangeKeysRequest { action, key } = request.into_inner();
        let parse_id = || key.parse::<KeyId>().map_err(usage_error);
        let (id, is_done): (KeyId, KeyTest) = match action.as_str() {
            "install" => {
                let key: GossipKey = key.parse().map_err(ApiError::from)?;
                self.call_engine(|engine, now| engine.install_key(now, key.clone()))?;
                (key.id(), |usage, name| usage.installed_on.contains(name))
            }
            "use" => {
                let id = parse_id()?;
                self.call_engine(|engine, now| engine.use_key(now, id))?;
                (id, |usage, name| usage.used_by.contains(name))
            }
            "remove" => {
                let id = parse_id()?;
                self.call_engine(|engine, now| engine.remove_key(now, id))?;
                (id, |usage, name| usage.missing_on.contains(name))
            }
            _ => return Err(usage_error("the action is install, use or remove").into()),
        };
        if !self.await_spread(|engine, now| list_laggards(engine, now, id, is_done).is_empty()).await? {
            let late = self
                .require_member()?
                .handle
                .read_engine(|engine, now| list_laggards(engine, now, id, is_done));
            let message = format!("the change has not reached {} yet", late.join(", "));
            return Err(ApiError::new(ErrorCode::Unknown, message, "see `quorate gossip key list`").into());
        }
        self.list_keys(Request::new(Default::default())).await
    }
}
