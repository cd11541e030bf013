//! Fences a node by one method: powers it off, then reads the power state back. Knows nothing of quorum, leases or
//! claims; the caller has already decided that fencing is allowed.
//!
//! [`power_off`], [`power_on`] and [`test_method`] call a `device` (agent, program or engine); each call is one program
//! that `subprocess` runs. A `device_password` is read for the call and redacted from the output.
//! [`find_missing_tools`] reports missing prerequisites before they are needed. `metadata` parses an agent's
//! self-description, including its timeouts.

mod device;
mod device_password;
mod metadata;
mod tools;

use std::time::Duration;

use device::{DeviceAction, OpenDevice, PowerState};
use metadata::{AgentTimes, read_metadata};
use quorate_host::subprocess;
use quorate_host::subprocess::ProgramError;
use quorate_model::fencing::{FenceDevice, FenceLevels, FenceMethod};
use quorate_model::ids::NodeId;
use quorate_model::observation::FenceOutcome;
use quorate_model::units::Millis;
use tokio::time::{Instant, sleep};
pub use tools::find_missing_tools;

/// The minimum interval between power checks on a node that is still on.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the timeouts for a method's calls: from the node's file, or else from the agent's metadata.
async fn call_times(method: &FenceMethod) -> AgentTimes {
    let known = Duration::from_millis(method.call_timeout().0);
    agent_times(method).await.unwrap_or(AgentTimes { switch: known, status: known })
}

/// Returns the timeouts from the agent's metadata, if the method uses them and the agent is installed here.
async fn agent_times(method: &FenceMethod) -> Option<AgentTimes> {
    let FenceDevice::Agent { agent, parameters, .. } = &method.device else { return None };
    let program = subprocess::find_program(agent).filter(|_| method.has_agent_timeout())?;
    read_metadata(&program).await.ok()?.call_times(parameters)
}

/// Returns these methods with the timeouts from their agents' metadata, for the agents that are installed here.
pub async fn with_agent_timeouts(mut levels: FenceLevels) -> FenceLevels {
    for method in levels.iter_mut().flatten() {
        if let Some(times) = agent_times(method).await {
            let longest = u64::try_from(times.switch.as_millis()).unwrap_or(u64::MAX);
            method.timeout = FenceMethod::mark_agent_timeout(Millis(longest));
        }
    }
    levels
}

/// Powers the node off and reads the power state back.
///
/// A successful fence lets the node's exclusive instances start elsewhere, so a false success would run them twice. A
/// device may report success without acting, or before the power is off, so only a state that is read back as `off` is
/// proof. Any other state, a failed read and a read that times out are all failures.
pub async fn power_off(target: &NodeId, method: &FenceMethod) -> FenceOutcome {
    let failed = |output: String| FenceOutcome::Failed { output: format!("{}: {output}", method.name) };
    let device = match OpenDevice::open(target, &method.device) {
        Ok(device) => device,
        Err(why) => return failed(why),
    };
    let limits = call_times(method).await;
    let began = Instant::now();
    let result = device.run_action(DeviceAction::Off, limits.switch).await;
    let elapsed = format!("{} ms", began.elapsed().as_millis());
    let (off_summary, reported_success) = match result {
        Ok(program_output) => {
            let summary =
                format!("off: {} ({}) in {elapsed}", program_output.describe_output(), program_output.status);
            (summary, program_output.status.success())
        }
        Err(why @ ProgramError::NotStarted(..)) => return failed(format!("off: {why}")),
        Err(why @ ProgramError::TimedOut(..)) => (format!("off: {why}"), false),
    };
    // Read the state even after a reported failure, because the device may still have switched the node off.
    match wait_for_off(&device, limits.status, reported_success).await {
        Ok(read) => FenceOutcome::ProvenOff { output: format!("{}: {off_summary}; {read}", method.name) },
        Err(why) => failed(format!("{off_summary}; {why}")),
    }
}

/// Tests a method by reading the power state only. Returns `on` or `off`, or the reason why the method is unreliable.
pub async fn test_method(target: &NodeId, method: &FenceMethod) -> Result<String, String> {
    let device = OpenDevice::open(target, &method.device)?;
    match device.read_power(call_times(method).await.status).await {
        Ok(PowerState::On) => Ok("on".to_owned()),
        Ok(PowerState::Off) => Ok("off".to_owned()),
        Ok(PowerState::Other(description)) => Err(description),
        Err(why) => Err(why.to_string()),
    }
}

/// Powers the node on. The result is the device's own report, which is not verified and is never used as evidence.
pub async fn power_on(target: &NodeId, method: &FenceMethod) -> FenceOutcome {
    let describe = |output: String| format!("{}: on: {output}", method.name);
    let device = match OpenDevice::open(target, &method.device) {
        Ok(device) => device,
        Err(why) => return FenceOutcome::Failed { output: describe(why) },
    };
    match device.run_action(DeviceAction::On, call_times(method).await.switch).await {
        Ok(program_output) if program_output.status.success() => {
            FenceOutcome::SwitchedOn { output: describe(program_output.describe_output()) }
        }
        Ok(program_output) => FenceOutcome::Failed {
            output: describe(format!("{} ({})", program_output.describe_output(), program_output.status)),
        },
        Err(why) => FenceOutcome::Failed { output: describe(why.to_string()) },
    }
}

/// Polls the power state until the node is off or `limit` has passed. Without `retry`, reads the state only once.
async fn wait_for_off(device: &OpenDevice<'_>, limit: Duration, retry: bool) -> Result<String, String> {
    let began = Instant::now();
    loop {
        let left = limit.saturating_sub(began.elapsed());
        let read_began = Instant::now();
        let last_status = match device.read_power(left).await {
            Ok(PowerState::Off) => return Ok(format!("read back off in {} ms", began.elapsed().as_millis())),
            Ok(PowerState::On) => "read back on".to_owned(),
            Ok(PowerState::Other(description)) => format!("status: {description}"),
            Err(why) => format!("status: {why}"),
        };
        // Retry only if there is time for a pause and for another read as slow as this one.
        let read_time = read_began.elapsed().max(POLL_INTERVAL);
        if !retry || began.elapsed() + read_time * 2 >= limit {
            return Err(last_status);
        }
        sleep(read_time).await;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn script(body: &str, limit_ms: u64) -> FenceMethod {
        let command = ["/bin/sh", "-c", body, "fence"].map(str::to_owned).to_vec();
        let device = FenceDevice::Exec { command, parameters: BTreeMap::new(), password_file: None };
        FenceMethod {
            name: "script".to_owned(),
            timeout: Millis(limit_ms),
            ..FenceMethod::for_device(device)
        }
    }

    async fn fence(method: &FenceMethod) -> FenceOutcome {
        power_off(&"n2".parse().unwrap(), method).await
    }

    #[tokio::test]
    async fn only_a_read_back_of_off_is_proof() {
        let good = r#"[ "$1" = status ] && echo off; echo $QUORATE_FENCE_TARGET >&2"#;
        let outcome = fence(&script(good, 5_000)).await;
        assert!(
            matches!(&outcome, FenceOutcome::ProvenOff { output } if output.contains("n2")),
            "{outcome:?}"
        );
        for lying in [
            r#"[ "$1" = off ] && echo off"#,
            r#"[ "$1" = status ] && echo on"#,
            r#"[ "$1" = status ] && { echo off; exit 1; }"#,
            "echo unknown",
            "exit 3",
        ] {
            let outcome = fence(&script(lying, 500)).await;
            assert!(matches!(outcome, FenceOutcome::Failed { .. }), "{lying}: {outcome:?}");
        }
    }

    #[tokio::test]
    async fn a_node_that_takes_a_while_to_go_off_is_looked_at_again() {
        let dir = tempfile::tempdir().unwrap();
        let looks = dir.path().join("looks");
        let body = format!(
            r#"[ "$1" = status ] || exit 0; echo x >> '{0}'; [ $(wc -l < '{0}') -ge 3 ] && echo off || echo on"#,
            looks.display()
        );
        let outcome = fence(&script(&body, 10_000)).await;
        assert!(matches!(outcome, FenceOutcome::ProvenOff { .. }), "{outcome:?}");
        assert_eq!(std::fs::read_to_string(&looks).unwrap().lines().count(), 3);
    }

    #[tokio::test]
    async fn a_deed_that_hangs_is_still_read_back() {
        let outcome = fence(&script(r#"[ "$1" = off ] && sleep 60; echo off"#, 1_000)).await;
        assert!(
            matches!(&outcome, FenceOutcome::ProvenOff { output } if output.contains("was killed")),
            "{outcome:?}"
        );
    }

    /// An agent that describes itself, and takes a while to switch the power.
    fn slow_agent(dir: &std::path::Path, seconds: u32) -> FenceMethod {
        use std::os::unix::fs::PermissionsExt;
        let path = dir.join("fence_slow");
        let metadata = r#"<resource-agent><parameters><parameter name="power_timeout"><content default="20"/></parameter>
            </parameters><actions><action name="off"/><action name="status"/></actions></resource-agent>"#;
        let body = format!(
            "#!/bin/sh\ncase \"$(head -n 1)\" in\n*metadata) echo '{metadata}';;\n*off) sleep {seconds}; touch '{0}/off';;\n\
             *) [ -e '{0}/off' ] || {{ echo 'Status: ON'; exit 0; }}; echo 'Status: OFF'; exit 2;;\nesac\n",
            dir.display()
        );
        std::fs::write(&path, body).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let agent = path.to_str().unwrap().to_owned();
        FenceMethod::for_device(FenceDevice::Agent {
            agent,
            parameters: BTreeMap::new(),
            password_file: None,
        })
    }

    #[tokio::test]
    async fn an_agent_has_the_time_that_it_asks_for_unless_the_file_gives_another() {
        let dir = tempfile::tempdir().unwrap();
        let mut method = slow_agent(dir.path(), 4);
        method.set_timeout(Millis(1_000));
        let outcome = fence(&method).await;
        assert!(
            matches!(&outcome, FenceOutcome::Failed { output } if output.contains("was killed")),
            "{outcome:?}"
        );
        // As a node of release 0.1 has stored it.
        method.timeout = FenceMethod::DEFAULT_TIMEOUT;
        let outcome = fence(&method).await;
        assert!(matches!(outcome, FenceOutcome::ProvenOff { .. }), "{outcome:?}");
        let known = with_agent_timeouts(vec![vec![method]]).await;
        assert_eq!(known[0][0].timeout, Millis(24_001));
    }

    #[tokio::test]
    async fn a_password_goes_by_stdin_alone_and_is_taken_out_of_what_the_device_says() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("password");
        std::fs::write(&file, "s3cret-word\n").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).unwrap();
        let seen = dir.path().join("seen");
        let body = format!(
            r#"cat > '{0}'.$1; tr '\0' ' ' < /proc/$$/cmdline >> '{0}'.argv; env >> '{0}'.argv; cat '{0}'.$1 >&2; echo off"#,
            seen.display()
        );
        let mut method = script(&body, 10_000);
        let FenceDevice::Exec { password_file, .. } = &mut method.device else { panic!("a program") };
        *password_file = Some(file.to_str().unwrap().to_owned());
        let outcome = fence(&method).await;
        let FenceOutcome::ProvenOff { output } = &outcome else { panic!("{outcome:?}") };
        assert!(output.contains("(hidden)") && !output.contains("s3cret-word"), "{output}");
        let read = |ending: &str| std::fs::read_to_string(format!("{}.{ending}", seen.display())).unwrap();
        assert!(!read("argv").contains("s3cret-word"), "{}", read("argv"));
        let request: serde_json::Value = serde_json::from_str(&read("off")).unwrap();
        assert_eq!(request["password"], "s3cret-word");
        assert_eq!((&request["action"], &request["target"]), (&"off".into(), &"n2".into()));
    }

    #[tokio::test]
    async fn what_is_missing_is_named() {
        let outcome = fence(&FenceMethod::for_program("/no/such/device")).await;
        let FenceOutcome::Failed { output } = outcome else { panic!("{outcome:?}") };
        assert_eq!(output, "device: /no/such/device is not installed on this node");
    }
}
