//! The times of the protocol, in milliseconds, and how they scale with the cluster.

use std::num::{NonZeroU8, NonZeroUsize};
use std::time::Duration;

/// The maximum size of a protocol message, so that it fits into a datagram when encrypted.
pub(crate) const MAX_MESSAGE: usize = crate::seal::MAX_DATAGRAM - crate::seal::OVERHEAD;
/// How long a failed member stays in the list.
pub(crate) const REAP_AFTER_MS: u64 = 72 * 3_600_000;
/// How often members that failed long ago are reaped.
pub(crate) const REAP_INTERVAL_MS: u64 = 600_000;
/// How far ahead of this node's clock a generation may be. Clocks may be very wrong. The limit only
/// ensures that a member can always choose a higher generation than a forged one.
pub(crate) const MAX_AHEAD_MS: u64 = 100 * 365 * 24 * 3_600_000;
/// How often a suspicion is extended at most, while the suspect's kernel accepts connections.
pub(crate) const MAX_EXTENSIONS: u8 = 4;
/// The interval of state exchanges grows by its minimum for each this many members.
const MEMBERS_PER_EXCHANGE_INTERVAL: u64 = 1_000;

/// The parameters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct GossipTuning {
    /// The probe interval.
    pub(crate) probe_ms: u64,
    /// The timeout of a direct ping, after which indirect ones are sent.
    pub(crate) ping_timeout_ms: u64,
    /// The suspicion timeout in a cluster of up to ten members.
    pub(crate) suspicion_ms: u64,
    /// The interval of gossip messages.
    pub(crate) gossip_ms: u64,
    /// The minimum interval of full state exchanges; the maximum is twice as long.
    pub(crate) exchange_ms: u64,
    /// The interval of attempts to reach a failed member.
    pub(crate) reconnect_ms: u64,
    /// If a timer fires later than this, this process was not scheduled in time.
    pub(crate) slack_ms: u64,
    /// The suspicion timeout of a suspect that refuses connections.
    pub(crate) refused_timeout_ms: u64,
}

impl GossipTuning {
    /// The parameters for [`crate::GossipConfig::slowdown`].
    pub(crate) fn new(slowdown: u32) -> Self {
        let factor = u64::from(slowdown.max(1));
        Self {
            probe_ms: 300 * factor,
            ping_timeout_ms: 100 * factor,
            suspicion_ms: 1_000 * factor,
            gossip_ms: 150 * factor,
            exchange_ms: 15_000,
            reconnect_ms: 1_500 * factor,
            slack_ms: 50,
            refused_timeout_ms: 200 * factor,
        }
    }

    /// The suspicion timeout grows with the logarithm of the cluster's size, as gossip takes
    /// longer.
    pub(crate) fn suspicion_timeout(&self, members: usize) -> u64 {
        let digits = (members.max(1) as f64).log10().max(1.0);
        (self.suspicion_ms as f64 * digits) as u64
    }

    /// The minimum interval of exchanges. A state grows with the cluster, so in a large cluster the
    /// interval does, too.
    pub(crate) fn exchange_interval(&self, members: usize) -> u64 {
        self.exchange_ms * (members as u64 / MEMBERS_PER_EXCHANGE_INTERVAL).max(1)
    }

    /// The configuration of the SWIM protocol for a cluster of this size.
    pub(crate) fn foca_config(&self, members: usize) -> foca::Config {
        // How often a member sends each update. Few are enough to reach all members, as each member
        // that receives the update sends it, too.
        let transmissions = ((members as f64 + 2.0).log2() * 2.0).ceil().clamp(4.0, 60.0) as u8;
        // `MIN` of the non-zero types is 1.
        let three = NonZeroUsize::MIN.saturating_add(2);
        foca::Config {
            probe_period: Duration::from_millis(self.probe_ms),
            probe_rtt: Duration::from_millis(self.ping_timeout_ms),
            num_indirect_probes: three,
            max_transmissions: NonZeroU8::MIN.saturating_add(transmissions - 1),
            suspect_to_down_after: Duration::from_millis(self.suspicion_timeout(members)),
            // The engine removes dead members itself, by their age.
            remove_down_after: None,
            max_packet_size: NonZeroUsize::MIN.saturating_add(MAX_MESSAGE - 1),
            notify_down_members: true,
            // New and lost members are found by exchanging full states.
            periodic_announce: None,
            periodic_announce_to_down_members: None,
            periodic_gossip: Some(foca::PeriodicParams {
                frequency: Duration::from_millis(self.gossip_ms),
                num_members: three,
            }),
        }
    }
}
