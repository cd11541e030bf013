//! The requests of operators as text, such as `drain n2`.

use quorate_model::group::GroupRules;
use quorate_model::ids::{NodeId, OperationId, ServiceName, SlotId};
use quorate_model::level::FeatureLevel;
use quorate_model::patience::IsolationDefault;
use quorate_model::settings::SettingChange;
use quorate_model::spec::{SpecDefaults, parse_service};
use quorate_state::command::{Command, DataChange};

use crate::scenario::step_text::{LineError, node_name, parse_host, parse_number, suggest_form};

const MAX_REPLICAS: u32 = 100;

/// The text forms of requests.
pub(super) const REQUEST_FORMS: [&str; 20] = [
    "deploy FILE",
    "scale SERVICE N",
    "restart SERVICE",
    "stop SERVICE",
    "delete SERVICE",
    "drain NODE",
    "cordon NODE",
    "uncordon NODE",
    "migrate SLOT to NODE",
    "fence NODE",
    "attest NODE",
    "leave NODE",
    "cancel OPERATION",
    "set NAME VALUE",
    "put KEY VALUE",
    "limit GROUP to N instances",
    "finish-upgrade",
    "state SLOT --use-copy NODE@GENERATION",
    "state SLOT --empty",
    "state SLOT --keep",
];

pub(super) fn parse_request(text: &str, hosts: usize) -> Result<Command, LineError> {
    const REASON: &str = "the scenario asks for it";
    let words: Vec<&str> = text.split_whitespace().collect();
    let node = |word: &str| -> Result<NodeId, LineError> {
        let host = parse_host(word, hosts)?;
        node_name(host).parse().map_err(|error| (format!("{error}"), String::new()))
    };
    let service = |word: &str| -> Result<ServiceName, LineError> {
        word.parse().map_err(|error| (format!("{error}"), "name a service of the scenario".to_owned()))
    };
    let slot = |word: &str| -> Result<SlotId, LineError> {
        word.parse().map_err(|error| (format!("{error}"), "write a slot such as db/0".to_owned()))
    };
    Ok(match words[..] {
        ["deploy", _, ..] => {
            let spec = parse_service(&words[1..].join(" "), &SpecDefaults::default());
            let remedy = "write a service file on one line, as {name: db, spec: {command: [run]}}";
            Command::Deploy { spec: spec.map_err(|errors| (errors.to_string(), remedy.to_owned()))?.into() }
        }
        ["scale", name, copies] => {
            let replicas =
                u32::try_from(parse_number(copies, 0, u64::from(MAX_REPLICAS))?).unwrap_or(MAX_REPLICAS);
            Command::Scale { service: service(name)?, replicas }
        }
        ["restart", name] => Command::Restart { service: service(name)? },
        ["stop", name] => Command::StopService { service: service(name)? },
        ["delete", name] => Command::DeleteService { service: service(name)? },
        ["drain", name] => Command::Drain { node: node(name)?, max_in_flight: 2 },
        ["cordon", name] => Command::Cordon { node: node(name)?, on: true },
        ["uncordon", name] => Command::Uncordon { node: node(name)? },
        ["migrate", name, "to", to] => {
            Command::Migrate { slot: slot(name)?, to: Some(node(to)?), parent: None }
        }
        ["state", name, "--use-copy", copy] => {
            let wrong =
                || (format!("{copy} is no copy"), "write a node and a generation, as n1@1.20".to_owned());
            let (on, generation) = copy.split_once('@').ok_or_else(wrong)?;
            let generation = generation.parse().map_err(|_| wrong())?;
            Command::ChangeData(slot(name)?, DataChange::UseCopy { node: node(on)?, generation })
        }
        ["state", name, "--empty"] => Command::ChangeData(slot(name)?, DataChange::StartEmpty),
        ["state", name, "--keep"] => Command::ChangeData(slot(name)?, DataChange::KeepCurrent),
        ["set", "state.max_loss", value] => {
            Command::SetMaxLoss(value.parse().map_err(|error| (error, "write 0s or all".to_owned()))?)
        }
        ["set", IsolationDefault::SETTING, value] => Command::SetIsolationDefault(
            value.parse().map_err(|error| (error, "write one of them".to_owned()))?,
        ),
        ["fence", name] => Command::Fence { node: node(name)?, reason: REASON.to_owned() },
        ["attest", name] => Command::AttestDead { node: node(name)?, reason: REASON.to_owned() },
        ["leave", name] => Command::Leave { node: node(name)? },
        ["cancel", operation] => {
            let wrong = |_| (format!("{operation} is no operation"), "write its number".to_owned());
            Command::CancelOperation { operation: operation.parse::<OperationId>().map_err(wrong)? }
        }
        ["set", name, value] => {
            let change = SettingChange { name: name.to_owned(), value: value.to_owned() };
            Command::ChangeSettings(vec![change])
        }
        ["put", key, value] => {
            let key = key.as_bytes().to_vec();
            let value = value.as_bytes().to_vec();
            Command::KvPut { key, value, ttl: None, if_revision: None }
        }
        ["limit", group, "to", count, "instances"] => {
            let group = group.parse().map_err(|error| (format!("{error}"), "name a group".to_owned()))?;
            let instances = Some(parse_number(count, 0, u64::from(MAX_REPLICAS))?);
            Command::SetGroupRules { group, rules: GroupRules { instances, ..GroupRules::default() } }
        }
        ["finish-upgrade"] => Command::RaiseLevel { to: FeatureLevel::NEWEST },
        _ => {
            let first = words.first().copied().unwrap_or_default();
            return Err((format!("{text:?} is no request"), suggest_form(first, &REQUEST_FORMS)));
        }
    })
}

pub(crate) fn describe_request(command: &Command) -> String {
    let text = |bytes: &[u8]| {
        std::str::from_utf8(bytes).map_or_else(|_| format!("{} bytes", bytes.len()), ToOwned::to_owned)
    };
    match command {
        Command::Deploy { spec } if spec.runbook.is_some() => {
            format!("deploy {} with a runbook", spec.name)
        }
        Command::Deploy { spec } => format!("deploy {}", spec.name),
        Command::DeployServices { specs }
        | Command::DeployWithData { specs, .. }
        | Command::DeployClone { specs, .. }
        | Command::DeployRelease { specs, .. } => {
            let names: Vec<&str> = specs.iter().map(|spec| spec.name.as_str()).collect();
            format!("deploy {}", names.join(", "))
        }
        Command::RaiseLevel { .. } => "finish-upgrade".to_owned(),
        Command::SetIsolationDefault(value) => format!("set {} {}", IsolationDefault::SETTING, value.name()),
        Command::SetMaxLoss(max_loss) => format!("set state.max_loss {max_loss}"),
        Command::ChangeData(slot, change) => change.to_command_line(slot).unwrap_or_default(),
        Command::Scale { service, replicas } => format!("scale {service} {replicas}"),
        Command::Restart { service } => format!("restart {service}"),
        Command::StopService { service } => format!("stop {service}"),
        Command::DeleteService { service } => format!("delete {service}"),
        Command::Drain { node, .. } => format!("drain {node}"),
        Command::Cordon { node, on: true } => format!("cordon {node}"),
        Command::Cordon { node, on: false } | Command::Uncordon { node } => format!("uncordon {node}"),
        Command::Migrate { slot, to: Some(to), .. } => format!("migrate {slot} to {to}"),
        Command::Migrate { slot, to: None, .. } => format!("migrate {slot}"),
        Command::Fence { node, .. } => format!("fence {node}"),
        Command::AttestDead { node, .. } => format!("attest {node}"),
        Command::Leave { node } => format!("leave {node}"),
        Command::CancelOperation { operation } => format!("cancel {operation}"),
        Command::ChangeSettings(changes) => {
            let changes: Vec<String> =
                changes.iter().map(|change| format!("{} {}", change.name, change.value)).collect();
            format!("set {}", changes.join(", "))
        }
        Command::KvPut { key, value, .. } => format!("put {} {}", text(key), text(value)),
        Command::SetGroupRules { group, rules: GroupRules { instances: Some(count), .. } } => {
            format!("limit {group} to {count} instances")
        }
        Command::KvDelete { key, .. } => format!("remove {}", text(key)),
        other => format!("{other:?}"),
    }
}
