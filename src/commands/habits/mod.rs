//! Answers a command line that does not parse: a habit from another tool, or a mistyped command. A question with a
//! certain meaning is run. Anything else is only answered with the line to type.

mod table;
#[cfg(test)]
mod tests;
mod translation;

use std::path::Path;

use clap::Command;
use clap::error::ErrorKind;
use quorate_model::document::nearest_word;
use quorate_proto::error::ApiError;

use table::{ADVICE, CHANGING_OPTIONS, KINDS, MISSING, QUESTIONS, READING_COMMANDS, TOOLS, is_among};
use translation::{Translation, find_bare_words, find_command, split_option};

#[derive(Debug)]
pub(super) enum HabitAnswer {
    Run { words: Vec<String>, note: String },
    Refuse(ApiError),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum HabitKind {
    Question,
    Advice,
    Missing,
}

struct Habit {
    kind: HabitKind,
    pattern: &'static str,
    line: &'static str,
    remark: &'static str,
}

impl Habit {
    fn count_words(&self) -> usize {
        self.pattern.split(' ').count()
    }

    fn translate(&self, cli: &Command, typed: &[String]) -> Translation {
        let line = match self.kind {
            HabitKind::Question => format!("{} ..", self.line.replace(" or ", " .. or ")),
            HabitKind::Advice | HabitKind::Missing => self.line.to_owned(),
        };
        Translation::new(cli, &line, typed)
    }
}

fn list_habits() -> impl Iterator<Item = Habit> {
    [(HabitKind::Question, QUESTIONS), (HabitKind::Advice, ADVICE), (HabitKind::Missing, MISSING)]
        .into_iter()
        .flat_map(|(kind, rows)| {
            rows.iter().map(move |&(pattern, line, remark)| Habit { kind, pattern, line, remark })
        })
}

/// Returns the longest habit that the words begin with; of equally long ones, the first.
fn find_habit(words: &[&str]) -> Option<Habit> {
    let is_typed = |habit: &Habit| {
        habit.count_words() <= words.len()
            && habit.pattern.split(' ').zip(words).all(|(spellings, word)| is_among(spellings, word))
    };
    list_habits().filter(is_typed).min_by_key(|habit| std::cmp::Reverse(habit.count_words()))
}

/// Answers the words, which clap has refused with an error of this kind. Returns `None` if clap's error says more.
pub(super) fn answer_line(cli: &Command, words: &[String], error: ErrorKind) -> Option<HabitAnswer> {
    let (words, names_tool) = normalize(cli, words);
    let positions = find_bare_words(cli, &words);
    let bare: Vec<&str> = positions.iter().map(|at| words[*at].as_str()).collect();
    let words_after = |count: usize| -> Vec<String> {
        let others = words.iter().enumerate().filter(|(at, _)| !positions[..count].contains(at));
        others.map(|(_, word)| word.clone()).collect()
    };
    let (command, path) = find_command(cli, bare.iter().copied());
    // A mistake in one of our own commands is not a habit.
    if let Some(habit) = find_habit(&bare).filter(|habit| habit.count_words() > path.len()) {
        let count = habit.count_words();
        return Some(answer_habit(cli, &habit, &bare[..count].join(" "), &words_after(count)));
    }
    if error == ErrorKind::InvalidSubcommand && command.has_subcommands() && bare.len() > path.len() {
        let unknown = bare[path.len()];
        return Some(HabitAnswer::Refuse(suggest_command(cli, &path, unknown, &words_after(path.len() + 1))));
    }
    if path.is_empty() || command.is_hide_set() {
        return None;
    }
    let translation = Translation::new(cli, &format!("{} ..", path.join(" ")), &words_after(path.len()));
    if translation.has_unknown_option || !(translation.has_foreign_words || names_tool) {
        return None;
    }
    Some(run_or_advise(cli, &translation, "", true, "this line is written for another tool"))
}

/// Rewrites `help ps` as `ps --help` and `get pod/web` as `get pod web`, and removes the names of other tools. Also
/// returns whether there was such a name.
fn normalize(cli: &Command, words: &[String]) -> (Vec<String>, bool) {
    let mut words = words.to_vec();
    let mut names_tool = false;
    while let [first, second, ..] = find_bare_words(cli, &words)[..] {
        let pair = [words[first].as_str(), words[second].as_str()];
        if pair[0] == "help" {
            words.remove(first);
            words.push("--help".to_owned());
        } else if is_among(TOOLS, pair[0]) && find_habit(&pair).is_none() {
            words.remove(first);
            names_tool = true;
        } else {
            if let ("get", Some((kind, name))) = (pair[0], pair[1].split_once('/'))
                && is_among(KINDS, kind)
            {
                let (kind, name) = (kind.to_owned(), name.to_owned());
                words[second] = name;
                words.insert(second, kind);
            }
            break;
        }
    }
    (words, names_tool)
}

fn answer_habit(cli: &Command, habit: &Habit, typed: &str, rest: &[String]) -> HabitAnswer {
    let is_help = |word: &&String| is_among("-h|--help", word);
    let (_, path) = find_command(cli, habit.line.split(' '));
    if habit.kind != HabitKind::Missing
        && let Some(help) = rest.iter().take_while(|word| *word != "--").find(is_help)
    {
        let words: Vec<String> = path.into_iter().chain([help.as_str()]).map(String::from).collect();
        return HabitAnswer::Run { note: format!("running {}", quote_line(&words)), words };
    }
    // Advice to read a help takes none of the typed words.
    let translation = habit.translate(cli, if habit.line.ends_with("--help") { &[] } else { rest });
    if habit.kind == HabitKind::Missing {
        return HabitAnswer::Refuse(ApiError::usage(
            format!("`{typed}` has no counterpart: {}", habit.remark),
            format!("the nearest is {}", quote_line(&translation.words)),
        ));
    }
    let problem = format!("`{typed}` is not a command");
    run_or_advise(cli, &translation, habit.remark, habit.kind == HabitKind::Question, &problem)
}

fn run_or_advise(
    cli: &Command,
    translation: &Translation,
    remark: &str,
    may_run: bool,
    problem: &str,
) -> HabitAnswer {
    let line = quote_line(&translation.words);
    let mut parts = vec![line.as_str(), remark];
    parts.extend(translation.remarks.iter().map(String::as_str));
    parts.retain(|part| !part.is_empty());
    let text = parts.join("; ");
    if may_run && !translation.is_uncertain && only_reads(cli, &translation.words) {
        HabitAnswer::Run { words: translation.words.clone(), note: format!("running {text}") }
    } else {
        HabitAnswer::Refuse(ApiError::usage(format!("{problem}; nothing was done"), format!("type {text}")))
    }
}

fn only_reads(cli: &Command, words: &[String]) -> bool {
    let (_, path) = find_command(cli, words.iter().map(String::as_str));
    is_among(READING_COMMANDS, &path.join(" "))
        && !words.iter().any(|word| is_among(CHANGING_OPTIONS, split_option(word).0))
}

/// Names the one command that was probably meant by an unknown word after `path`.
fn suggest_command(cli: &Command, path: &[&str], unknown: &str, rest: &[String]) -> ApiError {
    let after_path =
        |word: &str| -> Vec<String> { path.iter().copied().chain([word]).map(String::from).collect() };
    let (parent, _) = find_command(cli, path.iter().copied());
    let visible = parent.get_subcommands().filter(|command| !command.is_hide_set()).map(Command::get_name);
    let candidates: Vec<&str> = visible
        .chain(["help"])
        .filter(|name| is_among(READING_COMMANDS, &after_path(name).join(" ")) || is_one_slip(unknown, name))
        .collect();
    let meant = match nearest_word(unknown, &candidates) {
        Some(name) => Some([after_path(name), rest.to_vec()].concat()),
        None => find_mistyped_question(path, unknown).map(|habit| habit.translate(cli, rest).words),
    };
    let remedy = match meant {
        Some(words) => format!("you probably mean {}", quote_line(&words)),
        None if path.is_empty() => {
            "`quorate -h` lists the main commands, and `quorate help` lists all".to_owned()
        }
        None => format!("{} lists the commands", quote_line(&after_path("--help"))),
    };
    ApiError::usage(format!("`{}` is not a command; nothing was done", after_path(unknown).join(" ")), remedy)
}

fn find_mistyped_question(path: &[&str], unknown: &str) -> Option<Habit> {
    let spellings = QUESTIONS.iter().filter_map(|row| row.0.split(' ').nth(path.len()));
    let mut near =
        spellings.flat_map(|all| all.split('|')).filter(|word| word.len() > 3 && is_one_slip(unknown, word));
    near.find_map(|word| {
        let words: Vec<&str> = path.iter().copied().chain([word]).collect();
        find_habit(&words)
            .filter(|habit| habit.kind == HabitKind::Question && habit.count_words() == words.len())
    })
}

/// True if at most one letter is wrong, missing or added, or if two neighbours are swapped.
fn is_one_slip(typed: &str, name: &str) -> bool {
    let typed = typed.to_lowercase();
    let same = typed.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
    let (typed, name) = (&typed.as_bytes()[same..], &name.as_bytes()[same..]);
    match (typed, name) {
        ([a, b, typed_end @ ..], [c, d, name_end @ ..]) if a == d && b == c && typed_end == name_end => true,
        ([_, typed_end @ ..], [_, name_end @ ..]) => {
            typed_end == name_end || typed_end == name || typed == name_end
        }
        _ => typed.len() + name.len() <= 1,
    }
}

fn quote_line(words: &[String]) -> String {
    let words: Vec<String> = words.iter().map(|word| quorate_node::shell_word(Path::new(word))).collect();
    format!("`quorate {}`", words.join(" "))
}
