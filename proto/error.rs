//! The error type of the API and the CLI: a fixed code, a message and a remedy. It is sent as a gRPC status with
//! headers, so that a script can distinguish `no_quorum` from `rejected` without parsing the message.

use std::fmt;

use quorate_model::ids::NameError;
use quorate_model::spec::RefusedKey;
use schemars::JsonSchema;
use serde::Serialize;
use tonic::{Code, Status};

use crate::Failure;

const CODE_HEADER: &str = "quorate-code";
const REMEDY_HEADER: &str = "quorate-remedy-bin";
const REVISION_HEADER: &str = "quorate-revision";
const KEY_HEADER: &str = "quorate-key-bin";
/// A status whose headers are too long would not arrive at all.
const MAX_KEY_BYTES: usize = 2_048;

/// Ends the message of a change that failed for lack of a quorum.
const NOTHING_CHANGED: &str = "; nothing was changed";

/// The kind of an error, for scripts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[derive(strum::IntoStaticStr, strum::EnumString, strum::VariantArray)]
#[strum(serialize_all = "snake_case")]
pub enum ErrorCode {
    /// A failure that has no more specific code.
    Failed,
    /// The request itself is invalid.
    Usage,
    /// The node that was called has no quorum.
    NoQuorum,
    /// The object does not exist.
    NotFound,
    /// The object changed since the caller read it.
    StaleRevision,
    /// A rule of the cluster forbids the request.
    Rejected,
    /// The node cannot be reached.
    Unreachable,
    /// The request may or may not have been applied.
    Unknown,
    /// The caller's secret or token is missing or invalid, or its role does not allow the call.
    Denied,
}

impl ErrorCode {
    /// The process's exit code for this error.
    pub fn exit_code(self) -> u8 {
        match self {
            ErrorCode::Failed => 1,
            ErrorCode::Usage => 2,
            ErrorCode::NoQuorum => 3,
            ErrorCode::NotFound => 4,
            ErrorCode::StaleRevision => 5,
            ErrorCode::Rejected => 6,
            ErrorCode::Unreachable => 7,
            ErrorCode::Unknown => 8,
            ErrorCode::Denied => 9,
        }
    }

    /// The code's name in JSON and headers.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Writes a message of the form `rejected: REASON`. The form is frozen, because a status has no other place for the
    /// reason, and nodes and clients of every release read it there. [`ApiError::reason`] is its reader.
    pub fn with_reason(self, reason: impl fmt::Display) -> String {
        format!("{}: {reason}", self.name())
    }

    fn grpc_code(self) -> Code {
        match self {
            ErrorCode::Failed => Code::Internal,
            ErrorCode::Usage => Code::InvalidArgument,
            ErrorCode::NoQuorum | ErrorCode::Unreachable => Code::Unavailable,
            ErrorCode::NotFound => Code::NotFound,
            ErrorCode::StaleRevision => Code::Aborted,
            ErrorCode::Rejected => Code::FailedPrecondition,
            ErrorCode::Unknown => Code::Unknown,
            ErrorCode::Denied => Code::Unauthenticated,
        }
    }
}

/// What went wrong and what to do.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ApiError {
    /// The error's code.
    pub code: ErrorCode,
    /// The message: lower-case, naming the object.
    pub message: String,
    /// The remedy; may be empty.
    pub remedy: String,
    /// The revision at which the request was rejected, if any.
    pub revision: Option<u64>,
    /// The key of a service file that was refused, if the node says so.
    #[serde(skip)]
    pub key: Option<Box<RefusedKey>>,
}

macro_rules! constructors {
    ($($name:ident: $code:ident),*) => {$(
        #[doc = concat!("An error with the code `", stringify!($name), "`.")]
        pub fn $name(message: impl Into<String>, remedy: impl Into<String>) -> Self {
            Self::new(ErrorCode::$code, message, remedy)
        }
    )*};
}

impl ApiError {
    constructors!(usage: Usage, rejected: Rejected, not_found: NotFound, failed: Failed, denied: Denied);

    /// Creates an error without a revision.
    pub fn new(code: ErrorCode, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { code, message: message.into(), remedy: remedy.into(), revision: None, key: None }
    }

    /// Adds the key that was refused.
    #[must_use]
    pub fn with_key(self, key: Option<RefusedKey>) -> Self {
        Self { key: key.map(Box::new), ..self }
    }

    /// An error with the code `rejected`, whose message is that word and the reason.
    pub fn rejected_because(reason: impl fmt::Display, remedy: impl Into<String>) -> Self {
        Self::rejected(ErrorCode::Rejected.with_reason(reason), remedy)
    }

    /// An error with the code `denied`, whose message is that word and the reason.
    pub fn denied_because(reason: impl fmt::Display, remedy: impl Into<String>) -> Self {
        Self::denied(ErrorCode::Denied.with_reason(reason), remedy)
    }

    /// The error of a change that was not proposed, for lack of a quorum.
    pub fn no_quorum(reason: &str, remedy: &str) -> Self {
        Self::new(ErrorCode::NoQuorum, format!("no quorum: {reason}{NOTHING_CHANGED}"), remedy)
    }

    /// Returns the reason, if the message was written by [`ErrorCode::with_reason`].
    pub fn reason(&self) -> Option<&str> {
        self.message.strip_prefix(self.code.name())?.strip_prefix(": ")
    }

    /// Returns the message without the assurance of [`Self::no_quorum`], which would mislead after a read.
    pub fn message_for_read(&self) -> String {
        self.message.replace(NOTHING_CHANGED, "")
    }

    /// True if the message begins with a place in the file that was sent.
    pub fn names_line(&self) -> bool {
        self.message.starts_with("line ")
    }

    /// Converts any other error, including its chain of causes, to the code `failed`.
    pub fn from_error(error: &anyhow::Error) -> Self {
        Self::new(ErrorCode::Failed, format!("{error:#}"), "")
    }

    /// Extracts the error from a gRPC status. Without Quorate's headers, the code is derived from the gRPC code.
    pub fn from_status(status: &Status) -> Self {
        let header = |name: &str| status.metadata().get(name).and_then(|value| value.to_str().ok());
        let code = header(CODE_HEADER).and_then(|name| name.parse().ok()).unwrap_or(match status.code() {
            Code::Unavailable => ErrorCode::Unreachable,
            Code::NotFound => ErrorCode::NotFound,
            Code::Aborted => ErrorCode::StaleRevision,
            Code::FailedPrecondition | Code::ResourceExhausted => ErrorCode::Rejected,
            Code::InvalidArgument | Code::OutOfRange => ErrorCode::Usage,
            Code::Unauthenticated | Code::PermissionDenied => ErrorCode::Denied,
            Code::DeadlineExceeded | Code::Cancelled => ErrorCode::Unknown,
            _ => ErrorCode::Failed,
        });
        let remedy = status
            .metadata()
            .get_bin(REMEDY_HEADER)
            .and_then(|value| value.to_bytes().ok())
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
            .unwrap_or_default();
        Self {
            code,
            message: status.message().to_owned(),
            remedy,
            revision: header(REVISION_HEADER).and_then(|text| text.parse().ok()),
            key: status
                .metadata()
                .get_bin(KEY_HEADER)
                .and_then(|value| serde_json::from_slice(&value.to_bytes().ok()?).ok()),
        }
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let mut status = Status::new(error.code.grpc_code(), error.message);
        let metadata = status.metadata_mut();
        if let Ok(name) = error.code.name().parse() {
            metadata.insert(CODE_HEADER, name);
        }
        metadata
            .insert_bin(REMEDY_HEADER, tonic::metadata::MetadataValue::from_bytes(error.remedy.as_bytes()));
        if let Some(Ok(revision)) = error.revision.map(|revision| revision.to_string().parse()) {
            metadata.insert(REVISION_HEADER, revision);
        }
        let key = error.key.and_then(|key| serde_json::to_vec(&key).ok());
        if let Some(bytes) = key.filter(|bytes| bytes.len() <= MAX_KEY_BYTES) {
            metadata.insert_bin(KEY_HEADER, tonic::metadata::MetadataValue::from_bytes(&bytes));
        }
        status
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        let ApiError { code, message, remedy, revision, key: _ } = error;
        Self { code: code.name().to_owned(), message, remedy, revision: revision.unwrap_or_default() }
    }
}

impl From<Failure> for ApiError {
    fn from(failure: Failure) -> Self {
        let Failure { code, message, remedy, revision } = failure;
        let code = code.parse().unwrap_or(ErrorCode::Failed);
        Self { code, message, remedy, revision: (revision > 0).then_some(revision), key: None }
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if !self.remedy.is_empty() {
            write!(f, "; {}", self.remedy)?;
        }
        Ok(())
    }
}

impl std::error::Error for ApiError {}

impl From<NameError> for ApiError {
    fn from(error: NameError) -> Self {
        Self::new(ErrorCode::Usage, error.to_string(), "")
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantArray;

    use super::*;

    #[test]
    fn an_error_survives_its_way_as_a_status_and_in_a_stream() {
        for &code in ErrorCode::VARIANTS {
            let error = ApiError {
                code,
                message: "rejected: no fence method".to_owned(),
                remedy: "configure fencing.methods – or attest".to_owned(),
                revision: Some(17),
                key: None,
            };
            assert_eq!(ApiError::from_status(&Status::from(error.clone())), error);
            assert_eq!(ApiError::from(Failure::from(error.clone())), error);
        }
    }

    #[test]
    fn a_reason_is_sent_and_read_as_every_release_has_it() {
        let sent = Status::from(ApiError::rejected_because("web is a job", ""));
        assert_eq!(sent.message(), "rejected: web is a job");
        assert_eq!(ApiError::from_status(&sent).reason(), Some("web is a job"));
        let plain = Status::permission_denied("denied: exec is off");
        assert_eq!(ApiError::from_status(&plain).reason(), Some("exec is off"));
        assert_eq!(ApiError::rejected("web is a job", "").reason(), None);

        let no_quorum = ApiError::no_quorum("n1 is alone", "");
        assert_eq!(no_quorum.message, "no quorum: n1 is alone; nothing was changed");
        assert_eq!(no_quorum.message_for_read(), "no quorum: n1 is alone");
    }

    #[test]
    fn exit_codes_are_the_published_ones() {
        let codes: Vec<u8> = ErrorCode::VARIANTS.iter().map(|code| code.exit_code()).collect();
        assert_eq!(codes, [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    }
}
