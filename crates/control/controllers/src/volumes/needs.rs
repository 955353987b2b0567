//! Scheduling of pods with volumes: what the scheduler has to know about their claims, and what the
//! claims need before the pod can be bound to its node.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, Pod, TopologySelectorTerm, Volume,
};
use pontoon_cache::Cache;
use pontoon_model::names::{
    ANNOTATION_BIND_COMPLETED, ANNOTATION_SELECTED_NODE, PROVISIONER_LOCAL, PROVISIONER_NONE,
};
use pontoon_model::replicated::is_replicated_class;
use pontoon_model::volumes::{self, Sharing, requested_size};
use pontoon_scheduler::fnv::FnvMap;
use pontoon_scheduler::requirement::{Requirement, RequirementOperator};
use pontoon_scheduler::{ClusterSnapshot, NodeTerm, VolumeChoice, VolumeNeeds};
use serde_json::json;

use super::claim::{selected_node, waits_for_pod};
use super::conditions::BOUND;
use super::identity::RequiredVolumes;
use super::{annotation, binds, choice, claim_key, classes, drivers, name_of, provisioning, tasks};
use crate::plan::{PatchedPart, PlanAction};
use crate::{edit, replication};

/// Whether the claims of a pod have their volumes.
#[derive(Clone, Debug, PartialEq)]
pub enum ClaimsOfPod {
    Bound,
    /// The pod has to wait. The actions tell the persistent volume controller the pod's node; there
    /// are none if it knows that already.
    Waiting(Vec<PlanAction>),
}

/// The state of the claims of a pod for which the scheduler has chosen this node.
#[must_use]
pub fn claims_of_pod(cache: &Cache, pod: &Pod, node: &str) -> ClaimsOfPod {
    let required = RequiredVolumes::of(cache, pod);
    // The volume may have been deleted since the node was chosen.
    if required.why_missing(cache).is_some() {
        return ClaimsOfPod::Waiting(Vec::new());
    }
    if let Some(annotation) = required.annotate(cache, pod, node) {
        return ClaimsOfPod::Waiting(vec![annotation]);
    }

    let unbound: Vec<_> = claims(cache, pod).filter(|claim| !is_bound(claim)).collect();
    if unbound.is_empty() {
        let moves = replication::request_move(cache, pod, node);
        return moves.map_or(ClaimsOfPod::Bound, ClaimsOfPod::Waiting);
    }
    let select = |claim: &Arc<PersistentVolumeClaim>| {
        let annotations = json!({ ANNOTATION_SELECTED_NODE: node });
        let patch = json!({ "metadata": { "annotations": annotations } });
        edit::conditional_patch(&claim_key(claim), &claim.metadata, PatchedPart::Whole, patch)
    };
    let unselected = unbound.into_iter().filter(|claim| selected_node(claim) != Some(node));
    ClaimsOfPod::Waiting(unselected.map(select).collect())
}

/// Why a pod still has to wait for one of its claims; `None` if that is not known.
#[must_use]
pub fn why_unbound(cache: &Cache, pod: &Pod) -> Option<String> {
    let claim = claims(cache, pod).find(|claim| !is_bound(claim))?;
    let mut conditions = claim.status.as_ref()?.conditions.iter().flatten();
    let why = conditions.find(|condition| condition.type_ == BOUND)?.message.as_ref()?;
    Some(format!("persistentvolumeclaim \"{}\": {why}", name_of(&claim.metadata).1))
}

/// Tells the scheduler what the volumes of these pods need. It forgets the node that it has chosen
/// for a pod in an earlier round if the volumes cannot be there.
pub fn prepare_scheduling(cache: &Cache, snapshot: &mut ClusterSnapshot, pods: &[Arc<Pod>]) {
    let mut all_needs: FnvMap<String, VolumeNeeds> = FnvMap::default();
    for pod in pods {
        let Some(needs) = needs_of(cache, snapshot, pod) else { continue };
        let (namespace, name) = name_of(&pod.metadata);
        let chosen = snapshot.node_of(&namespace, &name).and_then(|node| snapshot.node(node));
        let is_still_right = chosen.is_none_or(|node| {
            let is_undecided = |claim: &Arc<PersistentVolumeClaim>| {
                !is_bound(claim) && selected_node(claim).is_none()
            };
            needs.problem.is_none()
                && needs.accept(&node.name, &node.labels)
                && !claims(cache, pod).any(is_undecided)
        });
        if !is_still_right {
            snapshot.remove_pod(&namespace, &name);
        }
        all_needs.insert(pod.metadata.uid.clone().unwrap_or_default(), needs);
    }
    let needed = all_needs.values().flat_map(|needs| needs.drivers.keys());
    snapshot.set_drivers(drivers::on_nodes(cache, &needed.collect()));
    snapshot.set_volume_needs(all_needs);
}

/// How much storage the pod's new volumes need, and what the best of the nodes that lack it has.
#[must_use]
pub fn storage_shortage(cache: &Cache, pod: &Pod) -> Option<String> {
    let numbers = provisioning::best_shortage(
        cache,
        Some(needs_of(cache, &ClusterSnapshot::new(), pod)?.bytes).filter(|bytes| *bytes > 0)?,
    )?;
    Some(format!("Each claim reserves its whole size: {numbers}."))
}

/// The existing claims of a pod.
pub(super) fn claims<'c>(
    cache: &'c Cache,
    pod: &'c Pod,
) -> impl Iterator<Item = &'c Arc<PersistentVolumeClaim>> {
    let namespace = pod.metadata.namespace.as_deref();
    volumes::claim_names(pod).filter_map(move |name| cache.get(namespace, &name))
}

fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    volumes::volume_name(claim).is_some()
        && annotation(&claim.metadata, ANNOTATION_BIND_COMPLETED).is_some()
}

/// What the volumes of a pod need; `None` if any node will do.
fn needs_of(cache: &Cache, snapshot: &ClusterSnapshot, pod: &Pod) -> Option<VolumeNeeds> {
    let spec = pod.spec.as_ref()?;
    let namespace = pod.metadata.namespace.as_deref();
    let pod_name = pod.metadata.name.as_deref().unwrap_or_default();
    let mut needs = VolumeNeeds::default();
    let required = RequiredVolumes::of(cache, pod);
    if required.why_missing(cache).is_some() {
        let problem = "a volume of the task was deleted".to_owned();
        return Some(VolumeNeeds { problem: Some(problem), ..needs });
    }
    let mut claims = Vec::new();
    for volume in spec.volumes.iter().flatten() {
        let Some(name) = volumes::claim_name(pod_name, volume) else { continue };
        let claim = cache.get::<PersistentVolumeClaim>(namespace, &name);
        match usable_claim(pod, volume, &name, claim) {
            Ok(claim) => claims.push((requested_size(claim), name, claim)),
            Err(problem) => return Some(VolumeNeeds { problem: Some(problem), ..needs }),
        }
    }
    drivers::add_drivers(cache, pod, &mut needs);
    binds::add_needs(cache, pod, &mut needs);
    let avoided = required.nodes_to_avoid(cache);
    add_named_volumes(tasks::nodes_of_task(cache, snapshot, pod), avoided, &mut needs);
    if claims.is_empty()
        && needs.affinity.is_empty()
        && needs.group.is_none()
        && needs.drivers.is_empty()
    {
        return None;
    }
    // Each gets the smallest volume that fits, so small claims come first.
    claims.sort_by_key(|(size, ..)| *size);
    for (size, name, claim) in claims {
        if let Err(problem) = add_claim(cache, pod, claim, &name, size, &mut needs) {
            needs.problem = Some(problem);
            break;
        }
    }
    Some(needs)
}

fn add_named_volumes(nodes: tasks::TaskNodes, mut avoided: Vec<String>, needs: &mut VolumeNeeds) {
    if let Some((name, suitable)) = nodes.new_group {
        needs.group = Some(name);
        needs.affinity.extend((!suitable.is_empty()).then(|| any_of(suitable)));
    }

    let required = nodes.required.into_iter().map(|(_, nodes)| RequirementOperator::In(nodes));
    avoided.extend(nodes.held);
    let avoided = (!avoided.is_empty()).then_some(RequirementOperator::NotIn(avoided));
    for operator in required.chain(avoided) {
        let fields = vec![Requirement { key: "metadata.name".to_owned(), operator }];
        needs.affinity.push(vec![NodeTerm { labels: Vec::new(), fields }]);
    }
}

/// The claim, if the pod may use it.
fn usable_claim<'c>(
    pod: &Pod,
    volume: &Volume,
    name: &str,
    claim: Option<&'c Arc<PersistentVolumeClaim>>,
) -> Result<&'c PersistentVolumeClaim, String> {
    let Some(claim) = claim else {
        return Err(match volume.ephemeral {
            Some(_) => format!(
                "waiting for ephemeral volume controller to create the persistentvolumeclaim \"{name}\""
            ),
            None => format!("persistentvolumeclaim \"{name}\" not found"),
        });
    };
    let owners = claim.metadata.owner_references.iter().flatten();
    let is_of_pod = || owners.clone().any(|owner| Some(&owner.uid) == pod.metadata.uid.as_ref());
    if claim.metadata.deletion_timestamp.is_some() {
        Err(format!("persistentvolumeclaim \"{name}\" is being deleted"))
    } else if claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Lost") {
        Err(format!("persistentvolumeclaim \"{name}\" has lost its persistentvolume"))
    } else if pontoon_model::docker_volumes::docker_name(&claim.metadata).is_some() {
        Err(format!(
            "persistentvolumeclaim \"{name}\" is a volume of Docker, which only Docker's services \
             and containers can mount"
        ))
    } else if volume.ephemeral.is_some() && !is_of_pod() {
        Err(format!(
            "persistentvolumeclaim \"{name}\" was not created for the pod; delete or rename one"
        ))
    } else {
        Ok(claim)
    }
}

/// Adds what a claim needs, or returns why no node can run the pod yet.
fn add_claim(
    cache: &Cache,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
    name: &str,
    size: i64,
    needs: &mut VolumeNeeds,
) -> Result<(), String> {
    let modes = claim.spec.as_ref().and_then(|spec| spec.access_modes.as_ref());
    let sharing = Sharing::of(modes);
    if is_bound(claim) {
        let volume = volumes::volume_name(claim).unwrap_or_default();
        let Some(volume) = cache.get::<PersistentVolume>(None, volume) else {
            return Err(format!("persistentvolume \"{volume}\" not found"));
        };
        let copies = replication::nodes_for_pod(cache, pod, volume);
        needs.home = needs.home.take().or_else(|| copies.as_ref()?.first().cloned());
        needs.affinity.extend(copies.map(any_of).or_else(|| choice::affinity(volume)));
        // The pods of such a volume are on one node anyway.
        if sharing == Sharing::Pod || volumes::only_node(volume).is_none() {
            add_exclusive(name, sharing, needs);
        }
        return Ok(());
    }
    let class = classes::of_unbound(cache, claim);
    let Some(class) = class.filter(|class| waits_for_pod(class)) else {
        return Err("pod has unbound immediate PersistentVolumeClaims".to_owned());
    };
    add_exclusive(name, sharing, needs);
    if let Some(node) = selected_node(claim) {
        needs.affinity.push(only_node(node));
        return Ok(());
    }
    let topologies = class.allowed_topologies.as_deref().unwrap_or_default();
    if !topologies.is_empty() {
        needs.affinity.push(topologies.iter().map(node_term).collect());
    }
    match class.provisioner.as_str() {
        PROVISIONER_NONE => {
            let choice = |volume: &Arc<PersistentVolume>| VolumeChoice {
                name: name_of(&volume.metadata).1,
                affinity: choice::affinity(volume),
            };
            let candidates = choice::candidates(cache, claim);
            needs.choices.push(candidates.into_iter().map(choice).collect());
        }
        PROVISIONER_LOCAL => {
            provisioning::refusal(cache, claim, class).map_or(Ok(()), Err)?;
            needs.bytes = needs.bytes.saturating_add(size);
            if is_replicated_class(class) {
                needs.affinity.push(any_of(replication::placement::capable_nodes(cache, claim)?));
            }
        }
        // An existing volume needs no room.
        _ if !choice::candidates(cache, claim).is_empty() => {}
        _ => needs.capacity.extend(drivers::places_with_room(cache, class, size)),
    }
    Ok(())
}

fn add_exclusive(claim: &str, sharing: Sharing, needs: &mut VolumeNeeds) {
    if sharing != Sharing::Cluster {
        needs.exclusive.push((claim.to_owned(), sharing));
    }
}

fn only_node(name: &str) -> Vec<NodeTerm> {
    vec![NodeTerm { labels: Vec::new(), fields: vec![Requirement::equals("metadata.name", name)] }]
}

fn any_of(nodes: Vec<String>) -> Vec<NodeTerm> {
    let (key, operator) = ("metadata.name".to_owned(), RequirementOperator::In(nodes));
    vec![NodeTerm { labels: Vec::new(), fields: vec![Requirement { key, operator }] }]
}

fn node_term(term: &TopologySelectorTerm) -> NodeTerm {
    let expressions = term.match_label_expressions.iter().flatten();
    let labels = expressions.map(|expression| Requirement {
        key: expression.key.clone(),
        operator: RequirementOperator::In(expression.values.clone()),
    });
    NodeTerm { labels: labels.collect(), fields: Vec::new() }
}
