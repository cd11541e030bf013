//! Briefly delays appends that have no entries. Such an append only reports the commit index, which the next append
//! with entries reports too. Under load this saves half of all messages. Independent of the transport.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use crate::types::TypeConfig;

type AppendRequest = AppendEntriesRequest<TypeConfig>;

/// Forwards requests, but drops an append without entries if a later append supersedes it. A delayed request is sent
/// when `flush_signal` is notified or after `hold`. A plain heartbeat, which reports no new commit, is not delayed,
/// because that would cost this thread an extra wakeup.
pub fn delay_empty_appends<S>(
    input: S,
    flush_signal: Arc<Notify>,
    hold: Duration,
) -> impl Stream<Item = AppendRequest> + Send
where
    S: Stream<Item = AppendRequest> + Send + Unpin,
{
    futures::stream::unfold(
        (input.fuse(), flush_signal, None),
        move |(mut input, flush_signal, sent_commit)| async move {
            let mut held = input.next().await?;
            let until = Instant::now() + hold;
            while held.entries.is_empty() && held.leader_commit != sent_commit {
                let next = tokio::select! {
                    biased;
                    next = input.next() => next,
                    () = flush_signal.notified() => None,
                    () = sleep_until(until) => None,
                };
                match next {
                    Some(next) => held = next,
                    None => break,
                }
            }
            let sent_commit = held.leader_commit;
            Some((held, (input, flush_signal, sent_commit)))
        },
    )
}

#[cfg(test)]
mod tests {
    use openraft::entry::RaftEntry;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::codec::{LogIdV1, VoteV1};
    use crate::types::{LogEntry, LogId};

    /// An append of a leader that has committed `committed` entries, with `entries` more.
    fn request(committed: u64, entries: u64) -> AppendRequest {
        let at = |index| LogId::from(LogIdV1 { term: 1, index });
        AppendEntriesRequest {
            vote: VoteV1 { term: 1, node: 1, committed: true }.into(),
            prev_log_id: Some(at(committed)),
            entries: (1..=entries).map(|n| LogEntry::new_blank(at(committed + n))).collect(),
            leader_commit: Some(at(committed)),
        }
    }

    fn committed(request: Option<AppendRequest>) -> Option<u64> {
        request.and_then(|request| request.leader_commit).map(|id| id.index)
    }

    #[tokio::test]
    async fn a_notice_goes_with_the_entries_that_follow_it_or_alone_after_a_moment() {
        let (send, receive) = mpsc::unbounded_channel();
        let hold = Duration::from_millis(20);
        let out = delay_empty_appends(UnboundedReceiverStream::new(receive), Arc::default(), hold);
        tokio::pin!(out);
        for next in [request(4, 0), request(5, 0), request(6, 2), request(8, 0)] {
            send.send(next).unwrap();
        }
        assert_eq!(committed(out.next().await), Some(6));
        let before = Instant::now();
        assert_eq!(committed(out.next().await), Some(8));
        assert!(before.elapsed() >= hold);
    }

    #[tokio::test]
    async fn a_sign_of_life_that_tells_nothing_new_goes_at_once() {
        let (send, receive) = mpsc::unbounded_channel();
        let out = delay_empty_appends(
            UnboundedReceiverStream::new(receive),
            Arc::default(),
            Duration::from_secs(3_600),
        );
        tokio::pin!(out);
        send.send(request(8, 1)).unwrap();
        assert_eq!(committed(out.next().await), Some(8));
        send.send(request(8, 0)).unwrap();
        assert_eq!(committed(out.next().await), Some(8));
    }

    #[tokio::test]
    async fn a_notice_that_somebody_waits_for_and_the_last_one_go_at_once() {
        let (send, receive) = mpsc::unbounded_channel();
        let hurry = Arc::new(Notify::new());
        let forever = Duration::from_secs(3_600);
        let out = delay_empty_appends(UnboundedReceiverStream::new(receive), hurry.clone(), forever);
        tokio::pin!(out);
        send.send(request(8, 0)).unwrap();
        let (held, ()) = tokio::join!(out.next(), async { hurry.notify_waiters() });
        assert_eq!(committed(held), Some(8));
        send.send(request(9, 0)).unwrap();
        drop(send);
        assert_eq!(committed(out.next().await), Some(9));
        assert!(out.next().await.is_none());
    }
}
