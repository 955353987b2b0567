//! [`Objects`], through which API servers, controllers and nodes access the API objects.

use std::sync::{Arc, LazyLock, OnceLock, Weak};

use ipnet::Ipv4Net;
use pontoon_model::object::Object;
use pontoon_model::resource::{Resource, Typed};
use pontoon_model::status::Status;
use pontoon_rbac::{Identity, MASTERS};
use pontoon_store::{Allowance, Store};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::aggregated::{AggregatedObjects, AggregatedRead};
use crate::client::ClientRequest;
use crate::conversion::Converter;
use crate::definitions::{DefinedKind, Definitions};
use crate::encryption::SecretsKeyring;
use crate::event_lease::EventLease;
use crate::held::may_hold;
use crate::options::{ListOptions, WriteOptions, WrittenPart};
use crate::plugin::AdmissionPlugin;
use crate::quota_locks::QuotaLocks;
use crate::watch_cache::{WatchCache, WatchCaches};

/// Who writes, unless [`Objects::as_user`] names somebody else.
static API_SERVER: LazyLock<Identity> =
    LazyLock::new(|| Identity::new("system:apiserver", [MASTERS.to_owned()]));

/// The ranges of addresses and node ports. All managers of a cluster must have the same.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceRanges {
    pub service_cidr: Ipv4Net,
    /// The pods' addresses in the pod network.
    pub cluster_cidr: Ipv4Net,
    /// The first and the last node port.
    pub node_ports: (u16, u16),
    /// The ports that the cluster itself uses on nodes. No Service can have them.
    pub listeners: Vec<ClusterListener>,
}

/// A port on which the cluster itself listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterListener {
    pub port: u16,
    /// `TCP`, `UDP` or both.
    pub protocols: &'static [&'static str],
    /// What for: `gossip (--gossip-port)`.
    pub purpose: &'static str,
}

impl ServiceRanges {
    /// The cluster's listener on this port, if there is one.
    pub(crate) fn listener(&self, port: u16, protocol: &str) -> Option<&ClusterListener> {
        let uses_port =
            |one: &&ClusterListener| one.port == port && one.protocols.contains(&protocol);
        self.listeners.iter().find(uses_port)
    }
}

/// The API objects of a cluster. Cheap to clone; clones share the watch caches.
#[derive(Clone)]
pub struct Objects {
    inner: Arc<ObjectsInner>,
    /// In the order in which they are called.
    plugins: Arc<[Arc<dyn AdmissionPlugin>]>,
    user: Option<Arc<Identity>>,
    client: Option<Arc<ClientRequest>>,
    has_pod_security: bool,
    /// See [`Objects::with_reserve`].
    has_reserve: bool,
    /// See [`Objects::pinned`].
    pin: Option<(&'static Resource, Arc<DefinedKind>)>,
}

struct ObjectsInner {
    store: Store,
    config: ServiceRanges,
    converter: Converter,
    aggregated: OnceLock<Weak<dyn AggregatedObjects>>,
    /// Stops the task that follows the definitions.
    _stop: DropGuard,
    event_lease: EventLease,
    secrets_keyring: SecretsKeyring,
    quota_locks: QuotaLocks,
    /// Is held while a `Network` is created: each one depends on all others.
    network_lock: Mutex<()>,
    caches: WatchCaches,
}

impl Objects {
    /// Access to the objects in this store, with the default ranges.
    pub fn new(store: Store) -> Self {
        Self::with_config(store, ServiceRanges::default())
    }

    /// Access to the objects in this store. Requires a tokio runtime.
    pub fn with_config(store: Store, config: ServiceRanges) -> Self {
        let (definitions, stop) = (Definitions::new(store.clone()), CancellationToken::new());
        tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&definitions).follow()));
        Self {
            inner: Arc::new(ObjectsInner {
                store,
                config,
                converter: Converter { definitions, webhooks: Arc::default() },
                aggregated: OnceLock::new(),
                _stop: stop.drop_guard(),
                event_lease: EventLease::default(),
                secrets_keyring: SecretsKeyring::default(),
                quota_locks: QuotaLocks::default(),
                network_lock: Mutex::default(),
                caches: WatchCaches::default(),
            }),
            plugins: Arc::default(),
            user: None,
            client: None,
            has_pod_security: true,
            has_reserve: false,
            pin: None,
        }
    }

    /// The same objects, but writes also pass this plugin, before those that were added earlier.
    #[must_use]
    pub fn with_plugin(&self, plugin: Arc<dyn AdmissionPlugin>) -> Self {
        let plugins = [plugin].into_iter().chain(self.plugins.iter().cloned()).collect();
        Self { plugins, ..self.clone() }
    }

    /// The same objects, for the writes that no webhook or policy may hold up or change.
    #[must_use]
    pub fn without_plugins(&self) -> Self {
        Self { plugins: Arc::default(), ..self.clone() }
    }

    /// The same objects, but admission sees this user.
    #[must_use]
    pub fn as_user(&self, user: Arc<Identity>) -> Self {
        Self { user: Some(user), ..self.clone() }
    }

    /// The same objects for the writes of a client, whose request gets the notes of admission.
    #[must_use]
    pub fn for_client(&self, request: Arc<ClientRequest>) -> Self {
        Self { client: Some(request), ..self.clone() }
    }

    /// The same objects, for users who keep the cluster working, such as controllers: they may use
    /// the reserve above the store's quota. The API server's own writes always may.
    #[must_use]
    pub fn with_reserve(&self) -> Self {
        Self { has_reserve: true, ..self.clone() }
    }

    pub(crate) fn allowance(&self) -> Allowance {
        if self.has_reserve || self.user.is_none() { Allowance::Reserve } else { Allowance::Quota }
    }

    /// The same objects; without Pod Security, its labels on namespaces mean nothing.
    #[must_use]
    pub fn with_pod_security(self, has_pod_security: bool) -> Self {
        Self { has_pod_security, ..self }
    }

    pub(crate) fn with_pin(&self, resource: &'static Resource, kind: Arc<DefinedKind>) -> Self {
        Self { pin: Some((resource, kind)), ..self.clone() }
    }

    pub(crate) fn pin(&self) -> Option<&(&'static Resource, Arc<DefinedKind>)> {
        self.pin.as_ref()
    }

    /// Sets what reaches the aggregated servers, for all clones. Only the first call counts.
    pub fn set_aggregated(&self, servers: Weak<dyn AggregatedObjects>) {
        self.inner.aggregated.get_or_init(|| servers);
    }

    /// Deletes the objects of aggregated APIs in a namespace. Fails unless none remains.
    pub async fn delete_aggregated(&self, namespace: &str) -> Result<(), Status> {
        let Some(servers) = self.inner.aggregated.get() else { return Ok(()) };
        let stopping = || Status::service_unavailable("the API server is shutting down");
        let servers = servers.upgrade().ok_or_else(stopping)?;
        servers.delete_in(namespace).await
    }

    /// Reads from an aggregated API. A slow one holds the caller as a webhook does.
    pub async fn read_aggregated(&self, read: AggregatedRead<'_>) -> Result<Value, String> {
        let servers = self.inner.aggregated.get().and_then(Weak::upgrade);
        may_hold(servers.ok_or("the API server is not running")?.read(read)).await
    }

    pub(crate) fn client(&self) -> Option<&ClientRequest> {
        self.client.as_deref()
    }

    pub(crate) fn has_pod_security(&self) -> bool {
        self.has_pod_security
    }

    pub(crate) fn plugins(&self) -> impl Iterator<Item = &dyn AdmissionPlugin> {
        self.plugins.iter().map(|plugin| -> &dyn AdmissionPlugin { plugin.as_ref() })
    }

    pub(crate) fn user(&self) -> &Identity {
        self.user.as_deref().unwrap_or(&API_SERVER)
    }

    /// The store.
    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    /// The ranges for allocations.
    pub fn config(&self) -> &ServiceRanges {
        &self.inner.config
    }

    pub(crate) fn converter(&self) -> &Converter {
        &self.inner.converter
    }

    /// The keys with which this manager encrypts and decrypts Secrets.
    pub fn secrets_keyring(&self) -> &SecretsKeyring {
        &self.inner.secrets_keyring
    }

    pub(crate) fn event_lease(&self) -> &EventLease {
        &self.inner.event_lease
    }

    pub(crate) fn quota_locks(&self) -> &QuotaLocks {
        &self.inner.quota_locks
    }

    pub(crate) fn network_lock(&self) -> &Mutex<()> {
        &self.inner.network_lock
    }

    /// The watch cache of a resource, which is started on first use.
    pub(crate) fn cache(&self, resource: &'static Resource) -> Arc<WatchCache> {
        self.inner.caches.get(resource, &self.inner.store, &self.inner.secrets_keyring)
    }

    /// The watch cache of a resource, if it was started.
    pub(crate) fn started_cache(&self, resource: &'static Resource) -> Option<Arc<WatchCache>> {
        self.inner.caches.find(resource)
    }

    /// [`Objects::get`], typed.
    pub async fn get_as<K: Typed>(&self, namespace: Option<&str>, name: &str) -> Result<K, Status> {
        typed(&self.get(K::RESOURCE, namespace, name).await?)
    }

    /// [`Objects::list`], typed.
    pub async fn list_as<K: Typed>(
        &self,
        namespace: Option<&str>,
        options: &ListOptions,
    ) -> Result<Vec<K>, Status> {
        let list = self.list(K::RESOURCE, namespace, options).await?;
        list.items.iter().map(typed).collect()
    }

    /// [`Objects::create`], typed, in the object's namespace.
    pub async fn create_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        let namespace = object.metadata().namespace.clone();
        let body = object.to_json_value();
        let options = WriteOptions::default();
        typed(&self.create(K::RESOURCE, namespace.as_deref(), body, &options).await?)
    }

    /// [`Objects::update`], typed.
    pub async fn update_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        self.write_as(object, WrittenPart::None).await
    }

    /// [`Objects::update`] of the status, typed.
    pub async fn update_status_as<K: Typed>(&self, object: &K) -> Result<K, Status> {
        self.write_as(object, WrittenPart::Status).await
    }

    /// [`Objects::update`] of one part, typed.
    async fn write_as<K: Typed>(&self, object: &K, sub: WrittenPart) -> Result<K, Status> {
        let meta = object.metadata();
        let namespace = meta.namespace.as_deref();
        let name = meta.name.as_deref().unwrap_or_default();
        let options = WriteOptions::default();
        typed(
            &self
                .update(K::RESOURCE, namespace, name, object.to_json_value(), sub, &options)
                .await?,
        )
    }
}

impl Default for ServiceRanges {
    fn default() -> Self {
        use pontoon_model::names;
        let range = |text: &str| text.parse().expect("the default range is well formed");
        Self {
            service_cidr: range(names::SERVICE_CIDR),
            cluster_cidr: range(names::CLUSTER_CIDR),
            node_ports: names::NODE_PORTS,
            listeners: Vec::new(),
        }
    }
}

fn typed<K: Typed>(object: &Object) -> Result<K, Status> {
    object.typed().map_err(|e| Status::internal(e.to_string()))
}
