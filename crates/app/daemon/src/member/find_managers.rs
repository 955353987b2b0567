//! Finds managers that have all moved, by the name with which a worker has joined. Gossip cannot
//! tell a worker behind NAT, because it goes through the tunnel.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use http::Method;
use pontoon_backoff::Schedule;
use pontoon_cluster::known_nodes::ManagerAddress;
use pontoon_cluster::rpc::RpcError;
use pontoon_config::GOSSIP_PORT;
use pontoon_join::resolve;

use super::{ClusterMember, advertise};

const BACKOFF: Schedule = Schedule::new(Duration::from_secs(3), Duration::from_secs(10));

/// What to do if no manager answers at these ports.
fn advice(ports: &BTreeSet<u16>) -> String {
    let ports: Vec<_> = ports.iter().map(|port| format!("{port}/tcp")).collect();
    format!(
        "if the managers are running, open {} to them, in the hosts' firewalls and at the \
         provider; if they have new addresses, run `pontoon join ADDRESS` here",
        ports.join(" and ")
    )
}

impl ClusterMember {
    /// Looks the name up while no manager answers. Never returns.
    pub(super) async fn find_moved_managers(self) {
        let mut backoff = BACKOFF.start();
        loop {
            tokio::time::sleep(backoff.next_delay()).await;
            // An error with a reason has its own advice.
            let is_lost = self.inner.client.sender().await.is_err_and(|e| e.reason.is_none());
            *self.inner.problems.lost_managers.lock() = is_lost.then(|| {
                let managers = self.inner.client.managers();
                advice(&managers.iter().map(|manager| manager.address.port()).collect())
            });

            if !is_lost {
                backoff.reset();
            } else if let Some(name) = self.membership().manager_name
                && let Err(error) = self.find_managers_by(&name).await
            {
                tracing::debug!(name, error = error.message, "no manager answers at its name");
            }
        }
    }

    async fn find_managers_by(&self, name: &str) -> Result<(), RpcError> {
        let address = resolve::manager(name).await?;
        if self.inner.client.managers().iter().all(|known| known.address != address) {
            self.fetch_managers(address).await?;
            tracing::info!(name, %address, "found a manager by its name");
            self.supervise("gossip-join", advertise::join_gossip);
        }
        Ok(())
    }

    /// Takes the list of managers from the server at this address. TLS proves that it is one.
    pub(super) async fn fetch_managers(&self, address: SocketAddr) -> Result<(), RpcError> {
        // The client needs only the address.
        let manager =
            ManagerAddress { name: String::new(), node_id: 0, address, gossip_port: GOSSIP_PORT };
        let client = self.inner.client.for_manager(manager);
        self.set_managers(client.call(Method::GET, "/v1/managers", &()).await?);
        Ok(())
    }

    /// Saves how the user has named a manager, unless it was by an address.
    pub(crate) fn remember_manager(&self, manager: &str) {
        let (mut membership, name) = (self.lock_membership(), resolve::name(manager));
        if name.is_some() && membership.manager_name != name {
            membership.manager_name = name;
            self.save(&membership);
        }
    }
}
