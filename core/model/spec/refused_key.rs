//! Says which key of a service file the cluster has refused. A client that has translated that file from another format
//! finds its user's own key and line by this.

use serde::{Deserialize, Serialize};

use crate::document::DocumentError;
use crate::ids::ServiceName;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusedPlace {
    /// The parser has refused this line of the file that was sent.
    Line(u32),
    /// A rule of the cluster has refused this service.
    Service(ServiceName),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedKey {
    pub place: RefusedPlace,
    /// The key in a service file, such as `stop.grace`; empty for the service as a whole.
    pub path: String,
    pub reason: String,
    pub remedy: String,
}

impl RefusedKey {
    pub fn new(
        service: &ServiceName,
        path: &str,
        reason: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        let place = RefusedPlace::Service(service.clone());
        Self { place, path: path.to_owned(), reason: reason.into(), remedy: remedy.into() }
    }
}

impl From<DocumentError> for RefusedKey {
    fn from(error: DocumentError) -> Self {
        let DocumentError { line, field, message, remedy, .. } = error;
        Self { place: RefusedPlace::Line(line), path: field, reason: message, remedy }
    }
}
