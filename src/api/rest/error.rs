//! Maps API errors to HTTP statuses, with the same JSON body that the command line prints.

use axum::Json;
use axum::response::{IntoResponse, Response};
use http::{StatusCode, header};
use quorate_proto::error::{ApiError, ErrorCode};
use schemars::JsonSchema;
use serde::Serialize;
use tonic::{Code, Status};

/// A request that failed.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RestError {
    #[serde(skip)]
    status: StatusCode,
    pub(super) error: ApiError,
    /// The id of a write whose outcome is unknown. A retry with this id is applied at most once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) request_id: Option<String>,
}

impl RestError {
    pub(super) fn bad_request(message: impl Into<String>) -> Self {
        ApiError::usage(message, "").into()
    }

    pub(super) fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }
}

impl From<ApiError> for RestError {
    fn from(error: ApiError) -> Self {
        let status = match error.code {
            ErrorCode::Usage => StatusCode::BAD_REQUEST,
            ErrorCode::Denied => StatusCode::UNAUTHORIZED,
            ErrorCode::NotFound => StatusCode::NOT_FOUND,
            ErrorCode::StaleRevision | ErrorCode::Rejected => StatusCode::CONFLICT,
            ErrorCode::Failed => StatusCode::INTERNAL_SERVER_ERROR,
            ErrorCode::NoQuorum | ErrorCode::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorCode::Unknown => StatusCode::GATEWAY_TIMEOUT,
        };
        Self { status, error, request_id: None }
    }
}

impl From<Status> for RestError {
    fn from(status: Status) -> Self {
        let error = Self::from(ApiError::from_status(&status));
        if status.code() == Code::PermissionDenied { error.with_status(StatusCode::FORBIDDEN) } else { error }
    }
}

impl IntoResponse for RestError {
    fn into_response(mut self) -> Response {
        let challenge =
            (self.status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
        if challenge.is_some() {
            "send `Authorization: Bearer TOKEN`, with one of `quorate token create`"
                .clone_into(&mut self.error.remedy);
        }
        (self.status, challenge, Json(self)).into_response()
    }
}
