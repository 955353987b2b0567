//! Node leases, for Kubernetes clients that read them; Pontoon itself does not. The leader renews
//! the leases of all live nodes at once, so that the writes share one raft entry and one fsync.
//! Each Lease is owned by its Node, so garbage collection removes both.

use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Key, Liveness};
use pontoon_model::names::NAMESPACE_NODE_LEASE;
use pontoon_model::resource;
use pontoon_model::status::Status;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// The duration of a lease, as in kubelet.
const DURATION_SECONDS: i64 = 40;
/// How often leases are renewed, as in kubelet.
const RENEW_INTERVAL: Duration = Duration::from_secs(10);
/// Leases that were renewed less than this ago are skipped: after an election, the previous leader
/// has just renewed them.
const RECENTLY: SignedDuration = SignedDuration::from_secs(5);
/// Leases written concurrently.
const CONCURRENT_WRITES: usize = 256;

/// Renews leases until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let mut tick = tokio::time::interval(RENEW_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let renewing = async {
        loop {
            tick.tick().await;
            let renewals = due_renewals(&leader.view.read(), Timestamp::now());
            let writes = futures::stream::iter(renewals).map(|renewal| write(&leader, renewal));
            writes.buffer_unordered(CONCURRENT_WRITES).for_each(async |()| ()).await;
        }
    };
    tokio::select! {
        () = renewing => {}
        () = stop.cancelled() => {}
    }
}

/// A Lease to be created or renewed.
#[derive(Debug, PartialEq)]
struct Renewal {
    /// The node's name, which is also that of its Lease.
    node: String,
    /// Whether the Lease must be created.
    is_new: bool,
    body: Value,
}

/// The leases to renew: those of live nodes, without recently renewed ones.
fn due_renewals(cache: &Cache, now: Timestamp) -> Vec<Renewal> {
    let alive = |node: &&std::sync::Arc<Node>| {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        cache.liveness(name) == Some(Liveness::Alive) && node.metadata.deletion_timestamp.is_none()
    };
    cache.list::<Node>(None).filter(alive).filter_map(|node| renewal(cache, node, now)).collect()
}

/// The Lease of a node with the current time, or `None` if it was renewed recently.
fn renewal(cache: &Cache, node: &Node, now: Timestamp) -> Option<Renewal> {
    let (name, uid) = (node.metadata.name.clone()?, node.metadata.uid.clone()?);
    let key = Key::new(resource::LEASES, Some(NAMESPACE_NODE_LEASE), &name);
    let existing = cache.entry(&key);
    let renewed_at =
        existing.and_then(|entry| entry.object.typed::<Lease>().ok()?.spec?.renew_time);
    if renewed_at.is_some_and(|at| now.duration_since(at.0).abs() < RECENTLY) {
        return None;
    }
    let body = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {
            "name": name,
            "namespace": NAMESPACE_NODE_LEASE,
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Node", "name": name, "uid": uid }],
        },
        "spec": {
            "holderIdentity": name,
            "leaseDurationSeconds": DURATION_SECONDS,
            "renewTime": format!("{now:.6}"),
        },
    });
    Some(Renewal { node: name, is_new: existing.is_none(), body })
}

/// Writes a Lease. A failed write is retried in the next round.
async fn write(leader: &Leader, renewal: Renewal) {
    let Renewal { node, is_new, body } = renewal;
    let (objects, options) = (leader.objects.without_plugins(), WriteOptions::default());
    let (leases, namespace) = (resource::LEASES, Some(NAMESPACE_NODE_LEASE));
    let written: Result<_, Status> = if is_new {
        objects.create(leases, namespace, body, &options).await
    } else {
        let patch = Patch::Merge(body);
        objects.patch(leases, namespace, &node, &patch, WrittenPart::None, &options).await
    };
    match written {
        Ok(lease) => leader.view.apply_written(lease),
        Err(status) => tracing::debug!(node, error = status.message, "cannot renew a node lease"),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cache::{CachedObject, ClusterSettings};
    use pontoon_model::object::Object;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn put(cache: &mut Cache, resource: &'static resource::Resource, value: Value) {
        let revision = 1;
        let object = Object::from_value(resource, value, revision).unwrap();
        cache.apply_written(CachedObject::read(&Key::of(&object), object).unwrap());
    }

    /// A watch cache with these nodes. The leader has not checked those without a liveness yet.
    fn cache(nodes: &[(&str, Option<Liveness>)]) -> Cache {
        let mut cache = Cache::new(ClusterSettings::default());
        for (name, liveness) in nodes {
            let meta = json!({"name": name, "uid": format!("uid-{name}")});
            put(&mut cache, resource::NODES, json!({"metadata": meta}));
            if let Some(liveness) = *liveness {
                cache.set_liveness(name, liveness);
            }
        }
        cache
    }

    /// The nodes whose leases are due at this second, and whether the Lease has to be created.
    fn due_nodes(cache: &Cache, second: i64) -> Vec<(String, bool)> {
        let renewals = due_renewals(cache, at(second)).into_iter();
        renewals.map(|renewal| (renewal.node, renewal.is_new)).collect()
    }

    #[test]
    fn only_leases_of_live_nodes_are_renewed() {
        let mut cache =
            cache(&[("a", Some(Liveness::Alive)), ("b", Some(Liveness::Lost)), ("c", None)]);
        assert_eq!(due_nodes(&cache, 0), [("a".to_owned(), true)]);
        cache.set_liveness("b", Liveness::Alive);
        cache.set_liveness("a", Liveness::DaemonDown);
        assert_eq!(due_nodes(&cache, 1), [("b".to_owned(), true)]);
    }

    #[test]
    fn a_lease_has_the_usual_fields_and_its_node_as_owner() {
        let mut cache = cache(&[("a", Some(Liveness::Alive))]);
        let body = due_renewals(&cache, at(0)).remove(0).body;
        let lease: Lease = serde_json::from_value(body.clone()).unwrap();
        let spec = lease.spec.unwrap();
        assert_eq!(spec.holder_identity.as_deref(), Some("a"));
        assert_eq!(spec.lease_duration_seconds, Some(40));
        assert_eq!(spec.renew_time.map(|time| time.0), Some(at(0)));
        assert_eq!(lease.metadata.owner_references.unwrap()[0].uid, "uid-a");
        put(&mut cache, resource::LEASES, body);
        assert_eq!(due_nodes(&cache, 4), [], "it was renewed recently");
        assert_eq!(due_nodes(&cache, 10), [("a".to_owned(), false)]);
    }
}
