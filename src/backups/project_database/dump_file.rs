//! Writes the stream of a dump into a file.

use std::fs::File;
use std::io::{self, BufReader};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

use anyhow::{Context, bail};

use crate::background::lower_priority;

const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const BUFFER_BYTES: usize = 1 << 20;

/// Returns the length of the dump. The stream of a dump that has failed never ends, so `check` has to fail then.
pub(super) fn write_dump_file(
    stream: &UnixStream,
    mut file: &File,
    check: &dyn Fn() -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let (done, outcome) = channel();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // `pg_dump` and its server are only as fast as this reader, so they give way to the services too.
            lower_priority(None);
            let copied = io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, stream), &mut file);
            let _the_check_may_have_failed = done.send(copied);
        });
        loop {
            match outcome.recv_timeout(CHECK_INTERVAL) {
                Ok(copied) => return copied.context("the dump cannot be written"),
                Err(RecvTimeoutError::Disconnected) => bail!("the writer of the dump has crashed"),
                Err(RecvTimeoutError::Timeout) => {}
            }
            if let Err(error) = check() {
                let _it_may_have_ended = stream.shutdown(Shutdown::Read);
                return Err(error);
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn only_a_stream_that_its_writer_has_ended_counts_as_a_dump() {
        for is_whole in [true, false] {
            let (reader, mut writer) = UnixStream::pair().unwrap();
            writer.write_all(b"PGDMP").unwrap();
            if is_whole {
                writer.shutdown(Shutdown::Write).unwrap();
            }
            let check = || if is_whole { Ok(()) } else { bail!("pg_dump has failed") };
            let length = write_dump_file(&reader, &tempfile::tempfile().unwrap(), &check);
            assert_eq!(length.ok(), is_whole.then_some(5));
        }
    }
}
