//! The stored form of a node's facts. Those that release 0.1 lacks are stored as labels. Their keys contain a space,
//! which the key of a user's label cannot.
//!
//! Facts are part of State's hash, so reading and then writing them must give the same bytes, whichever release wrote
//! them. A label that would be written differently is therefore kept in [`NodeFacts::verbatim`].

use std::collections::BTreeMap;

use quorate_model::facts::{CellFacts, CellPromise, GuardName, NodeFacts, ShutdownPhase, UnarmedReason};
use quorate_model::fencing::FenceLevels;
use quorate_model::ids::{BootId, Endpoint, Epoch, HardwareId, NodeId, Revision};
use quorate_model::observation::{ExecutorFact, Unavailable};
use quorate_model::operator_rules::OperatorRules;
use quorate_model::plugin::PluginStatus;
use quorate_model::spec::Resources;
use quorate_model::units::Millis;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::stored::{HasStoredForm, stored_through};

type Labels = BTreeMap<String, String>;

macro_rules! facts_in_labels {
    ($($field:ident: $type:ty = $key:literal,)*) => {
        /// A field of `NodeFacts` without a row in the table does not compile.
        #[derive(Serialize, Deserialize)]
        #[serde(remote = "NodeFacts")]
        struct StoredFacts {
            node: NodeId,
            endpoints: Vec<Endpoint>,
            api_address: String,
            http_address: String,
            labels: Labels,
            capacity: Resources,
            #[serde(with = "crate::stored")]
            executors: Vec<ExecutorFact>,
            fencing: FenceLevels,
            armed: bool,
            #[serde(with = "crate::stored")]
            unarmed: Option<UnarmedReason>,
            silence_counts: bool,
            terms_number: u64,
            release: String,
            #[serde(skip)]
            verbatim: Labels,
            $(#[serde(skip)] $field: $type,)*
        }

        impl HasStoredForm for NodeFacts {
            fn write_form<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let mut facts = self.clone();
                facts.labels.append(&mut facts.verbatim);
                $(InLabels::put(&self.$field, $key, &mut facts.labels);)*
                StoredFacts::serialize(&facts, serializer)
            }

            fn read_form<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut facts = StoredFacts::deserialize(deserializer)?;
                let mut labels = std::mem::take(&mut facts.labels);
                $(facts.$field = InLabels::take($key, &mut labels);)*
                (facts.verbatim, facts.labels) = labels.into_iter().partition(|(key, _)| key.contains(' '));
                Ok(facts)
            }
        }
    };
}

facts_in_labels! {
    is_agent: bool = "is agent",
    cell: Option<CellFacts> = "is cell",
    hardware: Option<HardwareId> = "hardware id",
    guard_name: Option<GuardName> = "guard name",
    plugins: BTreeMap<String, PluginStatus> = "plugin ",
    operator_rules: Option<OperatorRules> = "operator rules",
    has_receivers: bool = "has receivers",
    notify_trouble: Option<String> = "notify trouble",
    refuses_exec: bool = "refuses exec",
    watchdog_delay: Millis = "watchdog delay",
    shutdown: Option<(ShutdownPhase, BootId)> = "shutdown ",
    parent_trouble: Option<String> = "parent trouble",
    plain_callers: Option<String> = "plain callers",
}

/// A fact that is stored in the label `key`, or in labels that begin with it.
trait InLabels {
    /// Reads the fact, and removes the labels that `put` writes again exactly.
    fn take(key: &str, labels: &mut Labels) -> Self;

    /// Writes the fact, unless a label that was kept verbatim says the same.
    fn put(&self, key: &str, labels: &mut Labels);
}

/// Implements [`InLabels`] for facts of one label. Without the label, a fact has its default value.
macro_rules! in_one_label {
    ($($type:ty: |$text:pat_param| $read:expr, |$value:ident| $write:expr;)*) => {$(
        impl InLabels for $type {
            fn take(key: &str, labels: &mut Labels) -> Self {
                let $value = labels.get(key).map_or_else(Self::default, |$text| $read);
                let written: Option<String> = $write;
                if written.as_ref() == labels.get(key) {
                    labels.remove(key);
                }
                $value
            }

            fn put(&self, key: &str, labels: &mut Labels) {
                if labels.get(key).map_or_else(Self::default, |$text| $read) == *self {
                    return;
                }
                let $value = self;
                match $write {
                    Some(text) => labels.insert(key.to_owned(), text),
                    None => labels.remove(key),
                };
            }
        }
    )*};
}

in_one_label! {
    bool: |_| true, |is_set| is_set.then(String::new);
    Millis: |text| Millis(text.parse::<u32>().map_or(0, u64::from)), |time| (time.0 > 0).then(|| time.0.to_string());
    Option<String>: |text| Some(text.clone()), |value| value.clone();
    Option<HardwareId>: |text| Some(HardwareId(text.clone())), |id| id.as_ref().map(|id| id.0.clone());
    Option<GuardName>: |text| Some(GuardName(text.clone())), |name| name.as_ref().map(|name| name.0.clone());
    Option<CellFacts>: |text| Some(CellFacts { promise: read_promise(text) }), |cell| cell.map(write_promise);
    Option<PluginStatus>: |text| serde_json::from_str(text).ok(), |status| status.as_ref().map(write_json);
    // Rules that cannot be read allow nothing.
    Option<OperatorRules>:
        |text| Some(serde_json::from_str(text).unwrap_or_default()), |rules| rules.as_ref().map(write_json);
}

fn write_json<T: Serialize>(value: &T) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

fn read_promise(text: &str) -> Option<CellPromise> {
    let mut numbers = text.split(' ').map(|number| number.parse().ok());
    let mut next = || numbers.next().flatten();
    Some(CellPromise { stop_time: Millis(next()?), made_at: (Epoch(next()?), next()?, Revision(next()?)) })
}

fn write_promise(cell: CellFacts) -> String {
    let Some(CellPromise { stop_time, made_at: (epoch, term, revision) }) = cell.promise else {
        return String::new();
    };
    format!("{} {} {term} {}", stop_time.0, epoch.0, revision.0)
}

impl InLabels for BTreeMap<String, PluginStatus> {
    fn take(prefix: &str, labels: &mut Labels) -> Self {
        let keys: Vec<String> = labels.keys().cloned().collect();
        let take_plugin = |key: &String| {
            let name = key.strip_prefix(prefix)?.to_owned();
            Some((name, <Option<PluginStatus> as InLabels>::take(key, labels)?))
        };
        keys.iter().filter_map(take_plugin).collect()
    }

    fn put(&self, prefix: &str, labels: &mut Labels) {
        for (name, status) in self {
            Some(status.clone()).put(&format!("{prefix}{name}"), labels);
        }
    }
}

impl InLabels for Option<(ShutdownPhase, BootId)> {
    fn take(prefix: &str, labels: &mut Labels) -> Self {
        [ShutdownPhase::HandingOver, ShutdownPhase::Stopping]
            .into_iter()
            .find_map(|phase| Some((phase, BootId(labels.remove(&shutdown_key(prefix, phase))?))))
    }

    fn put(&self, prefix: &str, labels: &mut Labels) {
        if let Some((phase, boot)) = self {
            labels.insert(shutdown_key(prefix, *phase), boot.0.clone());
        }
    }
}

fn shutdown_key(prefix: &str, phase: ShutdownPhase) -> String {
    match phase {
        ShutdownPhase::HandingOver => format!("{prefix}handing over"),
        ShutdownPhase::Stopping => format!("{prefix}stopping"),
    }
}

/// Begins every reason that rests on the setting.
const SWITCHED_OFF: &str = "split_brain.autonomous_shutdown is off";

/// The words in which a reason is stored and shown. Nodes of other releases compare them to decide whether a guard may
/// drop its deadlines, so they must never change.
pub fn describe_unarmed(reason: &UnarmedReason) -> Unavailable {
    match reason {
        UnarmedReason::DeadlinesLifted(revision) => Unavailable {
            why: format!(
                "{SWITCHED_OFF} (settings of revision {revision}), so a node that is cut off stops nothing by itself"
            ),
            remedy: "switch it on if exclusive services are to start elsewhere after silence alone"
                .to_owned(),
        },
        UnarmedReason::LiftedInCell => Unavailable {
            why: format!("{SWITCHED_OFF} in the cell"),
            remedy: "`quorate status` in the cell says more".to_owned(),
        },
        UnarmedReason::LiftedInOtherWords(words) | UnarmedReason::Other(words) => words.clone(),
    }
}

fn read_unarmed(words: Unavailable) -> UnarmedReason {
    let Some(rest) = words.why.strip_prefix(SWITCHED_OFF) else { return UnarmedReason::Other(words) };
    let number = rest.trim_matches(|character: char| !character.is_ascii_digit()).parse::<u64>();
    let reason =
        number.map_or(UnarmedReason::LiftedInCell, |number| UnarmedReason::DeadlinesLifted(Revision(number)));
    // Only the exact words lift the deadlines, and only they are written again as they were read.
    if describe_unarmed(&reason) == words { reason } else { UnarmedReason::LiftedInOtherWords(words) }
}

stored_through!(UnarmedReason, describe_unarmed, read_unarmed);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stored::Stored;

    /// Reads the bytes that any release writes for these labels, and checks that they are written again exactly.
    fn read(labels: &[(&str, &str)]) -> NodeFacts {
        let labels: BTreeMap<&str, &str> = labels.iter().copied().collect();
        let none = Vec::<u8>::new();
        let stored = (
            "n1",
            &none,
            "",
            "",
            labels,
            Resources::default(),
            &none,
            &none,
            false,
            None::<u8>,
            true,
            0_u64,
            "1",
        );
        let bytes = postcard::to_vec(&stored).unwrap();
        let Stored(facts): Stored<NodeFacts> = postcard::from_bytes(&bytes).unwrap();
        assert_eq!(postcard::to_vec(&Stored(&facts)).unwrap(), bytes);
        facts
    }

    #[test]
    fn each_fact_has_its_label() {
        let rules = write_json(&OperatorRules::default());
        let facts = read(&[
            ("guard name", "g"),
            ("hardware id", "h"),
            ("has receivers", ""),
            ("is agent", ""),
            ("is cell", "5 1 2 3"),
            ("notify trouble", "n"),
            ("operator rules", rules.as_str()),
            ("parent trouble", "t"),
            ("plain callers", "10.0.0.9"),
            ("plugin p", r#"{"calls":[],"trouble":null}"#),
            ("refuses exec", ""),
            ("shutdown handing over", "b"),
            ("watchdog delay", "2000"),
            ("zone", "a"),
        ]);
        let mut expected = NodeFacts {
            guard_name: Some(GuardName("g".to_owned())),
            hardware: Some(HardwareId("h".to_owned())),
            has_receivers: true,
            notify_trouble: Some("n".to_owned()),
            refuses_exec: true,
            operator_rules: Some(OperatorRules::default()),
            parent_trouble: Some("t".to_owned()),
            plain_callers: Some("10.0.0.9".to_owned()),
            plugins: BTreeMap::from([("p".to_owned(), PluginStatus::default())]),
            shutdown: Some((ShutdownPhase::HandingOver, BootId("b".to_owned()))),
            watchdog_delay: Millis(2_000),
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
            ..NodeFacts::new("n1".parse().unwrap(), "1")
        };
        expected.set_cell_promise(CellPromise { stop_time: Millis(5), made_at: (Epoch(1), 2, Revision(3)) });
        assert_eq!(facts, expected);
    }

    #[test]
    fn labels_that_would_be_written_differently_are_kept() {
        let facts = read(&[
            ("from later", "x"),
            ("is agent", "yes"),
            ("is cell", "5 1"),
            ("operator rules", "["),
            ("plugin broken", "["),
            ("plugin later", r#"{"more":1}"#),
            ("shutdown handing over", "b"),
            ("shutdown stopping", "b"),
            ("watchdog delay", "soon"),
        ]);
        assert_eq!((facts.labels.len(), facts.verbatim.len(), facts.plugins.len()), (0, 8, 1));
        assert!(facts.is_agent && facts.is_cell());
        assert_eq!((facts.cell_promise(), facts.watchdog_delay), (None, Millis(0)));
        assert_eq!(facts.operator_rules, Some(OperatorRules::default()));
    }

    #[test]
    fn only_the_exact_words_lift_the_deadlines() {
        let words = |why: &str| Unavailable {
            why: why.to_owned(),
            remedy: "switch it on if exclusive services are to start elsewhere after silence alone"
                .to_owned(),
        };
        let exact = "split_brain.autonomous_shutdown is off (settings of revision 17), so a node that is cut off \
                     stops nothing by itself";
        assert_eq!(read_unarmed(words(exact)), UnarmedReason::DeadlinesLifted(Revision(17)));
        let other = words(&exact.replace("17", "017"));
        assert_eq!(read_unarmed(other.clone()), UnarmedReason::LiftedInOtherWords(other));
        assert_eq!(read_unarmed(words("no twin")), UnarmedReason::Other(words("no twin")));
        let in_cell = describe_unarmed(&UnarmedReason::LiftedInCell);
        assert_eq!(in_cell.why, "split_brain.autonomous_shutdown is off in the cell");
        assert_eq!(read_unarmed(in_cell), UnarmedReason::LiftedInCell);
    }
}
