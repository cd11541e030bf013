//! Commands that change the cluster. Each opens a dialog that shows its evidence and how to undo it; a confirmed dialog
//! requests exactly the commands that it listed. This module returns requests and sends nothing itself.

pub(crate) mod backups;
pub(crate) mod cluster;
pub(crate) mod configs;
pub(crate) mod confirm;
pub(crate) mod data;
pub(crate) mod deploy;
pub(crate) mod edit;
pub(crate) mod jobs;
pub(crate) mod logs;
pub(crate) mod nodes;
pub(crate) mod places;
pub(crate) mod primaries;
pub(crate) mod services;
pub(crate) mod shell;
pub(crate) mod versions;
