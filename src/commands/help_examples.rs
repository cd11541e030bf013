//! The examples of the commands that declare no `after_help` beside their options. They are added only to print help
//! or manual pages, so they cost an ordinary command no time.

use clap::{Command, CommandFactory};

use super::Cli;

/// Command lines with their remarks. A command shows the lines that begin with its full name.
pub(super) const HELP_EXAMPLES: &[(&str, &str)] = &[
    // The cluster and its nodes
    ("quorate nodes", ""),
    ("quorate nodes --watch", "print the list again at every change"),
    ("quorate nodes --local", "show this node's view; works without a quorum"),
    ("quorate links", ""),
    ("quorate links --local", "show this node's view; works without a quorum"),
    ("quorate operations", ""),
    ("quorate operations --watch", "follow a drain or a rollout"),
    ("quorate cancel 17", "take the number from `quorate operations`"),
    ("quorate events", ""),
    ("quorate events web --watch", "follow the events that mention web"),
    ("quorate history diff 02:10 02:15", ""),
    ("quorate history diff -1h", "show what changed in the last hour"),
    ("quorate history graphs shop", "show the last 24 hours of a project"),
    ("quorate history graphs shop n2 --span 7d", "show a week of a project and of a node"),
    ("quorate cordon n2", "the instances on n2 keep running"),
    ("quorate uncordon n2", "use n2 again after a drain"),
    ("quorate settings get", ""),
    ("quorate settings get exec.allow", ""),
    ("quorate settings set exec.allow=admin", "let admins run commands inside instances"),
    ("quorate raft status", ""),
    ("quorate raft transfer n2", "make n2 the leader"),
    ("quorate snapshot verify before-upgrade.snapshot", ""),
    // Services
    ("quorate services", ""),
    ("quorate services shop", "show only the rows that contain this text"),
    ("quorate services --watch -o json", ""),
    ("quorate unhold db", "allow restarts, moves and failover again"),
    ("quorate deleted", ""),
    ("quorate deleted db", "show only the rows that contain this text"),
    ("quorate rollout pause web", ""),
    ("quorate rollout resume web --wait", ""),
    ("quorate rollout promote web --wait", "accept the canaries and replace the other instances"),
    ("quorate rollout undo web --dry-run", "show what would be rolled back"),
    ("quorate rollout undo web --wait", ""),
    ("quorate groups", ""),
    ("quorate group set shop cpu=4 memory=8g", "give the group shop a quota"),
    ("quorate recipe caddy > front.yaml", "write the file of the HTTPS front"),
    ("quorate recipe postgres | quorate deploy -f - --wait", ""),
    ("quorate unsilence web", "end a silence early"),
    // Jobs
    ("quorate jobs", ""),
    ("quorate jobs backup", "show only the rows that contain this text"),
    ("quorate job list", ""),
    ("quorate job run backup --wait", "run the job now and wait for its result"),
    ("quorate job pause backup", ""),
    ("quorate job resume backup", ""),
    ("quorate job cancel backup", ""),
    ("quorate job cancel backup 12", "cancel only run 12"),
    ("quorate job logs backup -f", "follow the output"),
    ("quorate job logs backup 12", "print the output of run 12"),
    ("quorate job next backup", ""),
    ("quorate job next '30 2 * * *' --zone Europe/Berlin", "try a schedule before you deploy it"),
    // Configurations and artifacts
    ("quorate configs", ""),
    ("quorate configs nginx.conf", "list the versions of one configuration"),
    ("quorate config list", ""),
    ("quorate config put nginx.conf -f nginx.conf --wait", ""),
    ("quorate config put shop.env -f .env --secret", "store a project's variables, encrypted"),
    ("quorate config get nginx.conf", ""),
    ("quorate config get nginx.conf 3", "print version 3"),
    ("quorate config diff nginx.conf 3 5", "compare versions 3 and 5"),
    ("quorate config rollback nginx.conf --to 3 --wait", ""),
    ("quorate config delete nginx.conf", ""),
    ("quorate config vars shop", ""),
    ("quorate config set-var shop API_KEY --wait", "read the value from standard input"),
    ("quorate config unset-var shop DEBUG --wait", ""),
    ("quorate artifacts", ""),
    ("quorate artifacts shop", "list the versions of one artifact"),
    ("quorate unpublish shop@1.4.2", "delete one version"),
    ("quorate unpublish shop", "delete all versions"),
    // Access
    ("quorate token create ann --role operator --for 90d", ""),
    ("quorate token create dashboard --role viewer", ""),
    ("quorate token list", ""),
    ("quorate token revoke ann", "also closes the token's open connections"),
    ("quorate secret change --wait", ""),
    ("quorate secret status", ""),
    ("quorate secret end-old", "once all clients have the new ca.pem and new credentials"),
    ("quorate logout", ""),
    ("quorate logout prod", "forget the login that was saved as prod"),
    // Programs
    ("quorate catalogue", ""),
    ("quorate catalogue web --watch", "follow the endpoints of web"),
    ("quorate sessions", ""),
    ("quorate evict schema worker-1", "end the session of worker-1, which holds the lock schema"),
    ("quorate kv put config/color blue", ""),
    ("quorate kv put lock me --ttl 10s --if-revision 0", "only if the key does not exist"),
    ("quorate kv put db/password -f password", "keep the value off the command line"),
    ("quorate kv get config/color", ""),
    ("quorate kv list config/", ""),
    ("quorate kv delete config/color", ""),
    ("quorate kv delete config/ --prefix", "delete all keys that begin with config/"),
    ("quorate kv watch config/ --prefix", ""),
    // Gossip
    ("quorate gossip info", ""),
    ("quorate gossip join 10.0.0.1:7946", ""),
    ("quorate gossip leave", ""),
    ("quorate gossip force-leave web-3", "after the host of web-3 is gone permanently"),
    ("quorate gossip tags", ""),
    ("quorate gossip tags role=web --remove canary", "set one tag and remove another"),
    ("quorate gossip rtt web-1 db-1", ""),
    ("quorate gossip key new next.key", ""),
    ("quorate gossip key install next.key", ""),
    ("quorate gossip key use 1f0c77ab", "take the ID from `quorate gossip key list`"),
    ("quorate gossip key remove 9e02d4c1", "once all members use another key"),
    ("quorate gossip key list", ""),
    // This host
    ("quorate uninstall", "use sudo if root installed the node"),
    ("quorate plugin call network version --config node.yaml", ""),
    ("quorate completions bash > ~/.local/share/bash-completion/completions/quorate", ""),
    ("quorate completions fish > ~/.config/fish/completions/quorate.fish", ""),
    // The demo
    ("quorate demo ctl kill n2", ""),
    ("quorate demo ctl freeze n2", ""),
    ("quorate demo ctl thaw n2", ""),
    ("quorate demo ctl restart n1 n2", ""),
    ("quorate demo ctl revive n2", "undo a kill, a freeze or a cut"),
    ("quorate demo ctl recover n1", "after you have killed the other nodes"),
    ("quorate demo ctl rejoin n2 n3", "after a recovery on n1"),
    ("quorate demo ctl heal", "heal all links"),
    ("quorate demo ctl heal n2", "heal only the links of n2"),
    ("quorate demo ctl delay n3 --ms 40 --jitter 10 --loss 5", ""),
    ("quorate demo ctl status", ""),
    ("quorate demo ctl scenario next", ""),
    ("quorate demo ctl scenario pause", ""),
    ("quorate demo ctl scenario resume", ""),
    // Benchmarks
    ("quorate bench kv --peer etcd", ""),
    ("quorate bench history --nodes 3 --time 1h", ""),
    ("quorate bench jobs --jobs 1000 --due 600", ""),
    ("quorate bench catalogue --watchers 100", ""),
];

/// Builds the command line with examples for every visible command.
pub(super) fn build_command_with_examples() -> Command {
    add_examples(Cli::command(), "")
}

fn add_examples(command: Command, parents: &str) -> Command {
    let prefix = format!("{parents}{} ", command.get_name());
    let command = command.mut_subcommands(|inner| add_examples(inner, &prefix));
    if command.get_after_help().is_some() {
        return command;
    }
    match render_examples(&prefix) {
        Some(examples) => command.after_help(examples),
        None => command,
    }
}

/// Renders the examples of one command. `prefix` is its full name and a space, which tells `job` from `jobs`.
fn render_examples(prefix: &str) -> Option<String> {
    let examples =
        HELP_EXAMPLES.iter().filter(|(line, _)| line.starts_with(prefix) || *line == prefix.trim_end());
    let width = examples.clone().map(|(line, _)| line.len()).max()?;
    let lines: Vec<String> = examples
        .map(|(line, remark)| format!("  {line:<width$}    {remark}").trim_end().to_owned())
        .collect();
    Some(format!("Examples:\n{}", lines.join("\n")))
}
