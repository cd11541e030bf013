//! Tests the table of habits against the real command line, and the answers to lines that people type.

use clap::error::ErrorKind;
use clap::{Command, CommandFactory};

use super::table::READING_COMMANDS;
use super::translation::{find_command, is_placeholder};
use super::{HabitAnswer, HabitKind, answer_line, find_habit, list_habits, only_reads};
use crate::commands::Cli;

fn split(line: &str) -> Vec<String> {
    line.split(' ').map(String::from).collect()
}

fn parse(cli: &mut Command, words: &[String]) -> Result<(), ErrorKind> {
    let line = ["quorate"].into_iter().chain(words.iter().map(String::as_str));
    match cli.try_get_matches_from_mut(line) {
        Err(error) if error.kind() != ErrorKind::DisplayHelp => Err(error.kind()),
        _ => Ok(()),
    }
}

/// Lists every way to type a pattern.
fn expand(pattern: &'static str) -> Vec<Vec<&'static str>> {
    pattern.split(' ').fold(vec![Vec::new()], |starts, spellings| {
        let extend =
            |start: Vec<&'static str>| spellings.split('|').map(move |word| [&start[..], &[word]].concat());
        starts.into_iter().flat_map(extend).collect()
    })
}

/// Checks the start of each answer: `running` for a line that runs, and otherwise the remedy.
fn check_answers(cases: &[(&str, &str)]) {
    let cli = Cli::command();
    let mut parser = cli.clone();
    for (line, expected) in cases {
        let words = split(line);
        let error = parse(&mut parser, &words).expect_err(line);
        let answer = match answer_line(&cli, &words, error) {
            Some(HabitAnswer::Run { words, note }) => {
                assert_eq!(parse(&mut parser, &words), Ok(()), "{line}");
                note
            }
            Some(HabitAnswer::Refuse(error)) => error.remedy,
            None => "clap".to_owned(),
        };
        assert!(answer.replace("quorate ", "").starts_with(expected), "{line}: {answer}");
    }
}

#[test]
fn every_counterpart_parses_and_is_visible() {
    let mut cli = Cli::command();
    for line in list_habits().flat_map(|habit| habit.line.split(" or ")) {
        let sample = |word: &'static str| match word {
            "COUNT" => "3",
            "SHELL" => "bash",
            _ if is_placeholder(word) => "web",
            _ => word,
        };
        let words: Vec<String> =
            line.split(' ').filter(|word| *word != "..").map(sample).map(String::from).collect();
        assert_eq!(parse(&mut cli, &words), Ok(()), "{line}");
        assert!(!find_command(&cli, line.split(' ')).0.is_hide_set(), "{line}");
    }
}

#[test]
fn each_form_has_one_row_and_no_first_word_alone_is_ours() {
    let cli = Cli::command();
    let mut count = 0;
    for habit in list_habits() {
        for words in expand(habit.pattern) {
            assert_eq!(find_habit(&words).map(|found| found.pattern), Some(habit.pattern), "{words:?}");
            assert!(words.len() > 1 || cli.find_subcommand(words[0]).is_none(), "{words:?}");
            count += 1;
        }
    }
    assert!(count >= 120, "{count}");
}

#[test]
fn no_habit_that_runs_changes_anything() {
    let cli = Cli::command();
    for habit in list_habits().filter(|habit| habit.kind == HabitKind::Question) {
        assert!(habit.line.split(" or ").all(|line| only_reads(&cli, &split(line))), "{}", habit.line);
    }
    for name in READING_COMMANDS.split('|').filter(|name| *name != "help") {
        assert_eq!(find_command(&cli, name.split(' ')).1.join(" "), name);
    }
    check_answers(&[
        ("volumes db/0 --empty", "type `state db/0 --empty`"),
        ("version --finish-upgrade -A", "type `version --finish-upgrade`"),
        ("compose stop web", "type `stop web`"),
        ("deploy -f web.yaml -d", "type `deploy -f web.yaml`"),
    ]);
}

#[test]
fn a_question_with_a_certain_meaning_runs() {
    check_answers(&[
        ("ps -a", "running `instances`"),
        ("--endpoint h:1 get pods -A -o wide", "running `instances --endpoint h:1`"),
        ("-n prod get pods -w", "running `instances -w`; there are no namespaces"),
        ("docker compose ps", "running `instances`"),
        ("node ls", "running `nodes`"),
        ("nodes -owide", "running `nodes`"),
        ("describe pod web/0", "running `why web/0`"),
        ("rollout status deployment/web", "running `why web`"),
        ("job status", "running `status`"),
        ("cat web.service", "running `versions web --show`"),
        ("get deploy/web -o yaml", "running `versions web --show`"),
        ("logs -n prod web --tail=5 -f", "running `logs web --tail 5 -f`"),
        ("help rm", "running `delete --help`"),
    ]);
}

#[test]
fn a_change_or_an_uncertain_question_is_answered_with_the_line_to_type() {
    check_answers(&[
        ("rm -f web db --context prod", "type `delete web db --context prod`"),
        ("compose -f shop.yml up -d", "type `deploy -f shop.yml`"),
        ("move web/0 n2", "type `migrate web/0 --to n2`"),
        ("secret create pw", "type `config put pw -f FILE --secret`"),
        ("scale web=3", "type `scale web 3`"),
        ("container exec -it web ls -A", "type `exec web -it -- ls -A`"),
        ("ps -q", "type `instances`"),
        ("cat", "type `versions SERVICE --show`"),
        ("cp a b", "the nearest is `exec --help`"),
        ("label n1 a=b", "type `join --label 'zone=a'`"),
        ("edit web", "the nearest is `versions web --show`"),
        ("job run backup --wiat", "clap"),
        ("scale web many", "clap"),
    ]);
}

#[test]
fn a_slip_gets_one_suggestion_and_a_stranger_none() {
    check_answers(&[
        ("stauts", "you probably mean `status`"),
        ("delte web", "you probably mean `delete web`"),
        ("rollout stauts web", "you probably mean `why web`"),
        ("rollout puase web", "you probably mean `rollout pause web`"),
        ("look", "running `status`"),
        ("restored", "`-h` lists"),
        ("guardd", "`-h` lists"),
        ("workloads", "`-h` lists"),
        ("plugin strat", "`plugin --help` lists"),
    ]);
}

#[test]
fn scale_takes_its_number_once_with_or_without_the_option() {
    let mut cli = Cli::command();
    for (line, is_right) in [
        ("scale web --replicas=3", true),
        ("scale web 3", true),
        ("scale web 3 --replicas 4", false),
        ("scale web", false),
    ] {
        assert_eq!(parse(&mut cli, &split(line)).is_ok(), is_right, "{line}");
    }
}
