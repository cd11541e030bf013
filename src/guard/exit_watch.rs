//! Combines the pidfds of all main processes into one descriptor. The guard wakes many times a second, and polling
//! each pidfd every time would make an idle guard's cost grow with its instances.

use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::event::epoll;

#[derive(Debug, Default)]
pub struct ExitWatch {
    epoll: Option<OwnedFd>,
    /// The processes in `epoll`. A descriptor's number alone would not do, because numbers are reused at once.
    watched: Vec<(u32, RawFd)>,
}

impl ExitWatch {
    /// Returns descriptors of which one is readable as long as any of these processes has exited. If the pidfds cannot
    /// be combined, returns them all.
    pub fn combine<'a>(&'a mut self, processes: &[(u32, BorrowedFd<'a>)]) -> Vec<BorrowedFd<'a>> {
        let wanted = processes.iter().map(|(pid, pidfd)| (*pid, pidfd.as_raw_fd()));
        let pidfds = processes.iter().map(|(_, pidfd)| *pidfd);
        if !wanted.clone().eq(self.watched.iter().copied()) {
            // While instances start or stop, the set changes on most calls. It is combined once it has stayed the same.
            self.watched = wanted.collect();
            self.epoll = None;
        } else if self.epoll.is_none() {
            self.epoll = create_epoll(pidfds.clone()).ok();
        }
        self.epoll.as_ref().map_or_else(|| pidfds.collect(), |epoll| vec![epoll.as_fd()])
    }
}

fn create_epoll<'a>(pidfds: impl Iterator<Item = BorrowedFd<'a>>) -> rustix::io::Result<OwnedFd> {
    let combined = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    for pidfd in pidfds {
        epoll::add(&combined, pidfd, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
    }
    Ok(combined)
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;
    use crate::run::open_pidfd;

    #[test]
    fn an_exit_is_reported_until_its_process_is_no_longer_watched() {
        let mut children = [(); 2].map(|()| Command::new("cat").stdin(Stdio::piped()).spawn().unwrap());
        let pidfds = children.each_ref().map(|child| (child.id(), open_pidfd(child.id()).unwrap()));
        let processes = pidfds.each_ref().map(|(pid, pidfd)| (*pid, pidfd.as_fd()));
        let mut watch = ExitWatch::default();
        // Returns the number of descriptors, and how many of them are readable.
        let mut look = |count: usize| {
            let combined = watch.combine(&processes[..count]);
            let mut fds: Vec<_> = combined.iter().map(|fd| PollFd::new(fd, PollFlags::IN)).collect();
            (fds.len(), poll(&mut fds, Some(&Timespec::default())).unwrap())
        };
        assert_eq!([look(2), look(2)], [(2, 0), (1, 0)]);
        children[1].wait().unwrap();
        assert_eq!([look(2), look(2), look(1), look(1)], [(1, 1), (1, 1), (1, 0), (1, 0)]);
        children[0].wait().unwrap();
        assert_eq!(look(1), (1, 1));
    }
}
