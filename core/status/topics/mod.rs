//! The things that the status lines can be about. Each file finds its topics in a view, once, and words them for a frame.

pub(crate) mod calm;
mod elections;
mod gone_hosts;
pub(crate) mod hosts;
mod missing_data;
pub(crate) mod quorum;
pub(crate) mod releases;
pub(crate) mod services;
pub(crate) mod silence;
pub(crate) mod work;
