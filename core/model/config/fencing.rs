//! Parses the fence methods in a node's file. Other nodes execute them, so every path must exist on each of those
//! nodes. Inline secrets are rejected, because the methods are stored in State and displayed.

use std::collections::BTreeMap;

use super::parse::ConfigFile;
use crate::document::{Field, Fields, TextPair};
use crate::fencing::{FenceAction, FenceDevice, FenceLevels, FenceMethod, GuestEngine, PASSWORD_PARAMETER};
use crate::units::Millis;

/// Device keys: each method has exactly one.
const DEVICE_KEYS: [&str; 5] = ["agent", "exec", "docker", "podman", "virsh"];
const METHOD_KEYS: [&str; 13] = [
    "name",
    "agent",
    "exec",
    "docker",
    "podman",
    "virsh",
    "parameters",
    "password_file",
    "connect",
    "action",
    "timeout",
    "attempts",
    "delay",
];
const DEVICE_REMEDY: &str = "write {agent: fence_ipmilan, parameters: {..}}, {exec: [program]}, {docker: container}, \
                      {podman: container} or {virsh: domain}";
const MAX_METHODS: usize = 16;
const MAX_TEXT_BYTES: usize = 4_096;

impl ConfigFile<'_> {
    /// The levels of `fencing.methods`.
    pub(super) fn parse_fence_levels(&self) -> Option<FenceLevels> {
        let field = self.get("fencing.methods")?;
        let level = |item: &Field<'_>| {
            let methods: Vec<FenceMethod> = if item.is_list() {
                item.parse_list(8)?.iter().map(parse_method).collect::<Option<_>>()?
            } else {
                vec![parse_method(item)?]
            };
            if methods.is_empty() {
                return item.report_error("this level has no method", "remove it or give it one");
            }
            Some(methods)
        };
        let levels: FenceLevels = field.parse_list(8)?.iter().map(level).collect::<Option<_>>()?;
        let count = levels.iter().map(Vec::len).sum::<usize>();
        if count > MAX_METHODS {
            return field
                .report_error(format!("{count} methods are named"), format!("keep {MAX_METHODS} at most"));
        }
        Some(levels)
    }
}

fn parse_method(item: &Field<'_>) -> Option<FenceMethod> {
    let map = item.parse_fields(&METHOD_KEYS)?;
    let device = parse_device(item, &map);
    let actions = [("off", FenceAction::Off), ("reboot", FenceAction::Reboot)];
    let action = map.get("action").map(|field| field.parse_choice(&actions));
    let timeout = map.get("timeout").map(|field| field.parse_duration(Millis(100)..=Millis(600_000)));
    let attempts = map.get("attempts").map(|field| field.parse_whole(1..=10));
    let delay = map.get("delay").map(|field| field.parse_duration(Millis(0)..=Millis(600_000)));
    let name = map.get("name").map(|field| parse_method_name(&field));
    let mut method = FenceMethod::for_device(device?);
    // Invalid values have already been reported; absent ones keep their defaults.
    set_if_given(&mut method.action, action)?;
    if let Some(timeout) = timeout {
        method.set_timeout(timeout?);
    }
    set_if_given(&mut method.attempts, attempts)?;
    set_if_given(&mut method.delay, delay)?;
    set_if_given(&mut method.name, name)?;
    Some(method)
}

fn set_if_given<T>(value: &mut T, given: Option<Option<T>>) -> Option<()> {
    if let Some(given) = given {
        *value = given?;
    }
    Some(())
}

fn parse_method_name(field: &Field<'_>) -> Option<String> {
    field.parse_with(64, "write a word such as ipmi", |text| {
        let plain = |c: char| c.is_ascii_alphanumeric() || "-._ ".contains(c);
        if !text.trim().is_empty() && text.chars().all(plain) {
            Ok(text.to_owned())
        } else {
            Err(format!("{text:?} is not a name for a method"))
        }
    })
}

fn parse_device(item: &Field<'_>, map: &Fields<'_>) -> Option<FenceDevice> {
    let given: Vec<&str> = DEVICE_KEYS.into_iter().filter(|key| map.get(key).is_some()).collect();
    let [key] = given[..] else {
        let message = match given[..] {
            [] => "the method names no device".to_owned(),
            [first, second, ..] => format!("{first} and {second} are two devices"),
            [_] => return None,
        };
        return item.report_error(message, DEVICE_REMEDY);
    };
    let field = map.get(key)?;
    match key {
        "agent" => {
            refuse_keys(map, &["connect"], "a fence agent is configured only through parameters")?;
            let agent =
                field.parse_with(MAX_TEXT_BYTES, "write a name such as fence_ipmilan", check_agent_name)?;
            let parameters = parse_parameters(map)?;
            Some(FenceDevice::Agent { agent, parameters, password_file: parse_password_file(map)? })
        }
        "exec" => {
            refuse_keys(
                map,
                &["connect"],
                "a fence program is configured only through its arguments and parameters",
            )?;
            let command = field.parse_text_list(64, 16 * 1024)?;
            if !command.first().is_some_and(|program| is_runnable_program(program)) {
                let remedy = "name a program in the PATH of the nodes, or its whole path";
                return field.report_error("the command names no program", remedy);
            }
            let parameters = parse_parameters(map)?;
            Some(FenceDevice::Exec { command, parameters, password_file: parse_password_file(map)? })
        }
        guest => {
            refuse_keys(
                map,
                &["parameters", "password_file"],
                "this device accepts only the guest's name and connect",
            )?;
            let engine = [GuestEngine::Docker, GuestEngine::Podman, GuestEngine::Virsh]
                .into_iter()
                .find(|engine| engine.program_name() == guest)?;
            let plain = |text: &str| match text.starts_with('-') || text.trim() != text || text.is_empty() {
                true => Err(format!("{text:?} cannot be passed to {guest}")),
                false => Ok(text.to_owned()),
            };
            let guest = field.parse_with(256, "name it as its engine does", plain)?;
            let connect = match map.get("connect") {
                Some(field) => {
                    Some(field.parse_with(1_024, "write it as the engine's own command takes it", plain)?)
                }
                None => None,
            };
            Some(FenceDevice::Guest { engine, guest, connect })
        }
    }
}

/// Refuses keys that this kind of device has no use for.
fn refuse_keys(map: &Fields<'_>, keys: &[&str], because: &str) -> Option<()> {
    match keys.iter().find_map(|key| map.get(key)) {
        Some(field) => field.report_error(because.to_owned(), "remove the key"),
        None => Some(()),
    }
}

fn is_runnable_program(program: &str) -> bool {
    !program.is_empty() && (program.starts_with('/') || !program.contains('/'))
}

fn check_agent_name(text: &str) -> Result<String, String> {
    let file = text.rsplit('/').next().unwrap_or(text);
    if is_runnable_program(text) && file.starts_with("fence_") && !file.contains(char::is_whitespace) {
        Ok(text.to_owned())
    } else {
        Err(format!("{text:?} is not a fence agent"))
    }
}

fn parse_parameters(map: &Fields<'_>) -> Option<BTreeMap<String, String>> {
    let Some(field) = map.get("parameters") else { return Some(BTreeMap::new()) };
    let parse_parameter = |TextPair { name: key, field: value, text }: TextPair<'_>| {
        let lower = key.to_lowercase();
        if key.is_empty() || !key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_' || c == '-') {
            return value.report_error(
                "this is not a valid parameter name",
                "write it as the agent's metadata does, such as ip",
            );
        }
        if ["action", "nodename", "target", "method_timeout"].contains(&key) {
            return value.report_error("this parameter is set for each call", "remove it");
        }
        // A parameter that only names a script or a file is not itself a secret.
        let is_reference = lower.ends_with("_script") || lower.ends_with("_file");
        let secret_words = ["passw", "passphrase", "secret", "token", "hexadecimal_kg", "hexadecimal-kg"];
        if secret_words.iter().any(|word| lower.contains(word)) && !is_reference {
            return value.report_error(
                "a secret does not belong here: State and every screen would show it",
                format!("put the {PASSWORD_PARAMETER} into a file of mode 0600 on each node that may fence, and name it: password_file"),
            );
        }
        let text = text?;
        if text.contains(['\n', '\r']) {
            return value.report_error("a parameter is one line", "remove the line break");
        }
        Some((key.to_owned(), text))
    };
    field.parse_text_pairs(64, MAX_TEXT_BYTES)?.into_iter().map(parse_parameter).collect()
}

/// Parses the optional password file. The path must be absolute, so that it means the same on every node.
fn parse_password_file(map: &Fields<'_>) -> Option<Option<String>> {
    let Some(field) = map.get("password_file") else { return Some(None) };
    let path = field.parse_text(MAX_TEXT_BYTES)?;
    if path.starts_with('/') && !path.contains(['\n', '\r']) {
        Some(Some(path))
    } else {
        field.report_error(
            "this is not an absolute path",
            "write a path from the root, such as /etc/quorate/bmc.password",
        )
    }
}
