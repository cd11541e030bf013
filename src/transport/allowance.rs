//! Limits how much is read from an unauthenticated connection to what authentication needs. A server only holds data
//! that the caller has sent (headers, messages, calls), so this bounds the memory that unauthenticated callers can use.

/// The maximum number of bytes to read: enough for the HTTP/2 preface and the largest allowed headers.
pub const MAX_UNAUTHENTICATED_BYTES: usize = 20 * 1024;
/// The maximum number of concurrent calls. A call takes about a hundred times its wire size in memory.
const MAX_PENDING_CALLS: usize = 8;

/// The length of the HTTP/2 client preface.
const PREFACE_BYTES: usize = 24;
const FRAME_HEADER_BYTES: usize = 9;
/// The type of the frame that starts a call.
const HEADERS_FRAME: u8 = 1;

/// How much may still be read from one connection.
#[derive(Debug)]
pub(super) struct ReadAllowance {
    bytes: usize,
    calls: Option<CallCounter>,
}

/// Tracks HTTP/2 frame boundaries in order to count calls.
#[derive(Debug)]
struct CallCounter {
    begun_calls: usize,
    /// The bytes remaining in the current frame payload or preface.
    payload_left: usize,
    header: Vec<u8>,
}

impl ReadAllowance {
    /// For a server that handles one request of a connection at a time.
    pub(super) fn for_one_request() -> Self {
        Self { bytes: MAX_UNAUTHENTICATED_BYTES, calls: None }
    }

    /// For a server that handles many calls of a connection at once.
    pub(super) fn for_many_calls() -> Self {
        let calls = CallCounter { begun_calls: 0, payload_left: PREFACE_BYTES, header: Vec::new() };
        Self { bytes: MAX_UNAUTHENTICATED_BYTES, calls: Some(calls) }
    }

    /// Returns how many bytes may be read next, given the number of calls answered so far. Zero means that reading must
    /// wait until more calls are answered or the connection authenticates.
    pub(super) fn readable_bytes(&self, answered: usize) -> usize {
        let part = self.calls.as_ref().map_or(usize::MAX, |calls| match calls.payload_left {
            _ if calls.begun_calls > answered + MAX_PENDING_CALLS => 0,
            0 => FRAME_HEADER_BYTES - calls.header.len(),
            payload => payload,
        });
        self.bytes.min(part)
    }

    /// Counts bytes that were read.
    pub(super) fn record_read(&mut self, bytes: &[u8]) {
        self.bytes = self.bytes.saturating_sub(bytes.len());
        let Some(calls) = &mut self.calls else { return };
        if calls.payload_left > 0 {
            calls.payload_left = calls.payload_left.saturating_sub(bytes.len());
            return;
        }
        calls.header.extend_from_slice(bytes);
        if let [a, b, c, kind, ..] = calls.header[..]
            && calls.header.len() == FRAME_HEADER_BYTES
        {
            calls.payload_left = u32::from_be_bytes([0, a, b, c]) as usize;
            calls.begun_calls += usize::from(kind == HEADERS_FRAME);
            calls.header.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How much of these bytes is read, in reads of any size.
    fn read_of(mut allowance: ReadAllowance, answered: usize, bytes: &[u8], most: usize) -> usize {
        let mut rest = bytes;
        while allowance.readable_bytes(answered).min(rest.len()) > 0 {
            let (read, left) = rest.split_at(allowance.readable_bytes(answered).min(rest.len()).min(most));
            allowance.record_read(read);
            rest = left;
        }
        bytes.len() - rest.len()
    }

    fn frame(kind: u8, payload: usize) -> Vec<u8> {
        [&(payload as u32).to_be_bytes()[1..], &[kind, 0, 0, 0, 0, 1], &vec![0; payload]].concat()
    }

    #[test]
    fn calls_are_counted_however_they_are_cut_and_read_no_further() {
        let opening = [vec![b'P'; PREFACE_BYTES], frame(4, 0), frame(4, 12)].concat();
        let call = [frame(HEADERS_FRAME, 6), frame(0, 5)].concat();
        let bytes = [opening.clone(), call.repeat(1_000)].concat();
        for most in [1, 7, 9, 4_096] {
            for answered in [0, 1, 100] {
                let read = read_of(ReadAllowance::for_many_calls(), answered, &bytes, most);
                // The start of the next frame has shown that it is a call.
                let calls = answered + MAX_PENDING_CALLS;
                assert_eq!(read, opening.len() + calls * call.len() + FRAME_HEADER_BYTES, "{most}");
            }
        }
    }

    #[test]
    fn nothing_is_read_beyond_all_that_is_allowed() {
        let endless = [vec![b'P'; PREFACE_BYTES], frame(9, 16_000).repeat(10)].concat();
        assert_eq!(read_of(ReadAllowance::for_many_calls(), 0, &endless, 4_096), MAX_UNAUTHENTICATED_BYTES);
        assert_eq!(read_of(ReadAllowance::for_one_request(), 0, &endless, 4_096), MAX_UNAUTHENTICATED_BYTES);
    }
}
