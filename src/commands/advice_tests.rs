//! Tests that this program accepts every command line that a message, a help text or a page suggests.

use std::fs;
use std::path::{Path, PathBuf};

use clap::CommandFactory;
use clap::error::ErrorKind;
use quorate_model::ids::{NodeId, ServiceName};
use quorate_status::{Remedy, RemedySubject};

use super::Cli;
use super::help_examples::{HELP_EXAMPLES, build_command_with_examples};

/// The values to try for a placeholder such as `{node}` or `FILE`. One of them fits each argument.
const VALUES: [&str; 7] = ["n1", "1", "1h", "127.0.0.1:7000", "viewer", "1f0c77ab", "1.42"];
/// Mentions that cannot be checked: two names of formats, an option that is filled in, and a file that has to exist.
const UNCHECKED: [&str; 4] = ["snapshot 1", "gossip 1", "state {} {option}", "gossip run --handler"];
/// Marks the position of a placeholder in a command's words.
const HOLE: char = '\u{1}';

/// Lists the product's pages and sources below a folder. Skips tests and the simulator, which users do not read.
fn list_files(folder: &Path, found: &mut Vec<PathBuf>) {
    for path in fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || name == "sim" || name.contains("tests") {
            continue;
        }
        if path.is_dir() {
            list_files(&path, found);
        } else if name.ends_with(".rs") || name.ends_with(".md") {
            found.push(path);
        }
    }
}

/// Returns a source file without its unit tests, with continued string literals joined and their escapes resolved.
fn read_source(text: &str) -> String {
    let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let mut parts = product.split("\\\n");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |joined, part| joined + part.trim_start()).replace("\\n", "\n")
}

/// Splits the text after `quorate ` into words, up to where the command ends and punctuation or a comment begins.
fn split_command(text: &str) -> Vec<String> {
    let mut words = vec![String::new()];
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        let ends_word = chars.peek().is_none_or(|next| " \n\"`".contains(*next));
        let word = words.last_mut().unwrap();
        match c {
            ' ' if word.is_empty() => break,
            ' ' => words.push(String::new()),
            '\'' if word.is_empty() || word.ends_with('=') => {
                word.extend(chars.by_ref().take_while(|c| *c != '\'').filter(|c| *c != '\\'));
            }
            // This quote ends the command that SSH gets.
            '\'' if ends_word => break,
            '{' | '$' => {
                let is_long = c == '{' || chars.peek() == Some(&'(');
                chars.by_ref().take_while(|c| is_long && !"})".contains(*c)).for_each(drop);
                word.push(HOLE);
            }
            '.' | ',' | ':' if ends_word && !word.is_empty() && !word.ends_with('.') => break,
            '\n' | '"' | '`' | ';' | '|' | '<' | '>' | '#' | '(' | ')' | '\\' | '&' | '[' => break,
            _ => word.push(c),
        }
    }
    let is_placeholder = |word: &str| word.chars().all(|c| c.is_ascii_uppercase() || "_:".contains(c));
    words.retain(|word| !word.is_empty());
    words.into_iter().map(|word| if is_placeholder(&word) { HOLE.to_string() } else { word }).collect()
}

/// Parses the words, trying each of [`VALUES`] for each placeholder.
fn parse(cli: &mut clap::Command, words: &[String]) -> Result<(), clap::Error> {
    let Some(at) = words.iter().position(|word| word.contains(HOLE)) else {
        let line = std::iter::once("quorate").chain(words.iter().map(String::as_str));
        return match cli.try_get_matches_from_mut(line) {
            Err(error) if !matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
                Err(error)
            }
            _ => Ok(()),
        };
    };
    let mut outcome = Ok(());
    for value in VALUES {
        let mut filled = words.to_vec();
        filled[at] = filled[at].replace(HOLE, value);
        outcome = parse(cli, &filled);
        if !outcome
            .as_ref()
            .is_err_and(|error| matches!(error.kind(), ErrorKind::ValueValidation | ErrorKind::InvalidValue))
        {
            break;
        }
    }
    outcome
}

/// Checks one mention of the program. Returns `None` if the mention is not a command line, such as a bare command name.
fn check_mention(cli: &mut clap::Command, before: &str, after: &str) -> Option<Result<(), String>> {
    let words = split_command(after);
    let mut command = &*cli;
    let names =
        words.iter().take_while(|word| command.find_subcommand(word).map(|it| command = it).is_some());
    let depth = names.count();
    let is_quoted = before.ends_with('`');
    let is_command = depth > 0 || words.first()?.starts_with("--");
    // A bare command name is not advice, and a placeholder for a subcommand or an option cannot be filled.
    let is_open = command.has_subcommands() && words.get(depth).is_some_and(|word| word.starts_with(HOLE));
    let is_unchecked = UNCHECKED.iter().any(|start| after.starts_with(start));
    if !is_command || is_open || is_unchecked || (is_quoted && depth == words.len()) {
        return None;
    }
    // A bare option name, as in a sentence about `--check`, is not advice either, but the option has to exist.
    let names_options = is_quoted && words[depth..].iter().all(|word| word.starts_with("--"));
    let error = parse(cli, &words).err();
    let error = error.filter(|error| !names_options || error.kind() != ErrorKind::MissingRequiredArgument);
    // Outside of backticks, the sentence may continue after the command.
    let is_prose = |word: &&String| !is_quoted && word.chars().all(|c| c.is_ascii_lowercase());
    let shortest = (words.len() - words.iter().rev().take_while(is_prose).count()).max(depth);
    Some(match error {
        Some(error) if (shortest..words.len()).all(|end| parse(cli, &words[..end]).is_err()) => {
            let why = error.to_string();
            let why: Vec<&str> = why.lines().take(2).map(str::trim).collect();
            Err(format!("quorate {}: {}", words.join(" ").replace(HOLE, "_"), why.join(" ")))
        }
        _ => Ok(()),
    })
}

fn check_text(cli: &mut clap::Command, text: &str) -> Vec<Result<(), String>> {
    let is_in_name = |c: char| c.is_alphanumeric() || "/.-_".contains(c);
    let mentions = text.match_indices("quorate ").map(|(at, name)| (&text[..at], &text[at + name.len()..]));
    // The default cluster name is also `quorate`.
    let mentions =
        mentions.filter(|(before, _)| !before.ends_with(is_in_name) && !before.ends_with("--confirm "));
    mentions.filter_map(|(before, after)| check_mention(cli, before, after)).collect()
}

#[test]
fn every_advised_command_line_parses() {
    let mut cli = Cli::command();
    let mut files = Vec::new();
    list_files(Path::new(env!("CARGO_MANIFEST_DIR")), &mut files);
    let mut checked = 0;
    let mut wrong = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let is_source = file.extension().is_some_and(|extension| extension == "rs");
        // Byte strings name keys and formats, not commands.
        let text = if is_source { read_source(&text).replace("b\"quorate ", "") } else { text };
        for outcome in check_text(&mut cli, &text) {
            checked += 1;
            wrong.extend(outcome.err().map(|why| format!("{}: {why}", file.display())));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(checked > 300, "only {checked} command lines were found");
}

/// Lists the visible commands below `parent` whose help has no valid example of that same command.
fn list_commands_without_example(
    cli: &mut clap::Command,
    parent: &clap::Command,
    path: &[String],
) -> Vec<String> {
    let mut lacking = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let mut path = path.to_vec();
        path.push(command.get_name().to_owned());
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let mut examples = help.split(" quorate ").skip(1).map(split_command);
        if !examples.any(|words| words.starts_with(&path) && parse(cli, &words).is_ok()) {
            lacking.push(path.join(" "));
        }
        lacking.extend(list_commands_without_example(cli, command, &path));
    }
    lacking
}

#[test]
fn the_help_of_every_visible_command_has_an_example_of_that_command() {
    let mut cli = Cli::command();
    let lacking = list_commands_without_example(&mut cli, &build_command_with_examples(), &[]);
    assert!(lacking.is_empty(), "add examples to help_examples.rs for: {lacking:?}");
    let without_table = list_commands_without_example(&mut cli, &Cli::command(), &[]);
    assert!(without_table.iter().any(|name| name == "gossip key list"), "{without_table:?}");
}

#[test]
fn every_example_of_the_table_parses_in_full() {
    let mut cli = Cli::command();
    for (line, _) in HELP_EXAMPLES {
        let words = split_command(line.strip_prefix("quorate ").unwrap());
        assert_eq!(parse(&mut cli, &words).map_err(|error| error.to_string()), Ok(()), "{line}");
    }
}

#[test]
fn advice_that_lacks_an_option_or_names_an_unknown_one_is_found() {
    let mut cli = Cli::command();
    for (text, is_right) in [
        ("it can be fenced: quorate fence {node}", false),
        ("quorate fence {node} tries again", false),
        ("quorate fence {node} --reason WHY tries again", true),
        ("if they are lost for good: quorate raft recover\"", false),
        ("see `quorate nodes --everything`", false),
        ("the cockpit as text: `quorate --plain [SCREEN]`", true),
        ("give it instances: quorate scale {name} {count}. It is stopped", true),
    ] {
        let outcomes: Vec<bool> = check_text(&mut cli, text).iter().map(Result::is_ok).collect();
        assert_eq!(outcomes, [is_right], "{text}");
    }
}

#[test]
fn the_command_line_of_every_remedy_parses() {
    let node: NodeId = "n2".parse().unwrap();
    let service: ServiceName = "db".parse().unwrap();
    let of_node = [Remedy::Fence, Remedy::Attest, Remedy::Uncordon].map(|remedy| remedy(node.clone()));
    let of_slot = [Remedy::ChooseData, Remedy::RestoreBackup, Remedy::StartEmpty, Remedy::KeepData]
        .map(|remedy| remedy("db/0".to_owned()));
    let of_service = [
        Remedy::StopService,
        Remedy::RollBack,
        Remedy::Promote,
        Remedy::ResumeRollout,
        Remedy::ForcePrimary,
        Remedy::Logs,
    ];
    let of_service = of_service.map(|remedy| remedy(service.clone()));
    let others = [
        Remedy::UseCopy("db/0".to_owned(), node.clone()),
        Remedy::WhatIf(node.clone()),
        Remedy::Why(RemedySubject::Node(node)),
        Remedy::Why(RemedySubject::Service(service)),
        Remedy::Deploy,
        Remedy::ShowAlerts,
        Remedy::ShowLinks,
        Remedy::ShowOperations,
        Remedy::ShowEvents,
    ];
    let mut cli = Cli::command();
    for remedy in of_node.into_iter().chain(of_slot).chain(of_service).chain(others) {
        let line = remedy.to_command_line().unwrap();
        assert!(cli.try_get_matches_from_mut(line.split(' ')).is_ok(), "{line}");
    }
}
