//! A week of requests and load, for graphs.
//!
//! Each node process records only what it measures itself, and numbers its samples. A block holds a range of those
//! samples from one hour, and never changes. Two ranges of one process are either disjoint or nested, and a block
//! replaces those that it contains. So nodes can pass blocks on in any order, and a sum counts nothing twice.

mod block;
mod cells;
mod index;
mod marks;
mod query;
mod recorder;
mod sum;
#[cfg(test)]
mod tests;

pub use block::{HEAD_BYTES, TrendBlock, TrendBlockHead, TrendBlockId};
pub use index::TrendIndex;
pub use marks::{TrendMark, TrendMarkKind, TrendMarks};
pub use query::{
    DETAIL_POINTS, DETAIL_STEP, HostPoint, ServicePoint, TrendQuery, TrendSpan, TrendSubject, Trends,
};
pub use recorder::{TrendLoad, TrendRecorder, TrendSample};
pub use sum::sum_blocks;
