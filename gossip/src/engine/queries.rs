//! Queries: the question spreads as a rumour, and each reply goes straight back until its receipt comes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;

use super::user_events::check_message;
use super::{GossipEngine, NEVER};
use crate::error::{GossipError, check_size};
use crate::event::{GossipEvent, IncomingQuery, QueryId, QueryProgress, QueryRequest};
use crate::lifeguard::count_digits;
use crate::limits::{MAX_ANSWER_BYTES, MAX_QUERY_SECONDS, MAX_RUMOUR_BYTES};
use crate::member::check_name;
use crate::wire::{QueryReply, QueryRumour, Rumour, WireMessage, measure};

const MAX_REPLY_ATTEMPTS: u32 = 4;
const LONGEST_QUERY: Duration = Duration::from_secs(MAX_QUERY_SECONDS);

/// A query of this member.
struct AskedQuery {
    deadline: Duration,
    /// Who matched the filter and has not acknowledged.
    silent: BTreeSet<String>,
    unfinished: BTreeSet<String>,
    /// Those who have failed too.
    finished: BTreeSet<String>,
    failed: BTreeSet<String>,
}

/// A query of some member, to which this one replies.
struct ReceivedQuery {
    deadline: Duration,
    reply_to: SocketAddr,
    /// The last one. An answer acknowledges too.
    reply: QueryReply,
    attempts: u32,
    resend_at: Duration,
}

#[derive(Default)]
pub(super) struct OpenQueries {
    asked: BTreeMap<QueryId, AskedQuery>,
    received: BTreeMap<QueryId, ReceivedQuery>,
}

impl OpenQueries {
    pub(super) fn next_deadline(&self) -> Duration {
        let received = self.received.values().map(|query| query.deadline.min(query.resend_at));
        self.asked.values().map(|query| query.deadline).chain(received).min().unwrap_or(NEVER)
    }

    pub(super) fn stop_resending(&mut self, id: QueryId, is_final: bool) {
        if is_final {
            self.received.remove(&id);
        } else if let Some(query) =
            self.received.get_mut(&id).filter(|it| it.reply == QueryReply::Acknowledged)
        {
            query.resend_at = NEVER;
        }
    }
}

impl GossipEngine {
    /// Asks the members that match the filter, this one too. What follows comes as [`GossipEvent::Progress`].
    pub fn start_query(&mut self, now: Duration, request: QueryRequest) -> Result<QueryId, GossipError> {
        self.begin_request(now)?;
        let QueryRequest { name, payload, filter, timeout } = request;
        check_message(&name, &payload)?;
        self.check_backlog()?;
        let usual = self.timing.query_unit * count_digits(self.count_active());
        let timeout = timeout.unwrap_or(usual.min(LONGEST_QUERY));
        let millis = usize::try_from(timeout.as_millis()).unwrap_or(usize::MAX);
        check_size("the seconds of the time-out", millis.div_ceil(1_000), MAX_QUERY_SECONDS as usize)?;
        let active = self.table.entries.values().filter(|entry| entry.is_active()).map(|entry| &entry.record);
        let silent =
            active.filter(|it| filter.is_match(&it.name, &it.tags)).map(|it| it.name.clone()).collect();
        let id = QueryId { time: self.recent_queries.time().saturating_add(1), nonce: self.random.random() };
        let from = self.own.name.clone();
        let reply_to = self.address();
        let query = QueryRumour { id, from, reply_to, name, payload, filter, timeout_ms: millis as u32 };
        check_size("the bytes of the query with its filter", measure(&query) + 1, MAX_RUMOUR_BYTES)?;
        let deadline = now + timeout;
        let (unfinished, finished, failed) = Default::default();
        self.queries.asked.insert(id, AskedQuery { deadline, silent, unfinished, finished, failed });
        self.deliver_query(query);
        self.end_query_if_complete(id);
        Ok(id)
    }

    /// Answers a query, or declines it with `None`, so that the other member need not wait.
    pub fn answer_query(
        &mut self,
        now: Duration,
        id: QueryId,
        answer: Option<Vec<u8>>,
    ) -> Result<(), GossipError> {
        check_size("the bytes of the answer", answer.as_ref().map_or(0, Vec::len), MAX_ANSWER_BYTES)?;
        self.finish_query(now, id, answer.map_or(QueryReply::Declined, QueryReply::Answered))
    }

    /// Gives up on a query. The other member lists this one as unfinished, and need not wait.
    pub fn fail_query(&mut self, now: Duration, id: QueryId) -> Result<(), GossipError> {
        self.finish_query(now, id, QueryReply::Failed)
    }

    fn finish_query(&mut self, now: Duration, id: QueryId, reply: QueryReply) -> Result<(), GossipError> {
        self.now = now;
        let query = self.queries.received.get_mut(&id).filter(|it| it.reply == QueryReply::Acknowledged);
        let query = query.filter(|it| now < it.deadline).ok_or(GossipError::QueryEnded)?;
        (query.reply, query.attempts) = (reply, 0);
        self.send_reply(id);
        Ok(())
    }

    pub(super) fn deliver_query(&mut self, query: QueryRumour) {
        let is_valid = check_message(&query.name, &query.payload).and(check_name(&query.from)).is_ok()
            && measure(&query) < MAX_RUMOUR_BYTES;
        let is_old = self.recent_queries.is_from_before(query.id.time);
        if !is_valid || is_old || !self.recent_queries.record(query.id.time, query.id.nonce, ()) {
            return;
        }
        self.relay_message(Rumour::Query(query.clone()));
        let QueryRumour { id, from, reply_to, name, payload, filter, timeout_ms } = query;
        if filter.is_match(&self.own.name, &self.own.tags) {
            let timeout = Duration::from_millis(timeout_ms.into()).min(LONGEST_QUERY);
            let deadline = self.now + timeout;
            let reply = QueryReply::Acknowledged;
            self.queries
                .received
                .insert(id, ReceivedQuery { deadline, reply_to, reply, attempts: 0, resend_at: NEVER });
            self.events.push_back(GossipEvent::Query(IncomingQuery { id, from, name, payload, timeout }));
            self.send_reply(id);
        }
    }

    fn send_reply(&mut self, id: QueryId) {
        let Some(query) = self.queries.received.get_mut(&id) else { return };
        query.attempts += 1;
        let again_at = self.now + self.timing.probe_timeout * 2 * query.attempts;
        query.resend_at = if query.attempts < MAX_REPLY_ATTEMPTS { again_at } else { NEVER };
        let to = query.reply_to;
        let reply = query.reply.clone();
        let from = self.own.name.clone();
        if to == self.address() {
            self.queries.stop_resending(id, reply != QueryReply::Acknowledged);
            self.record_reply(id, from, reply);
        } else {
            self.send_message(to, &WireMessage::Reply { query: id, from, reply_to: self.address(), reply });
        }
    }

    pub(super) fn handle_reply(
        &mut self,
        id: QueryId,
        from: String,
        reply_to: SocketAddr,
        reply: QueryReply,
    ) {
        self.send_message(
            reply_to,
            &WireMessage::Receipt { query: id, is_final: reply != QueryReply::Acknowledged },
        );
        if check_name(&from).is_ok() {
            self.record_reply(id, from, reply);
        }
    }

    fn record_reply(&mut self, id: QueryId, from: String, reply: QueryReply) {
        let Some(query) = self.queries.asked.get_mut(&id).filter(|it| !it.finished.contains(&from)) else {
            return;
        };
        query.silent.remove(&from);
        if query.unfinished.insert(from.clone()) {
            self.events.push_back(GossipEvent::Progress(id, QueryProgress::Acknowledged(from.clone())));
        }
        if reply != QueryReply::Acknowledged {
            query.finished.extend(query.unfinished.take(&from));
        }
        if reply == QueryReply::Failed {
            query.failed.insert(from.clone());
        }
        if let QueryReply::Answered(answer) = reply {
            self.events.push_back(GossipEvent::Progress(id, QueryProgress::Answered(from, answer)));
        }
        self.end_query_if_complete(id);
    }

    fn end_query_if_complete(&mut self, id: QueryId) {
        if self.queries.asked.get(&id).is_some_and(|it| it.silent.is_empty() && it.unfinished.is_empty()) {
            self.end_query(id);
        }
    }

    fn end_query(&mut self, id: QueryId) {
        if let Some(query) = self.queries.asked.remove(&id) {
            let [silent, unfinished] = [query.silent, &query.unfinished | &query.failed].map(Vec::from_iter);
            self.events.push_back(GossipEvent::Progress(id, QueryProgress::Ended { silent, unfinished }));
        }
    }

    pub(super) fn run_query_timers(&mut self) {
        let now = self.now;
        self.queries.received.retain(|_, query| now < query.deadline);
        let unconfirmed = self.queries.received.iter().filter(|(_, query)| query.resend_at <= now);
        unconfirmed.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.send_reply(id));
        let overdue = self.queries.asked.iter().filter(|(_, query)| query.deadline <= now);
        overdue.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| self.end_query(id));
    }
}
