//! Chooses the segment over which a replica reaches its primary.
//!
//! A replica that has lost its connection gets `follow` again, which dials the primary's addresses in turn. The server is
//! given only the one that answered: Redis takes no list, and libpq would wait for the dead address at every login.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use crate::member::{DatabaseMember, Primary};

/// For this run: the primary as `follow` has reached it.
const FOLLOWED: &str = "followed-primary";
/// For all addresses together, because an election waits for a hook that dials a dead primary.
const DIAL_PATIENCE: Duration = Duration::from_secs(1);

/// Sets the address of the primary for this action.
pub fn choose_primary_host(member: &mut DatabaseMember, action: &str) -> anyhow::Result<()> {
    // The primary keeps the dead connection of a replica for some seconds, and counts it beside the new one. That is
    // harmless only if one confirmation is enough.
    if member.sync > 1 || member.is_primary || member.other_primary_hosts.is_empty() {
        return Ok(());
    }
    let Some(primary) = &mut member.primary else { return Ok(()) };
    if matches!(action, "prepare" | "run" | "follow") {
        primary.host = find_answering_host(primary, &member.other_primary_hosts);
    } else if let Some(followed) = member.run.read::<Primary>(FOLLOWED)?
        && followed.term == primary.term
    {
        primary.host = followed.host;
    }
    if action == "follow" {
        member.run.write(FOLLOWED, &*primary)?;
    }
    Ok(())
}

/// Returns the first address if none answers.
fn find_answering_host(primary: &Primary, others: &[String]) -> String {
    let patience = DIAL_PATIENCE / u32::try_from(others.len() + 1).unwrap_or(u32::MAX);
    let answering = std::iter::once(&primary.host).chain(others).find(|host| {
        let mut addresses = (host.as_str(), primary.port).to_socket_addrs().into_iter().flatten();
        addresses.any(|address| TcpStream::connect_timeout(&address, patience).is_ok())
    });
    answering.unwrap_or(&primary.host).clone()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn another_address_is_taken_only_while_the_first_does_not_answer() {
        let second = TcpListener::bind("127.0.0.3:0").unwrap();
        let primary =
            Primary { host: "127.0.0.2".to_owned(), port: second.local_addr().unwrap().port(), term: 1 };
        let others = ["127.0.0.3".to_owned()];
        assert_eq!(find_answering_host(&primary, &others), others[0]);
        let _first = TcpListener::bind(("127.0.0.2", primary.port)).unwrap();
        assert_eq!(find_answering_host(&primary, &others), primary.host);
    }
}
