//! Helpers that the tests of several crates share: ports, waiting, required parts of the host, and the judges that
//! check recorded histories.

pub mod clients;
pub mod judge;
pub mod lists;
pub mod parts;
pub mod ports;
pub mod s3;
pub mod servers;
pub mod unit_host;
pub mod wait;
