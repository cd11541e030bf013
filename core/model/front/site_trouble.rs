//! Judges the requests of one host name, over all fronts. The rules count requests and not seconds, so they hold for
//! three visitors an hour as for a thousand a second.
//!
//! A run begins with a slice in which too many requests failed, and ends once more requests have been answered than
//! chance can explain. A run is trouble if it has lasted, has too many failures to be noise, and is not the doing of a
//! single client.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::site_visits::{
    FailingPage, LONGEST_FAILURE_GAP, MAX_SLICES, SLICE_LENGTH, SiteVisits, SliceFailures, VisitSlice,
};
use super::streaks::RequestStreak;
use super::traffic::HostTraffic;
use crate::units::{Millis, WallMs};

/// A site may fail this share of its requests. Trouble that has begun lasts down to half of it, so that a share near
/// the limit does not flap.
const TOLERATED_PER_MILLE: u64 = 50;
/// Trouble has this many failures more than the tolerated share. Three of 20 requests are then enough.
const EXCESS_FAILURES: u64 = 2;
/// Longer than the delay with which another host reports an answer, and than the hiccup of a restart.
const SHORTEST_TROUBLE: Millis = Millis(10_000);
/// The answers of this time before a run's last failure count against it, up to the number below. A site with more
/// traffic has more runs by chance, and can afford to wait for more evidence.
const EVIDENCE_WINDOW: Millis = Millis(90_000);
const MAX_EARLIER_ANSWERS: u64 = 100;
/// A run is over once this many of its failures have failed to come.
const MISSED_FAILURES: u64 = 5;
/// Trouble outlasts its last failure by twice its length, but at least by this, if no visitor comes.
const SHORTEST_MEMORY: Millis = Millis(20_000);
/// Without an answer for this long, all requests fail, even if only a part did before.
const SHORTEST_OUTAGE: Millis = Millis(30_000);
/// Nine of ten requests may fail for a while without any answer, but hardly this many.
const FAILURES_OF_TOTAL: u64 = 50;
/// The share is that of the last half minute, or of this many requests if those took longer.
const SHARE_REQUESTS: u64 = 30;
/// Of the requests of real visitors, at least one in this many repeats a request that has worked.
const CONFIRMED_ONE_IN: u64 = 50;
const BROKEN_PAGE_FAILURES: u64 = 10;
const MAX_SLICE_COUNT: u64 = 100_000_000;
const MAX_NAMED_PAGES: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FailureExtent {
    /// One page fails every time, but it has few of the site's requests.
    OnePage,
    Part,
    All,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestTrouble {
    pub extent: FailureExtent,
    pub since: WallMs,
    pub percent: u8,
    /// True if clients cannot have provoked these failures.
    pub is_confirmed: bool,
    /// True if the failures are those of strangers with new requests, or may be long polls.
    pub may_be_scan: bool,
    /// True if most of the visitors have given up waiting.
    pub is_hang: bool,
    pub pages: Vec<String>,
}

impl RequestTrouble {
    /// `name` is the host name, or `*` for a site that takes every name.
    pub fn describe(&self, name: &str) -> String {
        let named = match self.pages.split_last() {
            Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
            Some(_) | None => self.pages.concat(),
        };
        let mostly = if named.is_empty() { String::new() } else { format!(", mostly {named}") };
        match self.extent {
            FailureExtent::OnePage => format!("every request for {named} on {name} fails"),
            FailureExtent::Part => format!("{} % of the requests for {name} fail{mostly}", self.percent),
            FailureExtent::All => format!("all requests for {name} fail{mostly}"),
        }
    }
}

/// Adds up the visits of all fronts, as far back as each of them remembers.
pub fn add_up_visits<'a>(hosts: impl Iterator<Item = &'a HostTraffic>, name: &str) -> SiteVisits {
    let mut sum = SiteVisits::default();
    let mut horizon = WallMs(0);
    let mut streaks = Vec::new();
    for traffic in hosts {
        let Some(sites) = &traffic.sites else {
            streaks.extend_from_slice(&traffic.streaks);
            continue;
        };
        let Some(visits) = sites.get(name) else { continue };
        sum.add_visits(visits);
        if visits.slices.len() >= MAX_SLICES {
            horizon = horizon.max(visits.slices[0].at);
        }
    }
    add_streaks(&mut sum, &streaks);
    sum.slices.retain(|slice| slice.at >= horizon);
    // No front serves that many, and the products of such counts cannot overflow.
    for slice in &mut sum.slices {
        let failures =
            slice.failures.iter_mut().flat_map(|it| [&mut it.count, &mut it.confirmed, &mut it.hung]);
        failures.chain([&mut slice.answered]).for_each(|count| *count = MAX_SLICE_COUNT.min(*count));
    }
    sum
}

/// A front's process of 0.13 does not count its answers by time, so only the failures since the last answer can be judged.
fn add_streaks(sum: &mut SiteVisits, streaks: &[RequestStreak]) {
    let answers = streaks.iter().filter(|streak| streak.failed == 0);
    sum.last_answer = sum.last_answer.max(answers.map(|streak| streak.until).max());
    let last_answer = sum.last_answer.unwrap_or_default();
    for streak in streaks.iter().filter(|streak| streak.failed > 0 && streak.from >= last_answer) {
        for (at, count) in [(streak.from, 1), (streak.until, u64::from(streak.failed) - 1)] {
            let failures =
                SliceFailures { from: at, until: at, count, confirmed: count, ..SliceFailures::default() };
            sum.add_slice(&VisitSlice { at, answered: 0, failures: (count > 0).then_some(failures) });
        }
    }
}

fn count_answered(slices: &[VisitSlice]) -> u64 {
    slices.iter().map(|slice| slice.answered).sum()
}

fn count_failed(slices: &[VisitSlice]) -> u64 {
    slices.iter().map(VisitSlice::count_failed).sum()
}

fn list_failures(slices: &[VisitSlice]) -> impl DoubleEndedIterator<Item = &SliceFailures> {
    slices.iter().filter_map(|slice| slice.failures.as_ref())
}

/// Returns the positions of the first and the last slice of the newest run.
fn find_last_run(slices: &[VisitSlice], tolerated: u64) -> Option<(usize, usize)> {
    let mut run: Option<(usize, usize)> = None;
    for (position, slice) in slices.iter().enumerate() {
        if slice.count_failed() * 1_000 <= slice.count_all() * tolerated {
            continue;
        }
        let continued = run.filter(|&(first, last)| {
            let (own, between) = (&slices[first..=last], &slices[last + 1..position]);
            // A young run says little about its share yet, so it is given some answers on credit.
            count_answered(between) * count_failed(own) < MISSED_FAILURES * (count_answered(own) + 4)
                && slice.at.duration_since(slices[last].at) <= LONGEST_FAILURE_GAP
        });
        run = Some((continued.map_or(position, |(first, _)| first), position));
    }
    run
}

/// The slices from the first to the last with too many failures, and those around them.
struct FailureRun<'a> {
    earlier: &'a [VisitSlice],
    own: &'a [VisitSlice],
    later: &'a [VisitSlice],
    from: WallMs,
    until: WallMs,
    last_answer: WallMs,
}

impl<'a> FailureRun<'a> {
    fn find(visits: &'a SiteVisits, tolerated: u64) -> Option<Self> {
        let (first, last) = find_last_run(&visits.slices, tolerated)?;
        let own = &visits.slices[first..=last];
        Some(Self {
            earlier: &visits.slices[..first],
            own,
            later: &visits.slices[last + 1..],
            from: list_failures(own).next()?.from,
            until: list_failures(own).next_back()?.until,
            last_answer: visits.last_answer.unwrap_or_default(),
        })
    }

    fn length(&self) -> Millis {
        self.until.duration_since(self.from)
    }

    /// The first and the last slice may have answers from before and after the trouble.
    fn has_no_answer_within(&self) -> bool {
        self.own.len() > 2 && count_answered(&self.own[1..self.own.len() - 1]) == 0
    }

    fn is_over(&self, is_outage: bool, now: WallMs) -> bool {
        let failed = count_failed(self.own);
        let answers_since = count_answered(self.later);
        let answered_for = self.last_answer.duration_since(self.until);
        let usual_gap = self.length().0 / failed;
        // Once the visitors have left, a short burst of errors must not grow into an outage. But nobody may be told that
        // a real outage is over before anybody has been answered.
        let memory = if is_outage && self.length() >= SHORTEST_OUTAGE {
            LONGEST_FAILURE_GAP
        } else {
            Millis(self.length().0 * 2).clamp(SHORTEST_MEMORY, LONGEST_FAILURE_GAP)
        };
        now.duration_since(self.until) > memory
            || (answers_since > 0 && answers_since * failed >= MISSED_FAILURES * count_answered(self.own))
            || (answered_for > Millis(0) && self.has_no_answer_within())
            || answered_for.0 >= (usual_gap * 2 * MISSED_FAILURES).max(SLICE_LENGTH.0 / 2)
    }

    fn is_total(&self, earlier: Option<FailureExtent>) -> bool {
        let was_total = earlier == Some(FailureExtent::All);
        let silence = if earlier == Some(FailureExtent::Part) { SHORTEST_OUTAGE } else { SHORTEST_TROUBLE };
        let unanswered = list_failures(self.own).filter(|failures| failures.from > self.last_answer);
        let silent_for = self.until.duration_since(self.last_answer);
        let has_many = unanswered.map(|failures| failures.count).sum::<u64>() >= FAILURES_OF_TOTAL;
        (self.last_answer < self.own[0].at + SLICE_LENGTH && silent_for >= silence)
            || (has_many && silent_for >= SHORTEST_TROUBLE)
            // Slow requests may still fail just after the first answer.
            || (was_total && self.has_no_answer_within())
    }

    fn is_noise(&self, tolerated: u64, is_total: bool) -> bool {
        let recent =
            self.earlier.iter().filter(|slice| self.until.duration_since(slice.at) <= EVIDENCE_WINDOW);
        let earlier = recent.map(|slice| slice.answered).sum::<u64>().min(MAX_EARLIER_ANSWERS);
        let failed = count_failed(self.own);
        let requests = failed + if is_total { 0 } else { count_answered(self.own) + earlier };
        self.length() < SHORTEST_TROUBLE || failed * 1_000 < EXCESS_FAILURES * 1_000 + requests * tolerated
    }

    /// True if hardly anybody fails but one client.
    fn is_of_one_client(&self) -> bool {
        let mut by_client = BTreeMap::new();
        for (client, count) in list_failures(self.own).flat_map(|failures| &failures.clients) {
            *by_client.entry(client).or_insert(0_u64) += u64::from(u32::try_from(*count).unwrap_or(u32::MAX));
        }
        let most = by_client.into_values().max().unwrap_or(0);
        let others = count_failed(self.own).saturating_sub(most);
        most > EXCESS_FAILURES
            && (others < 2 || others * 1_000 < (others + count_answered(self.own)) * TOLERATED_PER_MILLE)
    }

    /// A busy slice at either end of the run has answers from outside the trouble, so it is left out.
    fn list_telling_slices(&self) -> &[VisitSlice] {
        let mut slices = self.own;
        let is_busy = |slice: &VisitSlice| slice.count_all() >= SHARE_REQUESTS;
        if slices.len() > 1 && is_busy(&slices[0]) {
            slices = &slices[1..];
        }
        if slices.len() > 1 && slices.last().is_some_and(is_busy) {
            slices = &slices[..slices.len() - 1];
        }
        slices
    }
}

/// Returns the recent share of failures, which is never rounded to none or all.
fn measure_percent(slices: &[VisitSlice]) -> u8 {
    let is_enough =
        |tail: &&[VisitSlice]| tail.len() >= 3 && count_answered(tail) + count_failed(tail) >= SHARE_REQUESTS;
    let tail = (0..slices.len()).rev().map(|first| &slices[first..]).find(is_enough).unwrap_or(slices);
    let all = (count_failed(tail) + count_answered(tail)).max(1);
    ((count_failed(tail) * 100 + all / 2) / all).clamp(1, 99) as u8
}

fn list_worst_pages(visits: &SiteVisits, since: WallMs) -> Vec<String> {
    let mut pages = Vec::from_iter(visits.failing_pages.iter().filter(|page| page.until >= since));
    pages.sort_by_key(|page| Reverse(page.failed));
    pages.into_iter().take(MAX_NAMED_PAGES).map(|page| page.page.clone()).collect()
}

fn judge_run(
    visits: &SiteVisits,
    earlier: Option<FailureExtent>,
    start: WallMs,
    now: WallMs,
) -> Option<RequestTrouble> {
    let tolerated = TOLERATED_PER_MILLE / if earlier.is_some() { 2 } else { 1 };
    let run = FailureRun::find(visits, tolerated).filter(|run| run.until > start)?;
    let is_total = run.is_total(earlier);
    // Once an outage has lasted, only new visitors come, and those confirm nothing.
    let was_confirmed =
        is_total && (earlier == Some(FailureExtent::All) || visits.last_confirmed > visits.last_answer);
    if run.is_over(was_confirmed, now) || run.is_noise(tolerated, is_total) || run.is_of_one_client() {
        return None;
    }
    let is_hang =
        list_failures(run.own).map(|failures| failures.hung).sum::<u64>() * 2 > count_failed(run.own);
    let confirmed: u64 = list_failures(run.own).map(|failures| failures.confirmed).sum();
    Some(RequestTrouble {
        extent: if is_total { FailureExtent::All } else { FailureExtent::Part },
        since: run.from,
        percent: if is_total { 100 } else { measure_percent(run.list_telling_slices()) },
        is_confirmed: was_confirmed
            || (confirmed >= 2 && confirmed * CONFIRMED_ONE_IN >= count_answered(run.list_telling_slices())),
        may_be_scan: !was_confirmed
            && confirmed * CONFIRMED_ONE_IN < count_failed(run.own)
            && (is_hang
                || list_failures(run.own).next_back().is_some_and(|failures| !failures.clients.is_empty())),
        is_hang,
        pages: list_worst_pages(visits, run.from),
    })
}

fn find_broken_page(visits: &SiteVisits, start: WallMs, now: WallMs) -> Option<RequestTrouble> {
    // A page is broken until it has worked again, or its instances were replaced.
    let is_broken = |page: &&FailingPage| {
        page.in_a_row >= BROKEN_PAGE_FAILURES
            && page.until.duration_since(page.broken_since) >= SHORTEST_TROUBLE
            && page.until > start
            && now.duration_since(page.until) <= LONGEST_FAILURE_GAP
    };
    let broken = Vec::from_iter(visits.failing_pages.iter().filter(is_broken).take(MAX_NAMED_PAGES));
    let since = broken.iter().map(|page| page.broken_since).min()?;
    Some(RequestTrouble {
        extent: FailureExtent::OnePage,
        since,
        percent: measure_percent(&visits.slices),
        is_confirmed: false,
        may_be_scan: false,
        is_hang: false,
        pages: broken.into_iter().map(|page| page.page.clone()).collect(),
    })
}

/// `earlier` is the trouble in the previous view. Failures before `start` were those of instances that are gone.
pub fn judge_requests(
    visits: &SiteVisits,
    earlier: Option<FailureExtent>,
    start: WallMs,
    now: WallMs,
) -> Option<RequestTrouble> {
    judge_run(visits, earlier, start, now).or_else(|| find_broken_page(visits, start, now))
}
