//! Lets the instances of a clone yield the processors to all others.

use std::fs;

use crate::cgroup_trees::{CgroupController, CgroupTree};
use crate::instance_cgroup::InstanceCgroup;

impl InstanceCgroup {
    /// Leaves the group only the processor time that no other instance wants. Where that fails, it keeps an equal share.
    pub fn set_lowest_weight(&self) {
        let _ = match self.controllers.get(&CgroupController::Cpu) {
            Some(CgroupTree::V2(folder)) => fs::write(folder.join("cpu.weight"), "1"),
            Some(CgroupTree::V1(folder)) => fs::write(folder.join("cpu.shares"), "2"),
            None => Ok(()),
        };
    }
}
