//! Maps keys and key sequences to commands, by context. Built from the command registry and the operator's own
//! bindings. Conflicts are always reported.

use quorate_paint::chord::Chord;

use crate::command_table::ALL;
use crate::commands;
use crate::commands::{CommandEntry, UiCommand};

/// An operator's file may be older than the keys of these commands, so they give way to it without a warning.
const YIELDING: [UiCommand; 16] = [
    UiCommand::ShowFailures,
    UiCommand::LinesOfMoment,
    UiCommand::OlderError,
    UiCommand::NewerError,
    UiCommand::LogTime,
    UiCommand::CopyLines,
    UiCommand::ShowRequests,
    UiCommand::LineLevel,
    UiCommand::MarkLine,
    UiCommand::Backups,
    UiCommand::BackUp,
    UiCommand::Graphs,
    UiCommand::NextSpan,
    UiCommand::PreviousMark,
    UiCommand::NextMark,
    UiCommand::Variables,
];

#[derive(Debug, Clone)]
struct KeyBinding {
    keys: Vec<Chord>,
    entry: &'static CommandEntry,
    /// False if the operator has chosen other keys than the built-in ones.
    is_default: bool,
}

impl KeyBinding {
    fn yields_to(&self, key: Chord) -> bool {
        self.is_default && YIELDING.contains(&self.entry.cmd) && self.keys == [key]
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Keymap {
    bindings: Vec<KeyBinding>,
}

/// What a sequence of keys means so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyMatch {
    Command(UiCommand),
    /// More keys are needed.
    Prefix,
    NoMatch,
}

impl Keymap {
    /// Builds the keymap from the registry, with `overrides` (a command's name and its keys) replacing the built-in
    /// keys. Also returns a message for each invalid or conflicting binding.
    pub fn new(overrides: &[(String, Vec<String>)]) -> (Keymap, Vec<String>) {
        let mut problems = Vec::new();
        for (name, _) in overrides {
            if commands::find_by_name(name).is_none() {
                problems.push(format!("no command is called {name:?}; see the help screen for all names"));
            }
        }
        let mut bindings: Vec<KeyBinding> = Vec::new();
        // The first binding of a key wins. Overrides go first, so that they also beat keys that later releases add.
        let mut entries: Vec<&CommandEntry> = ALL.iter().collect();
        entries.sort_by_key(|entry| {
            !overrides.iter().any(|(name, _)| [entry.name, entry.typed_name()].contains(&name.as_str()))
        });
        for entry in entries {
            let custom = overrides
                .iter()
                .rev()
                .find(|(name, _)| [entry.name, entry.typed_name()].contains(&name.as_str()));
            let texts: Vec<String> = match custom {
                Some((_, keys)) => keys.clone(),
                None => entry.keys.iter().map(|key| (*key).to_owned()).collect(),
            };
            for text in texts {
                match parse_sequence(&text) {
                    Some(keys) => {
                        let binding =
                            KeyBinding { keys, entry, is_default: entry.keys.contains(&text.as_str()) };
                        if bindings.iter().any(|other| !other.is_default && binding.yields_to(other.keys[0]))
                        {
                            continue;
                        }
                        // An operator who binds enter to `open` prefers that to the menu of actions.
                        let opens = |other: &KeyBinding| {
                            other.entry.cmd == UiCommand::OpenDetail && other.keys == binding.keys
                        };
                        if entry.cmd == UiCommand::Actions && bindings.iter().any(opens) {
                            continue;
                        }
                        problems
                            .extend(bindings.iter().filter_map(|other| describe_conflict(other, &binding)));
                        bindings.push(binding);
                    }
                    None => {
                        problems.push(format!("{text:?} of {} is not a key such as D or ctrl-x", entry.name));
                    }
                }
            }
        }
        (Keymap { bindings }, problems)
    }

    /// Frees a key for one of the operator's own commands, if all commands that have it give way.
    pub fn yield_key(&mut self, key: Chord) {
        if self.bindings.iter().all(|b| b.keys[0] != key || b.yields_to(key)) {
            self.bindings.retain(|b| !b.yields_to(key));
        }
    }

    pub fn match_keys(&self, keys: &[Chord], context: u16) -> KeyMatch {
        let mut fitting =
            self.bindings.iter().filter(|b| b.entry.is_available_in(context) && b.keys.starts_with(keys));
        match fitting.next() {
            None => KeyMatch::NoMatch,
            Some(b) if b.keys.len() == keys.len() => KeyMatch::Command(b.entry.cmd),
            Some(_) => KeyMatch::Prefix,
        }
    }

    /// Returns what the first binding of a command means in a context, where another command may have the same keys.
    pub fn match_first_binding(&self, cmd: UiCommand, context: u16) -> KeyMatch {
        let first = self.bindings.iter().find(|b| b.entry.cmd == cmd);
        first.map_or(KeyMatch::NoMatch, |b| self.match_keys(&b.keys, context))
    }

    /// Returns the keys that may follow a prefix, with their commands.
    pub fn next_keys(&self, keys: &[Chord], context: u16) -> Vec<(Chord, &'static CommandEntry)> {
        self.bindings
            .iter()
            .filter(|b| {
                b.keys.len() > keys.len() && b.keys.starts_with(keys) && b.entry.is_available_in(context)
            })
            .map(|b| (b.keys[keys.len()], b.entry))
            .collect()
    }

    /// Returns the name of a command whose keys begin with this one.
    pub fn find_owner(&self, key: Chord) -> Option<&'static str> {
        self.bindings.iter().find(|b| b.keys.first() == Some(&key)).map(|b| b.entry.name)
    }

    /// Returns the single key that runs a command, if there is one.
    pub fn single_key(&self, cmd: UiCommand) -> Option<Chord> {
        let mut own = self.bindings.iter().filter(|b| b.entry.cmd == cmd);
        own.find_map(|b| <[Chord; 1]>::try_from(b.keys.as_slice()).ok()).map(|[key]| key)
    }

    /// Returns a command's key for use in a sentence, or its `:name` if it has no key.
    pub fn name_key(&self, cmd: UiCommand) -> String {
        self.keys_for(cmd)
            .into_iter()
            .next()
            .unwrap_or_else(|| format!(":{}", commands::entry_of(cmd).typed_name()))
    }

    /// Replaces each `{name}` of a command in a hint with the key that is bound to that command.
    pub fn fill_keys(&self, hint: &str) -> String {
        let named =
            ALL.iter().filter(|_| hint.contains('{')).map(|entry| (format!("{{{}}}", entry.name), entry.cmd));
        named
            .filter(|(name, _)| hint.contains(name))
            .fold(hint.to_owned(), |text, (name, cmd)| text.replace(&name, &self.name_key(cmd)))
    }

    /// The keys of a command, as text; the first is what the footer shows.
    pub fn keys_for(&self, cmd: UiCommand) -> Vec<String> {
        let text = |b: &KeyBinding| b.keys.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
        self.bindings.iter().filter(|b| b.entry.cmd == cmd).map(text).collect()
    }
}

fn parse_sequence(text: &str) -> Option<Vec<Chord>> {
    let keys: Option<Vec<Chord>> = text.split(' ').map(Chord::parse).collect();
    keys.filter(|keys| !keys.is_empty() && keys.len() <= 4)
}

fn describe_conflict(a: &KeyBinding, b: &KeyBinding) -> Option<String> {
    let meet = a.keys.starts_with(&b.keys) || b.keys.starts_with(&a.keys);
    let same = a.entry.cmd == b.entry.cmd;
    // In the past the key of the graphs shows the next node, and the graphs open by their name. In a log, the key of
    // the summary copies lines.
    let is_intended = matches!(
        (a.entry.cmd, b.entry.cmd),
        (UiCommand::PastNextNode, UiCommand::Graphs) | (UiCommand::CopyLines, UiCommand::CopySummary)
    );
    (meet && !same && !is_intended && a.entry.can_overlap(b.entry)).then(|| {
        let keys: Vec<String> = b.keys.iter().map(ToString::to_string).collect();
        format!(
            "{} is bound to both {} and {}; {} wins",
            keys.join(" "),
            a.entry.name,
            b.entry.name,
            a.entry.name
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{DEMO, LOG, NODE};

    fn keys(text: &str) -> Vec<Chord> {
        parse_sequence(text).unwrap_or_default()
    }

    #[test]
    fn the_built_in_keys_do_not_conflict() {
        let (_, problems) = Keymap::new(&[]);
        assert_eq!(problems, Vec::<String>::new());
    }

    #[test]
    fn a_sequence_waits_for_its_last_key_and_only_where_it_applies() {
        let (map, _) = Keymap::new(&[]);
        let demo = NODE | DEMO;
        assert_eq!(map.match_keys(&keys("K"), demo), KeyMatch::Prefix);
        assert_eq!(map.match_keys(&keys("K k"), demo), KeyMatch::Command(UiCommand::DemoKill));
        assert_eq!(map.match_keys(&keys("K"), NODE), KeyMatch::NoMatch, "a real cluster has no such menu");
        assert_eq!(map.match_keys(&keys("D"), LOG), KeyMatch::NoMatch);
        assert_eq!(map.next_keys(&keys("K"), demo).len(), 6);
    }

    #[test]
    fn the_keys_of_backups_and_variables_give_way_to_those_of_the_operator() {
        let (mut map, problems) = Keymap::new(&[("drain".to_owned(), vec!["b d".to_owned()])]);
        assert_eq!(problems, Vec::<String>::new());
        assert_eq!(map.name_key(UiCommand::Backups), ":backups");
        for (text, owner) in [("ctrl-e", None), ("e", Some("edit"))] {
            map.yield_key(keys(text)[0]);
            assert_eq!(map.find_owner(keys(text)[0]), owner);
        }
    }

    #[test]
    fn overrides_replace_keys_and_their_conflicts_are_reported() {
        let custom = |name: &str, key: &str| (name.to_owned(), vec![key.to_owned()]);
        let (map, problems) =
            Keymap::new(&[custom("drain", "ctrl-d"), custom("fly", "x"), custom("fence", "no key")]);
        assert_eq!(map.keys_for(UiCommand::Drain), ["ctrl-d"]);
        assert_eq!(problems.len(), 3, "{problems:?}");
        assert!(problems.iter().any(|p| p.contains("ctrl-d is bound to both")));
        assert!(problems.iter().any(|p| p.contains("\"fly\"")));
    }
}
