//! The rows of `quorate explain` for the keys that `project_database` reads.

use crate::document::{KeyDoc, key};

#[rustfmt::skip]
pub(super) const KEYS: &[KeyDoc] = &[
    key("project_database", "name or mapping", "none", "project_database: db", "For the service GROUP.stack: gives the project a database of its own in a PostgreSQL that Quorate runs. A name alone is that of the server").rank_last(),
    key("project_database.server", "name", "required", "server: db", "The service with database: postgres that holds the database"),
    key("project_database.name", "text", "the group's name", "name: shop", "Name of the database"),
    key("project_database.extensions", "list", "none", "extensions: [pg_trgm]", "Extensions of PostgreSQL that are created in the database"),
    key("project_database.adopt", "true or false", "`false`", "adopt: true", "Takes over an existing database of that name, instead of creating one"),
    key("project_database.shared_with", "list", "none", "shared_with: [reports]", "Other projects that may use the database"),
    key("before_release", "nothing, backup, rehearse or a list", "`nothing`", "before_release: backup", "For the service GROUP.stack: takes a backup before each release, so that a rollback can bring back the data too, or has `quorate deploy` rehearse it on a clone").rank_last(),
    key("uses_database", "name", "none", "uses_database: shop", "For a container: the project whose database it uses. It gets DATABASE_URL, and ${DATABASE_HOST} and the other parts are inserted into its texts").rank_last(),
];
