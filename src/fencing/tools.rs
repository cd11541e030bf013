//! Checks the prerequisites of fence methods on this node: the program is installed, the agent knows the parameters,
//! and the password is readable. Never calls a device.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_host::plugins::check_installed;
use quorate_host::subprocess::find_program;
use quorate_model::document::nearest_word;
use quorate_model::fencing::FenceTool;
use quorate_model::observation::{MissingTool, Unavailable};
use quorate_model::plugin::plugin_name;

use super::metadata::{AgentMetadata, read_metadata};
use crate::device_password::DevicePassword;

/// The most missing tools that are reported. A node that lacks this many cannot fence anyway.
const MAX_MISSING: usize = 64;
/// The actions that an agent needs in order to prove that a node is off.
const REQUIRED_ACTIONS: [&str; 2] = ["off", "status"];

/// The tools that cannot be used here, with what to do about each.
pub async fn find_missing_tools(needed: &BTreeSet<FenceTool>) -> Vec<MissingTool> {
    let mut missing = Vec::new();
    for tool in needed {
        if let Err(unavailable) = check_tool(tool).await {
            missing.push(MissingTool { tool: tool.clone(), unavailable });
        }
        if missing.len() == MAX_MISSING {
            break;
        }
    }
    missing
}

async fn check_tool(tool: &FenceTool) -> Result<(), Unavailable> {
    match tool {
        FenceTool::Program(program) => match plugin_name(program) {
            Some(plugin) => check_installed(plugin)
                .map_err(|why| unavailable(why, "install it, and list it under plugin.plugins")),
            None => require_program(program, "install it, or give its whole path").map(drop),
        },
        FenceTool::PasswordFile(path) => DevicePassword::read(path).map(drop).map_err(|why| {
            unavailable(why, "write the password into it on this node, mode 0600, owned by its account")
        }),
        FenceTool::Agent { agent, parameters } => {
            let remedy = "install the fence agents of your distribution, such as fence-agents";
            let path = require_program(agent, remedy)?;
            let metadata = read_metadata(&path).await.map_err(|why| {
                unavailable(
                    format!("{agent} does not describe itself: {why}"),
                    format!("see what {agent} --action=metadata says"),
                )
            })?;
            check_metadata(agent, &metadata, parameters)
        }
    }
}

fn unavailable(why: impl Into<String>, remedy: impl Into<String>) -> Unavailable {
    Unavailable { why: why.into(), remedy: remedy.into() }
}

fn require_program(program: &str, remedy: &str) -> Result<PathBuf, Unavailable> {
    find_program(program).ok_or_else(|| unavailable(format!("{program} is not installed"), remedy))
}

fn check_metadata(
    agent: &str,
    metadata: &AgentMetadata,
    parameters: &BTreeSet<String>,
) -> Result<(), Unavailable> {
    if let Some(action) = REQUIRED_ACTIONS.iter().find(|action| !metadata.actions.contains(**action)) {
        return Err(unavailable(
            format!("{agent} has no action {action}: it can prove nothing"),
            "name an agent that switches power and reads it back",
        ));
    }
    match parameters.iter().find(|parameter| !metadata.has_parameter(parameter)) {
        None => Ok(()),
        Some(unknown) => {
            let known: Vec<&str> = metadata.parameters.iter().map(String::as_str).collect();
            let remedy = match nearest_word(unknown, &known) {
                Some(near) => format!("did you mean {near}?"),
                None => format!("see what {agent} --action=metadata names"),
            };
            Err(unavailable(format!("{agent} knows no parameter {unknown}"), remedy))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;

    const METADATA: &str = r#"<resource-agent name="fence_x"><parameters><parameter name="ip"/>
        <parameter name="username"/></parameters><actions><action name="off"/><action name="status"/></actions>
        </resource-agent>"#;

    fn agent(dir: &Path, metadata: &str) -> String {
        let path = dir.join("fence_x");
        let calls = dir.join("calls");
        let text = format!("#!/bin/sh\necho x >> '{}'\ncat <<'END'\n{metadata}\nEND\n", calls.display());
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        path.to_str().unwrap().to_owned()
    }

    fn needs(agent: &str, parameters: &[&str]) -> BTreeSet<FenceTool> {
        let parameters = parameters.iter().map(|name| (*name).to_owned()).collect();
        BTreeSet::from([FenceTool::Agent { agent: agent.to_owned(), parameters }])
    }

    #[tokio::test]
    async fn an_agent_is_asked_once_and_held_to_what_it_says() {
        let dir = tempfile::tempdir().unwrap();
        let agent = agent(dir.path(), METADATA);
        assert_eq!(find_missing_tools(&needs(&agent, &["ip", "username"])).await, []);
        let missing = find_missing_tools(&needs(&agent, &["ipp"])).await;
        assert!(missing[0].unavailable.why.ends_with("knows no parameter ipp"), "{missing:?}");
        assert_eq!(missing[0].unavailable.remedy, "did you mean ip?");
        assert_eq!(std::fs::read_to_string(dir.path().join("calls")).unwrap().lines().count(), 1);
    }

    #[tokio::test]
    async fn an_agent_that_cannot_read_the_power_back_is_none() {
        let dir = tempfile::tempdir().unwrap();
        let agent = agent(dir.path(), &METADATA.replace("\"status\"", "\"monitor\""));
        let missing = find_missing_tools(&needs(&agent, &[])).await;
        assert!(missing[0].unavailable.why.contains("no action status"), "{missing:?}");
    }

    #[tokio::test]
    async fn what_is_not_here_is_told_with_what_to_do() {
        let needed = BTreeSet::from([
            FenceTool::Program("no-such-program".to_owned()),
            FenceTool::PasswordFile("/nowhere/password".to_owned()),
            FenceTool::Agent { agent: "fence_nothing_at_all".to_owned(), parameters: BTreeSet::new() },
            FenceTool::Program("sh".to_owned()),
        ]);
        let missing = find_missing_tools(&needed).await;
        assert_eq!(missing.len(), 3, "{missing:?}");
        assert!(missing.iter().all(|one| !one.unavailable.remedy.is_empty()));
    }
}
