//! What a node does for a rehearsal in one of its clones: it measures the steps, and requests the pages.

pub(crate) mod pages;
pub(crate) mod steps;
