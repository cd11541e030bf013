//! The certificates that a front serves for the host names of other services, as its node finds them.
//!
//! The node asks the front as a client would, so the result is true of any proxy and does not depend on how it stores
//! its certificates.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::routes::list_routes;
use crate::units::{Millis, WallMs};

/// The label by which two services name each other to share a key, as a front and the issuer of its certificates do.
pub const PAIR_LABEL: &str = "paired_with";
/// The file in the state folder that a front or its issuer writes after each new certificate.
pub const LAST_ORDER_FILE: &str = "last-order";
/// An order usually takes seconds. A name has no alert for this long, unless the authority has refused it.
const ORDER_TIME: Millis = Millis(120_000);
/// ACME clients renew with a third of the lifetime left. With a sixth left, that has been failing for a while.
const EXPIRING_PART: u64 = 6;
/// A report travels in every heartbeat, so it has only this many names, unless more are in trouble.
const MAX_REPORTED_NAMES: usize = 8;
const MAX_TROUBLED_NAMES: usize = 64;

/// The names that a service answers for as a whole, without wildcards and those of which it has only a path.
pub fn list_host_names(labels: &BTreeMap<String, String>) -> BTreeSet<String> {
    let routes = list_routes(labels).into_iter().filter(|route| route.has_name() && route.path.is_empty());
    routes.filter(|route| !route.is_wildcard()).map(|route| route.host).collect()
}

/// The span in which a certificate is valid.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CertificateValidity {
    pub from: WallMs,
    pub until: WallMs,
}

impl CertificateValidity {
    pub fn lifetime(self) -> Millis {
        self.until.duration_since(self.from)
    }
}

/// The variants are ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CertificateState {
    Expired {
        at: WallMs,
    },
    Missing,
    /// The renewal is overdue.
    Expiring {
        at: WallMs,
    },
    /// There is no certificate yet, and no reason to think that none will come.
    Awaited,
    Valid {
        until: WallMs,
    },
}

impl CertificateState {
    pub fn of_served(validity: CertificateValidity, now: WallMs) -> Self {
        let until = validity.until;
        if now >= until {
            Self::Expired { at: until }
        } else if until.duration_since(now).0 < validity.lifetime().0 / EXPIRING_PART {
            Self::Expiring { at: until }
        } else {
            Self::Valid { until }
        }
    }

    pub fn of_absent(waited: Millis, has_order_failed: bool) -> Self {
        if has_order_failed || waited >= ORDER_TIME { Self::Missing } else { Self::Awaited }
    }

    /// True if an operator has to act.
    pub fn is_trouble(self) -> bool {
        self < Self::Awaited
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NameCertificate {
    pub state: CertificateState,
    pub name: String,
    /// Why the last order failed, in the words of the authority or the front. Only for a state that is trouble.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificatesReport {
    /// How many names were asked for.
    pub names: usize,
    /// How many of them are in trouble.
    pub troubled: usize,
    /// The first few, worst first.
    pub worst: Vec<NameCertificate>,
}

impl CertificatesReport {
    pub fn new(mut all: Vec<NameCertificate>) -> Self {
        let names = all.len();
        let troubled = all.iter().filter(|certificate| certificate.state.is_trouble()).count();
        all.sort();
        all.truncate(troubled.clamp(MAX_REPORTED_NAMES, MAX_TROUBLED_NAMES));
        Self { names, troubled, worst: all }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::DAY;

    #[test]
    fn only_names_need_a_certificate() {
        let label = "Shop.example, www.shop.example *,10.0.0.5 dot.example. a/b shop.example *.b.example";
        let names = list_host_names(&BTreeMap::from([("host".to_owned(), label.to_owned())]));
        assert_eq!(Vec::from_iter(names), ["shop.example", "www.shop.example"]);
    }

    #[test]
    fn a_certificate_of_90_days_is_trouble_in_its_last_15() {
        let day = |number: u64| WallMs(number * DAY.0);
        let validity = CertificateValidity { from: day(10), until: day(100) };
        let on = |number| CertificateState::of_served(validity, day(number));
        assert_eq!(on(85), CertificateState::Valid { until: day(100) });
        assert_eq!(on(86), CertificateState::Expiring { at: day(100) });
        assert_eq!(on(100), CertificateState::Expired { at: day(100) });
        assert_eq!([85, 86, 100].map(|number| on(number).is_trouble()), [false, true, true]);
    }

    #[test]
    fn a_new_name_is_trouble_once_its_order_has_failed_or_is_late() {
        assert!(!CertificateState::of_absent(Millis(5_000), false).is_trouble());
        assert!(CertificateState::of_absent(Millis(5_000), true).is_trouble());
        assert!(CertificateState::of_absent(ORDER_TIME, false).is_trouble());
    }

    #[test]
    fn a_report_counts_all_names_and_lists_the_worst() {
        let named = |name: String, state| NameCertificate { state, name, failure: None };
        let valid = |n| named(format!("n{n}"), CertificateState::Valid { until: WallMs(n) });
        let mut all: Vec<_> = (0..20).map(valid).collect();
        all.push(named("z".to_owned(), CertificateState::Missing));
        let report = CertificatesReport::new(all);
        assert_eq!((report.names, report.troubled, report.worst.len()), (21, 1, MAX_REPORTED_NAMES));
        assert_eq!(report.worst[0].name, "z");
    }
}
