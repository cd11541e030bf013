//! Faults as text, such as `isolate n1 for 6s`. One table reads faults and one match writes them, so
//! that a random fault can be written down and played again.

use quorate_model::document::nearest_word;
use quorate_model::units::Millis;

use crate::faults::{Sickness, SimFault};
use crate::network::SEGMENT_COUNT;

const MAX_DURATION: Millis = Millis(3_600_000);

/// The values of a form's placeholders, in order.
#[derive(Default)]
struct FormValues {
    nodes: Vec<usize>,
    times: Vec<u64>,
    number: u64,
    offset_ms: i64,
}

impl FormValues {
    fn node(&self, at: usize) -> usize {
        self.nodes.get(at).copied().unwrap_or_default()
    }

    fn ms(&self, at: usize) -> u64 {
        self.times.get(at).copied().unwrap_or_default()
    }
}

fn clone_host(values: &FormValues, other_hardware: bool) -> SimFault {
    SimFault::CloneHost { host: values.node(0), ms: values.ms(0), other_hardware }
}

fn sicken(values: &FormValues, sickness: Sickness) -> SimFault {
    SimFault::Sicken { host: values.node(0), sickness, ms: values.ms(0) }
}

/// The text form of a fault, and how it is built.
type FaultForm = (&'static str, fn(&FormValues) -> SimFault);

const FAULT_FORMS: &[FaultForm] = &[
    ("crash NODE for TIME", |v| SimFault::Crash { host: v.node(0), ms: v.ms(0) }),
    ("restart NODE", |v| SimFault::Restart { host: v.node(0) }),
    ("restart-old NODE", |v| SimFault::RestartOld { host: v.node(0) }),
    ("kill-guard NODE for TIME", |v| SimFault::KillGuard { host: v.node(0), ms: v.ms(0) }),
    ("kill-twin NODE for TIME", |v| SimFault::KillTwin { host: v.node(0), ms: v.ms(0) }),
    ("reboot NODE for TIME", |v| SimFault::Reboot { host: v.node(0), ms: v.ms(0) }),
    ("shut-down NODE for TIME", |v| SimFault::ShutDown { host: v.node(0), ms: v.ms(0) }),
    ("signal-all NODE for TIME", |v| SimFault::SignalAll { host: v.node(0), ms: v.ms(0) }),
    ("power-loss for TIME", |v| SimFault::PowerLoss { ms: v.ms(0) }),
    ("freeze-node NODE for TIME", |v| SimFault::FreezeNode { host: v.node(0), ms: v.ms(0) }),
    ("freeze-guard NODE for TIME", |v| SimFault::FreezeGuard { host: v.node(0), ms: v.ms(0) }),
    ("freeze-twin NODE for TIME", |v| SimFault::FreezeTwin { host: v.node(0), ms: v.ms(0) }),
    ("freeze-both NODE for TIME", |v| SimFault::FreezeBoth { host: v.node(0), ms: v.ms(0) }),
    ("freeze-all NODE for TIME", |v| SimFault::FreezeAll { host: v.node(0), ms: v.ms(0) }),
    ("pause NODE for TIME", |v| SimFault::Pause { host: v.node(0), ms: v.ms(0) }),
    ("suspend NODE for TIME", |v| SimFault::Suspend { host: v.node(0), ms: v.ms(0) }),
    ("wall-jump NODE by MS", |v| SimFault::WallJump { host: v.node(0), by_ms: v.offset_ms }),
    ("isolate NODE for TIME", |v| SimFault::Isolate { host: v.node(0), ms: v.ms(0) }),
    ("one-way NODE to NODE for TIME", |v| SimFault::OneWay { from: v.node(0), to: v.node(1), ms: v.ms(0) }),
    ("cut NODE from NODE for TIME", |v| SimFault::Pair { from: v.node(0), to: v.node(1), ms: v.ms(0) }),
    ("split after NODE for TIME", |v| SimFault::Split { first: v.node(0) + 1, ms: v.ms(0) }),
    ("mute NODE for TIME", |v| SimFault::Mute { host: v.node(0), ms: v.ms(0) }),
    ("deafen NODE for TIME", |v| SimFault::Deaf { host: v.node(0), ms: v.ms(0) }),
    ("lose-segment SEGMENT for TIME", |v| SimFault::LoseSegment { segment: to_index(v.number), ms: v.ms(0) }),
    ("slow NODE to NODE by TIME for TIME", |v| SimFault::Slow {
        from: v.node(0),
        to: v.node(1),
        most_ms: v.ms(0),
        ms: v.ms(1),
    }),
    ("lossy PERCENT for TIME", |v| SimFault::Lossy { percent: v.number, ms: v.ms(0) }),
    ("transfer to NODE", |v| SimFault::Transfer { to: v.node(0) }),
    ("crash-leader for TIME", |v| SimFault::CrashLeader { ms: v.ms(0) }),
    ("freeze-leader for TIME", |v| SimFault::FreezeLeader { ms: v.ms(0) }),
    ("isolate-leader for TIME", |v| SimFault::IsolateLeader { ms: v.ms(0) }),
    ("isolate-and-crash NODE for TIME", |v| SimFault::IsolateAndCrash { host: v.node(0), ms: v.ms(0) }),
    ("isolate-and-freeze NODE for TIME", |v| SimFault::IsolateAndFreeze { host: v.node(0), ms: v.ms(0) }),
    ("wipe NODE for TIME", |v| SimFault::Wipe { host: v.node(0), ms: v.ms(0) }),
    ("clone NODE for TIME", |v| clone_host(v, false)),
    ("clone-on-other-hardware NODE for TIME", |v| clone_host(v, true)),
    ("lose-tail NODE for TIME", |v| SimFault::LoseTail { host: v.node(0), ms: v.ms(0) }),
    ("revert-data NODE for TIME", |v| SimFault::RevertData { host: v.node(0), ms: v.ms(0) }),
    ("miss-write NODE", |v| SimFault::MissWrite { host: v.node(0) }),
    ("revert-log NODE for TIME", |v| SimFault::RevertLog { host: v.node(0), ms: v.ms(0) }),
    ("wipe-running NODE", |v| SimFault::WipeRunning { host: v.node(0) }),
    ("copy-disk NODE to NODE for TIME", |v| SimFault::CopyDisk {
        from: v.node(0),
        to: v.node(1),
        ms: v.ms(0),
    }),
    ("disk-full NODE for TIME", |v| SimFault::DiskFull { host: v.node(0), ms: v.ms(0) }),
    ("engine-fails NODE for TIME", |v| SimFault::EngineFails { host: v.node(0), ms: v.ms(0) }),
    ("engine-hangs NODE for TIME", |v| SimFault::EngineHangs { host: v.node(0), ms: v.ms(0) }),
    ("checks-fail NODE for TIME", |v| sicken(v, Sickness::Check)),
    ("engine-stops NODE for TIME", |v| sicken(v, Sickness::Engine)),
    ("link-down NODE for TIME", |v| sicken(v, Sickness::Link)),
    ("force-quorum from NODE for TIME", |v| SimFault::ForcedQuorum {
        first: v.node(0),
        ms: v.ms(0),
        crash: false,
    }),
    ("force-quorum-after-crash from NODE for TIME", |v| SimFault::ForcedQuorum {
        first: v.node(0),
        ms: v.ms(0),
        crash: true,
    }),
    ("restore NODE for TIME", |v| SimFault::Restore { host: v.node(0), ms: v.ms(0), crash: false }),
    ("restore-after-crash NODE for TIME", |v| SimFault::Restore {
        host: v.node(0),
        ms: v.ms(0),
        crash: true,
    }),
    ("upgrade NODE within TIME", |v| SimFault::Upgrade { host: v.node(0), ms: v.ms(0) }),
    ("downgrade NODE within TIME", |v| SimFault::Downgrade { host: v.node(0), ms: v.ms(0) }),
];

/// What is wrong with a line, and what to write instead.
pub(super) type LineError = (String, String);

fn to_index(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

/// A host's name: `n1` is the first.
pub(crate) fn node_name(host: usize) -> String {
    format!("n{}", host + 1)
}

pub(super) fn parse_host(name: &str, hosts: usize) -> Result<usize, LineError> {
    let number = name.strip_prefix('n').and_then(|digits| digits.parse::<usize>().ok());
    match number.and_then(|number| number.checked_sub(1)).filter(|host| *host < hosts) {
        Some(host) => Ok(host),
        None => Err((format!("there is no node {name}"), format!("the nodes are n1 to n{hosts}"))),
    }
}

fn parse_duration_ms(text: &str) -> Result<u64, LineError> {
    let length: Millis = text
        .parse()
        .map_err(|error| (format!("{error}"), "write a length of time such as 500ms or 6s".to_owned()))?;
    if length > MAX_DURATION {
        return Err((format!("{length} is too long"), format!("nothing lasts longer than {MAX_DURATION}")));
    }
    Ok(length.0)
}

pub(super) fn parse_number(text: &str, least: u64, most: u64) -> Result<u64, LineError> {
    let wrong = || (format!("{text} does not fit"), format!("write a whole number from {least} to {most}"));
    text.parse().ok().filter(|number| (least..=most).contains(number)).ok_or_else(wrong)
}

/// Suggests the forms that begin with the line's first word, or else the closest verb.
pub(super) fn suggest_form(first: &str, forms: &[&str]) -> String {
    let verb = |form: &&str| form.split(' ').next().unwrap_or_default().to_owned();
    let same: Vec<&str> = forms.iter().filter(|form| verb(form) == first).copied().collect();
    if !same.is_empty() {
        return format!("write {}", same.join(" or "));
    }
    let verbs: Vec<String> = forms.iter().map(verb).collect();
    let verbs: Vec<&str> = verbs.iter().map(String::as_str).collect();
    match nearest_word(first, &verbs) {
        Some(near) => format!("did you mean {near}? it takes {}", verbs.join(", ")),
        None => format!("it takes {}", verbs.join(", ")),
    }
}

pub(super) fn parse_fault(text: &str, hosts: usize) -> Result<SimFault, LineError> {
    let words: Vec<&str> = text.split_whitespace().collect();
    for (form, make) in FAULT_FORMS {
        if let Some(values) = match_form(form, &words, hosts)? {
            let fault = make(&values);
            return match fault {
                SimFault::OneWay { from, to, .. }
                | SimFault::Pair { from, to, .. }
                | SimFault::Slow { from, to, .. }
                | SimFault::CopyDisk { from, to, .. }
                    if from == to =>
                {
                    Err(("it names the same node twice".to_owned(), "name two nodes".to_owned()))
                }
                SimFault::Split { first, .. } if first >= hosts => Err((
                    "nobody is left on the other side".to_owned(),
                    format!("split after a node before n{hosts}"),
                )),
                fault => Ok(fault),
            };
        }
    }
    let forms: Vec<&str> = FAULT_FORMS.iter().map(|(form, _)| *form).collect();
    Err((format!("{text:?} is no fault"), suggest_form(words.first().copied().unwrap_or_default(), &forms)))
}

/// The values of the placeholders, if the text fits the form.
fn match_form(form: &str, words: &[&str], hosts: usize) -> Result<Option<FormValues>, LineError> {
    let form: Vec<&str> = form.split(' ').collect();
    let literal = |word: &str| word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let same = form.iter().zip(words).all(|(wanted, word)| !literal(wanted) || wanted == word);
    if form.len() != words.len() || !same {
        return Ok(None);
    }
    let mut values = FormValues::default();
    for (wanted, word) in form.into_iter().zip(words) {
        match wanted {
            "NODE" => values.nodes.push(parse_host(word, hosts)?),
            "TIME" => values.times.push(parse_duration_ms(word)?),
            "PERCENT" => values.number = parse_number(word, 0, 100)?,
            "SEGMENT" => values.number = parse_number(word, 0, SEGMENT_COUNT as u64 - 1)?,
            "MS" => {
                let limit = i64::try_from(MAX_DURATION.0).unwrap_or(i64::MAX);
                let fits = word.parse().ok().filter(|by: &i64| (-limit..=limit).contains(by));
                let wrong = || {
                    (format!("{word} does not fit"), format!("write milliseconds from -{limit} to {limit}"))
                };
                values.offset_ms = fits.ok_or_else(wrong)?;
            }
            _ => {}
        }
    }
    Ok(Some(values))
}

fn crash_suffix(crash: bool) -> &'static str {
    if crash { "-after-crash" } else { "" }
}

fn describe_outage(crash: bool) -> &'static str {
    if crash { "crashed" } else { "powerless" }
}

/// A fault as text for a file, and as a sentence for the story.
pub(crate) fn describe_fault(fault: &SimFault) -> (String, String) {
    let n = |host: &usize| node_name(*host);
    let t = |ms: &u64| Millis(*ms).to_string();
    match fault {
        SimFault::Crash { host, ms } => (
            format!("crash {} for {}", n(host), t(ms)),
            format!("the node process of {} dies; another starts after {}", n(host), t(ms)),
        ),
        SimFault::Restart { host } => {
            (format!("restart {}", n(host)), format!("the node process of {} is restarted", n(host)))
        }
        SimFault::RestartOld { host } => (
            format!("restart-old {}", n(host)),
            format!("the node process of {} is restarted and begins with an older State", n(host)),
        ),
        SimFault::KillGuard { host, ms } => (
            format!("kill-guard {} for {}", n(host), t(ms)),
            format!("the guard of {} dies; another starts after {}", n(host), t(ms)),
        ),
        SimFault::KillTwin { host, ms } => (
            format!("kill-twin {} for {}", n(host), t(ms)),
            format!("the twin of {} dies; another starts after {}", n(host), t(ms)),
        ),
        SimFault::Reboot { host, ms } => (
            format!("reboot {} for {}", n(host), t(ms)),
            format!("{} loses power and boots again after {}", n(host), t(ms)),
        ),
        SimFault::ShutDown { host, ms } => (
            format!("shut-down {} for {}", n(host), t(ms)),
            format!("{} shuts down in order, and stays off for {}", n(host), t(ms)),
        ),
        SimFault::SignalAll { host, ms } => (
            format!("signal-all {} for {}", n(host), t(ms)),
            format!("every process of {} gets SIGTERM; a node process starts after {}", n(host), t(ms)),
        ),
        SimFault::PowerLoss { ms } => {
            (format!("power-loss for {}", t(ms)), format!("every host loses power for {}", t(ms)))
        }
        SimFault::FreezeNode { host, ms } => describe_freeze("freeze-node", "the node process", *host, *ms),
        SimFault::FreezeGuard { host, ms } => describe_freeze("freeze-guard", "the guard", *host, *ms),
        SimFault::FreezeTwin { host, ms } => describe_freeze("freeze-twin", "the twin", *host, *ms),
        SimFault::FreezeBoth { host, ms } => {
            describe_freeze("freeze-both", "node process and guard", *host, *ms)
        }
        SimFault::FreezeAll { host, ms } => {
            describe_freeze("freeze-all", "node process, guard and twin", *host, *ms)
        }
        SimFault::Pause { host, ms } => (
            format!("pause {} for {}", n(host), t(ms)),
            format!("{} stands still for {}, and its clock with it", n(host), t(ms)),
        ),
        SimFault::Suspend { host, ms } => (
            format!("suspend {} for {}", n(host), t(ms)),
            format!("{} stands still for {}; its clock counts on", n(host), t(ms)),
        ),
        SimFault::WallJump { host, by_ms } => (
            format!("wall-jump {} by {by_ms}", n(host)),
            format!("the wall clock of {} jumps by {by_ms} ms", n(host)),
        ),
        SimFault::Isolate { host, ms } => (
            format!("isolate {} for {}", n(host), t(ms)),
            format!("{} is cut off from all others for {}", n(host), t(ms)),
        ),
        SimFault::OneWay { from, to, ms } => (
            format!("one-way {} to {} for {}", n(from), n(to), t(ms)),
            format!("nothing from {} reaches {} for {}; the other way is open", n(from), n(to), t(ms)),
        ),
        SimFault::Pair { from, to, ms } => (
            format!("cut {} from {} for {}", n(from), n(to), t(ms)),
            format!("{} and {} do not reach one another for {}", n(from), n(to), t(ms)),
        ),
        SimFault::Split { first, ms } => (
            format!("split after {} for {}", n(&first.saturating_sub(1)), t(ms)),
            match first {
                1 => format!("n1 and the others do not reach one another for {}", t(ms)),
                _ => format!("n1 to n{first} and the others do not reach one another for {}", t(ms)),
            },
        ),
        SimFault::Mute { host, ms } => (
            format!("mute {} for {}", n(host), t(ms)),
            format!("nobody hears {} for {}; it hears all", n(host), t(ms)),
        ),
        SimFault::Deaf { host, ms } => (
            format!("deafen {} for {}", n(host), t(ms)),
            format!("{} hears nobody for {}; all hear it", n(host), t(ms)),
        ),
        SimFault::LoseSegment { segment, ms } => (
            format!("lose-segment {segment} for {}", t(ms)),
            format!("segment {segment} carries nothing for {}", t(ms)),
        ),
        SimFault::Slow { from, to, most_ms, ms } => (
            format!("slow {} to {} by {} for {}", n(from), n(to), t(most_ms), t(ms)),
            format!("what {} sends to {} comes up to {} late for {}", n(from), n(to), t(most_ms), t(ms)),
        ),
        SimFault::Lossy { percent, ms } => (
            format!("lossy {percent} for {}", t(ms)),
            format!("{percent} % of all messages are lost for {}", t(ms)),
        ),
        SimFault::Transfer { to } => {
            (format!("transfer to {}", n(to)), format!("the leader is to hand over to {}", n(to)))
        }
        SimFault::ForcedQuorum { first, ms, crash } => (
            format!("force-quorum{} from {} for {}", crash_suffix(*crash), n(first), t(ms)),
            format!(
                "a minority from {} on goes on by an operator's word; the {} others come back after {}",
                n(first),
                describe_outage(*crash),
                t(ms)
            ),
        ),
        SimFault::Restore { host, ms, crash } => (
            format!("restore{} {} for {}", crash_suffix(*crash), n(host), t(ms)),
            format!(
                "a saved State is restored on {}; the {} others come back after {}",
                n(host),
                describe_outage(*crash),
                t(ms)
            ),
        ),
        SimFault::Upgrade { host, ms } => (
            format!("upgrade {} within {}", n(host), t(ms)),
            format!("{} is upgraded; its node process starts after {}", n(host), t(ms)),
        ),
        SimFault::Downgrade { host, ms } => (
            format!("downgrade {} within {}", n(host), t(ms)),
            format!("{} goes back to the older release; its node process starts after {}", n(host), t(ms)),
        ),
        SimFault::CrashLeader { ms } => (
            format!("crash-leader for {}", t(ms)),
            format!("the leader's node process dies; another starts after {}", t(ms)),
        ),
        SimFault::FreezeLeader { ms } => (
            format!("freeze-leader for {}", t(ms)),
            format!("the leader's node process stands still for {}", t(ms)),
        ),
        SimFault::IsolateLeader { ms } => (
            format!("isolate-leader for {}", t(ms)),
            format!("the leader is cut off from all others for {}", t(ms)),
        ),
        SimFault::IsolateAndCrash { host, ms } => (
            format!("isolate-and-crash {} for {}", n(host), t(ms)),
            format!("{} is cut off for {}, and its node process dies", n(host), t(ms)),
        ),
        SimFault::IsolateAndFreeze { host, ms } => (
            format!("isolate-and-freeze {} for {}", n(host), t(ms)),
            format!("{} is cut off for {}; its node process and guard stand still", n(host), t(ms)),
        ),
        SimFault::Wipe { host, ms } => (
            format!("wipe {} for {}", n(host), t(ms)),
            format!("{} is switched off and comes back after {} with an empty disk", n(host), t(ms)),
        ),
        SimFault::CloneHost { host, ms, other_hardware } => (
            format!(
                "clone{} {} for {}",
                if *other_hardware { "-on-other-hardware" } else { "" },
                n(host),
                t(ms)
            ),
            format!("a clone of {} runs beside it for {}", n(host), t(ms)),
        ),
        SimFault::LoseTail { host, ms } => (
            format!("lose-tail {} for {}", n(host), t(ms)),
            format!("{} is off for {}, and its database loses the end of its log", n(host), t(ms)),
        ),
        SimFault::RevertData { host, ms } => (
            format!("revert-data {} for {}", n(host), t(ms)),
            format!("{} is off for {}, and its data go back to before their standby copies", n(host), t(ms)),
        ),
        SimFault::MissWrite { host } => (
            format!("miss-write {}", n(host)),
            format!("{} finds that the standby copies of its data lack a write", n(host)),
        ),
        SimFault::RevertLog { host, ms } => (
            format!("revert-log {} for {}", n(host), t(ms)),
            format!("{} ends, and starts after {} with an earlier log", n(host), t(ms)),
        ),
        SimFault::WipeRunning { host } => (
            format!("wipe-running {}", n(host)),
            format!("the data directory of {} is emptied; what runs goes on", n(host)),
        ),
        SimFault::CopyDisk { from, to, ms } => (
            format!("copy-disk {} to {} for {}", n(from), n(to), t(ms)),
            format!(
                "{} is switched off and comes back after {} with a copy of {}'s disk",
                n(to),
                t(ms),
                n(from)
            ),
        ),
        SimFault::DiskFull { host, ms } => (
            format!("disk-full {} for {}", n(host), t(ms)),
            format!("nothing can be written to the disk of {} for {}", n(host), t(ms)),
        ),
        SimFault::EngineFails { host, ms } => (
            format!("engine-fails {} for {}", n(host), t(ms)),
            format!("the engine of {} fails every start for {}", n(host), t(ms)),
        ),
        SimFault::Sicken { host, sickness, ms } => {
            let (verb, what) = match sickness {
                Sickness::Check => ("checks-fail", "every health check fails"),
                Sickness::Engine => ("engine-stops", "the engine is stopped"),
                Sickness::Link => ("link-down", "the network of the floating addresses has no link"),
            };
            (format!("{verb} {} for {}", n(host), t(ms)), format!("on {}, {what} for {}", n(host), t(ms)))
        }
        SimFault::EngineHangs { host, ms } => (
            format!("engine-hangs {} for {}", n(host), t(ms)),
            format!("the engine of {} hangs in every call for {}", n(host), t(ms)),
        ),
    }
}

fn describe_freeze(verb: &str, who: &str, host: usize, ms: u64) -> (String, String) {
    let n = node_name(host);
    let t = Millis(ms);
    let goes = if who.contains(" and ") { "stand" } else { "stands" };
    (format!("{verb} {n} for {t}"), format!("{who} of {n} {goes} still for {t}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::request_text::{REQUEST_FORMS, describe_request, parse_request};

    /// A form with something in place of each of its placeholders.
    fn example(form: &str) -> String {
        let mut nodes = ["n1", "n2"].into_iter();
        let word = |word: &str| match word {
            "NODE" => nodes.next().unwrap().to_owned(),
            "TIME" => "1500ms".to_owned(),
            "PERCENT" => "20".to_owned(),
            "SEGMENT" => "1".to_owned(),
            "MS" => "-3000".to_owned(),
            "SERVICE" => "db".to_owned(),
            "FILE" => "{name: db, spec: {command: [run]}}".to_owned(),
            "NODE@GENERATION" => "n1@1.20".to_owned(),
            "SLOT" => "db/0".to_owned(),
            "N" | "OPERATION" => "3".to_owned(),
            other => other.to_lowercase(),
        };
        form.split(' ').map(word).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn every_fault_and_request_reads_back_as_it_is_said() {
        for (form, _) in FAULT_FORMS {
            let line = example(form);
            let fault = parse_fault(&line, 3).unwrap_or_else(|wrong| panic!("{line}: {wrong:?}"));
            assert_eq!(describe_fault(&fault).0, line);
            assert!(!describe_fault(&fault).1.is_empty());
        }
        for form in REQUEST_FORMS {
            let line = example(form);
            let command = parse_request(&line, 3).unwrap_or_else(|wrong| panic!("{line}: {wrong:?}"));
            assert_eq!(describe_request(&command), line.replace(&example("FILE"), "db"));
        }
    }

    #[test]
    fn what_cannot_be_is_refused_with_what_to_write() {
        let wrong = |line: &str| {
            let (message, remedy) = parse_fault(line, 3).unwrap_err();
            format!("{message}; {remedy}")
        };
        assert!(wrong("isolate n9 for 1s").contains("n1 to n3"));
        assert!(wrong("isolate n1").contains("isolate NODE for TIME"));
        assert!(wrong("isolat n1 for 1s").contains("did you mean isolate"));
        assert!(wrong("isolate n1 for 9").contains("500ms"));
        assert!(wrong("isolate n1 for 9d").contains("too long"));
        assert!(wrong("cut n1 from n1 for 1s").contains("two nodes"));
        assert!(wrong("split after n3 for 1s").contains("other side"));
        assert!(wrong("lossy 200 for 1s").contains("0 to 100"));
        assert!(wrong("").contains("it takes crash"));
        let (message, remedy) = parse_request("drian n1", 3).unwrap_err();
        assert!(message.contains("no request") && remedy.contains("did you mean drain"), "{remedy}");
        assert!(parse_request("drain n4", 3).unwrap_err().1.contains("n1 to n3"));
    }
}
