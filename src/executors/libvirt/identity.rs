//! The UUID and the MAC address by which a guest and its network recognise a machine.

use quorate_model::ids::SlotId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MachineIdentity {
    uuid: [u8; 16],
    /// What follows QEMU's prefix.
    mac: [u8; 3],
}

impl MachineIdentity {
    /// The identity of a machine that begins on the node `owner`. The address is the one that earlier releases gave it.
    pub(super) fn derive(owner: &str, slot: &SlotId) -> Self {
        let seed = format!("{owner} {slot}");
        let [_, _, _, _, _, mac @ ..] = xxh3_64(seed.as_bytes()).to_be_bytes();
        Self { uuid: derive_uuid(&seed), mac }
    }

    /// The identity of a disposable machine, which is a new one each time.
    pub(super) fn for_one_run(self, run_name: &str) -> Self {
        Self { uuid: derive_uuid(run_name), ..self }
    }

    pub(super) fn format_uuid(&self) -> String {
        let hex = format!("{:032x}", u128::from_be_bytes(self.uuid));
        [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
    }

    pub(super) fn format_mac(&self) -> String {
        let [a, b, c] = self.mac;
        format!("52:54:00:{a:02x}:{b:02x}:{c:02x}")
    }
}

fn derive_uuid(seed: &str) -> [u8; 16] {
    let mut uuid = xxh3_128(seed.as_bytes()).to_be_bytes();
    // Set the bits of a version 8 (vendor-specific) UUID.
    uuid[6] = uuid[6] & 0x0f | 0x80;
    uuid[8] = uuid[8] & 0x3f | 0x80;
    uuid
}
