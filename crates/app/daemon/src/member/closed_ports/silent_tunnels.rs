//! Names the port of a node behind NAT whose tunnel is blocked. Such a node has no other address, so
//! it counts as lost, and its paths are ignored. But its daemon still answers a manager's challenge.

use std::collections::BTreeMap;

/// In how many rounds in a row the tunnel must be silent. A new tunnel answers sooner.
const SILENT_ROUNDS: u32 = 3;
/// How many nodes the problem names.
const NAMES_MAX: usize = 8;

/// A node that runs, but does not answer in the tunnel.
pub(super) struct SilentTunnel {
    pub node: String,
    /// Whether its packets arrive at this manager.
    pub is_heard: bool,
}

/// The silent rounds, by the nodes' names.
#[derive(Default)]
pub(super) struct SilentTunnels(BTreeMap<String, u32>);

impl SilentTunnels {
    /// Notes a round, and returns the problem. `own` and `port` are this manager's.
    pub(super) fn record(
        &mut self,
        silent: &[SilentTunnel],
        own: &str,
        port: u16,
    ) -> Option<String> {
        let rounds = |node: &str| self.0.get(node).map_or(1, |rounds| rounds.saturating_add(1));
        self.0 = silent.iter().map(|tunnel| (tunnel.node.clone(), rounds(&tunnel.node))).collect();

        let closed = silent.iter().filter(|tunnel| self.0[&tunnel.node] >= SILENT_ROUNDS);
        let describe = |SilentTunnel { node, is_heard }: &SilentTunnel| match is_heard {
            true => format!("from {own} to {node}"),
            false => format!("from {node} to {own}"),
        };
        let directions: Vec<String> = closed.take(NAMES_MAX).map(describe).collect();
        (!directions.is_empty()).then(|| {
            format!(
                "packets {} on {port}/udp do not arrive, so a running node behind NAT counts as \
                 lost. Allow that port at the providers, on the node's router, and on both hosts",
                directions.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tunnel_is_named_only_while_it_stays_silent() {
        let mut tunnels = SilentTunnels::default();
        for (is_heard, direction) in [(true, "from a to home on 1/udp"), (false, "from home to a")]
        {
            let silent = [SilentTunnel { node: "home".to_owned(), is_heard }];
            for _ in 1..SILENT_ROUNDS {
                assert_eq!(tunnels.record(&silent, "a", 1), None);
            }
            assert!(tunnels.record(&silent, "a", 1).unwrap().contains(direction));
            assert_eq!(tunnels.record(&[], "a", 1), None);
        }
    }
}
