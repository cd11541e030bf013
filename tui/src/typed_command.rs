//! Parses the text typed after `:`, such as `q`, `drain n3` or `scale web 5`, and offers its possible meanings. Neither
//! enter nor a click confirms anything. So a typed or clicked command opens a dialog, even if its key acts at once.

use std::collections::BTreeSet;

use nucleo_matcher::pattern::{CaseMatching, Normalization, Pattern};
use nucleo_matcher::{Config, Matcher, Utf32Str};
use quorate_paint::input::TextInput;
use quorate_paint::theme::Theme;

use crate::app::App;
use crate::command_table::ALL;
use crate::commands::{CommandEntry, INSTANCE, NODE, OPERATION, SERVICE, UiCommand};
use crate::location::ScreenId;
use crate::popup_state::{Offer, OfferedAction, Palette};
use crate::rows;
use crate::rows::RowSubject;
use crate::subjects::{describe_subject, list_subjects};
use crate::typed_paths::offer_paths;
use crate::typed_places::{list_named_offers, offer_line, offer_shell};

const MAX_OFFERS: usize = 100;
const ANY_SUBJECT: u16 = NODE | SERVICE | OPERATION;
/// Aliases that are familiar from vim, k9s and the command line.
const ALIASES: [(UiCommand, &[&str]); 15] = [
    (UiCommand::Leave, &["q", "q!", "qa", "wq", "x", "quit", "exit"]),
    (UiCommand::Overview, &["overview"]),
    (UiCommand::Nodes, &["no", "node"]),
    (UiCommand::Services, &["svc", "service"]),
    (UiCommand::Operations, &["ops"]),
    (UiCommand::Events, &["ev"]),
    (UiCommand::Migrate, &["move", "mv"]),
    (UiCommand::ChooseData, &["data"]),
    (UiCommand::ShowLogs, &["logs", "log"]),
    (UiCommand::Uncordon, &["undo", "undrain"]),
    (UiCommand::Rollback, &["undo", "revert"]),
    (UiCommand::Why, &["describe"]),
    (UiCommand::Help, &["h"]),
    (UiCommand::Shell, &["exec"]),
    (UiCommand::DemoRestart, &["revive"]),
];

fn is_called(entry: &CommandEntry, word: &str) -> bool {
    [entry.typed_name(), entry.typed_name().trim_start_matches("demo-")].contains(&word)
        || ALIASES.iter().any(|(cmd, aliases)| *cmd == entry.cmd && aliases.contains(&word))
}

fn new_offer(text: String, help: impl Into<String>, action: OfferedAction) -> Offer {
    Offer { text, key: String::new(), help: help.into(), action }
}

/// Creates the palette with the offers for a typed text.
pub(crate) fn build_palette(app: &App, input: TextInput) -> Palette {
    Palette { offers: list_offers(app, input.text()), input, selected: 0, recalled: 0 }
}

/// Lists the possible meanings of the typed text, most likely first.
fn list_offers(app: &App, typed: &str) -> Vec<Offer> {
    if let Some(offers) = offer_paths(app, typed) {
        return offers;
    }
    let context = app.command_context() | ANY_SUBJECT;
    let known =
        || ALL.iter().filter(|entry| entry.is_available_in(context) && entry.cmd != UiCommand::Palette);
    // Also accept the shell command that dialogs show.
    let line = typed.replace("rollout undo", "undo-rollout");
    let mut words = line
        .split_whitespace()
        .skip_while(|word| ["quorate", "rollout"].contains(word))
        .filter(|word| !["to", "--to"].contains(word));
    let verb = words.next().unwrap_or_default().to_lowercase();
    let arguments: Vec<&str> = words.collect();
    let named: Vec<&CommandEntry> = known().filter(|entry| is_called(entry, &verb)).collect();
    let has_arguments = !arguments.is_empty() || typed.ends_with(' ');
    let lines = if has_arguments { offer_line(app, typed) } else { Vec::new() };
    if named.is_empty() && !lines.is_empty() {
        return lines;
    }
    if !named.is_empty() && (!arguments.is_empty() || typed.ends_with(' ')) {
        let mut offers: Vec<Offer> =
            named.iter().flat_map(|entry| offer_arguments(app, entry, &verb, &arguments)).collect();
        offers.extend(lines);
        offers.sort_by_key(|offer| matches!(offer.action, OfferedAction::Refused));
        offers.extend(offer_shell(&verb, typed).filter(|_| offers.is_empty()));
        if !offers.is_empty() || !arguments.is_empty() {
            return offers;
        }
    }

    let pattern = Pattern::parse(typed, CaseMatching::Ignore, Normalization::Smart);
    let mut matcher = Matcher::new(Config::DEFAULT);
    let mut buffer = Vec::new();
    let mut rate = |name: &str| pattern.score(Utf32Str::new(name, &mut buffer), &mut matcher);
    let mut rated: Vec<(u32, Offer)> = Vec::new();
    for entry in known() {
        let is_in_help = typed.split_whitespace().all(|word| entry.help.contains(&word.to_lowercase()));
        // `logs` more likely means the selection's output than the empty log screen.
        let exact = is_called(entry, &verb).then_some(10_000 + u32::from(entry.cmd == UiCommand::ShowLogs));
        rated.extend(
            exact
                .or(rate(entry.typed_name()))
                .or(is_in_help.then_some(0))
                .map(|score| (score, offer_command(app, entry))),
        );
    }
    for (names, offer) in list_named_offers(app) {
        let exact = names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(typed.trim().trim_start_matches("quorate ")))
            .then_some(9_000);
        rated.extend(
            exact.or_else(|| names.iter().filter_map(|name| rate(name)).max()).map(|score| (score, offer)),
        );
    }
    rated
        .extend(offer_shell(&verb, typed).map(|offer| (if arguments.is_empty() { 4_000 } else { 0 }, offer)));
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
    let key = app.keymap.keys_for(entry.cmd).into_iter().next().unwrap_or_default();
    Offer { key, ..new_offer(entry.typed_name().to_owned(), help, action) }
}

fn offer_arguments(app: &App, entry: &CommandEntry, verb: &str, arguments: &[&str]) -> Vec<Offer> {
    let cmd = entry.cmd;
    let begun = arguments.first().copied().unwrap_or_default();
    let offer = |name: &str, help: &str, action| new_offer(format!("{verb} {name}"), help, action);
    let is_begun =
        |name: &str| name.get(..begun.len()).is_some_and(|start| start.eq_ignore_ascii_case(begun));
    match cmd {
        _ if app.explain_denial(cmd).is_some() => vec![offer_command(app, entry)],
        UiCommand::Theme => {
            let names = Theme::built_in_names().into_iter().filter(|name| is_begun(name));
            names.map(|name| offer(&name.clone(), "", OfferedAction::Theme(name))).collect()
        }
        UiCommand::Releases => {
            let projects = app.list_release_groups().into_iter().filter(|name| is_begun(name.as_str()));
            projects
                .take(MAX_OFFERS)
                .map(|name| offer(name.as_str(), "", OfferedAction::GoTo(ScreenId::Releases(name.clone()))))
                .collect()
        }
        UiCommand::Nodes | UiCommand::Services => {
            let screens = list_screens(app, cmd).into_iter().filter(|(name, _)| is_begun(name));
            screens
                .take(MAX_OFFERS)
                .map(|(name, screen)| offer(name, "", OfferedAction::GoTo(screen)))
                .collect()
        }
        _ if entry.any_of & ANY_SUBJECT == 0 || cmd == UiCommand::Actions => Vec::new(),
        _ => {
            let named = find_named(app, entry, begun);
            // Without a name, `scale 5` and `move n2` apply to the selection.
            let valued = match (arguments, &named) {
                ([_, value], Some(subject)) => offer_value(app, cmd, subject, value),
                ([value], None) => offer_value(app, cmd, &app.current_subject(), value),
                _ => Vec::new(),
            };
            if !valued.is_empty() || arguments.len() > 1 {
                return valued;
            }
            // An exact name is never treated as a prefix, even if the command cannot run: `n1` never means `n10`.
            let has_groups = cmd == UiCommand::ShowLogs && named.is_none() && !begun.is_empty();
            let services = app.view.iter().filter(|_| has_groups).flat_map(|view| view.services.values());
            let groups: BTreeSet<&str> =
                services.filter_map(|it| Some(it.group.as_ref()?.as_str())).collect();
            let of_groups = groups.into_iter().filter(|name| is_begun(name)).map(|name| {
                offer(name, "all its services together", OfferedAction::ShowGroupLogs(name.to_owned()))
            });
            let subjects = named.map_or_else(|| list_subjects(app, cmd), |subject| vec![subject]);
            let mut described: Vec<_> =
                subjects.into_iter().filter_map(|it| Some((describe_subject(app, &it)?, it))).collect();
            // A later word of a name finds it too, after the names that begin with the text.
            described.retain(|((name, ..), _)| {
                is_begun(name) || name.match_indices(['-', '.', '_']).any(|(at, _)| is_begun(&name[at + 1..]))
            });
            described.sort_by_key(|((name, ..), _)| !is_begun(name));
            let offers = described.into_iter().map(|((name, _, state), subject)| {
                match app.can_run_on(cmd, &subject) || cmd == UiCommand::Fence {
                    true => offer(&name, &state, OfferedAction::RunOn(cmd, subject)),
                    false => offer(&name, &format!("not possible now: {state}"), OfferedAction::Refused),
                }
            });
            of_groups.chain(offers).take(MAX_OFFERS).collect()
        }
    }
}

fn find_named(app: &App, entry: &CommandEntry, name: &str) -> Option<RowSubject> {
    // Other commands accept no instance, because they would affect the whole service.
    let is_for_one = matches!(
        entry.cmd,
        UiCommand::Migrate
            | UiCommand::ChooseData
            | UiCommand::ShowLogs
            | UiCommand::Why
            | UiCommand::Shell
            | UiCommand::BackUp
            | UiCommand::Restore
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
        (
            SERVICE,
            app.view.as_ref()?.find_stack_of(name).map(|owner| RowSubject::Service(owner.name.clone())),
        ),
        (OPERATION, name.parse().ok().map(RowSubject::Operation)),
    ];
    let mut taken = candidates
        .into_iter()
        .filter(|(kind, _)| entry.any_of & kind != 0)
        .filter_map(|(_, subject)| subject);
    taken.find(|subject| describe_subject(app, subject).is_some())
}

/// Returns the offers for a command with a value: a number of instances, or a target node.
fn offer_value(app: &App, cmd: UiCommand, subject: &RowSubject, value: &str) -> Vec<Offer> {
    let Some(service) = app.service_under(subject) else { return Vec::new() };
    // Reject `+2`, which reads as "two more" but would parse as 2.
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
