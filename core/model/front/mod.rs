//! What a node and the process of an HTTPS front tell each other. `src/front` holds that process.
//!
//! They talk through files in the instance's working directory, so traffic does not depend on the node's process. The two
//! may be of different releases, so each ignores the fields that it does not know.

mod access;
mod counts;
mod pages;
mod routes;
mod site_trouble;
mod site_visits;
mod site_watch;
mod spec;
mod status;
mod streaks;
mod traffic;

pub use self::access::AccessLineClock;
pub use self::counts::{
    FrontCounts, MAX_COUNTED_SERVICES, MAX_COUNTED_SITES, RESPONSE_BOUNDS_MS, RequestCounts,
};
pub use self::pages::{VisitMark, name_page};
pub use self::routes::{
    FrontEndpoint, FrontInstance, FrontIssuer, FrontLogin, FrontPair, FrontRoutes, FrontStop, RoutedService,
    WwwRedirect,
};
pub use self::site_trouble::{FailureExtent, RequestTrouble, add_up_visits, judge_requests};
pub use self::site_visits::{
    FailingPage, LONGEST_FAILURE_GAP, MAX_SLICES, SLICE_LENGTH, SiteVisits, SliceFailures, VisitSlice,
    VisitsByHost,
};
pub use self::site_watch::{KnownPages, SiteWatch, VisitProof, VisitRequest, VisitResult};
pub use self::spec::{FrontRole, FrontSpec};
pub use self::status::{FrontProblem, FrontStatus};
pub use self::streaks::{MAX_STREAKS, RecentStreaks, RequestStreak};
pub use self::traffic::{
    FAILURES_KEPT, FailureBurst, HostTraffic, MAX_FRONT_RUNS, TRAFFIC_STEP, TrafficByService, TrafficLedger,
};
use crate::units::Millis;

/// The only argument with which this program runs as a front or as its issuer.
pub const FRONT_ARGUMENT: &str = "front-process";
/// The file with the [`FrontSpec`]. It does not change while the instance runs.
pub const SETTINGS_FILE: &str = "front.json";
/// The file with the [`FrontRoutes`]. The node writes it before the start, and replaces it by a rename.
pub const ROUTES_FILE: &str = "routes.json";
/// The file with the [`FrontStatus`]. The front replaces it by a rename, and the node reads it about once a second.
pub const STATUS_FILE: &str = "status.json";
/// The node ignores a longer status.
pub const MAX_STATUS_BYTES: u64 = 8 * 1024 * 1024;
/// The folder that holds `NAME.pem` for each of [`FrontSpec::certificates`]. The node replaces these while the front runs.
pub const OWN_FOLDER: &str = "own";
/// The folder in which a front writes the access log of each service.
pub const ACCESS_FOLDER: &str = "access";
/// The variable with the path of Caddy's storage, for the roles that order certificates.
pub const STORAGE_VARIABLE: &str = "QUORATE_STATE_DIR";

/// The port for plain HTTP. An issuer answers the authority's challenges there.
pub const HTTP_PORT: &str = "http";
/// The port for HTTPS, which an issuer does not have.
pub const HTTPS_PORT: &str = "https";
/// The port on loopback at which the node expects 200 for `GET /`. An instance that fails this is restarted.
pub const HEALTH_PORT: &str = "health";
/// The port from which the fronts copy an issuer's certificates.
pub const COPIES_PORT: &str = "copies";

/// By default, a front gives up on an instance that has been silent for this long, before or within its answer.
pub const ANSWER_TIMEOUT: Millis = Millis(300_000);

/// A running node changes the modification time of [`ROUTES_FILE`] at least this often.
pub const TOUCH_INTERVAL: Millis = Millis(2_000);
/// If that time has not changed for this long, the node is stopped or frozen.
pub const NODE_SILENCE: Millis = Millis(6_000);
/// A front has to stop using an endpoint this soon after it has left [`ROUTES_FILE`].
pub const WITHDRAWAL_TIME: Millis = Millis(250);
