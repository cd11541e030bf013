//! The offers of the palette that are not commands of the registry: places, commands of the command line, other nodes
//! and clusters to look from, times to go to, and the operator's own commands.

use crate::app::App;
use crate::commands::find_by_name;
use crate::location::ScreenId;
use crate::places::command_lines::{CommandLine, FORMS, Impact, SET_VARIABLE, SHELL_ONLY, find_form};
use crate::places::table::PLACES;
use crate::popup_state::{Offer, OfferedAction};
use crate::rows::nodes;
use crate::timeline;

/// An offer with the words that select it.
pub(crate) type NamedOffer = (Vec<String>, Offer);

fn offer(text: impl Into<String>, help: impl Into<String>, action: OfferedAction) -> Offer {
    Offer { text: text.into(), key: String::new(), help: help.into(), action }
}

/// Lists what can be typed without arguments, and the beginnings of what needs some.
pub(crate) fn list_named_offers(app: &App) -> Vec<NamedOffer> {
    let named = |names: &[&str], help: &str, action| {
        (names.iter().map(|name| (*name).to_owned()).collect(), offer(names[0], help, action))
    };
    let mut offers: Vec<NamedOffer> = vec![
        named(
            &["instances", "po", "pods", "allocs"],
            "list all instances",
            OfferedAction::GoTo(ScreenId::Instances),
        ),
        named(&["agents", "cells"], "list agents and cells", OfferedAction::GoTo(ScreenId::Agents)),
        named(&["status"], "explain the state of the whole cluster", OfferedAction::ExplainCluster),
        named(&["attach"], "look at the cluster from another node: attach NODE", OfferedAction::Complete),
        named(
            &["context", "ctx"],
            "switch to a cluster saved by `quorate login`: context NAME",
            OfferedAction::Complete,
        ),
        named(&["at"], "go back to a time: at 21:11, at -10m", OfferedAction::Complete),
    ];
    // A place with a key is offered as a command of the registry.
    let places = PLACES.iter().filter(|it| find_by_name(it.names[0]).is_none());
    offers.extend(places.map(|it| named(it.names, it.help, OfferedAction::GoTo(ScreenId::Place(it.place)))));
    // A place or a command of the registry has each of these names.
    let taken = ["artifacts", "configs", "why", "leave", "switchover"];
    for form in FORMS.iter().filter(|form| !taken.contains(&form.words)) {
        offers.push(match form.usage {
            "" => named(
                &[form.words],
                form.help,
                OfferedAction::RunLine(CommandLine { form, arguments: Vec::new(), is_literal: false }),
            ),
            usage => named(
                &[form.words],
                &format!("{}: {} {usage}", form.help, form.words),
                OfferedAction::Complete,
            ),
        });
    }
    offers.extend(app.settings.preferences.commands.iter().map(|it| {
        let (names, offer) = named(
            &[&it.name],
            if it.help.is_empty() { &it.run } else { &it.help },
            OfferedAction::RunOwn(it.clone()),
        );
        (names, Offer { key: it.key.clone(), ..offer })
    }));
    offers
}

/// Returns the offers for a line with arguments, or none if the line means nothing here.
pub(crate) fn offer_line(app: &App, typed: &str) -> Vec<Offer> {
    let words = split_words(typed);
    let words: Vec<&str> = words.iter().map(String::as_str).skip_while(|word| *word == "quorate").collect();
    let begun = words.get(1).copied().unwrap_or_default();
    match words[..] {
        ["why" | "describe", name] if "cluster".starts_with(name) => vec![offer(
            "why cluster",
            "explain the state of the whole cluster",
            OfferedAction::ExplainCluster,
        )],
        ["why", ..] | ["leave"] | [] => Vec::new(),
        ["attach", ..] => {
            let all = app.view.iter().flat_map(|view| view.nodes.values());
            let found = all.filter(|node| node.name.as_str().starts_with(begun) && !node.agent).take(100);
            let mut offers: Vec<Offer> = found
                .map(|it| {
                    offer(
                        format!("attach {}", it.name),
                        nodes::state_name(it),
                        OfferedAction::Attach(it.name.clone()),
                    )
                })
                .collect();
            if offers.is_empty() {
                offers.push(offer(typed, "no node has this name", OfferedAction::Refused));
            }
            offers
        }
        ["context" | "ctx", ..] => {
            let names = app.settings.contexts.iter().filter(|name| name.starts_with(begun));
            let mut offers: Vec<Offer> = names
                .map(|name| {
                    offer(
                        format!("context {name}"),
                        "switch to this cluster",
                        OfferedAction::SwitchCluster(name.clone()),
                    )
                })
                .collect();
            if offers.is_empty() {
                offers.push(offer(
                    typed,
                    "no such cluster is saved; save one with: quorate login ENDPOINT --name NAME",
                    OfferedAction::Refused,
                ));
            }
            offers
        }
        ["at", ..] => {
            vec![match app.present_view().and_then(|view| timeline::parse_time(begun, view.at, &app.clock)) {
                Some(at) => offer(
                    format!("at {begun}"),
                    format!("show the cluster at {}", app.clock.date_time(at)),
                    OfferedAction::GoToTime(at),
                ),
                None => offer(
                    "at",
                    "type a time such as 21:11 or 21:11:40, or an age such as -10m",
                    OfferedAction::Complete,
                ),
            }]
        }
        _ => offer_command_line(&words).into_iter().collect(),
    }
}

fn offer_command_line(words: &[&str]) -> Option<Offer> {
    let form = find_form(words)?;
    let arguments: Vec<String> =
        words[form.words.split(' ').count()..].iter().map(|word| (*word).to_owned()).collect();
    // `version` runs as a read, without a dialog, but its option `--finish-upgrade` cannot be undone.
    if form.words == "version" && arguments.iter().any(|word| word != "--cluster") {
        let line = words.join(" ");
        let help = format!("run this in a shell: quorate {line}");
        return Some(offer(line, help, OfferedAction::Refused));
    }
    // The first argument is the name that confirms a final command. `leave` without one would remove the attached node.
    let lacks_subject =
        form.impact == Impact::Final && arguments.first().is_some_and(|word| word.starts_with('-'));
    if lacks_subject {
        let help = format!("put the name before any option: {} {}", form.words, form.usage);
        return Some(offer(words.join(" "), help, OfferedAction::Refused));
    }
    // The text of an offer enters the history, so it must not have a value.
    if form.words == SET_VARIABLE && (arguments.len() > 2 || arguments.iter().any(|word| word.contains('=')))
    {
        let help = "end the line after the name; the cockpit asks for the value";
        let names = arguments.iter().take(2).filter_map(|word| word.split('=').next());
        let line = Vec::from_iter([form.words].into_iter().chain(names)).join(" ");
        return Some(offer(line, help, OfferedAction::Refused));
    }
    if arguments.len() < form.usage.split_whitespace().count() {
        let is_place = PLACES.iter().any(|it| it.names.contains(&form.words));
        let help = format!("{}: {} {}", form.help, form.words, form.usage);
        return (!is_place).then(|| offer(words.join(" "), help, OfferedAction::Complete));
    }
    Some(offer(
        words.join(" "),
        form.help,
        OfferedAction::RunLine(CommandLine { form, arguments, is_literal: false }),
    ))
}

/// Points to the shell for a command of the command line that the cockpit does not run.
pub(crate) fn offer_shell(verb: &str, typed: &str) -> Option<Offer> {
    let has_arguments = typed.split_whitespace().skip_while(|word| *word == "quorate").count() > 1;
    let has_place = has_arguments && PLACES.iter().any(|it| it.names.contains(&verb));
    let line = typed.trim().trim_start_matches("quorate ");
    (has_place || SHELL_ONLY.split(' ').any(|word| word == verb) || (has_arguments && verb == "raft"))
        .then(|| offer(line, format!("run this in a shell: quorate {line}"), OfferedAction::Refused))
}

/// Splits a line at spaces, except within quotes.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    for c in line.chars() {
        match (quote, c) {
            (None, ' ') => words.extend(word.take()),
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (Some(open), _) if open == c => quote = None,
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
