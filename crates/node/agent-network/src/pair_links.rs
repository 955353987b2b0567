//! The connections between the two servers of a database, which neither NetworkPolicies nor the
//! isolation of Docker's pods may block. They come from the pairs, which no user can write. Pure.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use pontoon_agent_state::Assignments;
use pontoon_ip_family::last_bits;
use pontoon_model::postgres_pair::{PostgresPair, ServerReport};
use pontoon_network::{
    PodLink, PolicyDirection, PolicyPeers, PolicyPorts, PolicyRule, PolicyTable,
};

const TCP: u8 = 6;

/// The links of this node's servers, in both directions, because the roles can change.
pub(crate) fn links(all: &Assignments) -> BTreeSet<PodLink> {
    let both_ways = |pair: &PostgresPair| {
        let [home, peer] = pair.seats().map(|seat| pair.status.reports.get(&seat.node));
        let reports = [home?, peer?];
        // The address of a pod that is gone may belong to another one.
        reports.iter().find(|report| is_assigned(all, report))?;
        let [home, peer] = reports.map(|report| report.address.map(last_bits));
        let link = |client, server| PodLink { client, server, port: pair.spec.port };
        Some([link(home?, peer?), link(peer?, home?)])
    };
    all.pairs.values().filter_map(|pair| both_ways(pair)).flatten().collect()
}

fn is_assigned(all: &Assignments, report: &ServerReport) -> bool {
    report.pod_uid.is_some() && all.pods.values().any(|pod| pod.metadata.uid == report.pod_uid)
}

/// Allows the links to the pods that the table filters.
pub(crate) fn allow(links: &BTreeSet<PodLink>, table: &mut PolicyTable) {
    let mut add = |direction, pod: Ipv4Addr, other: Ipv4Addr, port| {
        let Some(rules) = table.pods.get_mut(&(direction, pod)) else { return };
        let peers = PolicyPeers::Range(IpAddr::V4(other), IpAddr::V4(other));
        let rule = PolicyRule { peers, ports: PolicyPorts::Range(TCP, port, port) };
        *rules = rules.iter().cloned().chain([rule]).collect();
    };
    for &PodLink { client, server, port } in links {
        add(PolicyDirection::Egress, client, server, port);
        add(PolicyDirection::Ingress, server, client, port);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;

    const OWN: Ipv4Addr = Ipv4Addr::new(10, 244, 1, 2);
    const OTHER: Ipv4Addr = Ipv4Addr::new(10, 244, 2, 2);

    fn assignments(pod_uid: &str) -> Assignments {
        let reports = json!({"a": {"podUid": "own", "address": OWN},
            "b": {"podUid": "other", "address": OTHER}});
        let pair = json!({"spec": {"port": 5432, "home": {"node": "a"}, "peer": {"node": "b"}},
            "status": {"reports": reports}});
        let pod = json!({"metadata": {"uid": pod_uid}});
        let key = ("d".to_owned(), "db".to_owned());

        let mut all = Assignments::default();
        all.pairs.insert(key.clone(), Arc::new(serde_json::from_value(pair).unwrap()));
        all.pods.insert(key, Arc::new(serde_json::from_value(pod).unwrap()));
        all
    }

    #[test]
    fn a_filtered_server_reaches_the_other_one_at_its_port() {
        assert!(links(&assignments("successor")).is_empty());
        let links = links(&assignments("own"));
        assert_eq!(links.len(), 2);

        let mut table = PolicyTable {
            subnet: "10.244.1.0/24".parse().unwrap(),
            pods: [((PolicyDirection::Egress, OWN), Arc::default())].into(),
            sets: imbl::OrdMap::new(),
            ipv6: None,
        };
        allow(&links, &mut table);

        let peers = PolicyPeers::Range(OTHER.into(), OTHER.into());
        let rule = PolicyRule { peers, ports: PolicyPorts::Range(TCP, 5432, 5432) };
        assert_eq!(*table.pods[&(PolicyDirection::Egress, OWN)], [rule]);
        assert_eq!(table.pods.len(), 1, "what isn't filtered stays open");
    }
}
