//! Accounts for the times that no quorum observed. As after the loss of one node, a service then counts as down unless
//! the record of its own node shows that it may have kept running.

use std::collections::BTreeSet;

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;

use super::blind_times::{BlindCause, BlindTime, SHORTEST_QUORUM_LOSS};
use super::episode::{Episode, NO_QUORUM};
use super::record::TroubleRecord;
use crate::trouble::problem::{ProblemKind, ProblemSubject};
use crate::trouble::spans::{TimeSpan, unite_spans};

/// Lists an episode of the cluster for each blackout, and one for each of its services.
pub(super) fn list_blackouts(records: &[TroubleRecord], observed: &[TimeSpan]) -> Vec<Episode> {
    let times = records.iter().flat_map(|record| &record.blind.times);
    let blind = unite_spans(times.filter(|time| time.cause != BlindCause::NodeStopped).map(|time| time.span));
    let gaps = blind.iter().flat_map(|span| span.list_gaps(observed));
    gaps.filter_map(|gap| explain_gap(records, gap)).flatten().collect()
}

/// True if a node may merely not have taken its next view yet.
pub(super) fn awaits_view(records: &[TroubleRecord], since: WallMs) -> bool {
    records.iter().any(|record| record.is_observing && record.until <= since)
}

fn list_times(record: &TroubleRecord, gap: TimeSpan) -> impl Iterator<Item = &BlindTime> {
    record.blind.times.iter().filter(move |time| time.span.overlaps(gap))
}

fn explain_gap(records: &[TroubleRecord], gap: TimeSpan) -> Option<Vec<Episode>> {
    let witnesses: Vec<&TroubleRecord> =
        records.iter().filter(|it| list_times(it, gap).next().is_some()).collect();
    let (stopped, others): (Vec<&BlindTime>, Vec<&BlindTime>) =
        records.iter().flat_map(|it| list_times(it, gap)).partition(|it| it.cause == BlindCause::NodeStopped);
    // The node that saw the cluster last knows best what should have run.
    let newest = others.iter().filter(|time| time.span.from <= gap.from).max_by_key(|time| time.span.from)?;
    // The nodes whose records are missing may have had a quorum.
    if witnesses.len() <= newest.spare_nodes || awaits_view(records, gap.from) {
        return None;
    }
    let were_all_off =
        witnesses.iter().all(|it| list_times(it, gap).any(|time| time.cause == BlindCause::HostOff));
    let is_long = gap.length() >= SHORTEST_QUORUM_LOSS;
    let is_blackout = if were_all_off {
        is_long || witnesses.len() == records.len()
    } else {
        is_long && !records.iter().any(|record| record.cut_off.has_forgotten(gap.from))
    };
    if !is_blackout {
        return None;
    }
    let (kind, cause) = match (were_all_off, witnesses.len()) {
        (true, 1) => (ProblemKind::NodeLost, "The host was off"),
        (true, _) => (ProblemKind::NodeLost, "The hosts were off"),
        (false, _) => (ProblemKind::NoQuorum, NO_QUORUM),
    };
    let is_open = others.iter().any(|time| time.is_open && time.span.until == gap.until);
    let whole = Episode { is_open, ..Episode::new(ProblemSubject::Cluster, kind, cause.to_owned(), gap) };
    let uncertain: BTreeSet<&ServiceName> = stopped.iter().flat_map(|time| &time.services).collect();
    let down = newest.services.iter().filter(|name| !uncertain.contains(name));
    let mut episodes = Vec::from_iter(down.map(|name| Episode {
        subject: ProblemSubject::Service(name.clone()),
        kind: ProblemKind::Down,
        ..whole.clone()
    }));
    episodes.push(whole);
    Some(episodes)
}
