//! What a client needs to connect to a project's database.

use super::DatabaseName;
use super::orders::DatabasePassword;
use crate::ids::ServiceName;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseAccess {
    /// The primary's present address.
    pub host: String,
    pub port: u16,
    pub user: String,
    pub password: DatabasePassword,
    pub database: DatabaseName,
}

/// What stays the same through the server's failovers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProjectLogin {
    pub server: ServiceName,
    pub port: u16,
    pub user: String,
    pub password: DatabasePassword,
    pub database: DatabaseName,
}
