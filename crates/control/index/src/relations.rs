//! What rows add to the rows of other objects, so that none has to search for it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use pontoon_cache::Key;
use pontoon_diagnosis::pod::Trouble;

use crate::fields::{Autoscale, Fields, PodFields};
use crate::row::Row;
use crate::tables::Load;

/// Whether a row begins to count, or ceases to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Count {
    In,
    Out,
}

/// Sorted values by key. A value is there until it was counted out as often as in.
#[derive(Debug, PartialEq)]
pub(crate) struct MultiMap<K, V>(BTreeMap<K, BTreeMap<V, usize>>);

impl<K, V> Default for MultiMap<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Ord + Clone, V: Ord> MultiMap<K, V> {
    pub(crate) fn count(&mut self, key: &K, value: V, count: Count) {
        let values = self.0.entry(key.clone()).or_default();
        let before = values.remove(&value).unwrap_or(0);
        let after = if count == Count::In { before + 1 } else { before.saturating_sub(1) };
        values.extend((after > 0).then_some((value, after)));
        if values.is_empty() {
            self.0.remove(key);
        }
    }

    pub(crate) fn get<'m>(&'m self, key: &K) -> impl Iterator<Item = &'m V> + use<'m, K, V> {
        self.0.get(key).into_iter().flat_map(BTreeMap::keys)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.0.keys()
    }

    pub(crate) fn len_of(&self, key: &K) -> usize {
        self.0.get(key).map_or(0, BTreeMap::len)
    }
}

#[derive(Debug, Default, PartialEq)]
pub struct Relations {
    /// The ids of the pods of each app that are not fine, and of those that have succeeded.
    pub(crate) troubled: MultiMap<Key, (Trouble, Arc<str>)>,
    pub(crate) succeeded: MultiMap<Key, Arc<str>>,
    pub(crate) hosts_of_app: MultiMap<Key, String>,
    /// The hosts of each Ingress that some node's proxy does not serve.
    pub(crate) hosts_without_proxy: MultiMap<Key, String>,
    /// The nodes of each Swarm service's tasks that have a named volume there.
    pub(crate) volume_nodes: MultiMap<Key, String>,
    pub(crate) autoscalers: MultiMap<Key, Autoscale>,
    /// Apps by the namespace, name and value of their pods' labels.
    pub(crate) labelled: MultiMap<(String, String, String), Key>,
    /// The ids of the apps of each stack.
    pub(crate) apps_of_stack: MultiMap<Key, Arc<str>>,
    pub(crate) apps_of_claim: MultiMap<Key, Key>,
    pub(crate) pods_of_network: MultiMap<Key, Arc<str>>,
    pub(crate) node_loads: HashMap<String, Load>,
    /// The Services with a selector but no ready endpoint, and those of them that match no app.
    pub(crate) idle_services: BTreeSet<Key>,
    pub(crate) unmatched_services: MultiMap<String, Key>,
}

impl Relations {
    /// `key` is that of the row's object.
    pub(crate) fn count(&mut self, key: &Key, row: &Row, count: Count) {
        match &row.fields {
            Fields::Pod(pod) => self.count_pod(&row.id, pod, count),
            Fields::App(app) => {
                if let Some(stack) = app.stack(key) {
                    self.apps_of_stack.count(&stack, Arc::clone(&row.id), count);
                }
                for (name, value) in &app.labels {
                    let label = (row.namespace.clone(), name.clone(), value.clone());
                    self.labelled.count(&label, key.clone(), count);
                }
            }
            Fields::Host(host) => {
                if row.findings.iter().any(|finding| finding.cause.lacks_proxy()) {
                    self.hosts_without_proxy.count(key, host.host.clone(), count);
                }
                for app in &host.apps {
                    self.hosts_of_app.count(&app.0, host.host.clone(), count);
                }
            }
            Fields::Service(service) if service.selector.is_some() && service.ready == 0 => {
                match count {
                    Count::In => self.idle_services.insert(key.clone()),
                    Count::Out => self.idle_services.remove(key),
                };
                if service.apps.is_empty() {
                    self.unmatched_services.count(&row.namespace, key.clone(), count);
                }
            }
            _ => {}
        }
    }

    fn count_pod(&mut self, id: &Arc<str>, pod: &PodFields, count: Count) {
        let (app, facts) = (&pod.app.0, &pod.facts);
        if let Some(trouble) = facts.trouble {
            self.troubled.count(app, (trouble, Arc::clone(id)), count);
        }
        if facts.has_succeeded {
            self.succeeded.count(app, Arc::clone(id), count);
        }
        for claim in &facts.claims {
            self.apps_of_claim.count(claim, app.clone(), count);
        }
        for network in &facts.networks {
            self.pods_of_network.count(network, Arc::clone(id), count);
        }
        if let Some(node) = &pod.node {
            if facts.has_local_volume {
                self.volume_nodes.count(app, node.clone(), count);
            }
            let load = with_pod(self.node_loads.remove(node), pod, count);
            self.node_loads.extend(load.map(|load| (node.clone(), load)));
        }
    }
}

/// A load with a pod more or less; `None` if it has no pod.
pub(crate) fn with_pod(load: Option<Load>, pod: &PodFields, count: Count) -> Option<Load> {
    if pod.facts.is_finished {
        return load;
    }
    let (mut load, sign) = (load.unwrap_or_default(), if count == Count::In { 1 } else { -1_i64 });
    load.pods += sign;
    load.ready += sign * i64::from(pod.facts.is_ready);
    if pod.node.is_some() {
        load.cpu_millis += i128::from(sign) * i128::from(pod.facts.requests.0);
        load.memory_bytes += i128::from(sign) * i128::from(pod.facts.requests.1);
    }
    (load.pods > 0).then_some(load)
}
