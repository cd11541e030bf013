//! Decides what each request says about its site. An error counts only if its page has worked before, and it is
//! confirmed only if the client cannot have provoked it.

use super::pages::{RecentMarks, VisitMark, mark_page, name_page};
use super::site_visits::{
    FailingPage, LONGEST_FAILURE_GAP, MAX_FAILING_PAGES, SiteVisits, SliceFailures, VisitSlice,
};
use crate::units::{Millis, WallMs};

/// A visitor who leaves a held request sooner has not been kept waiting.
const SHORTEST_HOLD: Millis = Millis(1_000);
/// A page that has once taken this long may be a long poll, which visitors leave all the time.
const SLOW_ANSWER: Millis = Millis(3_000);
/// An address with this many more answers than all others together is probably a load balancer.
const SHARED_LEAD: u8 = 5;
const SHARED_TIME: Millis = Millis(300_000);
const MAX_LEAD: u8 = 50;
/// The count of a page that has worked again begins anew after this time without a failure.
const PAGE_CALM: Millis = Millis(120_000);

/// About a thousand pages.
pub type KnownPages = RecentMarks<256>;

#[derive(Debug, Clone, Copy)]
pub struct VisitRequest<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub address: VisitMark,
    /// The address together with the headers that differ between visitors, such as the cookies.
    pub visitor: VisitMark,
    pub is_probe: bool,
    pub took: Millis,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisitResult {
    Answered,
    /// The application has answered with a status from 400 to 499.
    Refused,
    /// The application has answered with a server error, or has given no complete answer.
    Failed,
    /// The visitor left while the application worked on the request.
    Abandoned,
    /// The front has answered with an error, because no instance took the request.
    Unserved,
    /// The visitor left before any instance took the request.
    AbandonedInHold,
}

/// What a request proves by itself, if anything.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VisitProof {
    Serves,
    Fails,
}

/// What one front knows of one host name. Its size is fixed: about 20 kB.
#[derive(Debug, Clone, Default)]
pub struct SiteWatch {
    pub visits: SiteVisits,
    /// These outlast the front's process, or a restart would make a scanner's errors of an outage.
    pub pages: KnownPages,
    pub has_unsaved_pages: bool,
    /// The requests that have had a good answer, each with its visitor and its exact address.
    requests: RecentMarks<1_024>,
    /// The address that gets most answers if there is one, by Boyer and Moore's vote, with its lead.
    main_address: Option<(VisitMark, u8)>,
    /// Since when that address has had the lead.
    main_since: WallMs,
    has_several_addresses: bool,
    /// The last two addresses that were answered, each with its time. The newest comes first.
    last_addresses: [Option<(VisitMark, WallMs)>; 2],
    /// The address and the visitor of the last failure, and its time.
    last_failure: Option<(VisitMark, VisitMark, WallMs)>,
}

impl VisitRequest<'_> {
    fn is_read(&self) -> bool {
        matches!(self.method, "GET" | "HEAD")
    }

    fn mark_exactly(&self) -> VisitMark {
        self.visitor.and(self.method).and(self.path).and(self.query)
    }
}

fn mark_any_visit() -> VisitMark {
    VisitMark::of("any visit")
}

impl SiteWatch {
    pub fn add_request(
        &mut self,
        request: &VisitRequest<'_>,
        result: VisitResult,
        now: WallMs,
    ) -> Option<VisitProof> {
        let page = mark_page(request.method, request.path, request.query);
        if result == VisitResult::Answered {
            self.has_unsaved_pages |= self.pages.add(page);
            self.has_unsaved_pages |= request.took >= SLOW_ANSWER && self.pages.add(page.and("slow"));
        }
        let is_mended = result == VisitResult::Answered && self.mark_working(request);
        if request.is_probe {
            // On a quiet site, the next visitor may come hours later.
            return is_mended.then(|| self.count_answer(now));
        }
        let is_known = self.pages.contains(page);
        // A new site has no page that has worked, but its home page is nothing that a scanner makes up.
        let is_first_home_page = || {
            (request.method, request.path, request.query) == ("GET", "/", "")
                && !self.pages.contains(mark_any_visit())
        };
        let is_unserved = match result {
            VisitResult::Answered | VisitResult::Refused if is_known => {
                if result == VisitResult::Answered {
                    self.remember_visitor(request, now);
                }
                return Some(self.count_answer(now));
            }
            VisitResult::Unserved => true,
            VisitResult::AbandonedInHold if request.took >= SHORTEST_HOLD => true,
            VisitResult::Failed if is_known || is_first_home_page() => false,
            VisitResult::Abandoned
                if is_known && request.took >= SLOW_ANSWER && !self.pages.contains(page.and("slow")) =>
            {
                false
            }
            _ => return None,
        };
        let is_hang = result == VisitResult::Abandoned;
        self.add_failure(request, is_unserved, is_hang, now).then_some(VisitProof::Fails)
    }

    fn count_answer(&mut self, now: WallMs) -> VisitProof {
        // The slices of a clock that was set back would be older than all others, and be dropped at once.
        if self.visits.slices.last().is_some_and(|last| last.at > now + PAGE_CALM) {
            self.visits = SiteVisits::default();
        }
        self.visits.add_slice(&VisitSlice { at: now, answered: 1, failures: None });
        self.visits.last_answer = Some(now);
        VisitProof::Serves
    }

    fn remember_visitor(&mut self, request: &VisitRequest<'_>, now: WallMs) {
        if self.last_addresses[0].is_some_and(|(address, _)| address != request.address) {
            self.last_addresses.swap(0, 1);
        }
        self.last_addresses[0] = Some((request.address, now));
        if self.pages.add(mark_any_visit()) {
            self.has_unsaved_pages = true;
            // The home page has counted only for lack of any other.
            self.visits.failing_pages.clear();
        }
        self.requests.add(request.mark_exactly());
        self.has_several_addresses |= self.main_address.is_some_and(|(main, _)| main != request.address);
        self.main_address = Some(match self.main_address {
            Some((main, lead)) if main == request.address => (main, (lead + 1).min(MAX_LEAD)),
            Some((main, lead @ 1..)) => (main, lead - 1),
            _ => {
                self.main_since = now;
                (request.address, 1)
            }
        });
    }

    /// Returns true if the page has been failing until now.
    fn mark_working(&mut self, request: &VisitRequest<'_>) -> bool {
        let mut broken = self.visits.failing_pages.iter_mut().filter(|page| page.in_a_row > 0).peekable();
        let Some(name) = broken.peek().map(|_| name_page(request.method, request.path)) else { return false };
        broken.find(|page| page.page == name).map(|page| page.in_a_row = 0).is_some()
    }

    /// True if all visitors may come from this address.
    fn is_shared(&self, address: VisitMark, is_confirmed: bool, now: WallMs) -> bool {
        let Some((main, lead)) = self.main_address else { return true };
        let is_other =
            |(other, at): (VisitMark, WallMs)| other != address && now.duration_since(at) <= PAGE_CALM;
        let serves_others = self.last_addresses.iter().all(|last| last.is_some_and(is_other));
        // A scanner gets many answers too, but it has only just come.
        let is_established =
            lead >= SHARED_LEAD && (is_confirmed || now.duration_since(self.main_since) >= SHARED_TIME);
        main == address && !serves_others && (is_established || !self.has_several_addresses)
    }

    /// Returns false if a single client or a scanner may have provoked the failure.
    fn add_failure(
        &mut self,
        request: &VisitRequest<'_>,
        is_unserved: bool,
        is_hang: bool,
        now: WallMs,
    ) -> bool {
        let earlier = self.last_failure.replace((request.address, request.visitor, now));
        let earlier = earlier.filter(|(_, _, at)| now.duration_since(*at) <= LONGEST_FAILURE_GAP);
        let follows_other_address = earlier.is_some_and(|(address, _, _)| address != request.address);
        let follows_other_visitor = earlier.is_some_and(|(_, visitor, _)| visitor != request.visitor);
        // A client chooses its headers and its values, so only a request that has worked just like this is a proof. The
        // front does not know the body, so for a write it takes a second visitor.
        let has_worked =
            self.requests.contains(request.mark_exactly()) && (request.is_read() || follows_other_visitor);
        // While the site answers others, a request that hangs may be a long poll that has had nothing to wait for so far.
        let may_be_poll = is_hang && self.visits.last_answer > Some(now - request.took);
        let is_confirmed = is_unserved || (has_worked && !may_be_poll);
        let is_everybody = is_unserved || self.is_shared(request.address, is_confirmed, now);
        self.visits.last_confirmed = self.visits.last_confirmed.max(is_confirmed.then_some(now));
        let failures = SliceFailures {
            from: now,
            until: now,
            count: 1,
            confirmed: u64::from(is_confirmed),
            hung: u64::from(is_hang),
            clients: Vec::from_iter((!is_everybody).then(|| (request.address.shorten(), 1))),
        };
        self.visits.add_slice(&VisitSlice { at: now, answered: 0, failures: Some(failures) });
        if !is_unserved {
            let is_echoed = !may_be_poll && (is_everybody || follows_other_address);
            self.add_failing_page(name_page(request.method, request.path), is_echoed, now);
        }
        !may_be_poll && (is_everybody || (is_confirmed && follows_other_address))
    }

    fn add_failing_page(&mut self, name: String, is_echoed: bool, now: WallMs) {
        let last_answer = self.visits.last_answer;
        let pages = &mut self.visits.failing_pages;
        pages.retain(|page| {
            now.duration_since(page.until) <= if page.in_a_row > 0 { LONGEST_FAILURE_GAP } else { PAGE_CALM }
        });
        let position = pages.iter().position(|page| page.page == name).unwrap_or_else(|| {
            if pages.len() == MAX_FAILING_PAGES {
                pages.sort_by_key(|page| (now.duration_since(page.until) <= PAGE_CALM, page.failed));
                pages.remove(0);
            }
            pages.push(FailingPage { page: name, ..FailingPage::default() });
            pages.len() - 1
        });
        let page = &mut pages[position];
        if page.in_a_row == 0 {
            page.broken_since = now;
        }
        page.failed += 1;
        page.in_a_row += u64::from(page.in_a_row == 0 || (is_echoed && last_answer >= Some(page.until)));
        page.until = now;
    }
}
