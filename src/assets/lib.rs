//! The files of artifacts and configurations on one host. Does not know about the cluster.

pub mod archive;
mod artifact_copy;
pub mod chunk_store;
pub mod file_histories;
pub mod instance_files;
pub mod load_proof;
pub mod node_assets;
pub mod reloads;
pub mod sealing;
pub mod template;
