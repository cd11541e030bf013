//! Words the faults of a database server for an operator.

use std::fmt;

use super::DatabaseName;
use super::orders::DatabaseFault;
use crate::ids::ServiceName;
use crate::units::format_bytes;

/// What went wrong, and what an operator can do about it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FaultExplanation {
    pub because: String,
    pub remedy: String,
}

impl fmt::Display for FaultExplanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.because, self.remedy)
    }
}

impl DatabaseFault {
    /// False for a fault that may end without an operator.
    pub fn is_lasting(&self) -> bool {
        !matches!(self, Self::Unreachable(_) | Self::NoPassword(_) | Self::TooManyConnections { .. })
    }

    pub fn explain(&self, server: &ServiceName, name: &DatabaseName) -> FaultExplanation {
        let (because, remedy) = match self {
            Self::Unreachable(why) => (
                format!("the database server {server} does not answer: {why}"),
                format!("see quorate why {server}"),
            ),
            Self::Taken(Some(owner)) => (
                format!("the database {name} in {server} belongs to the project {owner}"),
                format!("choose another name, or share that database with `database: {{of: {owner}}}`"),
            ),
            Self::Taken(None) => (
                format!("{server} already has a database {name}, which no project owns"),
                format!(
                    "to take it over with its data, write `database: {{server: {server}, name: {:?}, adopt: true}}`; \
                     otherwise choose another name",
                    name.as_str()
                ),
            ),
            Self::Missing => (
                format!("{server} does not have the database {name}"),
                "`quorate status` says how to get it back".to_owned(),
            ),
            Self::MissingExtension(extension) => (
                format!("the extension {extension} is not installed on the host of {server}'s primary"),
                format!("correct its name, or install its package on each host of {server}"),
            ),
            Self::TooManyConnections { limit } => (
                format!("{server} has no free connection, of the {limit} that it allows"),
                format!(
                    "close idle connections, or raise database.parameters.max_connections in the file of {server}"
                ),
            ),
            Self::NoRoom { needed, free } => (
                format!(
                    "the disk of {server} has {} free, and the database {name} needs {}",
                    format_bytes(*free),
                    format_bytes(*needed)
                ),
                "make room on that disk; `quorate deleted` lists data that can be erased".to_owned(),
            ),
            Self::Outdated => (
                format!("a later restore has changed the database {name} in {server}"),
                "look again".to_owned(),
            ),
            Self::NoPassword(why) => (
                format!("the password of the database {name} is not available: {why}"),
                "see `quorate status` for nodes that are out of reach".to_owned(),
            ),
            Self::Refused(why) => (
                format!("{server} has refused a change to the database {name}: {why}"),
                format!("see quorate logs {server}"),
            ),
        };
        FaultExplanation { because, remedy }
    }
}
