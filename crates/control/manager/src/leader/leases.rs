//! Node leases, for Kubernetes clients that read them; Pontoon itself does not. The leader renews a
//! limited number in each round, so in a large cluster they take turns, and last longer. Each Lease
//! is owned by its Node, so garbage collection removes both.

use std::time::Duration;

use futures::StreamExt;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::{Cache, Liveness};
use pontoon_model::names::NAMESPACE_NODE_LEASE;
use pontoon_model::resource;
use pontoon_model::settings::NODE_LEASE_RATE;
use pontoon_model::status::Status;
use serde_json::{Value, json};
use tokio::time::MissedTickBehavior;
use tokio_util::sync::CancellationToken;

use super::context::Leader;

/// The duration of a lease that is renewed in each round, as in kubelet.
const DURATION_SECONDS: i64 = 40;
/// The time between two rounds, as in kubelet.
const ROUND_SECONDS: i64 = 10;
/// Leases that were renewed less than this ago are skipped: after an election, the previous leader
/// has just renewed them.
const RECENT_SECONDS: i64 = 5;
/// Leases written concurrently.
const CONCURRENT_WRITES: usize = 256;

/// Renews leases until `stop` is cancelled.
pub(super) async fn run(leader: Leader, stop: CancellationToken) {
    let mut tick = tokio::time::interval(Duration::from_secs(ROUND_SECONDS.unsigned_abs()));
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

/// The age and the duration of a Lease in seconds. One without them has expired.
fn age_and_duration(lease: Option<&Lease>, now: Timestamp) -> (i64, i64) {
    let spec = lease.and_then(|lease| lease.spec.as_ref());
    let renewed = spec.and_then(|spec| spec.renew_time.as_ref());
    let age = renewed.map_or(i64::MAX, |time| now.duration_since(time.0).as_secs().abs());
    (age, spec.and_then(|spec| spec.lease_duration_seconds).unwrap_or(0).into())
}

/// The writes of one round. The rate limits only routine renewals: the Lease of a live node never
/// expires, and that of any other node expires as soon as in a small cluster.
fn due_renewals(cache: &Cache, now: Timestamp) -> Vec<Renewal> {
    let (mut renewals, mut alive) = (Vec::new(), Vec::new());
    for node in cache.list::<Node>(None).filter(|node| node.metadata.deletion_timestamp.is_none()) {
        let name = node.metadata.name.as_deref().unwrap_or_default();
        let lease = cache.get::<Lease>(Some(NAMESPACE_NODE_LEASE), name).map(AsRef::as_ref);
        let (age, duration) = age_and_duration(lease, now);
        match cache.liveness(name) {
            Some(Liveness::Alive) => alive.push((age, duration, node, lease.is_none())),
            Some(_) if duration > DURATION_SECONDS => {
                // As if it had been renewed in the last round: a daemon may only be restarting.
                let renewed = format!("{:.6}", now - SignedDuration::from_secs(ROUND_SECONDS));
                let spec = json!({"leaseDurationSeconds": DURATION_SECONDS, "renewTime": renewed});
                let body = json!({"spec": spec});
                renewals.push(Renewal { node: name.to_owned(), is_new: false, body });
            }
            _ => {}
        }
    }

    let per_round = usize::try_from(cache.setting(NODE_LEASE_RATE) * ROUND_SECONDS).ok();
    let per_round = per_round.filter(|count| *count > 0).unwrap_or(usize::MAX);
    let rounds = i64::try_from(alive.len().div_ceil(per_round)).unwrap_or(1);

    alive.sort_by_key(|(age, ..)| std::cmp::Reverse(*age));
    for (place, (age, duration, node, is_new)) in alive.into_iter().enumerate() {
        let expires_soon = age >= duration - 2 * ROUND_SECONDS;
        if expires_soon || (place < per_round && age >= RECENT_SECONDS) {
            renewals.extend(renewal(node, is_new, DURATION_SECONDS * rounds, now));
        }
    }
    renewals
}

/// The Lease of a node with the current time.
fn renewal(node: &Node, is_new: bool, duration: i64, now: Timestamp) -> Option<Renewal> {
    let (name, uid) = (node.metadata.name.clone()?, node.metadata.uid.clone()?);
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
            "leaseDurationSeconds": duration,
            "renewTime": format!("{now:.6}"),
        },
    });
    Some(Renewal { node: name, is_new, body })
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
    use pontoon_cache::{ClusterSettings, Key};
    use pontoon_model::object::Object;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(1_000_000 + second).unwrap()
    }

    fn put(cache: &mut Cache, resource: &'static resource::Resource, value: Value) {
        let object = Object::from_value(resource, value, cache.delivered(resource) + 1).unwrap();
        let key = Key::of(&object);
        cache.apply(resource, key.namespace.as_deref(), &key.name, Some(object)).unwrap();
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

    #[test]
    fn the_leases_of_many_nodes_take_turns_and_expire_only_with_their_node() {
        let names = Vec::from_iter((0..550).map(|number| format!("n{number}")));
        let nodes = names.iter().map(|name| (name.as_str(), Some(Liveness::Alive)));
        let mut cache = cache(&Vec::from_iter(nodes));
        for second in (0..300).step_by(10) {
            for lease in cache.list::<Lease>(None) {
                let (age, duration) = age_and_duration(Some(lease), at(second));
                assert!(age <= 60 && duration == 240, "{lease:?}");
            }
            let renewals = due_renewals(&cache, at(second));
            assert_eq!(renewals.len(), if second == 0 { 550 } else { 100 });
            for renewal in renewals {
                put(&mut cache, resource::LEASES, renewal.body);
            }
        }

        cache.set_liveness("n7", Liveness::Lost);
        let Renewal { node, body, .. } = due_renewals(&cache, at(300)).remove(0);
        let lease =
            Lease { spec: serde_json::from_value(body["spec"].clone()).ok(), ..Lease::default() };
        assert_eq!((node.as_str(), age_and_duration(Some(&lease), at(300))), ("n7", (10, 40)));

        let settings = json!({NODE_LEASE_RATE.annotation(): "0"});
        let system = json!({"metadata": {"name": "kube-system", "annotations": settings}});
        put(&mut cache, resource::NAMESPACES, system);
        let unlimited = due_renewals(&cache, at(300));
        assert_eq!(unlimited.len(), 550);
        assert!(unlimited.iter().all(|renewal| renewal.body["spec"]["leaseDurationSeconds"] == 40));
    }
}
