//! Walks through every screen and dialog with drawn names, at three sizes. It reads only the text on screen: no cut name
//! may fit two things, a row keeps its labels while its list scrolls, and a dialog names what it is about.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quorate_model::ids::{OperationId, Version};
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_paint::name_set::NameSet;
use quorate_tui::{CockpitRequest, LogLine, LogRequest, Msg, Place, PlaceRow};
use quorate_view::{ClusterView, JobView, PrimaryPhase, RolloutView, RunView};

use crate::fixtures::real_names::with_names;
use crate::keys::Keys;
use crate::names::draw_clusters;
use crate::{SIZES, choices, data, fixtures, incidents, versions};

/// Steps are separated by commas. A step is a key, or a command in which `n2` and `web` stand for their drawn names.
const SCREENS: &str = "1|1,W|1,k|2|2,W|3|3,W|4|5|7|8|9|0|0,enter,enter|:node n2|:service web|:instances|:agents|\
    3,space,space,space,l|i|:artifacts|:configs|:catalogue|:sessions|:members|:keyring|:groups|:backups|:tokens|:audit|\
    :settings|:keys|:silences|:secrets";
const SCREENS_IN_TROUBLE: &str = "1|1,tab|2|3|4|5|7|8|9|:node n2|:service orders-db|!|:why cluster";
const DIALOGS: &str = ":drain n2|:cordon n2|:fence n2|:fence n2,ctrl-e|:what-if n2|:why n2|:silence n2|:leave n2|:kill n2|\
    :cut n2|:demo-freeze n2|:why web|:scale web 5|:restart web|:stop web|:delete web|:edit web|:shell web|:hold web|\
    :move web|:move orders-db|5,:move orders-db|5,:move orders-db,2|3,D|3,enter|8,enter|3,o|0,r|0,Z|0,x|:,type:logs |d|?|Q";
const JOBS: usize = 4;

struct ScreenWalk {
    nodes: Vec<String>,
    services: Vec<String>,
    /// Every label that a name may have, with that name.
    meanings: BTreeMap<String, String>,
    size: (u16, u16),
    /// Each fault with the first screen that had it.
    faults: BTreeMap<String, String>,
}

fn is_in_label(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-._…*".contains(letter)
}

fn list_words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter| !is_in_label(letter))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.len() > 3)
}

/// Returns the rows of the topmost box, or else those of the screen.
fn list_rows(screen: &str) -> Vec<String> {
    let rows: Vec<&str> = screen.lines().collect();
    let Some(top) = rows.iter().rposition(|row| row.contains('╭')) else {
        return rows.iter().map(|row| (*row).to_owned()).collect();
    };
    let column_of = |corner: char| rows[top].chars().position(|letter| letter == corner).unwrap_or(0);
    let (left, right) = (column_of('╭'), column_of('╮'));
    let inside = rows[top..].iter().map(|row| row.chars().take(right).skip(left).collect::<String>());
    inside.take_while(|row| !row.starts_with('╰')).collect()
}

impl ScreenWalk {
    fn new(nodes: Vec<String>, services: Vec<String>, size: (u16, u16)) -> Self {
        let mut meanings = BTreeMap::new();
        let (of_services, of_jobs) = services.split_at(services.len() - JOBS);
        for parts in [vec![&nodes[..]], vec![of_services, of_jobs]] {
            // Tags follow the order in which the cockpit learns the names.
            let names: Vec<&String> = parts.into_iter().flat_map(BTreeSet::from_iter).collect();
            let mut set = NameSet::default();
            names.iter().for_each(|name| set.insert(name));
            for name in names {
                meanings.extend((2..64).map(|width| (set.label(name, width, "…"), name.clone())));
            }
        }
        Self { nodes, services, meanings, size, faults: BTreeMap::new() }
    }

    fn grow(&self, small: &ClusterView) -> ClusterView {
        let (services, jobs) = self.services.split_at(self.services.len() - JOBS);
        let mut view = with_names(small, &self.nodes, services);
        for name in &self.nodes[5..] {
            fixtures::edit_node(&mut view, name, |node| node.agent = true);
        }
        for name in &services[12..] {
            fixtures::edit_service(&mut view, name, |service| service.group = "shop".parse().ok());
        }
        for name in jobs {
            let job = make_job(name, &view);
            view.jobs.insert(job.name.clone(), Arc::new(job));
        }
        view
    }

    fn rename<'a>(&'a self, word: &'a str) -> &'a str {
        match word {
            "n2" => &self.nodes[1],
            "n3" => &self.nodes[2],
            "orders-db" => &self.services[0],
            "web" => &self.services[1],
            other => other,
        }
    }

    fn open(&self, view: &ClusterView, journey: &str) -> Keys {
        let mut cockpit = Keys::over(view.clone(), self.size.0, self.size.1);
        for step in journey.split(',') {
            let Some(command) = step.strip_prefix(':').filter(|command| !command.is_empty()) else {
                cockpit.press(step);
                continue;
            };
            let words: Vec<&str> = command.split(' ').map(|word| self.rename(word)).collect();
            cockpit.press(":").take(Msg::Paste(words.join(" ")));
            cockpit.press("enter").foresees(Ok(fixtures::foresight(1_204)));
        }
        for request in std::mem::take(&mut cockpit.outs).into_iter().chain(cockpit.app.take_queries()) {
            if let Some(answer) = self.answer(view, request) {
                cockpit.take(answer);
            }
        }
        cockpit
    }

    fn answer(&self, view: &ClusterView, request: CockpitRequest) -> Option<Msg> {
        Some(match request {
            CockpitRequest::Outlook(query) => Msg::Outlook(Ok(Arc::new(fixtures::outlook(view, &query)))),
            CockpitRequest::Logs(LogRequest::Open { stream, targets, .. }) => {
                let line = |name: &String| LogLine {
                    slot: format!("{name}/0"),
                    stderr: false,
                    at: Some(view.at),
                    position: None,
                    text: "ready".into(),
                };
                Msg::LogLines { stream, lines: targets.iter().map(line).collect(), ended: None }
            }
            CockpitRequest::List(Place::Incidents) => {
                incidents::list_with_names(&self.nodes[1], &self.services[1])
            }
            CockpitRequest::List(place) => {
                let rows = self.nodes.iter().zip(&self.services).map(|(node, service)| {
                    let texts = match place {
                        Place::Catalogue => format!("{service} {service}/0 10.0.0.1:80 {node} - -"),
                        Place::Members => format!("{node} alive 10.0.0.1:7946 - -"),
                        Place::Keyring => format!("key - - {node}"),
                        Place::Secrets => format!("file 1 - - {service}"),
                        _ => format!("file 1 - - - - {service}"),
                    };
                    let cells: [&str; 7] = std::array::from_fn(|at| texts.split(' ').nth(at).unwrap_or(""));
                    PlaceRow::new(cells.map(quorate_tui::PlaceValue::from))
                });
                Msg::Listed { place, rows: Ok(rows.collect()), is_cut: false }
            }
            _ => return None,
        })
    }

    fn list_labels<'a>(&self, row: &'a str) -> Vec<&'a str> {
        list_words(row).filter(|word| self.meanings.contains_key(*word)).collect()
    }

    fn is_ambiguous(&self, word: &str) -> bool {
        let Some((head, tail)) = word.split_once('…').filter(|_| !self.meanings.contains_key(word)) else {
            return false;
        };
        let tail = tail.trim_end_matches('…');
        let names = self.nodes.iter().chain(&self.services);
        head.len() + tail.len() > 3
            && names.filter(|name| name.contains(head) && name.contains(tail)).count() > 1
    }

    fn report(&mut self, journey: &str, fault: &str, screen: &str) {
        self.faults.entry(format!("{journey}: {fault}")).or_insert_with(|| screen.to_owned());
    }

    fn check_cuts(&mut self, journey: &str, row: &str) {
        // A sentence may run into the edge in the middle of any word. A cell has at most a sign before its name.
        let ends_sentence = |word: &str| {
            let cell = row.split("  ").find(|cell| cell.contains(word)).unwrap_or_default();
            let before = cell.split(word).next().unwrap_or_default();
            word.ends_with('…') && before.contains(|letter: char| letter.is_ascii_lowercase())
        };
        if list_words(row).any(|word| self.is_ambiguous(word) && !ends_sentence(word)) {
            self.report(journey, "a cut name fits several", row);
        }
    }

    /// Scrolls to the end, in steps that keep the row under the cursor on screen.
    fn scroll(&mut self, journey: &str, cockpit: &mut Keys, is_dialog: bool) {
        let mut before = String::new();
        for _ in 0..14 {
            let screen = cockpit.screen();
            if screen == before {
                break;
            }
            let mut rows =
                if is_dialog { list_rows(&screen) } else { screen.lines().map(str::to_owned).collect() };
            // A label above the board may span two rows. The tests in `names` read those column by column.
            if let Some(rule) = rows.iter().position(|row| row.contains("WHERE IT RUNS")) {
                rows.drain(rule + 1..rule + 3);
            }
            rows.iter().filter(|row| row.contains('…')).for_each(|row| self.check_cuts(journey, row));
            let left_row = before.lines().find_map(|row| row.strip_prefix('›')?.split('│').next());
            let label = left_row.and_then(|row| self.list_labels(row).first().copied());
            // The first label of a row names it, and may only leave the screen together with that row.
            if let (Some(row), Some(label), false) = (left_row, label, is_dialog) {
                let column = 1 + row.split(label).next().unwrap_or_default().chars().count();
                let in_column: Vec<String> = rows
                    .iter()
                    .map(|row| row.chars().skip(column).take_while(|letter| is_in_label(*letter)).collect())
                    .filter(|word: &String| self.meanings.get(word) == self.meanings.get(label))
                    .collect();
                if !in_column.is_empty() && !list_words(&screen).any(|word| word == label) {
                    self.report(journey, "a label has changed", &format!("{before}{screen}"));
                }
            }
            before = screen;
            cockpit.all(&["down"; 2]);
        }
    }

    fn visit_screens(&mut self, small: &ClusterView, journeys: &str) {
        let view = self.grow(small);
        for journey in journeys.split('|') {
            let mut cockpit = self.open(&view, journey);
            self.scroll(journey, &mut cockpit, ["!", ":why cluster"].contains(&journey));
        }
    }

    fn visit_dialogs(&mut self, small: &ClusterView, journeys: &str) {
        let view = self.grow(small);
        for journey in journeys.split('|') {
            let mut cockpit = self.open(&view, journey);
            let screen = cockpit.screen();
            let text = list_rows(&screen).join("\n");
            let subject = journey.split([' ', ',']).find(|word| self.rename(word) != *word);
            let name = subject.map(|word| self.rename(word).to_owned());
            if !text.starts_with('╭') || (text.contains("COMMANDS") && name.is_some()) {
                self.report(journey, "no dialog has opened", &screen);
            } else if let Some(name) = name {
                let is_named = self.list_labels(&text).iter().any(|label| self.meanings[*label] == name);
                // The longest names are wrapped. A name that has to be typed must be whole.
                let is_whole = text.replace(['│', ' ', '\n'], "").contains(&name);
                if !is_whole && (!is_named || text.contains("once armed")) {
                    self.report(journey, "its subject cannot be read", &screen);
                }
            }
            self.scroll(journey, &mut cockpit, true);
        }
    }
}

fn make_job(name: &str, view: &ClusterView) -> JobView {
    let text = format!("job: {name}\nschedule: '30 2 * * *'\ntime_zone: UTC\nspec: {{command: [report]}}\n");
    let spec = parse_service(&text, &SpecDefaults::default()).expect("a job");
    let run = RunView {
        job: spec.name.clone(),
        run: 1,
        scheduled_at: view.at,
        trigger: "schedule".into(),
        by: None,
        state: "running".into(),
        outcome: None,
        detail: String::new(),
        started_at: Some(view.at),
        took_ms: None,
        attempts: Vec::new(),
    };
    JobView {
        declared_data: Vec::new(),
        name: spec.name.clone(),
        group: None,
        triggers: "30 2 * * *".into(),
        paused: false,
        next: None,
        verdict: fixtures::empty().verdict,
        succeeded: 0,
        failed: 0,
        usual_ms: None,
        timeline: Vec::new(),
        runs: vec![run],
        version: Version(1),
        versions: Vec::new(),
        spec: Arc::new(spec),
        why: Arc::new(fixtures::why(name, "it runs")),
    }
}

fn walk_all(visit: impl Fn(&mut ScreenWalk)) {
    let mut faults = BTreeMap::new();
    // A short run gives each cluster one of the sizes in turn.
    let sizes_each = if std::env::var_os("QUORATE_ROUNDS").is_some() { SIZES.len() } else { 1 };
    let mut sizes = SIZES.into_iter().cycle();
    for (nodes, services) in draw_clusters() {
        for size in sizes.by_ref().take(sizes_each) {
            let mut walk = ScreenWalk::new(nodes.clone(), services.clone(), size);
            visit(&mut walk);
            faults.append(&mut walk.faults);
        }
    }
    let reports: Vec<String> = faults.iter().map(|(fault, screen)| format!("{fault}\n{screen}")).collect();
    assert!(reports.is_empty(), "{}", reports.join("\n"));
}

#[test]
fn every_screen_keeps_drawn_names_apart() {
    walk_all(|walk| walk.visit_screens(&fixtures::drain(), SCREENS));
}

#[test]
fn the_screens_of_an_incident_keep_drawn_names_apart() {
    walk_all(|walk| {
        walk.visit_screens(&fixtures::split(), SCREENS_IN_TROUBLE);
        walk.visit_screens(&choices::cut_off(), "1|8");
        walk.visit_screens(&fixtures::no_quorum(), "1");
    });
}

#[test]
fn every_dialog_keeps_drawn_names_apart_and_names_its_subject() {
    let mut rolling = fixtures::healthy();
    let rollout =
        RolloutView { operation: Some(OperationId(9)), previous: Some(Version(1)), ..RolloutView::default() };
    fixtures::edit_service(&mut rolling, "web", |web| web.rollout = Some(rollout));
    fixtures::edit_service(&mut rolling, "orders-db", |database| database.stopped = true);
    walk_all(|walk| {
        walk.visit_dialogs(&fixtures::healthy(), DIALOGS);
        walk.visit_dialogs(&fixtures::drain(), ":uncordon n3|4,x");
        walk.visit_dialogs(&choices::cut_off(), ":fence n2|:attest n2");
        walk.visit_dialogs(
            &choices::with_primary(PrimaryPhase::Serving),
            ":switchover web|:switchover web,1",
        );
        walk.visit_dialogs(&data::displaced(), ":state orders-db|:state orders-db,2");
        walk.visit_dialogs(&versions::rolled_back("it crashed"), ":rollback web|:rollback web,2");
        walk.visit_dialogs(&rolling, ":pause web|:start orders-db");
    });
}
