//! The words and options of kubectl, docker, docker compose, systemctl, Nomad, pcs and patronictl, with their
//! counterparts.
//!
//! A row has the words that were typed, our command line, and a remark. `|` separates the spellings of one word, and the
//! longest row that matches is used. In our line, the typed names replace the words in capitals, and `..` stands for
//! the remaining names. Of `A or B`, `B` is used if no name was typed.

pub(super) type Row = (&'static str, &'static str, &'static str);

/// A line may begin with one of these, as in `compose ps`.
pub(super) const TOOLS: &str = "kubectl|docker|podman|compose|docker-compose|systemctl|nomad|pcs|patronictl";

/// The kinds that kubectl writes before a name, as in `deployment/web`.
pub(super) const KINDS: &str = "deployment|deployments|deploy|statefulset|sts|daemonset|ds|pod|pods|po|svc";

/// Questions with a certain meaning. They are run, with all remaining names.
pub(super) const QUESTIONS: &[Row] = &[
    ("ps|pods|pod|po|containers|allocs|allocations|tasks|instance|procs|processes", "instances", ""),
    ("get|list|ls|show|top pods|pod|po|instances|instance|containers|allocs", "instances", ""),
    ("container|alloc|instance|pod ls|list|ps", "instances", ""),
    ("service|stack|node ps", "instances", ""),
    ("job allocs", "instances", ""),
    (
        "ls|list|list-units|list-unit-files|units|deployments|svc|apps|resources|service|resource",
        "services",
        "",
    ),
    ("get|list|ls|show services|service|svc|deployments|deployment|deploy|replicasets|rs", "services", ""),
    ("get|list|ls|show statefulsets|statefulset|sts|daemonsets|daemonset|ds", "services", ""),
    ("service|resource|deployment ls|list", "services", ""),
    ("stack services", "services", ""),
    ("top|hosts|machines|servers|leases|lease", "nodes", ""),
    ("get|list|ls|show|top nodes|node|no|hosts", "nodes", ""),
    ("node|host ls|list", "nodes", ""),
    ("server members", "nodes", ""),
    ("stats", "instances", ""),
    ("info|stat|health|overview|summary|cluster-info|topology|cluster|quorum|mon|crm_mon", "status", ""),
    ("get|list|ls|show all|status|cluster", "status", ""),
    ("cluster|system|quorum status|info|health", "status", ""),
    ("describe|inspect|show|look|diagnose", "why NAME or status", ""),
    ("describe|inspect pod|pods|po|instance|container", "why INSTANCE or instances", ""),
    ("describe|inspect node|nodes|no", "why NODE or nodes", ""),
    ("describe|inspect service|services|svc|deployment|deployments|deploy", "why SERVICE or services", ""),
    ("describe|inspect statefulset|sts|daemonset|ds|job|cronjob", "why SERVICE or services", ""),
    ("service|resource status|inspect|show|info|describe", "why SERVICE or services", ""),
    ("job status|inspect|show|info|describe", "why NAME or status", ""),
    ("node status|inspect|show|info|describe", "why NODE or nodes", ""),
    ("alloc|container status|inspect|top|stats", "why INSTANCE or instances", ""),
    ("rollout|deployment status", "why SERVICE or operations", "it does not wait, as `deploy --wait` does"),
    ("rollouts|deploys|drains|migrations|fences|fenced|evals|ops|list-jobs", "operations", ""),
    ("rollout|eval ls|list", "operations", ""),
    ("get|list operations|rollouts", "operations", ""),
    ("cat|export", "versions SERVICE --show", ""),
    ("service|resource cat|export|config", "versions SERVICE --show", ""),
    ("rollout|job|service history", "versions SERVICE", ""),
    ("revisions|releases", "versions SERVICE", ""),
    ("log|tail|journal|journalctl|output", "logs", ""),
    ("service|container|alloc|pod logs|log", "logs", ""),
    ("get|list|system events|event|ev", "events", ""),
    ("list-timers|timers|cronjobs|cron", "jobs", ""),
    ("get|list|ls|show jobs|job|cronjobs|cronjob|cj", "jobs", ""),
    ("volumes|volume|pvc|pv|df|storage", "state", ""),
    ("volume ls|list|status|inspect", "state", ""),
    ("get|list|ls|show volumes|pvc|pv|persistentvolumeclaims|persistentvolumes", "state", ""),
    ("secrets|configmaps", "configs", ""),
    ("get|list|ls|describe configs|configmaps|configmap|cm|secrets|secret", "configs", ""),
    ("secret|var ls|list|inspect", "configs", ""),
    ("config inspect", "configs", ""),
    ("namespaces|ns|stacks|projects|quotas", "groups", ""),
    ("get|list|ls|show groups|namespaces|namespace|ns|quota|resourcequotas", "groups", ""),
    ("stack|namespace|group|quota|compose ls|list|status", "groups", ""),
    ("port|ports|dsn|list-sockets", "catalogue", ""),
    ("get|list endpoints|ep|endpointslices", "catalogue", ""),
    ("locks", "sessions", ""),
    ("tokens", "token list", ""),
    ("token ls", "token list", ""),
    ("snapshots", "backups", ""),
    ("snapshot|backup ls|list", "backups", ""),
    ("silences|problems|warnings|errors", "alerts", ""),
    ("leader|peers", "raft status", ""),
    ("operator raft list-peers", "raft status", ""),
    ("raft list-peers|peers|info", "raft status", ""),
    ("show-config|property", "settings get", ""),
    ("settings|property ls|list|show|config", "settings get", ""),
    ("kv ls", "kv list", ""),
    ("kv cat|show|read", "kv get KEY", ""),
    ("config cat|show", "config get NAME or configs", ""),
    ("diff", "plan -f FILE", ""),
    ("job plan", "plan -f FILE", ""),
    ("validate|lint|verify", "check FILE", ""),
    ("job validate", "check FILE", ""),
    ("api-resources|schema", "explain", ""),
    ("completion", "completions SHELL", ""),
];

/// Words that change something, or whose meaning is not certain. They are answered with the line to type.
pub(super) const ADVICE: &[Row] = &[
    ("apply|create|replace|submit", "deploy -f FILE", ""),
    ("up", "deploy -f compose.yaml", ""),
    ("stack deploy|up", "deploy -f compose.yaml", ""),
    (
        "rm|remove|del|destroy|undeploy|purge",
        "delete SERVICE ..",
        "by default, the data are kept for 30 days",
    ),
    (
        "service|container|resource|job rm|remove|delete",
        "delete SERVICE ..",
        "by default, the data are kept for 30 days",
    ),
    ("delete deployment|deploy|service|svc|statefulset|sts|job|cronjob", "delete SERVICE ..", ""),
    ("down", "delete -f compose.yaml", "by default, the data are kept for 30 days"),
    ("stack rm|remove|down", "delete --group GROUP", "by default, the data are kept for 30 days"),
    ("kill|halt|terminate|disable|mask", "stop SERVICE", ""),
    ("service|container|resource stop|kill|disable", "stop SERVICE", ""),
    ("job stop", "stop SERVICE", "for a scheduled job, use `job pause` or `job cancel`"),
    ("enable|unmask", "start SERVICE", "a service that is not stopped also runs after a reboot"),
    ("service|container|resource start|enable", "start SERVICE", ""),
    ("job start|dispatch|periodic", "job run NAME", ""),
    ("reload|try-restart|reload-or-restart|redeploy|recreate|bounce", "restart SERVICE", ""),
    ("rollout|service|container|resource|alloc|job|instance restart", "restart SERVICE", ""),
    ("pod|instance rm|delete|kill", "restart SERVICE", "instances are not deleted one by one"),
    ("delete pod|pods|po", "restart SERVICE", "instances are not deleted one by one"),
    ("service|job|resource scale", "scale SERVICE COUNT", ""),
    ("scale deployment|deploy|statefulset|sts|service", "scale SERVICE COUNT", ""),
    ("move|mv|relocate|reschedule", "migrate INSTANCE --to NODE", ""),
    ("resource move|relocate|ban", "migrate INSTANCE --to NODE", ""),
    ("alloc stop", "migrate INSTANCE", ""),
    ("undo|revert", "rollback SERVICE", ""),
    ("job|service revert|rollback", "rollback SERVICE", ""),
    ("deployment|job promote", "rollout promote SERVICE", ""),
    ("deployment pause", "rollout pause SERVICE", ""),
    ("deployment resume", "rollout resume SERVICE", ""),
    ("deployment|rollout fail|abort|cancel", "rollout undo SERVICE", ""),
    ("failover|promote", "switchover SERVICE", "to promote a canary, use `rollout promote`"),
    (
        "pause|unmanage|freeze",
        "hold SERVICE",
        "a hold suspends restarts and failover, and the processes continue",
    ),
    ("resource unmanage", "hold SERVICE", ""),
    ("resume|unpause|manage|thaw", "unhold SERVICE", "a stopped service needs `start`"),
    ("resource manage", "unhold SERVICE", ""),
    ("standby|maintenance|evacuate", "drain NODE", ""),
    ("node|cluster drain|standby|maintenance", "drain NODE", "`uncordon` ends a drain"),
    ("unstandby|undrain", "uncordon NODE", ""),
    ("node|cluster uncordon|unstandby|unmaintenance", "uncordon NODE", ""),
    ("node cordon|eligibility|update", "cordon NODE", "`uncordon` allows new instances again"),
    ("taint", "cordon NODE", "to choose nodes for a service, see `explain placement`"),
    ("node rm|remove|delete|leave", "leave NODE", ""),
    ("delete node|nodes", "leave NODE", ""),
    ("swarm leave", "leave", ""),
    ("swarm|cluster init|setup|create", "init", ""),
    ("bootstrap|setup", "init", ""),
    ("swarm|cluster|server join", "join", ""),
    ("swarm join-token", "join-token", ""),
    ("node add|join", "join-token", "then run `join` on the new host"),
    ("agent|server|daemon|serve", "node --config node.yaml", "`init` and `join` start a node without a file"),
    ("stonith|node fence", "fence NODE --reason WHY", ""),
    ("stonith confirm", "attest NODE --dead --reason WHY", ""),
    ("secret create|add|put|set", "config put NAME -f FILE --secret", ""),
    ("create secret", "config put NAME -f FILE --secret", ""),
    ("create secret generic|tls", "config put NAME -f FILE --secret", ""),
    (
        "config set",
        "config set-var PROJECT NAME",
        "it reads the value from standard input; `config put` stores a whole file",
    ),
    ("config unset", "config unset-var PROJECT NAME", ""),
    ("config create|add", "config put NAME -f FILE", ""),
    ("create configmap|cm", "config put NAME -f FILE", ""),
    ("secret|config rm|remove", "config delete NAME", ""),
    ("secret delete", "config delete NAME", ""),
    ("secret rotate", "secret change", "this changes the cluster's own secret"),
    ("var|kv set|write|put", "kv put KEY VALUE", ""),
    ("var get", "kv get KEY", ""),
    ("kv|var rm|del|purge", "kv delete KEY", ""),
    ("token rm|delete", "token revoke NAME", ""),
    ("acl|useradd", "token create NAME --role viewer", ""),
    ("property set", "settings set NAME=VALUE", "`settings get` lists the names"),
    ("edit-config", "settings get", "`settings set` changes a setting"),
    (
        "backup|dump",
        "snapshot save FILE",
        "it holds the cluster's state; for the data of a service, see `explain state.backup`",
    ),
    ("pull", "deploy -f web.yaml --pull", "it takes the newest image of each tag"),
    ("label", "join --label zone=a", "run it with sudo on that node's host"),
    ("restore", "snapshot restore --help", "`state db/0 --restore latest` restores the data of a service"),
    ("ssh|sh|bash|debug|enter", "exec INSTANCE ..", ""),
    ("container|alloc|service exec", "exec INSTANCE ..", ""),
    ("attach", "logs SERVICE --follow", "`exec` opens a shell"),
    ("convert|kompose", "import ..", ""),
    ("compose config|convert", "import", ""),
    ("is-active|is-failed|is-enabled", "why SERVICE", "its exit code does not depend on the service's state"),
    ("get", "status", "the lists are commands of their own, such as `nodes`, `services` and `instances`"),
    ("watch", "status --watch", ""),
    ("dashboard|ui|tui|cockpit|k9s", "--read-only", "without the option, the cockpit can also make changes"),
    (
        "upgrade|self-update",
        "version --cluster",
        "it names the node to upgrade next; `deploy` updates a service",
    ),
    ("restarts|holds|held|stopped|started|running|failed|pending|scaled", "status", ""),
    ("report|sosreport", "bundle FILE", ""),
    ("man|docs|manual|usage|commands", "help", ""),
];

/// Words without a counterpart. The line is the nearest thing, and the remark says why.
pub(super) const MISSING: &[Row] = &[
    ("run", "explain spec", "a service is described in a file, for `deploy`; `job run` starts a job"),
    (
        "service|resource|container create|run",
        "explain spec",
        "a service is described in a file, for `deploy`",
    ),
    (
        "create deployment|deploy|service|job|cronjob",
        "explain spec",
        "a service is described in a file, for `deploy`",
    ),
    ("edit|patch|set|update|annotate", "versions SERVICE --show", "change the service's file and deploy it"),
    ("service|resource update|edit", "versions SERVICE --show", "change the service's file and deploy it"),
    (
        "edit|patch deployment|deploy|service|svc",
        "versions SERVICE --show",
        "change the service's file and deploy it",
    ),
    ("set image|env|resources", "versions SERVICE --show", "change the service's file and deploy it"),
    ("constraint|affinity", "explain placement", "constraints are keys of service files"),
    ("images|image|rmi", "artifacts", "each node's engine pulls and keeps its images"),
    (
        "build|push|tag|commit|save|load",
        "publish --help",
        "only a deploy builds images; programs can be published",
    ),
    ("cp|copy", "exec --help", "files are copied through the standard input or output of `exec`"),
    ("port-forward|proxy|tunnel", "catalogue", "clients connect to the endpoints of a service directly"),
    ("expose|ingress", "recipe haproxy", "a proxy is an ordinary service"),
    ("get ingress|ingresses|ing", "catalogue", "a proxy is an ordinary service"),
    ("network|networks", "links", "there are no virtual networks to manage"),
    (
        "volume create|rm|remove|prune",
        "state",
        "a service's data folder is created and deleted with the service",
    ),
    ("create namespace|ns", "groups", "a group exists as soon as a service's file names it"),
    ("namespace", "groups", "services are arranged in groups, and their names are unique in the cluster"),
    ("autoscale|hpa", "scale --help", "the number of instances does not follow the load"),
    ("wait", "deploy --help", "each command that makes a change takes --wait"),
    ("prune|gc|system", "deleted", "the data of deleted services expire by themselves"),
    ("daemon-reload", "plan -f web.yaml", "a changed file takes effect when it is deployed"),
    ("reset-failed|cleanup|refresh", "why NAME", "failed instances are restarted automatically"),
    (
        "resource cleanup|refresh|clear|failcount",
        "why SERVICE",
        "failed instances are restarted automatically",
    ),
    ("reinit", "state INSTANCE", "this list offers the choices for an instance's data"),
    ("list-dependencies", "why SERVICE", "there is no tree of dependencies"),
    (
        "reboot|poweroff|shutdown",
        "what-if NODE",
        "use the host's own command; this shows what its loss would do",
    ),
    ("cluster start|stop|destroy", "status", "each host's node is started and stopped on that host"),
    ("stonith", "fence --help", "fence devices are set in the nodes' files"),
    ("rename", "versions SERVICE --show", "deploy the file under the new name, and delete the old service"),
    ("context|contexts|use-context", "login --help", "--context or QUORATE_CONTEXT selects a cluster"),
    ("config view|get-contexts|use-context|current-context", "login --help", "--context selects a cluster"),
    ("auth|whoami", "token list", "a token has one role, which decides what it may do"),
    (
        "swarm|stack|container|alloc|deployment|operator",
        "help",
        "commands are not arranged by kind of object",
    ),
];

/// An option of another tool. It is looked up only if our command has no option of that name.
pub(super) struct ForeignOption {
    pub(super) names: &'static str,
    pub(super) takes_value: bool,
    pub(super) replacement: &'static str,
    /// False if the output without the option could mislead a script.
    pub(super) is_harmless: bool,
    pub(super) remark: &'static str,
}

const fn flag(names: &'static str, replacement: &'static str, remark: &'static str) -> ForeignOption {
    ForeignOption { names, takes_value: false, replacement, is_harmless: true, remark }
}

const fn with_value(names: &'static str, is_harmless: bool, remark: &'static str) -> ForeignOption {
    ForeignOption { names, takes_value: true, replacement: "", is_harmless, remark }
}

pub(super) const OPTIONS: &[ForeignOption] = &[
    with_value(
        "-n|--namespace|-namespace",
        true,
        "there are no namespaces, and `groups` lists what is nearest",
    ),
    with_value("-c|--container", true, "an instance has one container or process"),
    with_value(
        "-l|--selector|--field-selector|--filter",
        false,
        "a list takes a text to search for, without an option",
    ),
    with_value("--format|--template|--sort-by", false, "for other formats, use `-o json` with jq"),
    with_value("-f|--file|--compose-file", false, "this command has no option that names a file"),
    with_value("--kubeconfig|-H|--host|-address", false, "--endpoint or --context selects a cluster"),
    with_value("--grace-period|--time", false, "stop.grace in the service's file sets the time to stop"),
    ForeignOption { is_harmless: false, ..flag("-q|--quiet", "", "for scripts, use `-o json` with jq") },
    flag("-A|--all-namespaces|-a|--all", "", "lists always show everything"),
    flag("-d|--detach|-detach|--no-block", "", "a command returns at once, unless it is given --wait"),
    flag("-p|--previous", "", "logs include earlier runs"),
    flag("--force|-force|--force-recreate|--now", "", ""),
    flag("--no-pager|--no-trunc|--full|--wide|--show-labels|-verbose|-u|--unit", "", ""),
    flag("--ignore-daemonsets|--delete-emptydir-data|-enable", "", ""),
    flag("--build", "", "only a deploy builds images"),
    flag("--json|-json", "-o json", ""),
    flag("--follow", "--watch", ""),
];

/// The commands that change nothing, unless they are given one of [`CHANGING_OPTIONS`].
pub(super) const READING_COMMANDS: &str = "status|nodes|services|instances|operations|events|logs|why|links|doctor|\
    what-if|history|plan|check|import|explain|versions|groups|jobs|runs|configs|artifacts|alerts|state|deleted|\
    backups|audit|version|catalogue|sessions|members|completions|help|job list|job logs|job next|config get|\
    config diff|config list|kv get|kv list|kv watch|settings get|raft status|token list|secret status|\
    snapshot verify|history diff|history graphs|gossip info|recipe|recipe caddy|recipe haproxy|recipe postgres|recipe redis";

pub(super) const CHANGING_OPTIONS: &str = "--use-copy|--empty|--keep|--test|--finish-upgrade";

/// True if the word is one of the spellings, which are separated by `|`.
pub(super) fn is_among(spellings: &str, word: &str) -> bool {
    spellings.split('|').any(|spelling| spelling == word)
}
