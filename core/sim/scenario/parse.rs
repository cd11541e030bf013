//! Reads a scenario strictly: every error has line, column, field and remedy.

use quorate_model::data::MaxLoss;
use quorate_model::document::{
    DocumentError, DocumentErrors, ErrorCollector, Field, Fields, parse_documents as parse_tree,
};
use quorate_model::settings::TimingProfile;
use quorate_model::units::Millis;
use quorate_view::NodeState;

use crate::faults::FenceDeviceFault;
use crate::scenario::step_text::LineError;
use crate::scenario::{DEFAULT_LASTS_MS, Scenario, WorldSource, request_text, step_text};
use crate::script::{ClusterShape, Expectation, ExpectedFact, ScriptStep, StepAction};
use crate::world_setup;

const SCENARIO_KEYS: [&str; 8] =
    ["about", "seed", "cluster", "services", "drawn", "lasts", "steps", "expect"];
const CLUSTER: [&str; 10] = [
    "nodes",
    "profile",
    "armed",
    "silence",
    "fencing",
    "max_loss",
    "witnesses",
    "older",
    "containers",
    "drift_ppm",
];
const MAX_STEPS: usize = 200;
const MAX_HOSTS: u64 = 7;
/// The longest text of one line.
const MAX_TEXT_BYTES: usize = 512;
/// The largest clock drift that a scenario may set. The waits for silence tolerate only 10,000 ppm.
const MAX_DRIFT_PPM: i64 = 50_000;
const PROFILES: [(&str, TimingProfile); 4] = [
    ("default", TimingProfile::Default),
    ("lan", TimingProfile::Lan),
    ("fast", TimingProfile::Fast),
    ("wan", TimingProfile::Wan),
];
const DEVICES: [(&str, Option<FenceDeviceFault>); 5] = [
    ("none", None),
    ("works", Some(FenceDeviceFault::None)),
    ("fails", Some(FenceDeviceFault::Fails)),
    ("lies", Some(FenceDeviceFault::Lies)),
    ("times-out", Some(FenceDeviceFault::TimesOut)),
];
const LOSSES: [(&str, MaxLoss); 2] = [("0s", MaxLoss::Nothing), ("all", MaxLoss::All)];
const STATES: [(&str, NodeState); 4] = [
    ("alive", NodeState::Alive),
    ("suspect", NodeState::Suspect),
    ("lost", NodeState::Lost),
    ("fenced", NodeState::Fenced),
];

pub(super) fn profile_word(profile: TimingProfile) -> &'static str {
    PROFILES.iter().find(|(_, known)| *known == profile).map_or("lan", |(word, _)| word)
}

/// The word for what is wrong with the fence devices.
pub(super) fn device_word(device: Option<FenceDeviceFault>) -> &'static str {
    DEVICES.iter().find(|(_, known)| *known == device).map_or("none", |(word, _)| word)
}

pub(crate) fn state_word(state: NodeState) -> &'static str {
    STATES.iter().find(|(_, known)| *known == state).map_or("alive", |(word, _)| word)
}

impl Scenario {
    pub fn parse(text: &str) -> Result<Self, DocumentErrors> {
        let faults = ErrorCollector::default();
        let documents = parse_tree(text, &faults);
        let scenario = match documents.as_slice() {
            [document] => parse_scenario(&Field::root(document, &faults)),
            _ if !faults.is_empty() => None,
            documents => {
                return Err(DocumentError {
                    line: 1,
                    column: 1,
                    field: String::new(),
                    message: format!("{} scenarios are described where one belongs", documents.len()),
                    remedy: "write one scenario in a file".to_owned(),
                }
                .into());
            }
        };
        faults.into_result(scenario)
    }
}

/// A time in microseconds, written `3s`, `250ms` or `4.217331s`.
fn parse_moment(text: &str) -> Result<u64, LineError> {
    let wrong = || {
        (
            format!("{text:?} is no moment"),
            "write it as 3s, 250ms or, to the microsecond, 4.217331s".to_owned(),
        )
    };
    let (number, places) = match (text.strip_suffix("ms"), text.strip_suffix('s')) {
        (Some(number), _) => (number, 3),
        (None, Some(number)) => (number, 6),
        (None, None) => return Err(wrong()),
    };
    let (whole, rest) = number.split_once('.').unwrap_or((number, ""));
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
    if whole.is_empty() || whole.len() > 9 || rest.len() > places || !digits(whole) || !digits(rest) {
        return Err(wrong());
    }
    format!("{whole}{rest:0<places$}").parse().map_err(|_| wrong())
}

fn parse_text<T>(field: &Field<'_>, read: impl FnOnce(&str) -> Result<T, LineError>) -> Option<T> {
    let text = field.parse_text(MAX_TEXT_BYTES)?;
    match read(&text) {
        Ok(value) => Some(value),
        Err((message, remedy)) => field.report_error(message, remedy),
    }
}

fn parse_scenario(root: &Field<'_>) -> Option<Scenario> {
    let fields = root.parse_fields(&SCENARIO_KEYS)?;
    let about = match fields.get("about") {
        Some(about) => about.parse_text(MAX_TEXT_BYTES),
        None => fields.report_missing("about", "say in a sentence what it shows"),
    };
    let seed = fields.get("seed").map_or(Some(1), |seed| seed.parse_unsigned(0..=u64::MAX));
    let lasts = match fields.get("lasts") {
        Some(lasts) => lasts.parse_duration(Millis(1_000)..=Millis(600_000)),
        None => Some(Millis(DEFAULT_LASTS_MS)),
    };
    let world = match (fields.get("drawn"), fields.get("cluster")) {
        (Some(drawn), Some(_)) => {
            drawn.report_error("a world is drawn or written, not both", "keep either drawn or cluster")
        }
        (Some(drawn), None) => match fields.get("services") {
            Some(services) => {
                services.report_error("a drawn world has drawn services", "remove the services")
            }
            None => parse_drawn_world(&drawn),
        },
        (None, cluster) => parse_written_world(cluster.as_ref(), &fields),
    };
    let seed = seed?;
    let lasts = lasts?;
    let world = world?;
    let hosts = match &world {
        WorldSource::Written { shape, .. } => shape.hosts,
        WorldSource::Drawn { site: true, .. } => world_setup::site_host_count_of(seed),
        WorldSource::Drawn { .. } => world_setup::host_count_of(seed),
    };
    let steps = parse_list(&fields, "steps", |item| parse_step(item, hosts, lasts, &world));
    let expect = parse_list(&fields, "expect", |item| parse_expectations(item, hosts, lasts));
    let expect = expect?.into_iter().flatten().collect();
    Some(Scenario { about: about?, seed, world, lasts_ms: lasts.0, steps: steps?, expect })
}

/// All items of a list; `None` if any cannot be read.
fn parse_list<T>(fields: &Fields<'_>, key: &str, read: impl Fn(&Field<'_>) -> Option<T>) -> Option<Vec<T>> {
    let Some(field) = fields.get(key) else { return Some(Vec::new()) };
    // Every item is read, so that all errors are reported at once.
    let read: Vec<Option<T>> = field.parse_list(MAX_STEPS)?.iter().map(read).collect();
    read.into_iter().collect()
}

fn parse_drawn_world(field: &Field<'_>) -> Option<WorldSource> {
    let fields = field.parse_fields(&["faults", "operators", "chance", "upgrades", "site"])?;
    let faults = fields.get("faults").map_or(Some(12), |faults| faults.parse_unsigned(0..=1_000))?;
    let flag = |key: &str| fields.get(key).map_or(Some(true), |flag| flag.parse_bool());
    let faults = u32::try_from(faults).unwrap_or_default();
    let upgrades = fields.get("upgrades").map_or(Some(false), |flag| flag.parse_bool())?;
    let site = fields.get("site").map_or(Some(false), |flag| flag.parse_bool())?;
    Some(WorldSource::Drawn {
        site,
        faults,
        operators: flag("operators")?,
        chance: flag("chance")?,
        upgrades,
    })
}

fn parse_written_world(cluster: Option<&Field<'_>>, fields: &Fields<'_>) -> Option<WorldSource> {
    let mut shape = ClusterShape::default();
    if let Some(cluster) = cluster {
        shape = parse_shape(&cluster.parse_fields(&CLUSTER)?)?;
    }
    let choices: Vec<(&str, &str)> = world_setup::service_names().map(|name| (name, name)).collect();
    let services = match fields.get("services") {
        Some(services) => {
            let names = services.parse_list(choices.len())?;
            names
                .iter()
                .map(|name| name.parse_choice(&choices).map(ToOwned::to_owned))
                .collect::<Option<_>>()?
        }
        None => Vec::new(),
    };
    Some(WorldSource::Written { shape, services })
}

fn parse_shape(fields: &Fields<'_>) -> Option<ClusterShape> {
    let usual = ClusterShape::default();
    let hosts = match fields.get("nodes") {
        Some(nodes) => usize::try_from(nodes.parse_unsigned(1..=MAX_HOSTS)?).ok()?,
        None => usual.hosts,
    };
    let flag = |key: &str| fields.get(key).map_or(Some(true), |flag| flag.parse_bool());
    let node = |field: &Field<'_>| parse_text(field, |text| step_text::parse_host(text, hosts));
    let nodes = |key: &str| match fields.get(key) {
        Some(nodes) => nodes.parse_list(hosts)?.iter().map(node).collect::<Option<Vec<usize>>>(),
        None => Some(Vec::new()),
    };
    let mut drift_ppm = vec![0; hosts];
    if let Some(drift) = fields.get("drift_ppm") {
        for (name, ppm) in drift.parse_pairs(hosts)? {
            match step_text::parse_host(name, hosts) {
                Ok(host) => drift_ppm[host] = ppm.parse_whole(-MAX_DRIFT_PPM..=MAX_DRIFT_PPM)?,
                Err((message, remedy)) => return ppm.report_error(message, remedy),
            }
        }
    }
    Some(ClusterShape {
        hosts,
        profile: fields
            .get("profile")
            .map_or(Some(usual.profile), |profile| profile.parse_choice(&PROFILES))?,
        armed: flag("armed")?,
        silence_counts: flag("silence")?,
        fencing: fields.get("fencing").map_or(Some(None), |fencing| fencing.parse_choice(&DEVICES))?,
        max_loss: fields.get("max_loss").map_or(Some(usual.max_loss), |loss| loss.parse_choice(&LOSSES))?,
        witnesses: nodes("witnesses")?,
        older: nodes("older")?,
        containers: nodes("containers")?,
        drift_ppm: if drift_ppm.iter().all(|ppm| *ppm == 0) { Vec::new() } else { drift_ppm },
    })
}

/// The time of a step, which must be before the heal.
fn parse_step_time(fields: &Fields<'_>, lasts: Millis) -> Option<u64> {
    let Some(at) = fields.get("at") else {
        return fields.report_missing("at", "say when, such as at: 3s");
    };
    let at_us = parse_text(&at, parse_moment)?;
    if at_us >= lasts.0 * 1_000 {
        return at
            .report_error(format!("everything is healed after {lasts}"), "make it earlier, or lasts longer");
    }
    Some(at_us)
}

fn parse_step(item: &Field<'_>, hosts: usize, lasts: Millis, world: &WorldSource) -> Option<ScriptStep> {
    let fields = item.parse_fields(&["at", "do", "ask"])?;
    let at_us = parse_step_time(&fields, lasts);
    let action = match (fields.get("do"), fields.get("ask")) {
        (Some(fault), None) => {
            parse_text(&fault, |text| step_text::parse_fault(text, hosts)).map(StepAction::Fault)
        }
        (None, Some(ask)) if matches!(world, WorldSource::Drawn { .. }) => ask.report_error(
            "the operators of a drawn world are drawn too",
            "only faults take their place here",
        ),
        (None, Some(ask)) => parse_text(&ask, |text| request_text::parse_request(text, hosts))
            .map(|command| StepAction::Ask(Box::new(command))),
        (Some(_), Some(ask)) => ask.report_error("a step is one thing", "write two steps with the same at"),
        (None, None) => fields.report_missing("do", "write what goes wrong as do, or what is asked as ask"),
    };
    Some(ScriptStep { at_us: at_us?, deed: action? })
}

fn parse_expectations(item: &Field<'_>, hosts: usize, lasts: Millis) -> Option<Vec<Expectation>> {
    let fields = item.parse_fields(&["at", "leader", "runs", "nodes", "why", "sees"])?;
    let at_us = parse_step_time(&fields, lasts)?;
    let node = |text: &str| step_text::parse_host(text, hosts);
    let mut all = Vec::new();
    let mut add = |what| all.push(Expectation { at_us, fact: what });
    if let Some(leader) = fields.get("leader") {
        let one = |text: &str| if text == "nobody" { Ok(None) } else { node(text).map(Some) };
        add(ExpectedFact::Leads(parse_text(&leader, one)?));
    }
    for (slot, on) in field_pairs(&fields, "runs")? {
        let Ok(slot) = slot.parse() else {
            return on.report_error(format!("{slot} is no slot"), "write slots such as db/0");
        };
        add(ExpectedFact::Runs { slot, on: parse_places(&on, hosts)? });
    }
    for (name, state) in field_pairs(&fields, "nodes")? {
        let node = parse_node(name, &state, hosts)?;
        add(ExpectedFact::NodeState { node, state: state.parse_choice(&STATES)? });
    }
    for (subject, words) in field_pairs(&fields, "why")? {
        add(ExpectedFact::WhySays { subject: subject.to_owned(), words: words.parse_text(MAX_TEXT_BYTES)? });
    }
    for (name, words) in field_pairs(&fields, "sees")? {
        add(ExpectedFact::ScreenSays {
            node: parse_node(name, &words, hosts)?,
            words: words.parse_text(MAX_TEXT_BYTES)?,
        });
    }
    if all.is_empty() {
        return item.report_error("nothing is expected here", "say leader, runs, nodes, why or sees");
    }
    Some(all)
}

fn field_pairs<'a>(fields: &Fields<'a>, key: &str) -> Option<Vec<(&'a str, Field<'a>)>> {
    fields.get(key).map_or(Some(Vec::new()), |field| field.parse_pairs(MAX_STEPS))
}

fn parse_node(name: &str, field: &Field<'_>, hosts: usize) -> Option<usize> {
    match step_text::parse_host(name, hosts) {
        Ok(host) => Some(host),
        Err((message, remedy)) => field.report_error(message, remedy),
    }
}

/// `n1`, `nowhere`, or a list of nodes.
fn parse_places(field: &Field<'_>, hosts: usize) -> Option<Vec<usize>> {
    let one = |field: &Field<'_>| parse_text(field, |text| step_text::parse_host(text, hosts));
    let mut on: Vec<usize> = if field.is_list() {
        field.parse_list(hosts * 2)?.iter().map(one).collect::<Option<_>>()?
    } else if field.parse_text(MAX_TEXT_BYTES)? == "nowhere" {
        Vec::new()
    } else {
        vec![one(field)?]
    };
    on.sort_unstable();
    Some(on)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WHOLE: &str = "about: all that can be said\nseed: 7\ncluster:\n  nodes: 4\n  profile: fast\n  armed: false\n  \
        silence: false\n  fencing: lies\n  witnesses: [n4]\n  older: [n1, n3]\n  containers: [n2]\n  \
        max_loss: all\n  drift_ppm: {n2: -9000}\nservices: [db, vital]\n\
        lasts: 9s\nsteps:\n  - {at: 1s, do: isolate n1 for 2s}\n  - {at: 1.500001s, ask: drain n2}\nexpect:\n  \
        - {at: 2s, leader: n2, runs: {db/0: n1, vital/0: nowhere}, nodes: {n1: lost}}\n  \
        - {at: 3s, leader: nobody, runs: {db/0: [n1, n2]}, why: {db/0: \"nothing: proves\"}, sees: {n1: NO QUORUM}}\n";

    #[test]
    fn a_scenario_reads_back_as_it_is_written() {
        let scenario = Scenario::parse(WHOLE).unwrap_or_else(|errors| panic!("{errors}"));
        assert_eq!(scenario.expect.len(), 8);
        assert_eq!(scenario.steps[1].at_us, 1_500_001);
        let written = scenario.to_yaml();
        assert_eq!(
            Scenario::parse(&written).unwrap_or_else(|errors| panic!("{written}\n{errors}")),
            scenario
        );
        let drawn = "about: found\nseed: 9\ndrawn: {faults: 3, operators: false, upgrades: true, site: true}\nsteps:\n  - {at: 2s, do: restart n1}\n";
        let drawn = Scenario::parse(drawn).unwrap_or_else(|errors| panic!("{errors}"));
        assert_eq!(Scenario::parse(&drawn.to_yaml()), Ok(drawn));
    }

    #[test]
    fn what_is_wrong_is_said_with_its_line_and_remedy() {
        let says = |text: &str, wanted: &[&str]| {
            let errors = Scenario::parse(text).unwrap_err().to_string();
            assert!(wanted.iter().all(|wanted| errors.contains(wanted)), "{errors}");
        };
        says("about: x\nclutser: {}\n", &["line 2", "did you mean cluster?"]);
        says("seed: 1\n", &["about is missing"]);
        says("about: x\ncluster: {nodes: 9}\n", &["1 to 7"]);
        says("about: x\nservices: [dbs]\n", &["did you mean db?"]);
        says("about: x\nsteps:\n  - {at: 1s, do: isolate n4 for 1s}\n", &["line 3", "n1 to n3"]);
        says("about: x\nsteps:\n  - {at: 30s, do: restart n1}\n", &["everything is healed after 24s"]);
        says("about: x\nsteps:\n  - {at: soon, do: restart n1}\n", &["4.217331s"]);
        says("about: x\nsteps:\n  - {at: 1s}\n", &["do is missing"]);
        says("about: x\nsteps:\n  - {at: 1s, do: restart n1, ask: drain n1}\n", &["one thing"]);
        says("about: x\ndrawn: {}\ncluster: {}\n", &["not both"]);
        says("about: x\ndrawn: {}\nsteps:\n  - {at: 1s, ask: drain n1}\n", &["drawn too"]);
        says("about: x\nexpect:\n  - {at: 1s}\n", &["nothing is expected"]);
        says("about: x\nexpect:\n  - {at: 1s, runs: {db: n1}, nodes: {n1: gone}}\n", &["db/0"]);
        says("about: x\n---\nabout: y\n", &["2 scenarios"]);
        says("", &["0 scenarios"]);
    }
}
