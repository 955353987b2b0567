//! Chooses the nodes for what the lost nodes had. Pure.
//!
//! Each former node gets an *heir*: the node with its name, or else the one with the most room. The
//! heir gets its labels and its containers. Its volumes go there, too, if they can.

use std::collections::{BTreeMap, BTreeSet};

/// A node that can get volumes.
#[derive(Clone, Debug, Default)]
pub(super) struct Site {
    pub free_bytes: u64,
    /// The names that Docker's volumes have there.
    pub docker_names: BTreeSet<String>,
}

/// Volumes that go to one node.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    pub former_node: String,
    pub bytes: u64,
    pub docker_names: BTreeSet<String>,
    /// Whether containers of `docker run` have one of them, so that only the heir will do.
    pub has_containers: bool,
    /// The node on which its pods have other volumes.
    pub beside: Option<String>,
    /// The nodes on which its pods could not start.
    pub avoided: BTreeSet<String>,
}

/// Why no node gets a load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Obstacle {
    /// The node that it needs is not ready.
    Away,
    /// Docker has a volume with one of its names there.
    NameTaken,
    NoRoom,
}

/// Finds heirs for those of the former nodes that have none. A node stays without one if every
/// site has, or will have, a volume with the name of one that its containers need.
pub(super) fn choose_heirs(
    former_nodes: &[&str],
    heirs: &BTreeMap<String, String>,
    loads: &[Load],
    sites: &BTreeMap<String, Site>,
) -> BTreeMap<String, String> {
    let (mut heirs, mut sites) = (heirs.clone(), sites.clone());
    let loads_of = |node: &str| Vec::from_iter(loads.iter().filter(|it| it.former_node == node));
    let bytes_of = |node: &str| loads_of(node).iter().map(|it| it.bytes).sum::<u64>();

    let mut order = former_nodes.to_vec();
    order.sort_by_key(|node| {
        (!heirs.contains_key(*node), !sites.contains_key(*node), std::cmp::Reverse(bytes_of(node)))
    });
    for former in order {
        let pinned = loads_of(former).into_iter().filter(|it| it.has_containers);
        let names: BTreeSet<String> = pinned.flat_map(|it| it.docker_names.clone()).collect();
        let bytes = bytes_of(former);

        let possible = sites.iter().filter(|(_, site)| site.docker_names.is_disjoint(&names));
        let best = possible.max_by_key(|(name, site)| {
            let is_unused = !heirs.values().any(|heir| heir == *name);
            (*name == former, site.free_bytes > bytes, is_unused, site.free_bytes)
        });
        let Some(heir) = heirs.get(former).or(best.map(|(name, _)| name)).cloned() else {
            continue;
        };

        if let Some(site) = sites.get_mut(&heir) {
            site.free_bytes = site.free_bytes.saturating_sub(bytes);
            site.docker_names.extend(names);
        }
        heirs.insert(former.to_owned(), heir);
    }
    heirs
}

/// The node of each load, in their order.
pub(super) fn place(
    loads: &[Load],
    heirs: &BTreeMap<String, String>,
    sites: &BTreeMap<String, Site>,
) -> Vec<Result<String, Obstacle>> {
    let mut order: Vec<(usize, &Load)> = loads.iter().enumerate().collect();
    // Those without a choice come first, then those of namesakes, and then the largest.
    order.sort_by_key(|(_, load)| {
        let is_free = !load.has_containers && load.beside.is_none();
        (is_free, !sites.contains_key(&load.former_node), std::cmp::Reverse(load.bytes))
    });

    let (mut sites, mut placed) = (sites.clone(), BTreeMap::new());
    for (index, load) in order {
        let node = choose_site(load, heirs.get(&load.former_node), &sites);
        if let Some(site) = node.as_ref().ok().and_then(|node| sites.get_mut(node)) {
            site.free_bytes -= load.bytes;
            site.docker_names.extend(load.docker_names.iter().cloned());
        }
        placed.insert(index, node);
    }
    placed.into_values().collect()
}

fn choose_site(
    load: &Load,
    heir: Option<&String>,
    sites: &BTreeMap<String, Site>,
) -> Result<String, Obstacle> {
    // It is probably restarting, and may be the only node that suits the pods.
    if heir.is_some_and(|heir| !sites.contains_key(heir)) {
        return Err(Obstacle::Away);
    }

    let only = match load.has_containers {
        true => Some(heir.ok_or(Obstacle::NameTaken)?),
        false => load.beside.as_ref(),
    };
    let mut left: Vec<(&String, &Site)> = sites.iter().collect();
    let mut keep = |obstacle, is_good: &dyn Fn(&String, &Site) -> bool| {
        left.retain(|(name, site)| is_good(name, site));
        if left.is_empty() { Err(obstacle) } else { Ok(()) }
    };

    // If the pods can start nowhere, they have to be changed, and any node will do.
    let suits_none = sites.keys().all(|name| load.avoided.contains(name));
    let suits = |name: &String| suits_none || !load.avoided.contains(name);
    keep(Obstacle::Away, &|name, _| only.map_or_else(|| suits(name), |only| only == name))?;
    keep(Obstacle::NameTaken, &|_, site| site.docker_names.is_disjoint(&load.docker_names))?;
    keep(Obstacle::NoRoom, &|_, site| site.free_bytes >= load.bytes)?;

    let best = left.into_iter().max_by_key(|(name, site)| (Some(*name) == heir, site.free_bytes));
    best.map(|(name, _)| name.clone()).ok_or(Obstacle::Away)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sites(all: &[(&str, u64)]) -> BTreeMap<String, Site> {
        let site = |free_bytes| Site { free_bytes, ..Site::default() };
        all.iter().map(|(name, free)| ((*name).to_owned(), site(*free))).collect()
    }

    fn load(former_node: &str, bytes: u64) -> Load {
        Load { former_node: former_node.to_owned(), bytes, ..Load::default() }
    }

    /// The node or the obstacle of each load, after the loss of a and b.
    fn placed(loads: &[Load], sites: &BTreeMap<String, Site>) -> Vec<String> {
        let heirs = choose_heirs(&["a", "b"], &BTreeMap::new(), loads, sites);
        let describe = |it: Result<String, Obstacle>| it.unwrap_or_else(|why| format!("{why:?}"));
        place(loads, &heirs, sites).into_iter().map(describe).collect()
    }

    #[test]
    fn a_volume_goes_to_its_namesake_and_else_where_there_is_room() {
        let loads = [load("a", 60), load("b", 50), load("b", 45)];

        assert_eq!(placed(&loads, &sites(&[("b", 100), ("x", 900)])), ["x", "b", "b"]);
        assert_eq!(placed(&loads, &sites(&[("b", 70), ("x", 900)])), ["x", "b", "x"]);
        assert_eq!(placed(&loads, &sites(&[("x", 500), ("y", 900)])), ["x", "y", "y"]);
        assert_eq!(placed(&loads, &sites(&[("x", 110)])), ["x", "x", "NoRoom"]);
    }

    #[test]
    fn a_volume_goes_where_its_pods_can_run() {
        let all = sites(&[("a", 900), ("x", 100)]);
        let avoiding = |nodes: &[&str]| Load {
            avoided: nodes.iter().map(|node| (*node).to_owned()).collect(),
            ..load("a", 1)
        };
        let beside = |node: &str| Load { beside: Some(node.to_owned()), ..load("a", 1) };

        let loads = [avoiding(&["a"]), avoiding(&["a", "x"]), beside("x"), beside("off")];
        assert_eq!(placed(&loads, &all), ["x", "a", "x", "Away"]);
    }

    #[test]
    fn a_volume_waits_for_an_heir_that_is_away() {
        let heirs = [("a".to_owned(), "y".to_owned())].into();
        assert_eq!(place(&[load("a", 1)], &heirs, &sites(&[("x", 900)])), [Err(Obstacle::Away)]);
    }

    #[test]
    fn the_containers_of_two_nodes_never_share_a_volume() {
        let of_container = |node| Load {
            docker_names: ["data".to_owned()].into(),
            has_containers: true,
            ..load(node, 1)
        };
        let loads = [of_container("a"), of_container("b")];

        assert_eq!(placed(&loads, &sites(&[("x", 900)])), ["x", "NameTaken"]);
        assert_eq!(placed(&loads, &sites(&[("x", 900), ("y", 9)])), ["x", "y"]);
    }
}
