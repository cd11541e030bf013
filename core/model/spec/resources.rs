//! The processor time and the memory that placement reserves on a node.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::units::{CpuMillis, MemoryMib};

/// What placement reserves.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Resources {
    /// Processor time.
    pub cpu: CpuMillis,
    /// Memory.
    pub memory: MemoryMib,
}

impl Resources {
    /// The sum of both.
    #[must_use]
    pub fn saturating_add(self, other: Self) -> Self {
        Self {
            cpu: CpuMillis(self.cpu.0.saturating_add(other.cpu.0)),
            memory: MemoryMib(self.memory.0.saturating_add(other.memory.0)),
        }
    }

    /// The difference, with each resource limited to zero.
    #[must_use]
    pub fn saturating_sub(self, other: Self) -> Self {
        Self {
            cpu: CpuMillis(self.cpu.0.saturating_sub(other.cpu.0)),
            memory: MemoryMib(self.memory.0.saturating_sub(other.memory.0)),
        }
    }
}
