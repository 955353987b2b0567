//! Keeps a route table up to date with Ingresses, Gateways and their routes, Secrets and Services.
//! A change costs by the number of routes on the hosts that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::Ingress;

use crate::gateway::objects::Kind;
use crate::gateway::{Attached, Served, join, ports};
use crate::ingress::{ObjectKey, ObjectMap, ServicePort, Site, assemble};
use crate::table::{ANY_HOST, Backend, Certificate, Host, RouteTable, host_key, split_host_key};

/// Objects by something that they name. Those of Gateway API have their kind in their key.
type Index<K> = BTreeMap<K, BTreeSet<ObjectKey>>;

/// A route table with what it was made of.
#[derive(Debug, Default)]
pub struct Compiler {
    /// The table. Its settings are the caller's.
    pub table: RouteTable,
    ingresses: ObjectMap<Ingress>,
    gateways: ObjectMap<Served>,
    secrets: ObjectMap<Secret>,
    sites: BTreeMap<ObjectKey, Site>,
    attached: BTreeMap<ObjectKey, Attached>,
    by_host: Index<String>,
    by_secret: Index<ObjectKey>,
    by_backend: Index<ServicePort>,
}

/// What has to be made again.
#[derive(Default)]
struct Outdated {
    hosts: BTreeSet<String>,
    backends: BTreeSet<ServicePort>,
}

impl Compiler {
    /// Updates the table. `services` are those that have changed since the last call, or whose
    /// endpoints have, and `resolve` tells where a port leads now.
    pub fn update(
        &mut self,
        ingresses: &ObjectMap<Ingress>,
        gateways: &ObjectMap<Served>,
        secrets: &ObjectMap<Secret>,
        services: &BTreeSet<ObjectKey>,
        resolve: impl Fn(&ServicePort) -> Backend,
    ) {
        let mut changed = changed_keys(&self.ingresses, ingresses);
        for key in changed_keys(&self.secrets, secrets) {
            changed.extend(self.by_secret.get(&key).into_iter().flatten().cloned());
            let certificate = secrets.get(&key).and_then(|secret| Certificate::of(secret));
            set(&mut self.table.certificates, format!("{}/{}", key.0, key.1), certificate);
        }
        (self.ingresses, self.secrets) = (ingresses.clone(), secrets.clone());
        let mut outdated = Outdated::default();
        for key in changed {
            if let Some(old) = self.sites.remove(&key) {
                self.index(&key, &old, false, &mut outdated);
            }
            if let Some(ingress) = ingresses.get(&key) {
                let site = Site::read(ingress, |name| {
                    secrets.get(&(key.0.clone(), name.to_owned())).cloned()
                });
                self.index(&key, &site, true, &mut outdated);
                self.sites.insert(key, site);
            }
        }
        self.update_gateways(gateways, &mut outdated);
        for service in services {
            let first =
                ServicePort { service: service.clone(), port: String::new(), by_cluster_ip: false };
            let ports = self.by_backend.range(first..).map(|(port, _)| port);
            outdated.backends.extend(ports.take_while(|port| port.service == *service).cloned());
        }
        for port in outdated.backends {
            let backend = self.by_backend.contains_key(&port).then(|| resolve(&port));
            set(&mut self.table.backends, port.to_string(), backend);
        }
        for key in outdated.hosts {
            let host = self.host(&key);
            set(&mut self.table.hosts, key, host);
        }
    }

    fn update_gateways(&mut self, gateways: &ObjectMap<Served>, outdated: &mut Outdated) {
        let mut has_other_listeners = false;
        for key in changed_keys(&self.gateways, gateways) {
            let mut states = self.gateways.get(&key).into_iter().chain(gateways.get(&key));
            has_other_listeners |= states.any(|served| served.kind == Kind::Gateway);
            if let Some(old) = self.attached.remove(&key) {
                self.index_attached(&key, &old, false, outdated);
            }
            if let Some(new) = gateways.get(&key).map(Attached::read) {
                self.index_attached(&key, &new, true, outdated);
                self.attached.insert(key, new);
            }
        }
        self.gateways = gateways.clone();
        if has_other_listeners {
            self.table.ports = Arc::new(ports(gateways.values().map(AsRef::as_ref)));
        }
    }

    /// The host with this key; `None` if nothing names it.
    fn host(&self, key: &str) -> Option<Host> {
        let ((name, address), keys) = (split_host_key(key), self.by_host.get(key)?);
        let attached = Vec::from_iter(keys.iter().filter_map(|key| self.attached.get(key)));
        let claim = attached.iter().filter_map(|one| one.served.claim(name, address)).min();
        let sites = keys.iter().filter_map(|key| self.sites.get(key)).collect();
        let (host, owner) = assemble(name, sites, claim).map(|all| (all.host, all.owner)).unzip();
        let (mut host, owner) = (host.unwrap_or_default(), owner.filter(|_| name != ANY_HOST));
        join(&mut host, (name, address), owner.as_ref(), attached);
        Some(host)
    }

    /// Adds a Gateway or a route to the indexes, or removes it.
    fn index_attached(
        &mut self,
        key: &ObjectKey,
        attached: &Attached,
        is_added: bool,
        outdated: &mut Outdated,
    ) {
        for point in &attached.served.points {
            let host = host_key(&point.host, point.address).into_owned();
            update_index(&mut self.by_host, host.clone(), key, is_added);
            outdated.hosts.insert(host);
        }
        for port in attached.backends() {
            update_index(&mut self.by_backend, port.clone(), key, is_added);
            outdated.backends.insert(port);
        }
    }

    /// Adds a site to the indexes, or removes it.
    fn index(&mut self, key: &ObjectKey, site: &Site, is_added: bool, outdated: &mut Outdated) {
        for host in site.references.hosts.keys() {
            update_index(&mut self.by_host, host.clone(), key, is_added);
            outdated.hosts.insert(host.clone());
        }
        for secret in &site.references.secrets {
            update_index(&mut self.by_secret, (key.0.clone(), secret.clone()), key, is_added);
        }
        for port in site.backends() {
            update_index(&mut self.by_backend, port.clone(), key, is_added);
            outdated.backends.insert(port.clone());
        }
    }
}

fn update_index<K: Ord>(index: &mut Index<K>, named: K, object: &ObjectKey, is_added: bool) {
    if is_added {
        index.entry(named).or_default().insert(object.clone());
    } else if let Some(objects) = index.get_mut(&named) {
        objects.remove(object);
        if objects.is_empty() {
            index.remove(&named);
        }
    }
}

/// Sets or removes a value. An equal one stays, so that the map shares it with its earlier states.
fn set<V: PartialEq>(map: &mut OrdMap<String, Arc<V>>, key: String, value: Option<V>) {
    if map.get(&key).map(AsRef::as_ref) != value.as_ref() {
        crate::table::apply(map, vec![(key, value.map(Arc::new))]);
    }
}

fn changed_keys<K: PartialEq>(old: &ObjectMap<K>, new: &ObjectMap<K>) -> BTreeSet<ObjectKey> {
    let key = |item: DiffItem<'_, '_, ObjectKey, Arc<K>>| match item {
        DiffItem::Add(key, _)
        | DiffItem::Update { new: (key, _), .. }
        | DiffItem::Remove(key, _) => key.clone(),
    };
    old.diff(new).map(key).collect()
}
