//! Aggregated APIs: group versions that an APIService passes on to a Service.
//!
//! Every manager follows the APIServices, and checks each server in the background, so that
//! discovery waits for none. The leader writes what it finds into their status. Requests are passed
//! on while that says `Available`.

mod checks;
mod client;
mod merge;
mod namespaces;
mod registration;
mod remote;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use pontoon_apiserver::{AggregatedObjects, AggregatedRead, Informer, ListOptions, Objects};
use pontoon_http::{NodeProxy, percent};
use pontoon_model::object::Object;
use pontoon_model::resource::API_SERVICES;
use pontoon_model::status::Status;
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use client::{Client, set_user};
use remote::{Checked, Endpoint};
pub(crate) use remote::{Remote, Remotes};

/// How long a request waits until the APIServices are read.
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The pause in which changes gather.
const PAUSE: Duration = Duration::from_millis(20);
/// The pause after the store has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The aggregated APIs, as one manager knows them.
pub(crate) struct Aggregator {
    objects: Objects,
    pub client: Arc<Client>,
    /// `None` until they are read.
    remotes: watch::Sender<Option<Arc<Remotes>>>,
    shutdown: CancellationToken,
}

impl Aggregator {
    /// Follows the APIServices until `shutdown` is cancelled. Requires a tokio runtime.
    pub(crate) fn start(
        objects: &Objects,
        nodes: Arc<dyn NodeProxy>,
        shutdown: &CancellationToken,
    ) -> Arc<Self> {
        // A webhook may need the API whose status is written.
        let objects = objects.without_plugins();
        let client = Arc::new(Client::new(&objects, nodes));
        let remotes = watch::Sender::new(None);
        let aggregator = Arc::new(Self { objects, client, remotes, shutdown: shutdown.clone() });
        aggregator.objects.aggregated().set(Arc::<Self>::downgrade(&aggregator));
        aggregator.spawn(Arc::clone(&aggregator).follow());
        aggregator
    }

    /// Keeps the local APIServices and what servers trust, until it is dropped.
    pub(crate) fn lead(&self) -> BoxFuture<'static, ()> {
        registration::run(self.objects.clone(), self.remotes.subscribe()).boxed()
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(task.boxed()));
    }

    /// The aggregated APIs; 503 if they cannot be read.
    pub(crate) async fn remotes(&self) -> Result<Arc<Remotes>, Status> {
        if self.remotes.borrow().is_none() {
            let mut remotes = self.remotes.subscribe();
            timeout(LOAD_TIMEOUT, remotes.wait_for(Option::is_some).map(drop)).await.ok();
        }
        self.remotes.borrow().clone().ok_or_else(|| {
            Status::service_unavailable("this manager has not read the APIServices yet")
        })
    }

    /// Whether the store has an APIService with a Service for this group version, which
    /// [`Aggregator::remotes`] may still lack.
    pub(crate) async fn is_registered(&self, group: &str, version: &str) -> bool {
        let name = format!("{version}.{group}");
        let stored = self.objects.get_local(API_SERVICES, None, &name).await;
        stored.is_ok_and(|object| object.typed().is_ok_and(|typed| Endpoint::of(&typed).is_some()))
    }

    /// Reads this manager's copy of the store, which needs no leader, after each change.
    async fn follow(self: Arc<Self>) {
        let mut changes = Informer::of(&self.objects, &[API_SERVICES], &self.shutdown);
        let local = ListOptions { resource_version: Some(0), ..ListOptions::default() };
        loop {
            match self.objects.list_intact(API_SERVICES, None, &local).await {
                Ok((list, _damaged)) => self.publish(&list.items),
                Err(status) => {
                    tracing::debug!(error = status.message, "cannot list the APIServices");
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            if changes.next().await.is_none() {
                return;
            }
            sleep(PAUSE).await;
            while changes.next().now_or_never().flatten().is_some() {}
        }
    }

    fn publish(&self, stored: &[Object]) {
        let known = self.remotes.borrow().clone().unwrap_or_default();
        let remotes = Remotes::new(stored.iter().filter_map(|object| self.remote(object, &known)));
        self.remotes.send_replace(Some(Arc::new(remotes)));
    }

    /// The API of an APIService that is not local. Its checks go on while its endpoint stays.
    fn remote(&self, object: &Object, known: &Remotes) -> Option<Remote> {
        let typed = object.typed().ok()?;
        let (endpoint, revision) = (Endpoint::of(&typed)?, object.meta.resource_version);
        let mut known = known.served.iter().chain(&known.waiting);
        if let Some(same) = known.find(|one| one.checked.endpoint == endpoint) {
            if same.revision != revision {
                same.checked.check_soon();
            }
            return Some(Remote::new(&typed, revision, same.checked.clone(), same.checks.clone()));
        }
        let (checked, stop) = (Arc::new(Checked::new(endpoint)), self.shutdown.child_token());
        let checks = checks::run(self.objects.clone(), self.client.clone(), checked.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(checks.boxed()));
        Some(Remote::new(&typed, revision, checked, Arc::new(stop.drop_guard())))
    }
}

impl AggregatedObjects for Aggregator {
    fn delete_in<'a>(&'a self, namespace: &'a str) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(async move {
            let remotes = self.remotes().await?;
            namespaces::empty(&self.objects, &self.client, &remotes, namespace).await
        })
    }

    fn read<'a>(&'a self, read: AggregatedRead<'a>) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move {
            let AggregatedRead { group, segments, parameters } = read;
            let remotes = self.remotes().await.map_err(|status| status.message)?;
            let checked = remotes.preferred(group).map(|remote| remote.checked.clone());
            let checked = checked.ok_or_else(|| {
                format!("no APIService for {group} is available; see `kubectl get apiservices`")
            })?;
            drop(remotes);
            let segments = Vec::from_iter(segments.iter().map(percent::encode));
            let query =
                parameters.iter().map(|(name, text)| format!("{name}={}", percent::encode(text)));
            let (endpoint, query) = (&checked.endpoint, Vec::from_iter(query).join("&"));
            let path = format!("/{}/{}?{query}", endpoint.path(), segments.join("/"));
            let body =
                checks::call(&self.client, endpoint, Method::GET, path.trim_end_matches('?'));
            let body = body.await.map_err(|error| error.message)?;
            serde_json::from_slice(&body).map_err(|e| format!("read the response of {group}: {e}"))
        })
    }
}
