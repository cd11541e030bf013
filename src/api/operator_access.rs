//! Applies the nodes' rules for operators to the caller of the current call.

use quorate_host::cluster_time::cluster_now;
use quorate_host::ports::Caller;
use quorate_model::ids::AssetName;
use quorate_model::image::LOGINS_SECRET;
use quorate_model::spec::ServiceSpec;
use quorate_proto::error::ApiError;
use quorate_state::command::{AssetChange, Command};
use quorate_state::{OperatorDenial, State};
use quorate_view::SOURCE_PREFIX;

use crate::ports::NodeApi;
use crate::read;

/// Denies the commands unless the caller is an admin or the rules allow them all. Writes and dry runs both call this.
pub(super) async fn check_commands(node_api: &dyn NodeApi, commands: &[Command]) -> Result<(), ApiError> {
    // Reading State for each of these would slow them down, and none of them runs anything on a node.
    let is_exempt = |command: &Command| {
        matches!(
            command,
            Command::KvPut { .. }
                | Command::KvDelete { .. }
                | Command::ChangeSession(_)
                | Command::AdvanceRun(_)
        )
    };
    let Some(caller) = Caller::current().filter(|caller| !caller.is_admin()) else { return Ok(()) };
    if commands.iter().all(is_exempt) || !node_api.applied_state().has_operator_rules() {
        return Ok(());
    }
    let state = node_api.read_linearizable(read::READ_TIMEOUT).await?;
    let checked = commands.iter().try_for_each(|command| {
        state.check_operator_command(command).and_then(|()| check_reserved_secrets(&state, command))
    });
    checked.and_then(|()| check_reused_names(node_api, &state, commands)).map_err(|denial| {
        node_api.record_denial(
            &format!("token {}", caller.token),
            "a change beyond the rules for operators",
            &denial.because,
        );
        ApiError::denied_because(&denial.because, denial.remedy)
    })
}

/// Quorate itself uses these secrets, although no spec names them.
fn check_reserved_secrets(state: &State, command: &Command) -> Result<(), OperatorDenial> {
    let check_name = |name: &AssetName| {
        let content = if name.as_str() == LOGINS_SECRET {
            "the logins with which the nodes pull all images"
        } else if state.is_receivers_name(name) {
            "the addresses that the nodes notify"
        } else if name.as_str().starts_with(SOURCE_PREFIX) {
            "the files and variables of a project"
        } else {
            return Ok(());
        };
        Err(OperatorDenial {
            because: format!("the secret {name} holds {content}"),
            remedy: "this takes the role admin",
        })
    };
    let check_spec = |spec: &ServiceSpec| {
        let files = spec.assets.stored_configs().map(|config| &config.name);
        files.chain(&spec.route.basic_auth).chain(spec.list_attach_secrets()).try_for_each(check_name)
    };
    match command {
        Command::Deploy { spec } => check_spec(spec),
        Command::DeployServices { specs }
        | Command::DeployWithData { specs, .. }
        | Command::DeployClone { specs, .. }
        | Command::DeployRelease { specs, .. } => specs.iter().try_for_each(|spec| check_spec(spec)),
        Command::ChangeAsset(name, AssetChange::PutConfig { .. } | AssetChange::DeleteConfig) => {
            check_name(name)
        }
        _ => Ok(()),
    }
}

fn check_reused_names(
    node_api: &dyn NodeApi,
    state: &State,
    commands: &[Command],
) -> Result<(), OperatorDenial> {
    let names: Vec<_> = commands.iter().flat_map(|command| state.list_reused_names(command)).collect();
    if names.is_empty() {
        return Ok(());
    }
    let reported = node_api.list_reported_data(state);
    let now = cluster_now();
    names.into_iter().try_for_each(|name| state.check_name_reuse(name, &reported, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_admin_changes_the_reserved_secrets() {
        let delete = |name: &str| Command::ChangeAsset(name.parse().unwrap(), AssetChange::DeleteConfig);
        assert!(check_reserved_secrets(&State::empty(), &delete(LOGINS_SECRET)).is_err());
        assert!(check_reserved_secrets(&State::empty(), &delete("site")).is_ok());
        assert!(check_reserved_secrets(&State::empty(), &delete("notify")).is_err());
        assert!(check_reserved_secrets(&State::empty(), &delete("quorate.source.shop")).is_err());
    }
}
