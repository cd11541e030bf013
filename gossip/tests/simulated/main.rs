//! Tests gossip engines on a simulated network, in simulated time. A seed determines each run. A test that covers the
//! same subject as a test of memberlist or serf names that test.

mod failures;
mod keys;
mod membership;
mod messages;
mod network;
