//! Reads what is typed after `:`, such as `q`, `drain n3` or `scale web 5`, and offers what it may mean. Carrying an offer
//! out opens the same dialog as the key would.

use nucleo_matcher::pattern::{CaseMatching, Normalization, Pattern};
use nucleo_matcher::{Config, Matcher, Utf32Str};
use quorate_core::ids::{NodeId, ServiceName, SlotId};
use quorate_core::view::Severity;

use crate::app::{App, ScreenId};
use crate::command_table::ALL;
use crate::commands::{self, CommandEntry, INSTANCE, NODE, OPERATION, SERVICE, UiCommand};
use crate::keymap::Chord;
use crate::msg::CockpitRequest;
use crate::popups::picker;
use crate::rows::{self, RowSubject};
use crate::theme::Theme;
use crate::{actions, navigation, update};

const MAX_OFFERS: usize = 100;
const ANY_SUBJECT: u16 = NODE | SERVICE | OPERATION;
/// What hands from vim, k9s and the command line type.
const ALIASES: [(UiCommand, &[&str]); 12] = [
    (UiCommand::Leave, &["q", "q!", "qa", "wq", "x", "quit", "exit"]),
    (UiCommand::Overview, &["overview"]),
    (UiCommand::Nodes, &["no", "node"]),
    (UiCommand::Services, &["svc", "service", "po", "pods", "instances"]),
    (UiCommand::Operations, &["ops"]),
    (UiCommand::Events, &["ev"]),
    (UiCommand::Migrate, &["move", "mv"]),
    (UiCommand::ChooseData, &["data"]),
    (UiCommand::ShowLogs, &["logs", "log"]),
    (UiCommand::Uncordon, &["undo", "undrain"]),
    (UiCommand::Rollback, &["undo", "revert"]),
    (UiCommand::Help, &["h"]),
];

/// One thing that the typed text may mean.
#[derive(Debug, Clone)]
pub(crate) struct Offer {
    /// As it would be typed in full.
    pub text: String,
    pub key: String,
    pub help: String,
    pub action: OfferedAction,
}

#[derive(Debug, Clone)]
pub(crate) enum OfferedAction {
    Run(UiCommand),
    RunOn(UiCommand, RowSubject),
    GoTo(ScreenId),
    Scale(ServiceName, u32),
    Move(SlotId, Option<NodeId>, NodeId),
    Theme(String),
    /// Its help says why not.
    Refused,
}

fn is_called(entry: &CommandEntry, word: &str) -> bool {
    [entry.typed_name(), entry.typed_name().trim_start_matches("demo-")].contains(&word)
        || ALIASES.iter().any(|(cmd, aliases)| *cmd == entry.cmd && aliases.contains(&word))
}

fn new_offer(text: String, help: impl Into<String>, action: OfferedAction) -> Offer {
    Offer { text, key: String::new(), help: help.into(), action }
}

/// The likeliest first.
pub(crate) fn list_offers(app: &App, typed: &str) -> Vec<Offer> {
    let context = app.command_context() | ANY_SUBJECT;
    let known =
        || ALL.iter().filter(|entry| entry.is_available_in(context) && entry.cmd != UiCommand::Palette);
    // The line that a dialog shows for the shell works here too.
    let line = typed.replace("rollout undo", "undo-rollout");
    let mut words = line
        .split_whitespace()
        .skip_while(|word| ["quorate", "rollout"].contains(word))
        .filter(|word| !["to", "--to"].contains(word));
    let verb = words.next().unwrap_or_default().to_lowercase();
    let arguments: Vec<&str> = words.collect();
    let named: Vec<&CommandEntry> = known().filter(|entry| is_called(entry, &verb)).collect();
    if !named.is_empty() && (!arguments.is_empty() || typed.ends_with(' ')) {
        let mut offers: Vec<Offer> =
            named.iter().flat_map(|entry| offer_arguments(app, entry, &verb, &arguments)).collect();
        offers.sort_by_key(|offer| matches!(offer.action, OfferedAction::Refused));
        if !offers.is_empty() || !arguments.is_empty() {
            return offers;
        }
    }

    let pattern = Pattern::parse(typed, CaseMatching::Ignore, Normalization::Smart);
    let (mut matcher, mut buffer) = (Matcher::new(Config::DEFAULT), Vec::new());
    let mut rate = |name: &str| pattern.score(Utf32Str::new(name, &mut buffer), &mut matcher);
    let mut rated: Vec<(u32, Offer)> = Vec::new();
    for entry in known() {
        let is_in_help = typed.split_whitespace().all(|word| entry.help.contains(&word.to_lowercase()));
        // Of `logs`, the output of what is selected is meant rather than the empty screen.
        let exact = is_called(entry, &verb).then_some(10_000 + u32::from(entry.cmd == UiCommand::ShowLogs));
        rated.extend(
            exact
                .or(rate(entry.typed_name()))
                .or(is_in_help.then_some(0))
                .map(|score| (score, offer_command(app, entry))),
        );
    }
    for (kind, cmd) in [("node", UiCommand::Nodes), ("service", UiCommand::Services)]
        .into_iter()
        .filter(|_| !verb.is_empty())
    {
        let found = list_screens(app, cmd).into_iter().filter_map(|(name, screen)| {
            let score = if name == typed.trim() { 5_000 } else { rate(name)? };
            Some((score, new_offer(format!("{kind} {name}"), "", OfferedAction::GoTo(screen))))
        });
        rated.extend(found);
    }
    rated.sort_by_key(|(score, _)| std::cmp::Reverse(*score));
    rated.into_iter().take(MAX_OFFERS).map(|(_, offer)| offer).collect()
}

fn list_screens(app: &App, list: UiCommand) -> Vec<(&str, ScreenId)> {
    let Some(view) = &app.view else { return Vec::new() };
    match list {
        UiCommand::Nodes => {
            view.nodes.keys().map(|name| (name.as_str(), ScreenId::Node(name.clone()))).collect()
        }
        _ => view.services.keys().map(|name| (name.as_str(), ScreenId::Service(name.clone()))).collect(),
    }
}

fn describe_command(entry: &CommandEntry) -> String {
    match ALIASES.iter().find(|(cmd, _)| *cmd == entry.cmd) {
        Some((_, aliases)) => format!("{} (also {})", entry.help, aliases.join(", ")),
        None => entry.help.to_owned(),
    }
}

fn offer_command(app: &App, entry: &CommandEntry) -> Offer {
    let (help, action) = match app.explain_denial(entry.cmd) {
        Some(why) => (why, OfferedAction::Refused),
        None => (describe_command(entry), OfferedAction::Run(entry.cmd)),
    };
    Offer { key: app.keymap.name_key(entry.cmd), ..new_offer(entry.typed_name().to_owned(), help, action) }
}

fn offer_arguments(app: &App, entry: &CommandEntry, verb: &str, arguments: &[&str]) -> Vec<Offer> {
    let (cmd, begun) = (entry.cmd, arguments.first().copied().unwrap_or_default());
    let offer = |name: &str, help: &str, action| new_offer(format!("{verb} {name}"), help, action);
    let is_begun =
        |name: &str| name.get(..begun.len()).is_some_and(|start| start.eq_ignore_ascii_case(begun));
    match cmd {
        _ if app.explain_denial(cmd).is_some() => vec![offer_command(app, entry)],
        UiCommand::Theme => {
            let names = Theme::built_in_names().into_iter().filter(|name| is_begun(name));
            names.map(|name| offer(&name.clone(), "", OfferedAction::Theme(name))).collect()
        }
        UiCommand::Nodes | UiCommand::Services => {
            let screens = list_screens(app, cmd).into_iter().filter(|(name, _)| is_begun(name));
            screens
                .take(MAX_OFFERS)
                .map(|(name, screen)| offer(name, "", OfferedAction::GoTo(screen)))
                .collect()
        }
        _ if entry.any_of & ANY_SUBJECT == 0 => Vec::new(),
        _ => {
            let named = find_named(app, entry, begun);
            // Without a name, `scale 5` and `move n2` mean what is selected.
            let valued = match (arguments, &named) {
                ([_, value], Some(subject)) => offer_value(app, cmd, subject, value),
                ([value], None) => offer_value(app, cmd, &app.current_subject(), value),
                _ => Vec::new(),
            };
            if !valued.is_empty() || arguments.len() > 1 {
                return valued;
            }
            // A whole name means itself, even if the command cannot work there: `n1` never stands for `n10`.
            let subjects = named.map_or_else(|| picker::list_subjects(app, cmd), |subject| vec![subject]);
            let offers = subjects.into_iter().filter_map(|subject| {
                let (name, _, state) =
                    picker::describe_subject(app, &subject).filter(|(name, ..)| is_begun(name))?;
                Some(match app.can_run_on(cmd, &subject) || cmd == UiCommand::Fence {
                    true => offer(&name, &state, OfferedAction::RunOn(cmd, subject)),
                    false => offer(
                        &name,
                        &format!("not possible as things stand: {state}"),
                        OfferedAction::Refused,
                    ),
                })
            });
            offers.take(MAX_OFFERS).collect()
        }
    }
}

fn find_named(app: &App, entry: &CommandEntry, name: &str) -> Option<RowSubject> {
    // The others would hit the whole service.
    let is_for_one = matches!(
        entry.cmd,
        UiCommand::Migrate | UiCommand::ChooseData | UiCommand::ShowLogs | UiCommand::Why
    );
    let candidates = [
        (SERVICE, name.parse().ok().map(RowSubject::Service)),
        (NODE, name.parse().ok().map(RowSubject::Node)),
        (
            INSTANCE,
            rows::find_instance_key(name, app.view.as_ref()?)
                .filter(|_| is_for_one)
                .map(RowSubject::Instance),
        ),
        (OPERATION, name.parse().ok().map(RowSubject::Operation)),
    ];
    let mut taken = candidates
        .into_iter()
        .filter(|(kind, _)| entry.any_of & kind != 0)
        .filter_map(|(_, subject)| subject);
    taken.find(|subject| picker::describe_subject(app, subject).is_some())
}

/// With a number of instances, or a node to move to.
fn offer_value(app: &App, cmd: UiCommand, subject: &RowSubject, value: &str) -> Vec<Offer> {
    let Some(service) = app.service_under(subject) else { return Vec::new() };
    // `+2` looks like two more.
    let count = value.parse::<u32>().ok().filter(|_| !value.starts_with('+'));
    match (cmd, count, value.parse().ok().and_then(|name| app.find_node(&name))) {
        (UiCommand::Scale, Some(count), _) => {
            let help = format!("it has {} now", service.replicas.wanted);
            vec![new_offer(
                format!("scale {} {count}", service.name),
                help,
                OfferedAction::Scale(service.name.clone(), count),
            )]
        }
        (UiCommand::Migrate, _, Some(to)) => {
            let offers = app.instances_under(subject).into_iter().filter_map(|instance| {
                let action =
                    OfferedAction::Move(instance.slot.parse().ok()?, instance.node.clone(), to.name.clone());
                Some(new_offer(
                    format!("migrate {} {}", instance.slot, to.name),
                    format!("it is on {}", instance.node.as_ref()?),
                    action,
                ))
            });
            offers.collect()
        }
        _ => Vec::new(),
    }
}

pub(crate) fn run_offer(app: &mut App, offer: Offer) -> Vec<CockpitRequest> {
    match offer.action {
        OfferedAction::Run(cmd) if commands::entry_of(cmd).is_available_in(app.command_context()) => {
            return update::run_command(app, cmd, Chord::ENTER);
        }
        OfferedAction::Run(cmd) => return picker::ask_for_subject(app, cmd),
        OfferedAction::RunOn(cmd, subject) => return update::run_on_subject(app, cmd, subject),
        OfferedAction::GoTo(screen) => navigation::go_to_screen(app, screen),
        OfferedAction::Scale(service, replicas) => actions::ask_scale(app, service, replicas, Chord::ENTER),
        OfferedAction::Move(slot, from, to) => actions::ask_migrate(app, slot, from, Some(to), Chord::ENTER),
        OfferedAction::Theme(name) => app.choose_theme(name),
        OfferedAction::Refused => {
            app.show_notice(Severity::Warning, format!("{}: {}", offer.text, offer.help));
        }
    }
    Vec::new()
}
