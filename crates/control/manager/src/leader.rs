//! The leader's work: controllers, the scheduler, node health, node leases, the rotation of gossip
//! keys, the keys of service accounts' tokens, the encryption of Secrets, reserved addresses, the
//! networks of removed nodes, the certificates of Ingresses, and the protocol version.
//!
//! For a short time two managers may believe that they lead. So every write depends on the revision
//! that it is based on, and those of the old leader fail.

mod actions;
mod autoscalers;
mod certificates;
mod context;
mod controllers;
#[cfg(test)]
mod definition_tests;
mod enqueue;
mod flow_schemas;
mod gossip_keys;
#[cfg(test)]
mod hanging_webhook;
mod ingress_class;
mod leases;
pub mod liveness;
mod metrics;
mod node_networks;
pub mod pod_leases;
mod protocol;
mod queue;
mod reservations;
mod scheduling;
mod secrets;
mod signer;
#[cfg(test)]
mod testing;
mod token_keys;
mod traefik_hints;
mod walk;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use pontoon_apiserver::{Objects, WriteOptions, WrittenPart};
use pontoon_backoff::Schedule;
use pontoon_model::conditions::ConditionStatus;
use pontoon_model::names::{
    ANNOTATIONS_DEFAULT_CLASS, MANAGER_API_SERVER, PARAMETER_REPLICATED, PROVISIONER_LOCAL,
    SERVICE_CIDR_NAME, STORAGE_CLASS_LOCAL, STORAGE_CLASS_REPLICATED,
};
use pontoon_model::priority::SYSTEM_CLASSES;
use pontoon_model::resource::{PRIORITY_CLASSES, SERVICE_CIDRS, STORAGE_CLASSES};
use pontoon_model::status::Status;
use pontoon_store::Leadership;
use pontoon_supervisor::supervise_until;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

pub use context::Leader;
pub use metrics::write_metrics;

/// First and longest backoff between attempts to list all objects. Once it is the longest, the
/// tasks that do not need the missing objects start.
const CATCH_UP_BACKOFF: Schedule = Schedule::new(Duration::from_millis(50), Duration::from_secs(2));
/// First and longest backoff between attempts to create the default objects.
const BOOTSTRAP_BACKOFF: Schedule =
    Schedule::new(Duration::from_millis(100), Duration::from_secs(5));

/// Runs for one term, and returns once its token is cancelled.
type Task = fn(Leader, CancellationToken) -> BoxFuture<'static, ()>;

const TASKS: &[(&str, Task)] = &[
    ("default-objects", |leader, stop| bootstrap(leader.objects, stop).boxed()),
    ("liveness", |leader, stop| liveness::run(leader, stop).boxed()),
    ("leases", |leader, stop| leases::run(leader, stop).boxed()),
    ("gossip-keys", |leader, stop| gossip_keys::run(leader, stop).boxed()),
    ("token-keys", |leader, stop| token_keys::run(leader, stop).boxed()),
    ("protocol", |leader, stop| protocol::run(leader, stop).boxed()),
    ("secrets", |leader, stop| secrets::run(leader, stop).boxed()),
    ("reservations", |leader, stop| reservations::run(leader, stop).boxed()),
    ("node-networks", |leader, stop| node_networks::run(leader, stop).boxed()),
    ("certificates", |leader, stop| certificates::run(leader, stop).boxed()),
    ("flow-schemas", |leader, stop| flow_schemas::run(leader, stop).boxed()),
    ("signer", |leader, stop| signer::run(leader, stop).boxed()),
    ("traefik-hints", |leader, stop| traefik_hints::run(leader, stop).boxed()),
    ("autoscalers", |leader, stop| autoscalers::run(leader, stop).boxed()),
    ("scheduling", |leader, stop| scheduling::run(leader, stop).boxed()),
];

impl Leader {
    /// Runs the leader's tasks whenever this manager is elected, until `stop` is cancelled.
    pub async fn run(self, mut leadership: watch::Receiver<Leadership>, stop: CancellationToken) {
        while wait_for_election(&mut leadership, &stop).await {
            tracing::info!("this manager is the leader");
            let term = leadership.borrow().term;
            self.view.begin_term(term, &self.objects);
            let (tasks, term_end) = (TaskTracker::new(), stop.child_token());
            let lead = async {
                self.catch_up_and_start(&tasks, &term_end).await;
                std::future::pending::<()>().await;
            };
            tokio::select! {
                () = lead => {}
                // Another manager may have led in between.
                ended = leadership.wait_for(|l| !l.is_me || l.term != term) => drop(ended),
                () = stop.cancelled() => {}
            }
            term_end.cancel();
            tasks.close();
            tasks.wait().await;
            tracing::info!("this manager lost its leadership");
        }
    }

    /// Lists all objects, and starts the tasks of one term. Resources that cannot be listed are
    /// retried. If that takes long, only the tasks that need them continue to wait.
    async fn catch_up_and_start(&self, tasks: &TaskTracker, term_end: &CancellationToken) {
        self.view.wait_until_synced().await;
        let (mut backoff, mut has_started) = (CATCH_UP_BACKOFF.start(), false);
        loop {
            let is_complete = self.view.catch_up(&self.objects).await;
            if !has_started && (is_complete || backoff.is_at_max()) {
                self.start_tasks(tasks, term_end);
                has_started = true;
            }
            if is_complete {
                return;
            }
            tokio::time::sleep(backoff.next_exact_delay()).await;
        }
    }

    /// Starts the tasks of one term. `term_end` is cancelled when the term ends, and stops them.
    fn start_tasks(&self, tasks: &TaskTracker, term_end: &CancellationToken) {
        for &(name, run) in TASKS {
            let (leader, stop) = (self.clone(), term_end.clone());
            let start = move || run(leader.clone(), stop.clone());
            tasks.spawn(supervise_until(name, term_end.clone(), start));
        }
        // One task passes the changes to the controllers, and each controller has a task.
        let runners = Arc::new(enqueue::Runners::new());
        let (view, stop, all) = (Arc::clone(&self.view), term_end.clone(), Arc::clone(&runners));
        let enqueue = move || {
            let (view, stop, all) = (Arc::clone(&view), stop.clone(), Arc::clone(&all));
            async move { all.enqueue_changes(&view, stop).await }
        };
        tasks.spawn(supervise_until("changes", term_end.clone(), enqueue));
        for index in 0..runners.all.len() {
            let (leader, stop, runners) = (self.clone(), term_end.clone(), Arc::clone(&runners));
            let name = runners.all[index].controller.name;
            let control = move || {
                let (leader, stop, runners) = (leader.clone(), stop.clone(), Arc::clone(&runners));
                async move { runners.all[index].run(leader, &runners.resync, stop).await }
            };
            tasks.spawn(supervise_until(name, term_end.clone(), control));
        }
    }
}

/// Waits until this manager is elected. False if `stop` was cancelled, even if it leads by then.
async fn wait_for_election(
    leadership: &mut watch::Receiver<Leadership>,
    stop: &CancellationToken,
) -> bool {
    tokio::select! {
        biased;
        () = stop.cancelled() => false,
        elected = leadership.wait_for(|l| l.is_me) => elected.is_ok(),
    }
}

/// Creates the default namespaces, priority classes, roles, bindings, IngressClass, StorageClass
/// and ServiceCIDR, and adds what existing roles lack. No webhook is asked: it may need them.
///
/// # Errors
/// When the store cannot be read or written.
pub async fn create_default_objects(objects: &Objects) -> Result<(), Status> {
    let objects = &objects.without_plugins();
    objects.bootstrap().await?;
    let classes = SYSTEM_CLASSES.iter().map(|class| (PRIORITY_CLASSES, class.object()));
    objects.ensure(&classes.collect::<Vec<_>>(), |_, _| None).await?;
    objects.ensure(&pontoon_rbac::default_objects(), pontoon_rbac::reconcile).await?;
    ingress_class::ensure(objects).await?;
    // What users have changed in the classes stays.
    let classes = [default_class(), replicated_class()].map(|class| (STORAGE_CLASSES, class));
    objects.ensure(&classes, |_, _| None).await?;
    ensure_service_cidr(objects).await
}

/// Shows the range of Services as a ServiceCIDR that is ready.
async fn ensure_service_cidr(objects: &Objects) -> Result<(), Status> {
    let spec = json!({"cidrs": [objects.config().service_cidr.to_string()]});
    let mut range = json!({"metadata": {"name": SERVICE_CIDR_NAME}, "spec": spec});
    objects.ensure(&[(SERVICE_CIDRS, range.clone())], |_, _| None).await?;
    let stored = objects.get(SERVICE_CIDRS, None, SERVICE_CIDR_NAME).await?;
    // With the same time, a second write changes nothing.
    let since = stored.meta.creation_timestamp.unwrap_or_default().to_string();
    range["status"] = json!({"conditions": [{
        "type": "Ready", "status": ConditionStatus::True, "lastTransitionTime": since,
        "reason": "", "message": "Kubernetes default Service CIDR is ready",
    }]});
    let (part, options) = (WrittenPart::Status, WriteOptions::by(MANAGER_API_SERVER));
    objects.update(SERVICE_CIDRS, None, SERVICE_CIDR_NAME, range, part, &options).await.map(drop)
}

/// The StorageClass whose volumes are directories on the nodes.
fn default_class() -> Value {
    json!({
        "metadata": {
            "name": STORAGE_CLASS_LOCAL,
            "annotations": {ANNOTATIONS_DEFAULT_CLASS[0]: "true"},
        },
        "provisioner": PROVISIONER_LOCAL,
        "volumeBindingMode": "WaitForFirstConsumer",
        "allowVolumeExpansion": true,
    })
}

/// The StorageClass whose volumes have copies on two nodes.
fn replicated_class() -> Value {
    let mut class = default_class();
    class["metadata"] = json!({"name": STORAGE_CLASS_REPLICATED});
    class["parameters"] = json!({PARAMETER_REPLICATED: "true"});
    class
}

/// Creates the default objects, unless the term ends first.
async fn bootstrap(objects: Objects, term_end: CancellationToken) {
    // A write may wait long for a leader; the end of the term must not wait for the write.
    tokio::select! {
        () = retry_default_objects(&objects) => {}
        () = term_end.cancelled() => {}
    }
}

/// Creates the default objects, retrying until they exist.
async fn retry_default_objects(objects: &Objects) {
    let mut backoff = BOOTSTRAP_BACKOFF.start();
    while let Err(status) = create_default_objects(objects).await {
        tracing::warn!(error = status.message, "cannot create the default namespaces and roles");
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stopping_manager_does_not_lead_again() {
        let leadership = Leadership { leader: Some(1), is_me: true, term: 1 };
        let (_sender, mut leadership) = watch::channel(leadership);
        let stop = CancellationToken::new();
        assert!(wait_for_election(&mut leadership, &stop).await);
        stop.cancel();
        // Both conditions hold now, and `select!` could choose either. So try it many times.
        for _ in 0..64 {
            assert!(!wait_for_election(&mut leadership, &stop).await);
        }
    }

    #[tokio::test]
    async fn the_range_of_services_is_shown_once() {
        let dir = tempfile::tempdir().unwrap();
        let config = pontoon_store::StoreConfig::new(dir.path(), 1);
        let objects = Objects::new(pontoon_cluster::testing::store(config).await);
        let ensure = async || {
            ensure_service_cidr(&objects).await.unwrap();
            objects.get(SERVICE_CIDRS, None, SERVICE_CIDR_NAME).await.unwrap().value().unwrap()
        };
        let range = ensure().await;
        assert_eq!(range["spec"]["cidrs"], json!([pontoon_model::names::SERVICE_CIDR]));
        assert_eq!(range["status"]["conditions"][0]["status"], "True");
        assert_eq!(ensure().await, range);
    }
}
