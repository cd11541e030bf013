//! The settings of a unit that have no counterpart. Only those that are known to be harmless are dropped, so a
//! sandbox setting is never lost, even one that a later systemd adds.

use super::syntax::UnitSetting;
use crate::context::{ImportContext, SourceKey};

pub(super) const RUN_AS_UNIT: &str =
    "to run the installed unit instead, write executor: systemd and spec: {unit: NAME.service}";

const DROPPED: [(&str, &str); 9] = [
    (
        "After Before Wants Requires Requisite BindsTo PartOf Conflicts RequiresMountsFor DefaultDependencies IgnoreOnIsolate",
        "the cluster does not know the host's units; between services, use after and needs",
    ),
    ("WantedBy RequiredBy Alias Also DefaultInstance", "the cluster starts the service, so disable the unit"),
    (
        "StartLimitInterval StartLimitIntervalSec StartLimitBurst",
        "restarts continue without a limit, with a growing delay",
    ),
    (
        "StandardOutput StandardError SyslogIdentifier SyslogFacility SyslogLevel",
        "the node keeps the output for `quorate logs`",
    ),
    ("ExecReload", "a configuration with on_change: signal reloads a service"),
    (
        "KillMode SendSIGKILL SendSIGHUP PIDFile GuessMainPID RemainAfterExit",
        "an instance ends with its first process, and all others are then killed",
    ),
    ("NotifyAccess WatchdogSec", "add a health check in its place"),
    ("OnFailure SuccessExitStatus", "every exit code but 0 is a failure, and failures raise alerts"),
    (
        "Nice OOMScoreAdjust IOSchedulingClass IOSchedulingPriority CPUSchedulingPolicy IgnoreSIGPIPE LimitNPROC LimitCORE",
        "the process inherits this from the node",
    ),
];

pub(super) fn report_unmapped(context: &ImportContext<'_>, setting: &UnitSetting) {
    let UnitSetting { section, origin, .. } = setting;
    let key = origin.key.as_str();
    if let Some((_, reason)) = DROPPED.iter().find(|(keys, _)| keys.split(' ').any(|it| it == key)) {
        return context
            .note(SourceKey::at_line(origin.place.line, ""), format!("{key} is dropped: {reason}"));
    }
    let remedy = match (section.as_str(), key) {
        _ if section.starts_with("X-") || key.starts_with("X-") => {
            return context.note(origin, "dropped: systemd ignores it too");
        }
        ("Timer", _) => "import the timer's service, and give the job a schedule".to_owned(),
        ("Socket", _) | (_, "Sockets") => "let the program open its own port".to_owned(),
        (_, "ExecStop") => "a service is stopped by a signal, so use KillSignal".to_owned(),
        (_, "Group") => "a process gets the groups of its account, so remove the line".to_owned(),
        _ if key.starts_with("Condition") || key.starts_with("Assert") => {
            "remove it, and choose the nodes with placement.constraints".to_owned()
        }
        _ => format!("remove it if the service can do without; {RUN_AS_UNIT}"),
    };
    context.refuse(origin, "this setting would be lost", remedy);
}
