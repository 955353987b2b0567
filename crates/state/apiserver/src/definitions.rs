//! Derives the served resources from the CustomResourceDefinitions in this manager's copy of the
//! store. A task follows their changes, and a request that must not lag behind that task refreshes
//! them itself. A refresh compares revisions, and parses only the definitions that have changed.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use pontoon_crd::Definition;
use pontoon_model::resource::{
    CUSTOM_RESOURCE_DEFINITIONS, CustomKind, CustomNames, CustomResources, CustomVersion, Resource,
    ResourceRegistry,
};
use pontoon_model::status::Status;
use pontoon_store::{Compare, KeyValue, Range, RangeResponse, Read, Store, WatchRequest};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::error::read_error;
use crate::provided::ProvidedDefinitions;

/// The pause before the definitions are watched again, after a watch has failed.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// What an established definition serves. It outlives changes of the definition's metadata and
/// conditions, and so do its compiled schemas and its watches.
pub(crate) struct DefinedKind {
    pub(crate) definition: Arc<Definition>,
    resources: CustomKind,
    /// Objects that were written after this revision are pruned and defaulted by these schemas.
    pub(crate) since: u64,
    /// Is cancelled when the definition serves something else, or nothing.
    pub(crate) replaced: CancellationToken,
}

/// A definition in the store. The default stands for one that does not exist.
#[derive(Clone, Default)]
pub(crate) struct StoredDefinition {
    revision: u64,
    pub(crate) is_terminating: bool,
    /// `None` unless it is established.
    pub(crate) kind: Option<Arc<DefinedKind>>,
}

impl StoredDefinition {
    /// The condition that this is still the definition of the resource.
    pub(crate) fn unchanged(&self, resource: &Resource) -> Compare {
        Compare::unchanged(key_of(resource.group, resource.plural), self.revision)
    }
}

/// All definitions at one revision.
#[derive(Default)]
struct Snapshot {
    revision: u64,
    /// A provided definition has the revision 0, like any key that doesn't exist.
    by_key: BTreeMap<Bytes, StoredDefinition>,
    has_provided: bool,
}

impl Snapshot {
    /// Whether it has exactly these definitions, which are ordered by their keys.
    fn has(&self, stored: &[Arc<KeyValue>]) -> bool {
        let known = self.by_key.iter().map(|(key, definition)| (key, definition.revision));
        known
            .filter(|(_, revision)| *revision != 0)
            .eq(stored.iter().map(|kv| (&kv.key, kv.mod_revision)))
    }

    fn kinds(&self) -> impl Iterator<Item = &Arc<DefinedKind>> {
        self.by_key.values().filter_map(|definition| definition.kind.as_ref())
    }
}

/// The definitions that this manager knows, and the registry that follows from them.
pub(crate) struct Definitions {
    store: Store,
    snapshot: RwLock<Arc<Snapshot>>,
    /// Changes after the snapshot, so that whoever has a resource finds its definition.
    pub(crate) registry: watch::Sender<ResourceRegistry>,
    /// Is held while the next snapshot is made.
    resources: Mutex<CustomResources>,
    pub(crate) provided: OnceLock<ProvidedDefinitions>,
}

impl Definitions {
    pub(crate) fn new(store: Store) -> Arc<Self> {
        let registry = watch::Sender::new(ResourceRegistry::default());
        Arc::new(Self {
            store,
            snapshot: RwLock::default(),
            registry,
            resources: Mutex::default(),
            provided: OnceLock::new(),
        })
    }

    /// Refreshes the definitions after each change, until the store stops.
    pub(crate) async fn follow(self: Arc<Self>) {
        let request = WatchRequest::prefix(CUSTOM_RESOURCE_DEFINITIONS.prefix(None));
        loop {
            let mut changes = self.store.watch(request.clone()).ok();
            while let Some(watch) = &mut changes {
                if let Err(status) = self.refresh(Read::Local).await {
                    tracing::warn!(
                        error = status.message,
                        "cannot read the custom kinds; retrying"
                    );
                    break;
                }
                match watch.next().await {
                    Some(Ok(_)) => {}
                    Some(Err(_)) => break,
                    None => return,
                }
            }
            tokio::time::sleep(WATCH_PAUSE).await;
        }
    }

    /// Reads all definitions, and returns the registry as of that read or later.
    pub(crate) async fn refresh(self: &Arc<Self>, read: Read) -> Result<ResourceRegistry, Status> {
        let all = Range::prefix(CUSTOM_RESOURCE_DEFINITIONS.prefix(None));
        let stored = self.store.range(all, read).await.map_err(|e| read_error(&e))?;
        // While the lock is held, the registry may be older than the snapshot.
        let snapshot = self.snapshot();
        let is_current = snapshot.has(&stored.kvs)
            && snapshot.has_provided == self.provided.get().is_some()
            && self.resources.try_lock().is_some();
        if !is_current {
            let this = Arc::clone(self);
            // At the start there may be hundreds of megabytes to scan.
            let applied = tokio::task::spawn_blocking(move || this.apply(&stored)).await;
            applied.map_err(|e| Status::service_unavailable(format!("load custom kinds: {e}")))?;
        }
        Ok(self.registry.borrow().clone())
    }

    /// The definition of a custom resource as it was last read.
    pub(crate) fn known(&self, resource: &Resource) -> StoredDefinition {
        let key = key_of(resource.group, resource.plural);
        let mut found = self.snapshot().by_key.get(key.as_bytes()).cloned().unwrap_or_default();
        // The resource may be that of a deleted definition with the same name.
        let stored = resource.stored_as.unwrap_or(resource);
        found.kind.take_if(|kind| !std::ptr::eq(kind.resources.stored, stored));
        found
    }

    /// The definition of a custom resource as this manager's store has it now.
    pub(crate) async fn current(
        self: &Arc<Self>,
        resource: &Resource,
    ) -> Result<StoredDefinition, Status> {
        let key = Range::key(key_of(resource.group, resource.plural));
        let stored = self.store.range(key, Read::Local).await.map_err(|e| read_error(&e))?;
        let known = self.known(resource);
        if known.revision == stored.kvs.first().map_or(0, |kv| kv.mod_revision) {
            return Ok(known);
        }
        self.refresh(Read::Local).await?;
        Ok(self.known(resource))
    }

    fn snapshot(&self) -> Arc<Snapshot> {
        Arc::clone(&self.snapshot.read())
    }

    fn apply(&self, stored: &RangeResponse) {
        let mut resources = self.resources.lock();
        let old = self.snapshot();
        let provided = self.provided.get();
        let has_provided = provided.is_some();
        if (old.revision, old.has_provided) >= (stored.revision, has_provided) {
            return;
        }
        let entries = stored.kvs.iter().map(|kv| match old.by_key.get(&kv.key) {
            Some(known) if known.revision == kv.mod_revision => (kv.key.clone(), known.clone()),
            known => (kv.key.clone(), read(kv, known, &mut resources)),
        });
        let mut new =
            Snapshot { revision: stored.revision, by_key: entries.collect(), has_provided };
        for (key, json) in provided.iter().flat_map(|provided| &provided.all) {
            let entry = new.by_key.entry(key.clone()).or_default();
            if entry.kind.is_none() {
                let before = old.by_key.get(key).and_then(|before| before.kind.as_ref());
                entry.kind = provided_kind((key, json), before, stored.revision, &mut resources);
            }
        }
        let new = Arc::new(new);
        *self.snapshot.write() = Arc::clone(&new);
        if old.kinds().map(Arc::as_ptr).eq(new.kinds().map(Arc::as_ptr)) {
            return;
        }
        let kinds = new.kinds().map(|kind| &kind.resources);
        self.registry.send_replace(ResourceRegistry::with_custom(kinds));
        for (key, definition) in &old.by_key {
            let next = new.by_key.get(key).and_then(|next| next.kind.as_ref());
            if let Some(kind) = &definition.kind
                && next.is_none_or(|next| !Arc::ptr_eq(kind, next))
            {
                kind.replaced.cancel();
            }
        }
    }
}

/// The key of the definition of a resource.
fn key_of(group: &str, plural: &str) -> String {
    CUSTOM_RESOURCE_DEFINITIONS.key(None, &format!("{plural}.{group}"))
}

/// Reads a definition that is new or has changed. One that cannot be served is logged.
fn read(
    kv: &KeyValue,
    before: Option<&StoredDefinition>,
    resources: &mut CustomResources,
) -> StoredDefinition {
    let mut stored = StoredDefinition { revision: kv.mod_revision, ..StoredDefinition::default() };
    let kind = Definition::parse(&kv.value).map_err(|e| e.to_string()).and_then(|definition| {
        stored.is_terminating = definition.is_terminating;
        match before.and_then(|before| before.kind.as_ref()) {
            _ if !definition.is_established() => Ok(None),
            Some(kind) if kind.definition.serves_like(&definition) => Ok(Some(Arc::clone(kind))),
            _ => define(&kv.key, kv.mod_revision, definition, resources).map(Some),
        }
    });
    stored.kind = kind.unwrap_or_else(|error| {
        let key = String::from_utf8_lossy(&kv.key);
        tracing::error!(%key, error, "cannot serve a CustomResourceDefinition");
        None
    });
    stored
}

/// The kind of a provided definition. Only these definitions have no uid.
fn provided_kind(
    (key, json): (&Bytes, &Bytes),
    before: Option<&Arc<DefinedKind>>,
    revision: u64,
    resources: &mut CustomResources,
) -> Option<Arc<DefinedKind>> {
    if let Some(kind) = before.filter(|kind| kind.definition.uid.is_empty()) {
        return Some(Arc::clone(kind));
    }
    let definition = Definition::parse(json).map_err(|e| e.to_string());
    let kind = definition.and_then(|definition| define(key, revision, definition, resources));
    kind.inspect_err(|error| tracing::error!(%error, "cannot serve a provided custom kind")).ok()
}

fn define(
    key: &Bytes,
    since: u64,
    definition: Definition,
    resources: &mut CustomResources,
) -> Result<Arc<DefinedKind>, String> {
    let names = names_of(&definition);
    if *key != key_of(&names.group, &names.plural) {
        return Err("its accepted plural name and its group are not those in its name".to_owned());
    }
    Ok(Arc::new(DefinedKind {
        resources: resources.intern(&names).map_err(|e| e.to_string())?,
        definition: Arc::new(definition),
        since,
        replaced: CancellationToken::new(),
    }))
}

fn names_of(definition: &Definition) -> CustomNames {
    let names = definition.accepted_names.clone();
    let served = definition.versions.iter().filter(|version| version.served);
    let versions = served.map(|version| CustomVersion {
        name: version.name.clone(),
        has_status: version.has_status,
        has_scale: version.scale.is_some(),
        selectable_fields: version.selectable_fields.clone(),
    });
    CustomNames {
        group: definition.group.clone(),
        kind: names.kind,
        list_kind: names.list_kind,
        singular: names.singular,
        plural: names.plural,
        short_names: names.short_names,
        categories: names.categories,
        namespaced: definition.namespaced,
        versions: versions.collect(),
    }
}

/// Refuses a new custom object if its definition is gone, or is being deleted.
pub(crate) fn check_creation(
    resource: &Resource,
    name: &str,
    definition: &StoredDefinition,
) -> Result<(), Status> {
    if definition.kind.is_none() {
        return Err(Status::no_such_path());
    }
    if definition.is_terminating {
        let why = "create not allowed while custom resource definition is terminating";
        return Err(Status::forbidden(resource, name, why));
    }
    Ok(())
}
