//! The variables that the services of a clone get beside those of the original.

/// Tells a new PostgreSQL which of the installed versions to use.
pub const POSTGRES_VERSION_VARIABLE: &str = "QUORATE_POSTGRES_VERSION";
/// The variable that has the name of the clone, so that an application can tell where it runs.
pub(crate) const CLONE_VARIABLE: &str = "QUORATE_CLONE";
/// The variable that has the clone's first host name.
pub(crate) const HOST_VARIABLE: &str = "QUORATE_CLONE_HOST";
/// The variable that lists what the clone may reach. A container learns their addresses when it starts, so it has to be
/// replaced when the list changes.
pub(crate) const REACH_VARIABLE: &str = "QUORATE_CLONE_MAY_REACH";
/// They stand in the specs of a clone, which have to read back like any other.
pub(crate) const CLONE_VARIABLES: [&str; 4] =
    [CLONE_VARIABLE, HOST_VARIABLE, REACH_VARIABLE, POSTGRES_VERSION_VARIABLE];
