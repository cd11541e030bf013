//! Makes sure that no typed option is dropped in silence: each takes effect, is refused, or gets a note. An option that
//! scripts could always pass without harm gets a note, so that those scripts keep working.

use clap::ArgMatches;
use clap::parser::ValueSource;
use quorate_model::units::Millis;
use quorate_proto::error::ApiError;

use super::Cli;

/// Options whose zero does not mean what it says: the command, the option's id, and the note.
const ZERO_NOTES: [(&str, &str, &str); 5] = [
    ("token create", "valid", "with --for 0s, the token never expires"),
    ("kv put", "ttl", "with --ttl 0s, the key never expires"),
    ("join-token", "valid", "with --for 0s, the token has already expired"),
    ("join-token", "nodes", "with --nodes 0, no node can join; omit the option for any number of nodes"),
    ("drain", "max_in_flight", "--max-in-flight 0 means the default, not an unlimited number"),
];

/// The innermost command of a command line, such as `kv put`.
struct GivenCommand<'a> {
    name: String,
    matches: &'a ArgMatches,
}

impl<'a> GivenCommand<'a> {
    fn find(mut matches: &'a ArgMatches) -> Self {
        let mut names = Vec::new();
        while let Some((name, inner)) = matches.subcommand() {
            names.push(name);
            matches = inner;
        }
        Self { name: names.join(" "), matches }
    }

    fn is_typed(&self, id: &str) -> bool {
        self.matches.ids().any(|known| known == id)
            && self.matches.value_source(id) == Some(ValueSource::CommandLine)
    }

    fn typed_values(&self, id: &str) -> Vec<&'a str> {
        let values = if self.is_typed(id) { self.matches.get_raw(id) } else { None };
        values.into_iter().flatten().filter_map(|value| value.to_str()).collect()
    }

    /// Returns a name that two arguments of the form `NAME=VALUE` give different values.
    fn find_repeated_name(&self, id: &str) -> Option<&'a str> {
        let mut pairs: Vec<_> =
            self.typed_values(id).into_iter().filter_map(|it| it.split_once('=')).collect();
        pairs.sort_unstable();
        pairs.dedup();
        pairs.windows(2).find(|two| two[0].0 == two[1].0).map(|two| two[0].0)
    }
}

/// Directs a command at the cockpit's cluster, as if its endpoint and its secret had been exported.
pub(super) fn inherit_cluster(cli: &mut Cli, matches: &ArgMatches, endpoint: String) {
    let given = GivenCommand::find(matches);
    if !given.is_typed("endpoint") {
        cli.global.endpoint = vec![endpoint];
    }
    if !given.is_typed("secret_file") {
        cli.global.secret_file = Some("-".into());
    }
    if !given.is_typed("context") {
        cli.global.context = None;
    }
}

/// Lets typed options override the environment, and returns the notes to print.
pub(super) fn settle_options(cli: &mut Cli, matches: &ArgMatches) -> Result<Vec<&'static str>, ApiError> {
    let given = GivenCommand::find(matches);
    let names_cluster = given.is_typed("endpoint") || given.is_typed("context") || !cli.attach.is_empty();
    // A note would come too late here: the wrong node would be gone.
    if names_cluster && given.name == "uninstall" {
        return Err(ApiError::usage(
            "`quorate uninstall` works only on this host; nothing was done",
            "run it on the node's host, without --endpoint and --context",
        ));
    }
    let notes = [
        choose_cluster(cli, &given),
        describe_repeated_name(&given),
        describe_unused_option(&given, names_cluster),
    ];
    let is_zero = |text: &&str| *text == "0" || text.parse::<Millis>().is_ok_and(|time| time.0 == 0);
    let zeros = ZERO_NOTES
        .iter()
        .filter(|(name, id, _)| *name == given.name && given.typed_values(id).iter().any(is_zero));
    Ok(zeros.map(|(_, _, note)| *note).chain(notes.into_iter().flatten()).collect())
}

/// A variable that was exported for one cluster must not redirect a command that names another. Returns a note if it is
/// not obvious which one wins.
fn choose_cluster(cli: &mut Cli, given: &GivenCommand<'_>) -> Option<&'static str> {
    let global = &mut cli.global;
    let has_context = given.is_typed("context");
    let has_data_dir = given.is_typed("data_dir");
    let inherits_endpoint = !global.endpoint.is_empty() && !given.is_typed("endpoint");
    // A secret that is exported without an endpoint names no cluster, only who is asking.
    let inherits_both = inherits_endpoint && global.secret_file.is_some() && !given.is_typed("secret_file");
    let drops_both = inherits_both && (has_context || (has_data_dir && cli.attach.is_empty()));
    let drops_endpoint = drops_both || (inherits_endpoint && (has_context || !cli.attach.is_empty()));
    if drops_both {
        global.secret_file = None;
    }
    if drops_endpoint {
        global.endpoint.clear();
    }
    if has_data_dir && !has_context {
        global.context = None;
    }
    // The cockpit would otherwise start or open the node in that folder.
    if has_context && given.name.is_empty() {
        global.data_dir = None;
    }
    global.endpoint.append(&mut cli.attach);
    if has_context && has_data_dir {
        Some("--context takes precedence over the endpoints and the secret in --data-dir")
    } else if drops_both {
        Some("QUORATE_ENDPOINT and QUORATE_SECRET_FILE are ignored, because an option names the cluster")
    } else if has_data_dir && inherits_endpoint && !drops_endpoint {
        Some("QUORATE_ENDPOINT takes precedence over the endpoints in --data-dir")
    } else {
        None
    }
}

fn describe_repeated_name(given: &GivenCommand<'_>) -> Option<&'static str> {
    let is_removed = |tag: &&str| {
        tag.split_once('=').is_some_and(|(name, _)| given.typed_values("remove").contains(&name))
    };
    let id = match given.name.as_str() {
        "settings set" | "group set" => "changes",
        "gossip run" => "tag",
        "gossip tags" if given.typed_values("set").iter().any(is_removed) => {
            return Some("--remove has no effect on a tag that is also given a value");
        }
        "gossip tags" => "set",
        _ => return None,
    };
    Some(match (given.name.as_str(), given.find_repeated_name(id)?) {
        ("group set", "windows") => {
            "only the last `windows` is used; give all windows in one value, separated by semicolons"
        }
        _ => "a name is given twice, and only its last value is used",
    })
}

fn describe_unused_option(given: &GivenCommand<'_>, names_cluster: bool) -> Option<&'static str> {
    let is_job_name = |text: &&str| text.parse::<quorate_model::ids::ServiceName>().is_ok();
    let log_options = ["follow", "tail", "since", "timestamps", "grep", "node"];
    Some(match given.name.as_str() {
        "doctor" if names_cluster => {
            "doctor examines this host's node if it has one, whatever --endpoint or --context names"
        }
        "init" | "install" if names_cluster => {
            "this command sets up this host, whatever --endpoint or --context names"
        }
        "node" if given.is_typed("data_dir") => "a node ignores --data-dir; set data_dir in its config file",
        "logs"
            if !given.is_typed("slots")
                && !given.is_typed("group")
                && log_options.iter().any(|id| given.is_typed(id)) =>
        {
            "the options apply only to the output of a service or an instance; name one from this list"
        }
        "job next" if given.is_typed("zone") && given.typed_values("what").iter().any(is_job_name) => {
            "--zone applies only to a schedule in quotes; a job has the time_zone of its file"
        }
        "migrate" if given.typed_values("to") == [""] => "--to is empty, so the scheduler chooses the node",
        "publish" if given.typed_values("version") == [""] => {
            "--version is empty, so the next number is used"
        }
        "kv put" if given.typed_values("value") == ["-"] => {
            "the value is a dash; to read stdin, write `-f -`"
        }
        _ => return None,
    })
}
