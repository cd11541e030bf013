//! What a member is started with: who it is, its keys, and the times of its network.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use ring::rand::{SecureRandom, SystemRandom};

use crate::error::GossipError;
use crate::keyring::Keyring;
use crate::member::{MemberTags, check_name, check_tags};
use crate::snapshot::RejoinSnapshot;

/// The kind of network between the members. All members should have the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum GossipProfile {
    /// One host.
    Local,
    /// One site.
    #[default]
    Lan,
    /// Several sites, or hosts that may stand still for seconds.
    Wan,
}

impl std::str::FromStr for GossipProfile {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "local" => Ok(Self::Local),
            "lan" => Ok(Self::Lan),
            "wan" => Ok(Self::Wan),
            _ => Err("the profiles are local, lan and wan"),
        }
    }
}

/// The times of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GossipTiming {
    /// A member probes one other so often.
    pub probe_period: Duration,
    /// It waits so long for the answer, and as long again for the answer by way of others.
    pub probe_timeout: Duration,
    /// The shortest suspicion among ten members. It grows with the logarithm of their number.
    pub suspicion_unit: Duration,
    /// News is passed on at once, and then again at this interval.
    pub gossip_interval: Duration,
    /// A member compares its state with another's so often; less often above 32 members.
    pub exchange_interval: Duration,
    /// Somebody tries a failed member about so often.
    pub reconnect_interval: Duration,
    /// A query among up to nine members waits so long, unless it says otherwise; twice as long up to 99.
    pub query_unit: Duration,
    /// A member that has failed or left is forgotten after so long.
    pub reap_after: Duration,
}

impl From<GossipProfile> for GossipTiming {
    fn from(profile: GossipProfile) -> Self {
        let [period, timeout, suspicion, gossip, exchange, reconnect, query] = match profile {
            GossipProfile::Local => [300, 100, 600, 50, 15_000, 2_000, 2_000],
            GossipProfile::Lan => [600, 200, 1_000, 100, 30_000, 5_000, 3_000],
            GossipProfile::Wan => [3_000, 1_500, 15_000, 400, 60_000, 20_000, 8_000],
        }
        .map(Duration::from_millis);
        Self {
            probe_period: period,
            probe_timeout: timeout,
            suspicion_unit: suspicion,
            gossip_interval: gossip,
            exchange_interval: exchange,
            reconnect_interval: reconnect,
            query_unit: query,
            reap_after: Duration::from_secs(24 * 3_600),
        }
    }
}

/// What a member is started with.
#[derive(Debug, Clone)]
pub struct MemberConfig {
    /// No other member may have it.
    pub name: String,
    /// Where others reach this member.
    pub address: SocketAddr,
    /// Members with another text here are refused, even if they have the same key.
    pub cluster: String,
    /// What it says of itself.
    pub tags: MemberTags,
    /// What seals and opens packets.
    pub keys: Keyring,
    /// Do changes of the keyring spread by gossip? If not, the program calls `replace_keys` on each member.
    pub shares_keys: bool,
    /// The times of the protocol.
    pub timing: GossipTiming,
    /// What an earlier process of this member saved.
    pub snapshot: RejoinSnapshot,
}

impl MemberConfig {
    /// A member on a LAN, without tags.
    pub fn new(name: impl Into<String>, address: SocketAddr, keys: Keyring) -> Self {
        Self {
            name: name.into(),
            address,
            cluster: String::new(),
            tags: MemberTags::new(),
            keys,
            shares_keys: true,
            timing: GossipProfile::Lan.into(),
            snapshot: RejoinSnapshot::default(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), GossipError> {
        check_name(&self.name)?;
        check_tags(&self.tags)?;
        if self.address.ip().is_unspecified() || self.address.port() == 0 {
            return Err(GossipError::BadAddress(self.address));
        }
        let timing = &self.timing;
        let intervals = [
            timing.probe_timeout,
            timing.suspicion_unit,
            timing.gossip_interval,
            timing.exchange_interval,
            timing.reconnect_interval,
            timing.query_unit,
        ];
        if intervals.contains(&Duration::ZERO) || timing.probe_timeout * 2 > timing.probe_period {
            return Err(GossipError::BadTiming);
        }
        Ok(())
    }
}

/// What an engine needs from the world once, at its start.
#[derive(Clone)]
pub struct StartValues {
    /// All its randomness. **Never use one seed twice with a real key**: the nonces would repeat.
    pub seed: [u8; 32],
    /// Should be higher than at the last start. If it is not, the member finds out and raises it.
    pub generation: u32,
}

impl StartValues {
    /// A seed from the operating system, and the seconds of the wall clock.
    pub fn from_system() -> std::io::Result<Self> {
        let seconds = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        // A clock far ahead must leave room to count on.
        let generation = u32::try_from(seconds).unwrap_or(u32::MAX).min(u32::MAX - (1 << 24));
        Ok(Self { seed: draw_system_bytes()?, generation })
    }
}

pub(crate) fn draw_system_bytes() -> std::io::Result<[u8; 32]> {
    let mut bytes = [0; 32];
    SystemRandom::new().fill(&mut bytes).map_err(|_| std::io::Error::other("no random numbers"))?;
    Ok(bytes)
}
