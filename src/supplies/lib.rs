//! Supplies are what a start would otherwise wait for: images, and unpacked artifacts. This crate records at a deploy
//! which image a tag names, fetches what State lists for this node, looks for what containers need of this host, and
//! passes images between nodes. It decides neither what is needed nor where anything runs.

mod board;
mod keeper;
mod node;
mod peers;
mod pinning;
mod prerequisites;
mod process_needs;

pub use board::SupplyBoard;
pub use keeper::{keep_supplies, locate_staging};
pub use node::SupplyNode;
pub use peers::{answer_question, connect_image_stores, serve_archive};
pub use pinning::pin_images;
pub use prerequisites::is_udp_port_held;
pub use process_needs::list_process_lacks;
