//! How large things may be. What is larger is refused before anything is sent.

/// The name of a member, an event or a query, and the key of a tag.
pub const MAX_NAME_BYTES: usize = 64;
/// All keys and values of one member's tags, counting two more for each tag.
pub const MAX_TAG_BYTES: usize = 512;
/// The payload of an event or a query.
pub const MAX_PAYLOAD_BYTES: usize = 1_024;
/// One member's answer to a query.
pub const MAX_ANSWER_BYTES: usize = 64 * 1_024;
/// The longest time that a query waits for answers.
pub const MAX_QUERY_SECONDS: u64 = 300;
/// The keys of a keyring.
pub const MAX_KEYS: usize = 8;
/// Events and queries that wait to be passed on. A member with so many takes no new one from its program.
pub const MAX_WAITING_MESSAGES: usize = 256;
/// A datagram, sealed.
pub const MAX_DATAGRAM_BYTES: usize = 1_400;
/// A packet that goes by a stream: the state of 5,000 members with the largest tags fits.
pub const MAX_STREAM_BYTES: usize = 8 * 1_024 * 1_024;

/// Leaves room in a datagram for the seal and for a header with IPv6 addresses.
pub(crate) const MAX_RUMOUR_BYTES: usize = 1_280;
