//! What has happened: events, changes, recorded views and traces.

pub(crate) mod change_log;
pub(crate) mod local_events;
pub(crate) mod past;
pub(crate) mod samples;
pub(crate) mod shown_events;
pub(crate) mod traces;
