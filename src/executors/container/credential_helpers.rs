//! Asks a credential helper, such as `docker-credential-ecr-login`, for the login of a registry.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bollard::auth::DockerCredentials;
use quorate_host::file_modes::find_entry_open_to_others;
use quorate_host::subprocess::{ProgramCall, find_program, run_program};
use quorate_host::system::Account;
use quorate_model::text::clean_line;
use serde::Deserialize;

const HELPER_TIMEOUT: Duration = Duration::from_secs(30);
/// What a helper prints if it has no login for a registry.
const NO_LOGIN: &str = "credentials not found";
/// The user name that marks the secret as an identity token.
const TOKEN_USER: &str = "<token>";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct HelperLogin {
    #[serde(default, alias = "username")]
    username: String,
    #[serde(alias = "secret")]
    secret: String,
}

/// Returns the login for a server, if the helper has one. An error names the helper and never contains its output, which may be a secret.
pub(super) async fn ask_helper(helper: &str, server: &str) -> anyhow::Result<Option<DockerCredentials>> {
    let name = format!("docker-credential-{helper}");
    ensure!(!helper.contains('/'), "{helper:?} is not the name of a credential helper");
    let program = find_program(&name).with_context(|| format!("{name} is not in the node's PATH"))?;
    let account = Account::current()?;
    if account.uid == 0
        && let Some(entry) = find_entry_open_to_others(&program)?
    {
        bail!("{name} was not run, because accounts other than root can change {}", entry.display());
    }
    // A system service has no HOME, and helpers keep their settings there.
    let call =
        ProgramCall::new(program).args(["get"]).env("HOME", std::env::var("HOME").unwrap_or(account.home));
    let call =
        ProgramCall { input: server.to_owned(), max_output_bytes: ProgramCall::MAX_METADATA_BYTES, ..call };
    let output = run_program(call, HELPER_TIMEOUT).await?;
    if !output.status.success() {
        if output.stdout.contains(NO_LOGIN) {
            return Ok(None);
        }
        tracing::warn!("{name} failed: {:.500}", clean_line(&output.describe_output()));
        bail!("{name} failed ({}), and the node's log has its output", output.status);
    }
    let Ok(HelperLogin { username, secret }) = serde_json::from_str(&output.stdout) else {
        bail!("{name} did not print a login as JSON");
    };
    if secret.is_empty() {
        return Ok(None);
    }
    Ok(Some(if username == TOKEN_USER {
        DockerCredentials { identitytoken: Some(secret), ..DockerCredentials::default() }
    } else {
        DockerCredentials { username: Some(username), password: Some(secret), ..DockerCredentials::default() }
    }))
}
