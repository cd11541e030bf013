//! The cockpit's message queue, for any number of senders. The queue is bounded, a new view replaces an unread one, and
//! senders never wait for the terminal.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::msg::Msg;

/// The most messages that are queued while the terminal is stalled.
const MAX_MESSAGES: usize = 1_024;

/// A sender of messages; cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Feed {
    shared: Arc<FeedShared>,
}

#[derive(Debug, Default)]
struct FeedShared {
    queue: Mutex<FeedQueue>,
    wake: Condvar,
}

#[derive(Debug, Default)]
struct FeedQueue {
    messages: VecDeque<Msg>,
    /// True if a queued message is terminal input, which must be handled immediately.
    urgent: bool,
    closed: bool,
    /// Why the terminal cannot be read any more.
    terminal_error: Option<String>,
}

impl Feed {
    /// Queues a message. Returns false once the cockpit has exited. A full queue drops its oldest log lines or, if
    /// there are none, its oldest message.
    pub fn send(&self, msg: Msg) -> bool {
        let mut queue = self.lock();
        if queue.closed {
            return false;
        }
        queue.urgent |= matches!(
            msg,
            Msg::Key(_)
                | Msg::Paste(_)
                | Msg::Resize(..)
                | Msg::Click(..)
                | Msg::Wheel { .. }
                | Msg::Background { .. }
        );
        if matches!(msg, Msg::View(_)) {
            queue.messages.retain(|old| !matches!(old, Msg::View(_)));
        }
        queue.messages.push_back(msg);
        if queue.messages.len() > MAX_MESSAGES {
            let lines =
                queue.messages.iter().position(|old| matches!(old, Msg::LogLines { ended: None, .. }));
            queue.messages.remove(lines.unwrap_or(0));
        }
        drop(queue);
        self.shared.wake.notify_one();
        true
    }

    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        queue.messages.clear();
        drop(queue);
        self.shared.wake.notify_all();
    }

    /// Closes the feed because the terminal can no longer be read.
    pub(crate) fn close_with_error(&self, why: String) {
        self.lock().terminal_error = Some(why);
        self.close();
    }

    pub(crate) fn terminal_error(&self) -> Option<String> {
        self.lock().terminal_error.clone()
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.lock().closed
    }

    /// Waits until the terminal sends input, for at most `most`.
    pub(crate) fn wait_for_terminal(&self, most: Duration) {
        drop(self.shared.wake.wait_timeout_while(self.lock(), most, |queue| !queue.urgent));
    }

    /// Waits for messages until `deadline`, and returns all queued messages. Messages other than terminal input
    /// accumulate until `background`.
    pub(crate) fn take_messages(&self, background: Instant, deadline: Option<Instant>) -> Vec<Msg> {
        let mut queue = self.lock();
        loop {
            let now = Instant::now();
            let ready = queue.urgent || (!queue.messages.is_empty() && now >= background);
            if ready || queue.closed || deadline.is_some_and(|deadline| now >= deadline) {
                queue.urgent = false;
                return queue.messages.drain(..).collect();
            }
            let until = match (queue.messages.is_empty(), deadline) {
                (false, Some(deadline)) => Some(background.min(deadline)),
                (false, None) => Some(background),
                (true, deadline) => deadline,
            };
            let wait = until.map_or(Duration::from_secs(3_600), |until| until.saturating_duration_since(now));
            let woken = self.shared.wake.wait_timeout(queue, wait);
            queue = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn lock(&self) -> MutexGuard<'_, FeedQueue> {
        self.shared.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

    use super::*;
    use crate::log_lines::LogLine;

    fn far() -> Instant {
        Instant::now() + Duration::from_secs(60)
    }

    #[test]
    fn keys_are_taken_at_once_and_the_rest_with_them() {
        let feed = Feed::default();
        feed.send(Msg::Tick);
        feed.send(Msg::Key(KeyEvent::new(KeyCode::Char('j'), KeyModifiers::NONE)));
        assert_eq!(feed.take_messages(far(), None).len(), 2, "a key does not wait for the background's turn");
    }

    #[test]
    fn a_terminal_that_takes_nothing_costs_bounded_memory_and_keeps_answers() {
        let feed = Feed::default();
        feed.send(Msg::CommandResult { id: 1, outcome: Ok(String::new()) });
        for _ in 0..MAX_MESSAGES * 2 {
            let line =
                LogLine { slot: "web/0".into(), stderr: false, position: None, at: None, text: "x".into() };
            assert!(feed.send(Msg::LogLines { stream: 1, lines: vec![line], ended: None }));
        }
        let taken = feed.take_messages(Instant::now(), None);
        assert!(taken.len() <= MAX_MESSAGES);
        assert!(matches!(taken[0], Msg::CommandResult { .. }));
    }

    #[test]
    fn a_closed_feed_says_so() {
        let feed = Feed::default();
        feed.close();
        assert!(!feed.send(Msg::Tick));
        assert!(feed.take_messages(far(), None).is_empty());
    }
}
