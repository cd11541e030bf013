//! Checks that the history of a key-value store is linearizable. Each key is a register and no value is written twice,
//! so every read identifies its write. That allows an exact check (Gibbons and Korach, 1997): a write and its reads
//! span a zone, and zones must not conflict.

use std::collections::BTreeMap;
use std::fmt;

use super::wing_gong::finds_order;

/// A client's operation on a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Asked {
    /// A write of this value, with its outcome.
    Put(String, Outcome),
    /// A read, with the value that it returned. Only answered reads are recorded.
    Get(Option<String>),
}

/// The outcome of a write, as the client saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledged.
    Done,
    /// Definitely refused: the value must never be read.
    Refused,
    /// The write may take effect now, later or never.
    Unknown,
}

/// One call and its answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The key that was read or written.
    pub key: String,
    /// The operation and its result.
    pub asked: Asked,
    /// When the request was sent.
    pub began: u64,
    /// When the answer came, or the client gave up.
    pub ended: u64,
}

/// A violation of linearizability.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Breach {
    /// A value was read that nobody wrote.
    FromNowhere {
        /// The key that was read.
        key: String,
        /// The value that the read returned.
        value: String,
    },
    /// A value was read whose write was refused.
    Refused {
        /// The key that was read.
        key: String,
        /// The value that the read returned.
        value: String,
    },
    /// A value was read before it was written.
    Early {
        /// The key that was read.
        key: String,
        /// The value that the read returned.
        value: String,
    },
    /// No order of the two writes explains the reads, for example because a write was lost or a read was stale.
    Conflict {
        /// The key that held both values.
        key: String,
        /// The conflicting values; `None` is the state before the first write.
        values: [Option<String>; 2],
    },
    /// The zones show no violation, but the independent checker finds no legal order.
    NoOrder {
        /// The key whose history was rejected.
        key: String,
    },
}

impl fmt::Display for Breach {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |value: &Option<String>| value.clone().unwrap_or_else(|| "nothing".to_owned());
        match self {
            Breach::FromNowhere { key, value } => write!(f, "{key}: {value} was read and never written"),
            Breach::Refused { key, value } => {
                write!(f, "{key}: {value} was read though its write was refused")
            }
            Breach::NoOrder { key } => write!(f, "{key}: the independent checker finds no legal order"),
            Breach::Early { key, value } => write!(f, "{key}: {value} was read before it was written"),
            Breach::Conflict { key, values: [one, other] } => {
                write!(f, "{key}: no order of {} and {} explains what was read", name(one), name(other))
            }
        }
    }
}

/// A write and its reads. If `low < high`, the register must hold the value throughout that interval in any legal
/// order. Otherwise it must hold the value at some moment between the two.
#[derive(Debug, Clone)]
struct Zone {
    value: Option<String>,
    /// The earliest end of any of the operations.
    low: u64,
    /// The latest start of any of the operations.
    high: u64,
}

impl Zone {
    fn forward(&self) -> bool {
        self.low < self.high
    }

    /// True if both zones must hold the register at once, or one lies entirely within the other's hold.
    fn conflicts(&self, other: &Zone) -> bool {
        (self.forward() || other.forward()) && self.low < other.high && other.low < self.high
    }
}

/// Returns all violations in a history; none if it is linearizable.
pub fn breaches(calls: &[Call]) -> Vec<Breach> {
    let mut keys: BTreeMap<&str, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        keys.entry(&call.key).or_default().push(call);
    }
    let found: Vec<Breach> = keys.iter().flat_map(|(key, calls)| of_key(key, calls)).collect();
    if !found.is_empty() {
        return found;
    }
    let rejected = keys.into_iter().filter(|(_, calls)| !finds_order(calls));
    rejected.map(|(key, _)| Breach::NoOrder { key: key.to_owned() }).collect()
}

fn of_key(key: &str, calls: &[&Call]) -> Vec<Breach> {
    let mut found = Vec::new();
    let mut writes: BTreeMap<&str, (&Call, Outcome)> = BTreeMap::new();
    for call in calls {
        if let Asked::Put(value, outcome) = &call.asked {
            let previous = writes.insert(value, (call, *outcome));
            assert!(
                previous.is_none(),
                "{key}: {value} was written twice; this judge cannot tell them apart"
            );
        }
    }
    let mut reads: BTreeMap<Option<&str>, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        if let Asked::Get(value) = &call.asked {
            reads.entry(value.as_deref()).or_default().push(call);
        }
    }
    // Before anything was written the key held nothing.
    let mut zones = vec![zone(None, 0, 0, reads.get(&None).map_or(&[], Vec::as_slice))];
    for (value, reads) in &reads {
        let Some(value) = value else { continue };
        let value_of = || (*value).to_owned();
        match writes.get(value) {
            None => found.push(Breach::FromNowhere { key: key.to_owned(), value: value_of() }),
            Some((_, Outcome::Refused)) => {
                found.push(Breach::Refused { key: key.to_owned(), value: value_of() });
            }
            Some((write, _)) if reads.iter().any(|read| read.ended < write.began) => {
                found.push(Breach::Early { key: key.to_owned(), value: value_of() });
            }
            Some(_) => {}
        }
    }
    for (value, (write, outcome)) in &writes {
        let reads = reads.get(&Some(*value)).map_or(&[][..], Vec::as_slice);
        let ended = match outcome {
            Outcome::Done => write.ended,
            // A write with an unknown outcome counts only if it was read, and may have taken effect at any later time.
            Outcome::Unknown if !reads.is_empty() => u64::MAX,
            Outcome::Unknown | Outcome::Refused => continue,
        };
        zones.push(zone(Some((*value).to_owned()), write.began, ended, reads));
    }
    zones.sort_by_key(|zone| zone.low.min(zone.high));
    for (at, one) in zones.iter().enumerate() {
        let end = one.low.max(one.high);
        for other in zones[at + 1..].iter().take_while(|other| other.low.min(other.high) < end) {
            if one.conflicts(other) {
                let values = [one.value.clone(), other.value.clone()];
                found.push(Breach::Conflict { key: key.to_owned(), values });
            }
        }
    }
    found
}

fn zone(value: Option<String>, began: u64, ended: u64, reads: &[&Call]) -> Zone {
    let low = reads.iter().map(|read| read.ended).fold(ended, u64::min);
    let high = reads.iter().map(|read| read.began).fold(began, u64::max);
    Zone { value, low, high }
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn put(value: &str, outcome: Outcome, began: u64, ended: u64) -> Call {
        Call { key: "k".to_owned(), asked: Asked::Put(value.to_owned(), outcome), began, ended }
    }

    fn get(value: Option<&str>, began: u64, ended: u64) -> Call {
        Call { key: "k".to_owned(), asked: Asked::Get(value.map(str::to_owned)), began, ended }
    }

    #[test]
    fn a_write_forgotten_after_its_acknowledgement_is_found() {
        let history = [put("a", Outcome::Done, 1, 2), get(None, 3, 4)];
        assert!(matches!(breaches(&history)[..], [Breach::Conflict { .. }]));
        let history = [put("a", Outcome::Done, 1, 2), put("b", Outcome::Done, 3, 4), get(Some("a"), 5, 6)];
        assert!(matches!(breaches(&history)[..], [Breach::Conflict { .. }]));
    }

    #[test]
    fn a_stale_read_of_an_old_leader_is_found() {
        let writes = [put("a", Outcome::Done, 1, 2), put("b", Outcome::Done, 3, 6)];
        let good = [get(Some("a"), 4, 5), get(Some("b"), 5, 7)];
        assert_eq!(breaches(&[&writes[..], &good].concat()), []);
        // One client read b, and another client read a afterwards.
        let stale = [get(Some("b"), 4, 5), get(Some("a"), 7, 8)];
        assert!(matches!(breaches(&[&writes[..], &stale].concat())[..], [Breach::Conflict { .. }]));
    }

    #[test]
    fn a_write_of_unknown_outcome_may_happen_late_or_never_and_one_refused_never() {
        let unknown = put("a", Outcome::Unknown, 1, 2);
        assert_eq!(breaches(&[unknown.clone(), get(None, 3, 4)]), []);
        assert_eq!(breaches(&[unknown.clone(), get(None, 3, 4), get(Some("a"), 5, 6)]), []);
        let back = [unknown, get(Some("a"), 3, 4), get(None, 5, 6)];
        assert!(matches!(breaches(&back)[..], [Breach::Conflict { .. }]));
        let refused = [put("a", Outcome::Refused, 1, 2), get(Some("a"), 3, 4)];
        assert!(matches!(breaches(&refused)[..], [Breach::Refused { .. }]));
    }

    #[test]
    fn values_from_nowhere_or_from_the_future_are_found() {
        assert!(matches!(breaches(&[get(Some("a"), 1, 2)])[..], [Breach::FromNowhere { .. }]));
        let early = [get(Some("a"), 1, 2), put("a", Outcome::Done, 3, 4)];
        assert!(breaches(&early).iter().any(|breach| matches!(breach, Breach::Early { .. })));
    }

    /// Checks linearizability by its definition, by trying every order.
    fn linearizable(left: &[Call], held: Option<&str>) -> bool {
        let done = |call: &Call| !matches!(call.asked, Asked::Put(_, Outcome::Unknown | Outcome::Refused));
        if !left.iter().any(done) {
            return true;
        }
        let ends = |call: &Call| if done(call) { call.ended } else { u64::MAX };
        (0..left.len()).any(|at| {
            let first = &left[at];
            if left.iter().enumerate().any(|(other, call)| other != at && ends(call) < first.began) {
                return false;
            }
            let rest = [&left[..at], &left[at + 1..]].concat();
            match &first.asked {
                Asked::Put(_, Outcome::Refused) => false,
                Asked::Put(value, _) => linearizable(&rest, Some(value)),
                Asked::Get(value) => value.as_deref() == held && linearizable(&rest, held),
            }
        })
    }

    #[test]
    fn the_judgement_is_that_of_trying_every_order() {
        let mut random = SmallRng::seed_from_u64(7);
        let mut good = 0;
        let mut bad = 0;
        for _ in 0..4_000 {
            let count = random.random_range(2..7);
            // All times are distinct, as they are in real histories with nanosecond resolution.
            let mut moments: Vec<u64> = (1..=20).collect();
            let mut moment = || moments.remove(random.random_range(0..moments.len()));
            let times: Vec<[u64; 2]> = (0..count).map(|_| [moment(), moment()]).collect();
            let mut written = Vec::new();
            let mut history: Vec<Call> = Vec::new();
            for (at, times) in times.into_iter().enumerate() {
                let began = times[0].min(times[1]);
                let ended = times[0].max(times[1]);
                if random.random_bool(0.5) {
                    let value = format!("v{at}");
                    let outcome = if random.random_bool(0.8) { Outcome::Done } else { Outcome::Unknown };
                    written.push(value.clone());
                    history.push(put(&value, outcome, began, ended));
                } else {
                    let pick = random.random_range(0..=written.len());
                    history.push(get(written.get(pick).map(String::as_str), began, ended));
                }
            }
            let expected = linearizable(&history, None);
            let calls = Vec::from_iter(&history);
            assert_eq!(of_key("k", &calls).is_empty(), expected, "{history:#?}");
            assert_eq!(finds_order(&calls), expected, "{history:#?}");
            if expected { good += 1 } else { bad += 1 }
        }
        assert!(good > 500 && bad > 500, "{good} good and {bad} bad histories prove little");
    }
}
