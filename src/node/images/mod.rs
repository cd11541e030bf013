//! The images of containers: records at a deploy which image a tag names, and passes images between nodes.

mod peers;
mod pinning;

pub(crate) use self::peers::{answer_question, connect_image_stores, serve_archive};
pub(crate) use self::pinning::pin_images;
