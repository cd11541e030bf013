//! The verdict on one host name, as plain data. Scripts rely on the field names and on the words.

use quorate_model::ids::ServiceName;
use quorate_model::units::WallMs;
use quorate_state::event::Severity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::wording::words::words;

words! {
    SiteState {
        Serving = "serving", FailingInPart = "failing in part", Down = "down", Unknown = "unknown",
    }
}

words! {
    /// What a verdict other than `serving` rests on.
    SiteCause {
        Requests = "requests", Page = "page", Probe = "probe", Certificate = "certificate",
        // No front has ever served the name with a certificate.
        FirstCertificate = "first_certificate",
        NoInstance = "no_instance", NoFront = "no_front", NoQuorum = "no_quorum", Stopped = "stopped",
        Maintenance = "maintenance",
    }
}

/// What the visitors of one host name get, over all fronts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SiteView {
    /// The host name, followed by a path if the service has only that part of it.
    pub name: String,
    /// `serving`, `failing in part`, `down` or `unknown`.
    #[schemars(with = "String")]
    pub state: SiteState,
    /// Such as `requests`, `probe` or `certificate`. Later releases add causes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub cause: Option<SiteCause>,
    pub level: Severity,
    /// The verdict with its evidence.
    pub sentence: String,
    /// When the trouble began, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMs>,
    /// The share of the recent requests that fail, during trouble.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed_percent: Option<u8>,
    /// The pages that fail most, such as `GET /orders/*`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failing_pages: Vec<String>,
    /// True if the failures may be those of a scanner, or long polls. They then do not lower the availability.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub may_be_scan: bool,
    /// The release or the event that came just before the trouble.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub preceded_by: Option<String>,
    /// The name for `quorate rollback`, if the trouble began soon after the newest release of the service's project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<ServiceName>,
    /// When a visitor last got a good answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_answer: Option<WallMs>,
    /// When a page that has worked before last failed, for a visitor or for all probes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failure: Option<WallMs>,
}

impl SiteView {
    /// True if the service's instances and the fronts run, and the name has trouble all the same.
    pub(crate) fn has_own_trouble(&self) -> bool {
        use SiteCause as C;
        self.level >= Severity::Warning
            && matches!(self.cause, Some(C::Requests | C::Page | C::Probe | C::Certificate))
    }
}
