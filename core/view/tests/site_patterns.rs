//! Each pattern of traffic has its verdict, the level of its message, and a deadline for that message.

use quorate_model::front::VisitResult::{
    self, Abandoned, AbandonedInHold, Answered, Failed, Refused, Unserved,
};
use quorate_state::incident::IncidentStatus;

use super::site_traffic::{Draw, DrawnRequest, HOSTS, PlayedSite};
use super::*;
use crate::SiteState::{self, Down, FailingInPart, Serving};

const SEEDS: std::ops::Range<u64> = 0..3;
/// Requests in an hour.
const QUIET: u64 = 3;
const TWENTY_IN_TWO_MINUTES: u64 = 600;
const STEADY: u64 = 3_600;
const BUSY: u64 = 72_000;
const FLOOD: u64 = 3_600_000;

#[derive(Clone, Copy, PartialEq)]
enum Visitors {
    Many,
    /// A load balancer hides their addresses.
    BehindOneAddress,
    /// One script asks for the same page with ever new values.
    OneScript,
    /// They call an API by POST.
    Posting,
}

#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// This many of a hundred requests get an error, while the health check passes.
    Share(u64),
    /// Requests hang until their visitors leave.
    Hang,
    /// This page always fails.
    Page(&'static str),
    /// The health check's page fails too.
    Everything,
    /// One front reaches no instance.
    OneFront,
    /// The front holds all requests for eight seconds, and some visitors leave.
    Deploy,
    /// A third of all requests are long polls that their visitors leave.
    LongPolls,
    /// Most requests are long polls, which have had nothing to wait for at first.
    NewPolls,
}

#[derive(Clone, Copy, PartialEq)]
enum Scan {
    /// Pages that do not exist, which the application answers with an error.
    UnknownPages,
    /// Known pages with malformed values.
    OddValues,
    /// Numbers that do not exist, after some that do.
    MissingNumbers,
    /// A form that works, with a body that does not.
    BadBodies,
    /// The home page with a cookie that breaks it.
    BadCookies,
    /// Pages that get 404.
    NotFound,
}

#[derive(Clone, Copy)]
struct Pattern {
    per_hour: u64,
    visitors: Visitors,
    fault: Fault,
    /// What a scanner asks for five times a second, and from how many addresses.
    scanner: Option<(Scan, u64)>,
}

enum Expected {
    /// The verdict never changes, and nobody is told.
    Nothing,
    /// The site is never called down, it has hardly any downtime, and no message is critical.
    AtMostWarning,
    /// The verdict at the end of the trouble, the level of the message, and the seconds within which that comes.
    Told(SiteState, Severity, u64),
}

const fn traffic(per_hour: u64, fault: Fault) -> Pattern {
    Pattern { per_hour, visitors: Visitors::Many, fault, scanner: None }
}

impl Pattern {
    const fn from(self, visitors: Visitors) -> Self {
        Self { visitors, ..self }
    }

    const fn scanned(self, scan: Scan, addresses: u64) -> Self {
        Self { scanner: Some((scan, addresses)), ..self }
    }

    /// The seconds before the trouble, of the trouble, and after it.
    fn list_phases(self) -> [u64; 3] {
        match self.per_hour {
            QUIET if self.scanner.is_some() => [5 * 3_600, 180, 600],
            QUIET => [5 * 3_600, 2 * 3_600, 3_600],
            FLOOD => [10, 40, 50],
            TWENTY_IN_TWO_MINUTES => [420, 180, 240],
            _ => [120, 180, 90],
        }
    }

    fn draw_visit(self, draw: &mut Draw, number: u64) -> DrawnRequest {
        let visitor = draw.below(if self.per_hour > STEADY { 300 } else { 12 });
        let (method, target) = match (self.visitors, draw.below(100)) {
            (Visitors::OneScript, _) => ("GET", format!("/ledger?{number}")),
            (Visitors::Posting, _) => ("POST", "/graphql".to_owned()),
            (_, 0..2) if self.per_hour > STEADY => ("POST", "/pay".to_owned()),
            (_, 0..45) => ("GET", "/".to_owned()),
            (_, 45..60) if self.per_hour > TWENTY_IN_TWO_MINUTES => ("POST", "/login".to_owned()),
            _ => ("GET", format!("/item?id={}", draw.below(5))),
        };
        let (address, cookie) = match self.visitors {
            Visitors::Many | Visitors::Posting => (visitor, visitor),
            Visitors::BehindOneAddress => (0, visitor),
            Visitors::OneScript => (0, 0),
        };
        // The few visitors of a quiet site come to one floating address.
        let front = if self.per_hour < STEADY { 0 } else { draw.below(3) as usize };
        DrawnRequest { front, address, cookie, method, target, result: Answered, took: Millis(20) }
    }

    /// `turn` counts the requests of the trouble, from a drawn number on.
    fn apply_fault(self, request: &mut DrawnRequest, draw: &mut Draw, turn: u64, second: u64) -> bool {
        let (result, took): (VisitResult, u64) = match self.fault {
            // Few requests fail in a fixed rhythm, because chance could otherwise leave too few failures to tell.
            Fault::Share(share) if self.per_hour < STEADY && turn * share % 100 < share => (Failed, 20),
            Fault::Share(share) if self.per_hour >= STEADY && draw.below(100) < share => (Failed, 20),
            Fault::Everything => (Failed, 20),
            Fault::Hang => (Abandoned, 4_000),
            Fault::Page(page) if request.target == page => (Failed, 20),
            Fault::OneFront if request.front == 2 => (Unserved, 20),
            Fault::Deploy if second < 8 && draw.below(4) == 0 => (AbandonedInHold, 2_000),
            Fault::Deploy if second < 8 => return false,
            Fault::LongPolls if draw.below(3) == 0 => {
                request.target = "/poll".to_owned();
                (if draw.below(4) == 0 { Answered } else { Abandoned }, 25_000)
            }
            Fault::NewPolls if draw.below(3) > 0 => {
                request.target = "/poll".to_owned();
                if second < 20 { (Answered, 20) } else { (Abandoned, 8_000) }
            }
            _ => (Answered, 20),
        };
        request.result = result;
        request.took = Millis(took);
        true
    }

    fn probe_fails(self, front: &str, path: &str) -> bool {
        match self.fault {
            Fault::Everything => true,
            Fault::OneFront => front == HOSTS[2],
            Fault::Share(100) | Fault::Hang => path != "/health",
            Fault::Page(page) => path == page,
            _ => false,
        }
    }
}

fn draw_scan((scan, addresses): (Scan, u64), draw: &mut Draw, second: u64) -> DrawnRequest {
    let number = draw.below(1_000_000);
    let (method, target, result) = match scan {
        Scan::UnknownPages => {
            ("GET", format!("/{}.php", ["admin", "shell", "wp-login"][number as usize % 3]), Failed)
        }
        Scan::OddValues => ("GET", format!("/item?id={number}%27"), Failed),
        Scan::MissingNumbers => {
            ("GET", format!("/item?id={number}"), if second < 10 { Answered } else { Failed })
        }
        Scan::BadBodies => ("POST", "/login".to_owned(), Failed),
        Scan::BadCookies => ("GET", "/".to_owned(), Failed),
        Scan::NotFound => ("GET", format!("/old/{number}"), Refused),
    };
    let cookie = if scan == Scan::BadCookies { number } else { 0 };
    let address = 1_000 + draw.below(addresses);
    DrawnRequest { front: 0, address, cookie, method, target, result, took: Millis(20) }
}

#[derive(Default)]
struct PlayedOutcome {
    states: Vec<SiteState>,
    last_state: Option<SiteState>,
    visits: u64,
    failed_visits: u64,
}

fn play(pattern: Pattern, seed: u64) -> (PlayedSite, PlayedOutcome, WallMs) {
    let mut site = PlayedSite::new();
    let mut draw = Draw(seed);
    let mut outcome = PlayedOutcome::default();
    let [before, during, after] = pattern.list_phases();
    let began = site.scene.at + Millis(before * 1_000);
    let phase = draw.below(3_600);
    let mut turn = draw.below(100);
    let mut second = 0;
    while second < before + during + after {
        let in_trouble = second.checked_sub(before).filter(|passed| *passed < during);
        // Hours pass in larger steps, unless something is going on.
        let is_calm = site.is_steady() && second % 60 == 0 && second != before;
        let step =
            if is_calm && (pattern.per_hour == QUIET || (in_trouble.is_none() && second + 60 <= before)) {
                60
            } else {
                5
            };
        let due = |second: u64| (second * pattern.per_hour + phase) / 3_600;
        let count = due(second + step) - due(second);
        let mut requests = Vec::new();
        for index in 0..count {
            let mut request = pattern.draw_visit(&mut draw, due(second) + index);
            let offset = index * step * 1_000 / count;
            turn += 1;
            if in_trouble.is_none_or(|passed| {
                pattern.apply_fault(&mut request, &mut draw, turn, passed + offset / 1_000)
            }) {
                outcome.visits += u64::from(in_trouble.is_some());
                outcome.failed_visits += u64::from(request.result != Answered);
                requests.push((offset, request));
            }
        }
        if let Some((scanner, passed)) = pattern.scanner.zip(in_trouble) {
            requests.extend((0..step * 5).map(|index| (index * 200, draw_scan(scanner, &mut draw, passed))));
            requests.sort_by_key(|(offset, _)| *offset);
        }
        site.probe(|front, path| in_trouble.is_some() && pattern.probe_fails(front, path));
        for (offset, request) in requests {
            site.send(&request, site.scene.at + Millis(offset));
        }
        site.advance(step);
        second += step;
        outcome.states.push(site.verdict().state.clone());
        outcome.last_state = in_trouble.map(|_| site.verdict().state.clone()).or(outcome.last_state);
    }
    (site, outcome, began)
}

fn judge(pattern: Pattern, expected: &Expected, seed: u64) -> Result<(), String> {
    let (site, outcome, began) = play(pattern, seed);
    let notes =
        || site.inbox.iter().map(|(at, message)| (at.duration_since(began), &message.incident.notification));
    let downtime = site.measure_downtime();
    let holds = match expected {
        Expected::Nothing => outcome.states.iter().all(|state| *state == Serving) && site.inbox.is_empty(),
        Expected::AtMostWarning => {
            !outcome.states.contains(&Down)
                && downtime.0 <= 10_000
                && notes().all(|(_, note)| note.level < Severity::Critical)
        }
        Expected::Told(state, level, seconds) => {
            let is_in_time = notes().any(|(after, note)| note.level == *level && after.0 <= seconds * 1_000);
            let starts = notes().filter(|(_, note)| note.status == IncidentStatus::Firing).count();
            // What the visitors lost: the length of the trouble, weighted by the share of their requests that failed.
            let lost = pattern.list_phases()[1] * 1_000 * outcome.failed_visits / outcome.visits;
            let is_counted =
                pattern.per_hour < STEADY || downtime.0.abs_diff(lost) <= (lost / 10).max(10_000);
            outcome.last_state.as_ref() == Some(state)
                && is_in_time
                && is_counted
                && starts == 1
                && site.inbox.len() <= 3
                && notes().all(|(_, note)| note.level <= *level)
                && notes().next_back().is_some_and(|(_, note)| note.status == IncidentStatus::Resolved)
        }
    };
    let has_false_downtime =
        matches!(expected, Expected::Nothing) && pattern.fault == Fault::None && downtime.0 > 0;
    if holds && !has_false_downtime && site.verdict().state == Serving {
        return Ok(());
    }
    let mut states = outcome.states;
    states.dedup();
    let messages = Vec::from_iter(
        notes().map(|(after, note)| format!("after {after}: {:?} {}", note.level, note.summary)),
    );
    Err(format!(
        "{states:?}, {} of {} failed, down for {downtime}, {messages:#?}",
        outcome.failed_visits, outcome.visits
    ))
}

fn judge_all(table: &[(&str, Pattern, Expected)]) {
    let mut wrong = Vec::new();
    for (name, pattern, expected) in table {
        let seeds = SEEDS.take(if pattern.per_hour == FLOOD { 1 } else { usize::MAX });
        wrong.extend(seeds.filter_map(|seed| {
            Some(format!("{name}, seed {seed}: {}", judge(*pattern, expected, seed).err()?))
        }));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn each_share_of_failures_has_its_verdict_at_any_rate() {
    use Expected::{Nothing, Told};
    use Fault::Share;
    use Severity::{Critical, Warning};
    judge_all(&[
        ("1 % of a steady site", traffic(STEADY, Share(1)), Nothing),
        ("1 % of a busy site", traffic(BUSY, Share(1)), Nothing),
        ("2 % of a flood", traffic(FLOOD, Share(2)), Nothing),
        ("10 % of a busy site", traffic(BUSY, Share(10)), Told(FailingInPart, Warning, 60)),
        ("20 % of 20 requests", traffic(TWENTY_IN_TWO_MINUTES, Share(20)), Told(FailingInPart, Warning, 120)),
        ("20 % of a steady site", traffic(STEADY, Share(20)), Told(FailingInPart, Warning, 120)),
        ("20 % of a flood", traffic(FLOOD, Share(20)), Told(FailingInPart, Warning, 40)),
        ("33 % of a busy site", traffic(BUSY, Share(33)), Told(FailingInPart, Warning, 40)),
        ("70 % of a busy site", traffic(BUSY, Share(70)), Told(FailingInPart, Critical, 40)),
        ("90 % of a busy site", traffic(BUSY, Share(90)), Told(FailingInPart, Critical, 40)),
        ("all of 20 requests", traffic(TWENTY_IN_TWO_MINUTES, Share(100)), Told(Down, Critical, 60)),
        ("all of a steady site", traffic(STEADY, Share(100)), Told(Down, Critical, 40)),
        ("all of a flood", traffic(FLOOD, Share(100)), Told(Down, Critical, 40)),
    ]);
}

#[test]
fn trouble_is_found_behind_one_address_and_in_each_of_its_forms() {
    use Expected::{Nothing, Told};
    use Fault::Share;
    use Severity::{Critical, Warning};
    use Visitors::{BehindOneAddress, OneScript, Posting};
    let few = traffic(TWENTY_IN_TWO_MINUTES, Share(20));
    judge_all(&[
        (
            "20 % of 20 requests behind one address",
            few.from(BehindOneAddress),
            Told(FailingInPart, Warning, 120),
        ),
        (
            "90 % behind one address",
            traffic(BUSY, Share(90)).from(BehindOneAddress),
            Told(FailingInPart, Critical, 40),
        ),
        (
            "all behind one address",
            traffic(STEADY, Share(100)).from(BehindOneAddress),
            Told(Down, Critical, 40),
        ),
        (
            "a script whose page fails",
            traffic(STEADY, Share(100)).from(OneScript),
            Told(FailingInPart, Warning, 40),
        ),
        (
            "a script and the probe",
            traffic(STEADY, Fault::Everything).from(OneScript),
            Told(Down, Critical, 45),
        ),
        ("an API that takes only POST", traffic(STEADY, Share(100)).from(Posting), Told(Down, Critical, 40)),
        ("one rare page is broken", traffic(BUSY, Fault::Page("/pay")), Told(FailingInPart, Warning, 60)),
        ("the home page is broken", traffic(BUSY, Fault::Page("/")), Told(FailingInPart, Warning, 40)),
        ("requests hang", traffic(STEADY, Fault::Hang), Told(Down, Critical, 40)),
        ("one bad front of three", traffic(BUSY, Fault::OneFront), Told(FailingInPart, Warning, 40)),
        ("a deploy", traffic(BUSY, Fault::Deploy), Nothing),
        ("long polls", traffic(BUSY, Fault::LongPolls), Nothing),
        ("long polls that were quick at first", traffic(BUSY, Fault::NewPolls), Expected::AtMostWarning),
    ]);
}

#[test]
fn three_visitors_an_hour_are_enough() {
    use Expected::{Nothing, Told};
    use Severity::{Critical, Warning};
    judge_all(&[
        ("a quiet night", traffic(QUIET, Fault::None), Nothing),
        ("one error in the night", traffic(QUIET, Fault::Share(10)), Nothing),
        ("the probe fails in the night", traffic(QUIET, Fault::Everything), Told(Down, Critical, 60)),
        ("only visitors fail in the night", traffic(QUIET, Fault::Share(100)), Told(Down, Critical, 3_720)),
        ("one bad front in the night", traffic(QUIET, Fault::OneFront), Told(FailingInPart, Warning, 90)),
    ]);
}

#[test]
fn no_scanner_causes_more_than_a_warning_or_hides_an_outage() {
    use Expected::{AtMostWarning, Nothing, Told};
    let calm = traffic(STEADY, Fault::None);
    let few = traffic(TWENTY_IN_TWO_MINUTES, Fault::None);
    judge_all(&[
        ("unknown pages from one address", few.scanned(Scan::UnknownPages, 1), Nothing),
        ("unknown pages from many", few.scanned(Scan::UnknownPages, 500), Nothing),
        ("odd values from one address", few.scanned(Scan::OddValues, 1), Nothing),
        ("odd values from many", calm.scanned(Scan::OddValues, 500), Nothing),
        (
            "odd values behind the one address",
            few.from(Visitors::BehindOneAddress).scanned(Scan::OddValues, 1),
            Nothing,
        ),
        ("bad bodies from one address", calm.scanned(Scan::BadBodies, 1), Nothing),
        ("bad bodies from many", calm.scanned(Scan::BadBodies, 500), AtMostWarning),
        (
            "bad cookies from many in the night",
            traffic(QUIET, Fault::None).scanned(Scan::BadCookies, 500),
            AtMostWarning,
        ),
        ("bad cookies from one address", few.scanned(Scan::BadCookies, 1), Nothing),
        ("bad cookies from many", few.scanned(Scan::BadCookies, 500), AtMostWarning),
        ("missing numbers from one address", few.scanned(Scan::MissingNumbers, 1), AtMostWarning),
        ("missing numbers from many", few.scanned(Scan::MissingNumbers, 20), AtMostWarning),
        (
            "a scanner that gets 404 during an outage",
            traffic(STEADY, Fault::Share(100)).scanned(Scan::NotFound, 1),
            Told(Down, Severity::Critical, 40),
        ),
    ]);
}

#[test]
fn wording_the_problem_the_messages_and_the_incident_agree_on_the_beginning_and_the_end() {
    for fault in [Fault::Share(100), Fault::Share(70), Fault::Everything] {
        let (site, _, began) = play(traffic(BUSY, fault), 1);
        let ended = began + Millis(180_000);
        let problem = site
            .view
            .problem_log
            .ended
            .iter()
            .find(|it| it.problem.kind == crate::ProblemKind::FailedRequests);
        let problem = problem.unwrap();
        let [incident] = &site.fold().items[..] else { panic!("{:?}", site.fold().items) };
        let [(_, fall), (_, recovery)] = &site.inbox[..] else { panic!("{:?}", site.inbox) };
        let is_near = |time: WallMs, truth: WallMs| time.0.abs_diff(truth.0) <= 1_500;
        let starts = [problem.problem.since.unwrap(), incident.span.from, fall.incident.began_at];
        assert!(starts.iter().all(|start| is_near(*start, began)), "{starts:?} for {began:?}");
        let ends = [problem.ended_at, incident.span.until];
        assert!(ends.iter().all(|end| is_near(*end, ended)), "{ends:?} for {ended:?}");
        let summary = &recovery.incident.notification.summary;
        assert!(summary.ends_with("after 3 min") || summary.ends_with("after 2 min 59 s"), "{summary}");
    }
}

/// A fault, its seconds, and which of the usual requests come meanwhile.
type Phase = (Fault, u64, fn(&DrawnRequest) -> bool);

fn play_phases(phases: &[Phase]) -> PlayedSite {
    let pattern = traffic(BUSY, Fault::None);
    let mut site = PlayedSite::new();
    let mut draw = Draw(7);
    for &(fault, seconds, is_sent) in phases {
        for _ in 0..seconds / 5 {
            for index in 0..100 {
                let mut request = pattern.draw_visit(&mut draw, 0);
                Pattern { fault, ..pattern }.apply_fault(&mut request, &mut draw, 0, 0);
                if is_sent(&request) {
                    site.send(&request, site.scene.at + Millis(index * 50));
                }
            }
            site.advance(5);
        }
    }
    site
}

fn list_statuses(site: &PlayedSite) -> Vec<IncidentStatus> {
    site.inbox.iter().map(|(_, message)| message.incident.notification.status).collect()
}

#[test]
fn trouble_that_gets_worse_counts_each_part_with_its_own_share() {
    let phases = [(0, 60), (10, 600), (100, 60), (0, 60)];
    let phases = phases.map(|(share, seconds)| -> Phase { (Fault::Share(share), seconds, |_| true) });
    let site = play_phases(&phases);
    assert!(site.measure_downtime().0.abs_diff(120_000) <= 12_000, "{}", site.measure_downtime());
    assert_eq!(
        list_statuses(&site),
        [IncidentStatus::Firing, IncidentStatus::Worse, IncidentStatus::Resolved]
    );
}

#[test]
fn nothing_is_called_recovered_because_its_visitors_have_left() {
    let pauses: [Phase; 2] =
        [(Fault::Page("/pay"), 600, |it| it.target != "/pay"), (Fault::Share(100), 600, |_| false)];
    for pause in pauses {
        let mut phases: Vec<Phase> = vec![(Fault::None, 60, |_| true), (pause.0, 90, |_| true), pause];
        assert_eq!(list_statuses(&play_phases(&phases)), [IncidentStatus::Firing]);
        phases.push((Fault::None, 90, |_| true));
        assert_eq!(list_statuses(&play_phases(&phases)), [IncidentStatus::Firing, IncidentStatus::Resolved]);
    }
}
