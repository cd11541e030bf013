//! Decides when each entrance of a service is tried, and when its failures have lasted long enough to be reported.

use std::collections::{BTreeMap, BTreeSet};

use quorate_model::ids::{NodeId, ServiceName, Token};
use quorate_model::probes::{
    CertificateTrust, Entrance, EntranceKind, FAILURE_PATIENCE, MAX_FINDINGS, NoAnswer, UntrustedName,
    has_room_for,
};
use quorate_model::units::{BootMs, Millis};

/// With more entrances than this, they take turns, and a failure is found later.
const MAX_PROBES_PER_ROUND: usize = 128;
/// Just under one and two calm rounds. A route's request reaches the application, so it is sent less often.
const PORT_INTERVAL: Millis = Millis(4_500);
const ROUTE_INTERVAL: Millis = Millis(9_500);
/// The certificate of a name that is no longer probed is forgotten after this time.
const CERTIFICATE_MEMORY: Millis = Millis(120_000);
/// For another address of a host that has never answered, once the service has had the time to start.
const CLOSED_INTERVAL: Millis = Millis(120_000);

#[derive(Debug, Clone, Copy)]
struct Failure {
    since: BootMs,
    latest: NoAnswer,
    is_lasting: bool,
}

#[derive(Debug, Default)]
struct EntranceRecord {
    due: BootMs,
    has_answered: bool,
    failure: Option<Failure>,
}

impl EntranceRecord {
    fn counts(&self, entrance: &Entrance) -> bool {
        self.has_answered || entrance.kind != EntranceKind::OtherAddress
    }
}

#[derive(Debug, Default)]
pub struct AnswerLog {
    entrances: BTreeMap<Entrance, EntranceRecord>,
    /// By the node of a front and a host name. A release replaces the entrances of its service, but not the certificate.
    certificates: BTreeMap<(NodeId, String), CertificateRecord>,
    fronts: BTreeMap<NodeId, Token>,
}

#[derive(Debug)]
struct CertificateRecord {
    is_trusted: bool,
    was_trusted: bool,
    seen_at: BootMs,
}

impl AnswerLog {
    /// Forgets all other entrances, and returns those that are to be tried now.
    pub fn begin_round(&mut self, entrances: Vec<Entrance>, now: BootMs) -> Vec<Entrance> {
        let mut known = std::mem::take(&mut self.entrances);
        for entrance in entrances {
            let record = known.remove(&entrance).unwrap_or_default();
            self.entrances.entry(entrance).or_insert(record);
        }
        self.certificates.retain(|_, record| now.duration_since(record.seen_at) < CERTIFICATE_MEMORY);
        let mut due = Vec::from_iter(self.entrances.iter().filter(|(_, record)| record.due <= now));
        due.sort_by_key(|(_, record)| record.due);
        due.into_iter().take(MAX_PROBES_PER_ROUND).map(|(entrance, _)| entrance.clone()).collect()
    }

    pub fn record(&mut self, entrance: &Entrance, outcome: Result<(), NoAnswer>, sent: BootMs, now: BootMs) {
        let Some(record) = self.entrances.get_mut(entrance) else { return };
        let earlier = record.failure;
        record.has_answered |= outcome.is_ok();
        record.failure = outcome.err().map(|latest| {
            let since = earlier.map_or(sent, |failure| failure.since);
            Failure { since, latest, is_lasting: earlier.is_some() && now >= since + FAILURE_PATIENCE }
        });
        record.due = match record.failure {
            // A doubt goes first, so that it is settled soon in a large cluster too.
            Some(failure) if !failure.is_lasting && record.counts(entrance) => BootMs(0),
            Some(failure) if !record.counts(entrance) => {
                sent + now.duration_since(failure.since).min(CLOSED_INTERVAL)
            }
            None if matches!(entrance.kind, EntranceKind::Route { .. }) => sent + ROUTE_INTERVAL,
            Some(_) | None => sent + PORT_INTERVAL,
        };
    }

    /// Forgets the certificates of the fronts that were replaced. A restart of the front is how an operator says that a
    /// certificate of a private authority is intended.
    pub fn set_fronts(&mut self, fronts: BTreeMap<NodeId, Token>) {
        self.certificates.retain(|(node, _), _| fronts.get(node) == self.fronts.get(node));
        self.fronts = fronts;
    }

    pub fn record_trust(&mut self, entrance: &Entrance, trust: CertificateTrust, now: BootMs) {
        let EntranceKind::Route { name, .. } = &entrance.kind else { return };
        let key = (entrance.node.clone(), name.clone());
        let is_trusted = trust != CertificateTrust::Untrusted;
        let was_trusted = trust == CertificateTrust::Trusted
            || self.certificates.get(&key).is_some_and(|record| record.was_trusted);
        self.certificates.insert(key, CertificateRecord { is_trusted, was_trusted, seen_at: now });
    }

    pub fn list_untrusted(&self) -> Vec<UntrustedName> {
        let untrusted = self.certificates.iter().filter(|(_, record)| !record.is_trusted);
        let mut names = Vec::from_iter(untrusted.map(|((node, name), record)| UntrustedName {
            name: name.clone(),
            node: node.clone(),
            was_trusted: record.was_trusted,
        }));
        names.sort_by(|one, other| (!one.was_trusted, &one.name).cmp(&(!other.was_trusted, &other.name)));
        names.truncate(MAX_FINDINGS);
        names
    }

    /// True if an entrance has not been tried yet, or has only just begun to fail.
    pub fn has_doubts(&self) -> bool {
        self.entrances.values().any(|record| record.due == BootMs(0))
    }

    /// The services with an entrance whose last probe, if any, got no answer.
    pub fn list_unproven(&self) -> BTreeSet<&ServiceName> {
        let counted = self.entrances.iter().filter(|(entrance, record)| record.counts(entrance));
        let unproven = counted.filter(|(_, record)| !record.has_answered || record.failure.is_some());
        unproven.map(|(entrance, _)| &entrance.service).collect()
    }

    pub fn list_unanswered(&self) -> Vec<(Entrance, NoAnswer)> {
        let mut found: Vec<(Entrance, NoAnswer)> = Vec::new();
        for (entrance, record) in self.entrances.iter().filter(|(entrance, record)| record.counts(entrance)) {
            let Some(failure) = record.failure.filter(|failure| failure.is_lasting) else { continue };
            if has_room_for(&found, entrance) {
                found.push((entrance.clone(), failure.latest));
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Version;

    use super::*;

    fn entrance(kind: EntranceKind, port: u16) -> Entrance {
        let service = "web".parse().unwrap();
        Entrance { service, version: Version(1), kind, node: "n1".parse().unwrap(), host: "h".into(), port }
    }

    /// Plays one round each second, and returns the seconds at which a failure stood in the report.
    fn list_alarms(kind: EntranceKind, is_down: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut log = AnswerLog::default();
        let play = |second: &u64| {
            let now = BootMs(second * 1_000);
            for due in log.begin_round(vec![entrance(kind.clone(), 80)], now) {
                log.record(&due, if is_down(*second) { Err(NoAnswer::Refused) } else { Ok(()) }, now, now);
            }
            !log.list_unanswered().is_empty()
        };
        (10..60).filter(play).collect()
    }

    #[test]
    fn only_a_lasting_failure_is_reported_and_an_answer_ends_it() {
        assert!(list_alarms(EntranceKind::Port, |second| (20..27).contains(&second)).is_empty());
        assert_eq!(
            list_alarms(EntranceKind::Port, |second| (20..30).contains(&second)),
            [28, 29, 30, 31, 32]
        );
    }

    #[test]
    fn another_address_of_the_host_counts_only_once_it_has_answered() {
        assert!(list_alarms(EntranceKind::OtherAddress, |_| true).is_empty());
        assert_eq!(list_alarms(EntranceKind::OtherAddress, |second| second >= 50), [58, 59]);
    }

    #[test]
    fn a_loss_of_trust_outlasts_a_release_and_ends_with_a_restart_of_the_front() {
        let kind = EntranceKind::Route {
            front: "front".parse().unwrap(),
            name: "a.example".into(),
            path: "/".into(),
        };
        let mut route = entrance(kind, 443);
        let mut log = AnswerLog::default();
        let mut probe = |route: &Entrance, trust, is_front_restarted: bool| {
            let fronts = (!is_front_restarted).then(|| (route.node.clone(), Token::default()));
            log.set_fronts(fronts.into_iter().collect());
            log.begin_round(vec![route.clone()], BootMs(1));
            log.record_trust(route, trust, BootMs(1));
            log.list_untrusted().first().map(|name| name.was_trusted)
        };
        assert_eq!(probe(&route, CertificateTrust::Trusted, false), None);
        route.version = Version(2);
        assert_eq!(probe(&route, CertificateTrust::Untrusted, false), Some(true));
        assert_eq!(probe(&route, CertificateTrust::Untrusted, true), Some(false));
    }

    #[test]
    fn many_entrances_take_turns_and_nothing_is_proven_before_the_last() {
        let all = Vec::from_iter((0..1_000).map(|port| entrance(EntranceKind::Port, port)));
        let mut log = AnswerLog::default();
        for round in 1..=8 {
            let now = BootMs(round * 5_000);
            let due = log.begin_round(all.clone(), now);
            assert_eq!(due.len(), MAX_PROBES_PER_ROUND);
            due.iter().for_each(|entrance| log.record(entrance, Ok(()), now, now));
            assert_eq!(log.list_unproven().is_empty(), round == 8);
        }
    }
}
