//! Prints a screen without a cluster: `screens FIXTURE WIDTHxHEIGHT [ascii | theme:NAME] [KEYS..]`.
//!
//! FIXTURE is a fixture of the tests, or a JSON file that `tests/long.sh states` has saved. `ascii` is for a terminal that
//! knows no other letters, and `theme:NAME` prints true colours. A key is a name such as `3`, `j`, `enter` or `ctrl-s`, or
//! one of `type:TEXT`, `wait:MS`, `size:WIDTHxHEIGHT`, `foresees`, `plans`, which answers the dialog of a deploy, and
//! `answers`, which answers the queries that are due.
//!
//! `real` is a cluster of seven nodes and 40 services with long names, and `real_lost`, `real_drain` and `real_split` are
//! its incidents. On `release_done`, `release_running`, `release_held` and `release_reverted`, press `R`.
//! `one_host` is a single server, which has no backups in `one_host_unsaved` and a failed release in `one_host_failed`.

#[path = "../tests/fixtures/mod.rs"]
mod fixtures;
#[path = "../tests/keys/mod.rs"]
mod keys;

use std::error::Error;
use std::sync::Arc;

use fixtures::real_names::with_real_names;
use fixtures::releases::{answer_releases, with_release};
use keys::Keys;
use keys::colours::{format_in_colours, open_in_colours};
use quorate_model::ids::Revision;
use quorate_state::ReleaseFate;
use quorate_tui::{CockpitRequest, DeployNews, DeployPreview, DeployRequest, Msg, PlanPreview};
use quorate_view::{ClusterView, JsonAnswer, Outlook};

const USAGE: &str = "usage: screens one_host|morning|healthy|lost|drain|empty|no_quorum|split|fenced|to_be_fenced|big|\
                     real|real_lost|real_drain|real_split|FILE.json WIDTHxHEIGHT [ascii|theme:NAME] [KEYS..]";

fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [fixture, size, rest @ ..] = &args[..] else { return Err(USAGE.into()) };
    let (view, outlook) = load_fixture(fixture)?;
    let (width, height) = parse_size(size)?;
    let theme = rest.first().and_then(|first| first.strip_prefix("theme:"));
    let (mut cockpit, pressed) = match theme {
        Some(name) => (open_in_colours(view.clone(), width, height, name)?, &rest[1..]),
        None if rest.first().is_some_and(|first| first == "ascii") => {
            (Keys::ascii(view.clone(), width, height), &rest[1..])
        }
        None => (Keys::over(view.clone(), width, height), rest),
    };
    if let Some(outlook) = &outlook {
        cockpit.take(Msg::Outlook(Ok(outlook.clone())));
    }
    for key in pressed {
        match key.split_once(':') {
            Some(("wait", ms)) => cockpit.wait(ms.parse()?),
            Some(("size", size)) => {
                let (width, height) = parse_size(size)?;
                cockpit.resize(width, height);
            }
            None if key == "answers" => {
                cockpit.looks_out(&view);
            }
            None if key == "plans" => answer_deploy(&mut cockpit),
            None if key == "foresees" => {
                cockpit.foresees(Ok(fixtures::foresight(1_204)));
            }
            _ => {
                cockpit.all(&[key]);
                if let Some(fate) = find_fate(fixture) {
                    answer_releases(&mut cockpit.app, fate);
                }
            }
        }
    }
    if outlook.is_none() {
        cockpit.looks_out(&view);
    }
    print!("{}", if theme.is_some() { format_in_colours(&cockpit.draw().0) } else { cockpit.screen() });
    Ok(())
}

fn answer_deploy(cockpit: &mut Keys) {
    for request in std::mem::take(&mut cockpit.outs).into_iter().chain(cockpit.app.take_queries()) {
        let CockpitRequest::Deploy(DeployRequest::Plan { id, .. }) = request else { continue };
        let preview = DeployPreview {
            conflicts: Vec::new(),
            plan: PlanPreview { revision: Revision(1_204), lines: Vec::new(), digest: "5eed".to_owned() },
            project: "shop".parse().ok(),
            folder: Some("/srv/shop".to_owned()),
            changes: vec!["web: image shop:41 -> shop:42".to_owned()],
            notes: vec!["note: tty is dropped".to_owned()],
        };
        cockpit.take(Msg::Deploy(Box::new(DeployNews::Planned { id, outcome: Ok(preview) })));
    }
}

fn parse_size(text: &str) -> Result<(u16, u16), Box<dyn Error>> {
    let (width, height) = text.split_once('x').ok_or(USAGE)?;
    Ok((width.parse()?, height.parse()?))
}

fn find_fate(fixture: &str) -> Option<ReleaseFate> {
    match fixture {
        "release_done" => Some(ReleaseFate::Done),
        "release_running" => Some(ReleaseFate::Running),
        "release_held" => Some(ReleaseFate::Held),
        "release_reverted" => Some(ReleaseFate::TakenBack),
        _ => None,
    }
}

/// A view, and its outlook if a real cluster has given one.
type Fixture = (ClusterView, Option<Arc<Outlook>>);

fn load_fixture(name: &str) -> Result<Fixture, Box<dyn Error>> {
    let view = match name {
        "healthy" => fixtures::healthy(),
        "morning" => fixtures::morning::morning(),
        "one_host" => fixtures::one_host::one_host(),
        "one_host_unsaved" => fixtures::one_host::one_host_without_backups(),
        "one_host_failed" => fixtures::one_host::one_host_with_failed_release(),
        "lost" => fixtures::lost(),
        "drain" => fixtures::drain(),
        "empty" => fixtures::empty(),
        "no_quorum" => fixtures::no_quorum(),
        "split" => fixtures::split(),
        "fenced" => fixtures::fenced(),
        "to_be_fenced" => fixtures::to_be_fenced(),
        "big" => fixtures::big(1_000, 50_000),
        "real" => with_real_names(&fixtures::healthy()),
        "real_lost" => with_real_names(&fixtures::lost()),
        "real_drain" => with_real_names(&fixtures::drain()),
        "real_split" => with_real_names(&fixtures::split()),
        path if path.ends_with(".json") => {
            let saved: serde_json::Value = serde_json::from_slice(&std::fs::read(path)?)?;
            let (view, _) = ClusterView::from_json(saved["view"].to_string().as_bytes())?;
            let (outlook, _) = Outlook::from_json(saved["outlook"].to_string().as_bytes())?;
            return Ok((view, Some(Arc::new(outlook))));
        }
        _ => with_release(find_fate(name).ok_or(USAGE)?),
    };
    Ok((view, None))
}
