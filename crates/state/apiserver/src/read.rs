//! Gets, lists and watches objects.

use futures::future::BoxFuture;
use pontoon_model::object::Object;
use pontoon_model::resource::Resource;
use pontoon_model::status::Status;
use pontoon_store::{Range, Read};

use crate::error::read_error;
use crate::objects::Objects;
use crate::options::{ListOptions, WatchOptions};
use crate::storage::list::{DamagedObject, List};
use crate::storage::watch::ObjectWatch;

impl Objects {
    /// Gets the newest state of an object (linearizable).
    pub fn get<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(self.storage.load(resource, namespace, name, Read::Linearizable))
    }

    /// Gets an object from this member's copy of the state, which may be behind.
    pub fn get_local<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        name: &'a str,
    ) -> BoxFuture<'a, Result<Object, Status>> {
        Box::pin(self.storage.load(resource, namespace, name, Read::Local))
    }

    /// Lists a resource in one namespace or in all.
    pub fn list<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<List, Status>> {
        Box::pin(self.storage.list(resource, namespace, options))
    }

    /// [`Objects::list`], but separates the objects whose stored values are damaged.
    pub fn list_intact<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        options: &'a ListOptions,
    ) -> BoxFuture<'a, Result<(List, Vec<DamagedObject>), Status>> {
        Box::pin(self.storage.list_intact(resource, namespace, options))
    }

    /// Watches a resource in one namespace or in all.
    pub fn watch<'a>(
        &'a self,
        resource: &'static Resource,
        namespace: Option<&'a str>,
        options: WatchOptions,
    ) -> BoxFuture<'a, Result<ObjectWatch, Status>> {
        Box::pin(ObjectWatch::start(&self.storage, resource, namespace, options))
    }

    /// The stored resources that have objects in a namespace. It takes one linearizable read,
    /// however many kinds there are.
    pub fn resources_in<'a>(
        &'a self,
        namespace: &'a str,
    ) -> BoxFuture<'a, Result<Vec<&'static Resource>, Status>> {
        Box::pin(async move {
            let registry = self.kinds().newest_registry().await?;
            let mut found: Vec<&'static Resource> = Vec::new();
            let namespaced = registry.stored().filter(|resource| resource.namespaced);
            let store = self.store();
            for resource in Vec::from_iter(namespaced) {
                let all =
                    Range { count_only: true, ..Range::prefix(resource.prefix(Some(namespace))) };
                let all = store.range(all, Read::Local).await.map_err(|e| read_error(&e))?;
                found.extend((all.count > 0).then_some(resource));
            }
            Ok(found)
        })
    }
}
