//! What the tests of several crates share: ports, waiting, parts of the host, and the judges of what really happened.

pub mod clients;
pub mod judge;
pub mod parts;
pub mod ports;
pub mod unit_host;
pub mod wait;
