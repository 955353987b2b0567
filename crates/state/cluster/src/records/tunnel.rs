//! The nodes' places in the tunnel: their addresses there, their keys, and where those behind NAT
//! were seen.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use pontoon_model::tunnel::{ADDRESSES, TunnelOffer, TunnelPeer, TunnelPeers, is_tunnel_address};
use pontoon_store::{Compare, Put, Read, Txn};
use serde::{Deserialize, Serialize};

use super::{ClusterRecords, NodeRecord, address_key, encode, no_such_node, node_key};
use crate::identity::NodeRole;
use crate::rpc::RpcError;

/// How many random addresses are tried. Even the largest cluster has few of them.
const ATTEMPTS_MAX: usize = 64;

/// A node's place in the tunnel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelRecord {
    /// The node keeps it until it leaves. It is in the index of addresses.
    pub address: Ipv4Addr,
    pub offer: TunnelOffer,
    /// Behind NAT, where the leader has last heard the node from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seen_at: Option<SocketAddr>,
}

impl NodeRecord {
    /// Whether other nodes reach this one only through the tunnel.
    #[must_use]
    pub fn is_behind_nat(&self) -> bool {
        is_tunnel_address(self.address)
    }

    /// The address that the node has in the tunnel and in the index, beside the advertised one.
    #[must_use]
    pub fn second_address(&self) -> Option<Ipv4Addr> {
        let offered = self.tunnel.as_ref().map(|tunnel| tunnel.address);
        self.internal.or(offered).filter(|_| !self.is_behind_nat())
    }
}

/// Those of these nodes that are in the tunnel.
#[must_use]
pub fn tunnel_peers(records: &[NodeRecord]) -> TunnelPeers {
    let peer = |node: &NodeRecord| {
        let TunnelRecord { address, offer, seen_at } = node.tunnel.clone()?;
        let is_behind_nat = node.is_behind_nat();
        let public = SocketAddr::new(node.addresses().public, offer.port);
        let endpoint = if is_behind_nat { seen_at } else { Some(public) };
        let is_manager = node.role == NodeRole::Manager;
        let peer = TunnelPeer { address, offer, endpoint, is_behind_nat, is_manager };
        Some((node.name.clone(), peer))
    };
    records.iter().filter_map(peer).collect()
}

impl ClusterRecords {
    /// An address of the tunnel that no node has yet.
    ///
    /// # Errors
    /// When the store cannot be read, or no address is free.
    pub async fn free_tunnel_address(&self) -> Result<Ipv4Addr, RpcError> {
        let (first, last) = (ADDRESSES.network().to_bits(), ADDRESSES.broadcast().to_bits());
        for _ in 0..ATTEMPTS_MAX {
            let address = Ipv4Addr::from_bits(rand::random_range(first + 1..last));
            if self.address_owner(address.into()).await?.is_none() {
                return Ok(address);
            }
        }
        Err(RpcError::conflict(format!("no address in {ADDRESSES} is free for the tunnel")))
    }

    /// Records a node's offer, and gives the node an address if it has none.
    ///
    /// # Errors
    /// Fails if the node does not exist, another node has the key, or the store fails.
    pub async fn accept_offer(
        &self,
        node: &NodeRecord,
        offer: TunnelOffer,
    ) -> Result<(), RpcError> {
        // With the key of another node, this one would get its packets dropped.
        let has_key = |other: &NodeRecord| {
            let key = other.tunnel.as_ref().map(|tunnel| tunnel.offer.public_key);
            other.node_id != node.node_id && key == Some(offer.public_key)
        };
        if let Some(other) = self.nodes(Read::Linearizable).await?.iter().find(|it| has_key(it)) {
            return Err(RpcError::conflict(format!(
                "node {} has this key; delete tunnel-key.json in the data directory, and restart",
                other.name
            )));
        }

        self.change_tunnel(node, |record| async move {
            let address = match (&record.tunnel, record.addresses().underlay) {
                (Some(tunnel), _) => tunnel.address,
                (None, IpAddr::V4(address)) if is_tunnel_address(address.into()) => address,
                (None, _) => self.free_tunnel_address().await?,
            };
            let seen_at = record.tunnel.as_ref().and_then(|tunnel| tunnel.seen_at);
            Ok(Some(TunnelRecord { address, offer, seen_at }))
        })
        .await
    }

    /// Records where the packets of a node behind NAT come from.
    ///
    /// # Errors
    /// Fails if the node does not exist or the store fails.
    pub async fn note_seen_at(&self, node: &NodeRecord, at: SocketAddr) -> Result<(), RpcError> {
        let seen = |tunnel| TunnelRecord { seen_at: Some(at), ..tunnel };
        self.change_tunnel(node, |record| async move { Ok(record.tunnel.map(seen)) }).await
    }

    async fn change_tunnel<F>(
        &self,
        node: &NodeRecord,
        change: impl Fn(NodeRecord) -> F,
    ) -> Result<(), RpcError>
    where
        F: Future<Output = Result<Option<TunnelRecord>, RpcError>>,
    {
        loop {
            let found = self.get::<NodeRecord>(node_key(&node.name), Read::Linearizable).await?;
            let found = found.filter(|(found, _)| found.node_id == node.node_id);
            let (old, revision) = found.ok_or_else(|| no_such_node(&node.name))?;
            let new = NodeRecord { tunnel: change(old.clone()).await?, ..old.clone() };
            if new == old {
                return Ok(());
            }

            let mut txn = Txn::new()
                .when(Compare::unchanged(node_key(&node.name), revision))
                .then(Put::new(node_key(&node.name), encode(&new)));
            if let Some(address) = new.second_address().filter(|_| old.second_address().is_none()) {
                let key = address_key(address.into());
                txn = txn.when(Compare::absent(key.clone())).then(Put::new(key, node.name.clone()));
            }
            if self.store.txn(txn).await.map_err(|e| RpcError::internal(&e))?.succeeded {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_model::tunnel::PublicKey;
    use pontoon_store::StoreConfig;

    use super::*;
    use crate::testing;

    fn offer(key: u8) -> TunnelOffer {
        TunnelOffer { public_key: PublicKey([key; 32]), port: 51_877, local_address: None }
    }

    #[tokio::test]
    async fn a_node_keeps_its_address_and_cannot_take_the_key_of_another() {
        let dir = tempfile::tempdir().unwrap();
        let records = ClusterRecords::new(testing::store(StoreConfig::new(dir.path(), 1)).await);
        let cloud = testing::node_record("cloud", NodeRole::Manager);
        let address = records.free_tunnel_address().await.unwrap();
        let home = testing::node_record("home", NodeRole::Worker);
        let home = NodeRecord { address: address.into(), node_id: cloud.node_id + 1, ..home };
        for (node, key) in [(&cloud, 1), (&home, 2)] {
            records.add_node(node, |_| Ok(())).await.unwrap();
            records.accept_offer(node, offer(key)).await.unwrap();
        }
        let peers = async || tunnel_peers(&records.nodes(Read::Local).await.unwrap());
        let before = peers().await;
        assert_eq!((before["home"].address, before["home"].endpoint), (address, None));
        assert_eq!(before["cloud"].endpoint, Some(SocketAddr::new(cloud.address, 51_877)));

        let error = records.accept_offer(&home, offer(1)).await.unwrap_err();
        assert!(error.message.contains("node cloud has this key"), "{}", error.message);

        let seen = "198.51.100.1:40000".parse().unwrap();
        records.note_seen_at(&home, seen).await.unwrap();
        records.accept_offer(&home, offer(3)).await.unwrap();
        records.accept_offer(&cloud, offer(4)).await.unwrap();
        let after = peers().await;
        assert_eq!((after["home"].offer, after["home"].endpoint), (offer(3), Some(seen)));
        assert_eq!(after["cloud"].address, before["cloud"].address);
    }
}
