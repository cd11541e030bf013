//! The priority of work that leaves the processors and the disks to the services.

use rustix::process::{Pid, setpriority_process};

/// The kernel derives the priority for the disks from it too.
pub(crate) const BACKGROUND_NICENESS: i32 = 10;

/// Without a `process`, this concerns the calling thread. It cannot be undone, and new threads inherit it, so that thread
/// must be one that ends with its work and calls nothing of the node.
pub(crate) fn lower_priority(process: Option<Pid>) {
    let _else_it_keeps_that_of_the_node = setpriority_process(process, BACKGROUND_NICENESS);
}
