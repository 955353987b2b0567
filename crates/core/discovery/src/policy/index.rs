//! A manager's index: the members of each distinct group of peers, updated with each change.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddrV4;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::networking::v1::NetworkPolicySpec;

use super::parse::{Namespaces, PodGroup, Policy};
use super::{Labels, Members, Policies, SetName, pods};
use crate::services::ObjectKey;

/// The pods of the cluster, with all changes that the index was told of.
pub trait PodSource {
    fn pods_in<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Pod>;
}

/// All policies with their sets. Each method that changes it returns whether
/// [`PolicyIndex::policies`] has changed.
#[derive(Debug, Default)]
pub struct PolicyIndex {
    policies: Policies,
    groups: BTreeMap<SetName, Group>,
    namespaces: BTreeMap<String, Labels>,
}

#[derive(Debug)]
struct Group {
    definition: PodGroup,
    /// The number of policies that need it.
    users: usize,
    /// The number of pods for each member. Two have the same address if the end of the first one
    /// is not reported yet.
    counts: BTreeMap<SocketAddrV4, usize>,
    members: Members,
}

impl PolicyIndex {
    pub fn policies(&self) -> &Policies {
        &self.policies
    }

    /// Adds, replaces or removes a policy.
    pub fn set_policy(
        &mut self,
        key: ObjectKey,
        spec: Option<&NetworkPolicySpec>,
        source: &impl PodSource,
    ) -> bool {
        if self.policies.all.get(&key).map(|old| &*old.spec) == spec {
            return false;
        }
        let old = match spec {
            Some(spec) => {
                let policy = Policy::parse(&key.0, Arc::new(spec.clone()));
                policy.groups.values().for_each(|group| self.add_user(group, source));
                self.policies.all.insert(key, Arc::new(policy))
            }
            None => self.policies.all.remove(&key),
        };
        for name in old.iter().flat_map(|old| old.groups.keys()) {
            let Some(group) = self.groups.get_mut(name) else { continue };
            group.users -= 1;
            if group.users == 0 {
                self.groups.remove(name);
                self.policies.sets.remove(name);
            }
        }
        true
    }

    fn add_user(&mut self, definition: &PodGroup, source: &impl PodSource) {
        if let Some(group) = self.groups.get_mut(&definition.name) {
            group.users += 1;
            return;
        }
        let (counts, members) = (BTreeMap::new(), Members::new());
        let mut group = Group { definition: definition.clone(), users: 1, counts, members };
        let mut add_all = |namespace: &str| {
            for pod in source.pods_in(namespace) {
                group.replace(None, Some(pod));
            }
        };
        match &*definition.namespaces {
            Namespaces::Named(name) => add_all(name),
            Namespaces::Matching(selector) => {
                let matching = self.namespaces.iter().filter(|(_, all)| selector.matches(all));
                matching.for_each(|(name, _)| add_all(name));
            }
        }
        self.policies.sets.insert(definition.name.clone(), group.members.clone());
        self.groups.insert(definition.name.clone(), group);
    }

    /// Sets the labels of a namespace, or removes it.
    pub fn set_namespace(
        &mut self,
        name: &str,
        labels: Option<&Labels>,
        source: &impl PodSource,
    ) -> bool {
        let old = match labels {
            Some(labels) => self.namespaces.insert(name.to_owned(), labels.clone()),
            None => self.namespaces.remove(name),
        };
        let mut has_changed = false;
        for (set, group) in &mut self.groups {
            let [was, is] = [old.as_ref(), labels].map(|all| group.definition.covers(name, all));
            if was != is {
                for pod in source.pods_in(name) {
                    group.replace(was.then_some(pod), is.then_some(pod));
                }
                self.policies.sets.insert(set.clone(), group.members.clone());
                has_changed = true;
            }
        }
        has_changed
    }

    /// Applies a change of a pod, which must come exactly once.
    pub fn change_pod(&mut self, old: Option<&Pod>, new: Option<&Pod>) -> bool {
        let Some(pod) = new.or(old).filter(|_| !self.groups.is_empty()) else { return false };
        // The ports of a pod cannot change.
        fn described(pod: &Pod) -> Option<impl PartialEq> {
            let addresses = (pods::own_address(pod), pods::attachments_text(pod));
            (addresses != (None, None)).then_some((addresses, &pod.metadata.uid, pods::labels(pod)))
        }
        if old.and_then(described) == new.and_then(described) {
            return false;
        }
        let namespace = pods::namespace(pod);
        let labels = self.namespaces.get(namespace);
        let mut has_changed = false;
        for (set, group) in &mut self.groups {
            if group.definition.covers(namespace, labels) && group.replace(old, new) {
                self.policies.sets.insert(set.clone(), group.members.clone());
                has_changed = true;
            }
        }
        has_changed
    }
}

impl Group {
    /// Counts one pod instead of another, of a namespace that the group covers. Returns whether
    /// the members have changed.
    fn replace(&mut self, old: Option<&Pod>, new: Option<&Pod>) -> bool {
        let mut has_changed = false;
        for member in self.members_of(new) {
            let count = self.counts.entry(member).or_default();
            *count += 1;
            if *count == 1 {
                self.members.insert(member);
                has_changed = true;
            }
        }
        for member in self.members_of(old) {
            let Entry::Occupied(mut count) = self.counts.entry(member) else { continue };
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.members.remove(&member);
                has_changed = true;
            }
        }
        has_changed
    }

    fn members_of(&self, pod: Option<&Pod>) -> Vec<SocketAddrV4> {
        let Some(pod) = pod.filter(|pod| self.definition.selects(pod)) else { return Vec::new() };
        let addresses = match self.definition.is_overlay {
            true => pods::overlay_addresses(pod),
            false => Vec::from_iter(pods::own_address(pod)),
        };
        let ports = match &self.definition.port {
            Some((protocol, name)) => pods::named_ports(pod, *protocol, name).collect(),
            None => vec![0],
        };
        let members = |address| ports.iter().map(move |port| SocketAddrV4::new(address, *port));
        addresses.into_iter().flat_map(members).collect()
    }
}
