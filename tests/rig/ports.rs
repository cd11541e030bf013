//! Reserves ports for tests.

/// Returns a free port that no other test, and no demo, will get while this process lives.
pub fn free_port() -> u16 {
    quorate_host::free_ports::free_ports(1).unwrap()[0]
}
