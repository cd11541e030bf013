//! AccessService: tokens, whom the cluster takes a caller for, and what operators did.

use std::sync::Arc;

use quorate_core::access::{NewToken, Role, SecretPhase, TokenPurpose};
use quorate_core::command::Command;
use quorate_core::ids::TokenName;
use quorate_core::units::WallMs;
use tonic::{Request, Response, Status};

use super::error::{ApiError, ErrorCode};
use super::proto::access_service_server::AccessService;
use super::proto::{
    ChangeSecretRequest, CreateTokenRequest, CreateTokenResponse, EndOldSecretRequest, GetCallerRequest,
    GetCallerResponse, GetSecretStatusRequest, ListTokensRequest, ListTokensResponse, ReadAuditRequest,
    ReadAuditResponse, RevokeTokenRequest, SecretStatus, Token, WriteOptions, WriteResponse,
};
use super::{read, write};
use crate::ports::{Caller, NodeApi};

/// How many lines of the audit trail one answer has at most.
const MAX_AUDIT_RECORDS: usize = 1_000;

/// Serves tokens and the audit trail.
pub(super) struct AccessApi(pub(super) Arc<dyn NodeApi>);

/// Gives out a token: its text, when it ends, and the revision.
pub(super) async fn create_token(
    port: &dyn NodeApi,
    name: Option<TokenName>,
    purpose: TokenPurpose,
    valid_ms: Option<u64>,
    options: Option<WriteOptions>,
) -> Result<(String, Option<WallMs>, u64), ApiError> {
    // A repeated request gets the same token again: its first answer may have been lost.
    let request = options.as_ref().and_then(|options| options.request.as_ref());
    let request = request.map_or_else(
        || format!("{:032x}", rand::random::<u128>()),
        |request| format!("{}/{}", request.client, request.sequence),
    );
    let (text, digest) = port.derive_token(&request).map_err(|error| ApiError::from_error(&error))?;
    let name = match name {
        Some(name) => name,
        None => {
            format!("join-{:02x}{:02x}{:02x}{:02x}", digest[0], digest[1], digest[2], digest[3]).parse()?
        }
    };
    let ends_at = valid_ms.map(|valid| WallMs(write::wall_now().0.saturating_add(valid)));
    let command = Command::CreateToken { name, token: NewToken { digest, purpose, ends_at } };
    let answer = write::submit_command(port, options, command).await?;
    Ok((text, ends_at, answer.revision.0))
}

#[tonic::async_trait]
impl AccessService for AccessApi {
    async fn create_token(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let CreateTokenRequest { name, role, valid_ms, options } = request.into_inner();
        let name: TokenName = name.parse().map_err(ApiError::from)?;
        let known = Role::ALL.iter().find(|(word, _)| *word == role).map(|(_, role)| *role);
        let role = known.ok_or_else(|| {
            ApiError::new(
                ErrorCode::Usage,
                format!("no role {role:?}"),
                "use viewer, program, operator or admin",
            )
        })?;
        let valid = (valid_ms > 0).then_some(valid_ms);
        let (token, ends_at, revision) =
            create_token(&*self.0, Some(name), TokenPurpose::Calls(role), valid, options).await?;
        let ends_at_ms = ends_at.map_or(0, |at| at.0);
        Ok(Response::new(CreateTokenResponse { token, ends_at_ms, revision }))
    }

    async fn list_tokens(
        &self,
        _: Request<ListTokensRequest>,
    ) -> Result<Response<ListTokensResponse>, Status> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let now = write::wall_now();
        let tokens = state.tokens.iter().map(|(name, token)| Token {
            name: name.to_string(),
            role: token.purpose.to_string(),
            created_at_ms: token.created_at.0,
            created_by: token.created_by.clone(),
            ends_at_ms: token.ends_at.map_or(0, |at| at.0),
            ended: token.has_ended(now),
            joins_left: match token.purpose {
                TokenPurpose::Joining(left) => left,
                TokenPurpose::Calls(_) => None,
            },
        });
        Ok(Response::new(ListTokensResponse { revision: state.revision.0, tokens: tokens.collect() }))
    }

    async fn revoke_token(
        &self,
        request: Request<RevokeTokenRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        let RevokeTokenRequest { name, options } = request.into_inner();
        let name = name.parse().map_err(ApiError::from)?;
        write::submit_for_response(&*self.0, options, Command::RevokeToken { name }).await
    }

    async fn change_secret(
        &self,
        request: Request<ChangeSecretRequest>,
    ) -> Result<Response<SecretStatus>, Status> {
        let (digest, sealed) = self.0.draw_secret().map_err(|error| ApiError::from_error(&error))?;
        let command = Command::ChangeSecret { digest, sealed };
        write::submit_command(&*self.0, request.into_inner().options, command).await?;
        self.get_secret_status(Request::new(GetSecretStatusRequest {})).await
    }

    async fn get_secret_status(
        &self,
        _: Request<GetSecretStatusRequest>,
    ) -> Result<Response<SecretStatus>, Status> {
        let state = self.0.read_linearizable(read::READ_TIMEOUT).await.map_err(ApiError::from)?;
        let phase = match state.secret_change.as_ref().map(|change| change.phase) {
            None => "settled",
            Some(SecretPhase::Accepting) => "accepting",
            Some(SecretPhase::Switching) => "switching",
            Some(SecretPhase::Switched) => "switched",
        };
        let waits_for = state.nodes_without_new_secret().map(ToString::to_string).collect();
        Ok(Response::new(SecretStatus { phase: phase.to_owned(), waits_for, revision: state.revision.0 }))
    }

    async fn end_old_secret(
        &self,
        request: Request<EndOldSecretRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        write::submit_for_response(&*self.0, request.into_inner().options, Command::EndOldSecret).await
    }

    async fn get_caller(&self, _: Request<GetCallerRequest>) -> Result<Response<GetCallerResponse>, Status> {
        let state = self.0.applied_state();
        let caller = Caller::current();
        let token = caller.as_ref().and_then(|caller| state.tokens.get(&caller.token));
        Ok(Response::new(GetCallerResponse {
            role: caller
                .as_ref()
                .map_or_else(|| Role::Admin.to_string(), |caller| caller.purpose.to_string()),
            token: caller.map(|caller| caller.token.to_string()).unwrap_or_default(),
            cluster_id: state.cluster.id.to_string(),
            cluster_name: state.cluster.name.clone(),
            ends_at_ms: token.and_then(|token| token.ends_at).map_or(0, |at| at.0),
        }))
    }

    async fn read_audit(
        &self,
        request: Request<ReadAuditRequest>,
    ) -> Result<Response<ReadAuditResponse>, Status> {
        let limit = match request.into_inner().limit {
            0 => MAX_AUDIT_RECORDS,
            limit => (limit as usize).min(MAX_AUDIT_RECORDS),
        };
        let records = self.0.audit_records(limit).await.map_err(|error| ApiError::from_error(&error))?;
        Ok(Response::new(ReadAuditResponse { records }))
    }
}
