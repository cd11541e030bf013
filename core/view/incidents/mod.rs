//! What went wrong in the past, and for how long. Each node keeps a [`TroubleRecord`] of its own, because the worst
//! trouble happens while no log can be written. A client folds the records of several nodes into an [`IncidentList`].

mod causes;
mod fold;
mod record;
mod report;
mod spans;

pub use fold::{fold_incidents, list_recording_nodes};
pub use record::{LostWrites, RecordedChange, TroubleRecord};
pub use report::{AffectedSubject, IncidentList, IncidentReport, ServiceAvailability};
pub use spans::TimeSpan;
