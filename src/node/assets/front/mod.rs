//! The node's side of an HTTPS front: it writes the routes that `quorate_reconcile::front` decides, and reports the status.

mod access_log;
mod demo_visitors;
mod files;
mod first_request;
mod logins;
mod old_processes;
mod writer;

pub(crate) use self::access_log::read_access_log;
pub(crate) use self::demo_visitors::read_demo_visitors;
pub(crate) use self::old_processes::list_old_fronts;
pub(crate) use self::writer::{follow_front, write_first_routes};
