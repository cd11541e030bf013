//! What went wrong in the past, and for how long. Each node stores its episodes in a [`TroubleRecord`], because the worst
//! trouble happens while no log can be written. A client folds the records of several nodes into an [`IncidentList`].

mod availability;
mod blackouts;
mod blind_times;
mod causes;
mod consequences;
mod cut_off;
mod episode;
mod failed_requests;
mod fold;
mod lapses;
mod own_names;
mod record;
mod report;
mod visits;

pub(crate) use consequences::list_losses;
pub use consequences::{LostWrites, RecordedChange};
pub use fold::{fold_incidents, list_recording_nodes};
pub use record::TroubleRecord;
pub use report::{AffectedSubject, IncidentList, IncidentReport, ServiceAvailability};
pub(crate) use visits::list_ended_outages;

pub use super::spans::TimeSpan;
