//! The images of containers: records at a deploy which image a tag names, passes images between nodes, and removes unused ones.

mod peers;
mod pinning;
mod sweeping;

pub(crate) use self::peers::{answer_question, connect_image_stores, serve_archive};
pub(crate) use self::pinning::pin_images;
pub(crate) use self::sweeping::sweep_images;
