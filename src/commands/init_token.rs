//! The join token that `quorate init` prints.

use quorate_cli::client::ApiClient;
use quorate_cli::cluster::JoinTokenArgs;
use quorate_cli::output_format::print_note;
use quorate_cli::{block_on, cluster};
use quorate_host::local_discovery::NodeLockFile;
use quorate_model::text::clean_line;
use quorate_proto::error::{ApiError, ErrorCode};
use quorate_transport::join_token::JoinToken;

/// Requests a join token that expires after a day. The permanent token holds the cluster's secret, so it is never
/// returned: output ends up in logs and terminals' histories.
async fn request_expiring_token(client: &mut ApiClient) -> Result<String, ApiError> {
    let for_a_day = JoinTokenArgs { valid: Some(cluster::JOIN_TOKEN_TIME), nodes: None };
    let answer = cluster::request_join_token(client, &for_a_day).await?;
    if !JoinToken::parse(&answer.token).is_ok_and(|token| token.is_limited()) {
        return Err(ApiError::rejected("the node's release has no tokens that expire", "upgrade it"));
    }
    Ok(answer.token)
}

pub(super) fn make_join_token(
    connect: impl FnOnce() -> Result<ApiClient, ApiError>,
    node: &NodeLockFile,
) -> Result<Option<String>, ApiError> {
    match block_on(async { request_expiring_token(&mut connect()?).await }) {
        // For example, some node runs a release without expiring tokens. The node here runs all the same.
        Err(error) if error.code == ErrorCode::Rejected => {
            print_note(&format!(
                "no join token was made: {}\n`quorate join-token` prints the permanent one, which holds the cluster's secret",
                clean_line(&error.message)
            ));
            Ok(None)
        }
        // The node's own error says that nothing was changed, which is true only of the token.
        Err(error) if error.code == ErrorCode::NoQuorum => Err(ApiError::new(
            ErrorCode::NoQuorum,
            format!(
                "node {} now runs at {}, but has no quorum, so no join token was made",
                node.node, node.bind
            ),
            "see `quorate status`, and run `quorate init` again once most voters are back",
        )),
        token => token.map(Some),
    }
}
