//! `pontoon volume ls`: lists claims with their volumes and snapshots.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use pontoon_admin_types::data::variant_name;
use pontoon_admin_types::data::volumes::{Volume, VolumeList, VolumeReplica, VolumeSnapshot};
use pontoon_apiserver::ListOptions;
use pontoon_cluster::rpc::RpcError;
use pontoon_controllers::fencing::recover_command;
use pontoon_data_wire::ClaimName;
use pontoon_model::binds::SavedBind;
use pontoon_model::docker_volumes::{VolumeUse, is_record};
use pontoon_model::replicated::{Replication, is_replicated};
use pontoon_model::volumes::{VolumeState, is_kept_by_node, only_node, volume_name};

use super::Claims;
use super::names::stack_of;
use crate::coordinator::named::shown_name;
use crate::needs::{Need, VolumeNeeds, running_operations};
use crate::snapshots::describe_copy;
use crate::snapshots::rules::CopySchedule;
use crate::snapshots::schedules::ANNOTATION;

impl Claims<'_> {
    /// The claims of one namespace or of all, each with its volume and its copies.
    pub async fn list(self, namespace: Option<&str>) -> Result<VolumeList, RpcError> {
        let options = ListOptions::default();
        let claims =
            self.coordinator.objects.list_as::<PersistentVolumeClaim>(namespace, &options).await;
        let volumes = self.coordinator.objects.list_as::<PersistentVolume>(None, &options).await;
        let volumes = volumes?.into_iter();
        let volumes: BTreeMap<String, PersistentVolume> =
            volumes.filter_map(|volume| Some((volume.metadata.name.clone()?, volume))).collect();
        let stored = self.coordinator.stored_volumes().await;
        let mut copies: BTreeMap<ClaimName, Vec<VolumeSnapshot>> = BTreeMap::new();
        for (node, stored) in &stored {
            for copy in &stored.copies {
                let described = describe_copy(copy.clone(), node.clone());
                copies.entry(ClaimName::of(copy)).or_default().push(described);
            }
        }
        let locks = running_operations(&self.coordinator.objects, &self.coordinator.view).await?;
        let live_nodes = self.coordinator.live_nodes();
        let cache = self.coordinator.view.read();
        let needs = VolumeNeeds::new(&cache, &locks);
        let mut items = Vec::new();
        for claim in claims? {
            let name = ClaimName {
                namespace: claim.metadata.namespace.clone().unwrap_or_default(),
                name: claim.metadata.name.clone().unwrap_or_default(),
            };
            let mut item = describe(&claim, &volumes, copies.remove(&name).unwrap_or_default());
            let needs = needs.of(&claim);
            item.stack = stack_of(&claim, &needs, &cache);
            let users = users(needs);
            let volume = volume_name(&claim).and_then(|name| volumes.get(name));
            item.problem = volume
                .and_then(|volume| node_problem(volume, &live_nodes))
                .or_else(|| deletion_problem(&claim, &users))
                .or(item.problem);
            item.users = Some(users);
            items.push(item);
        }
        // The remaining copies belong to deleted claims.
        copies.retain(|claim, _| namespace.is_none_or(|namespace| namespace == claim.namespace));
        items.extend(copies.into_iter().map(|(claim, copies)| Volume {
            namespace: claim.namespace,
            claim: claim.name,
            copies,
            ..Volume::default()
        }));
        Ok(VolumeList { volumes: items })
    }
}

/// A replicated volume shows the state of each copy instead.
fn node_problem(volume: &PersistentVolume, live_nodes: &[String]) -> Option<String> {
    let node = only_node(volume).filter(|_| is_kept_by_node(volume) && !is_replicated(volume))?;
    live_nodes.iter().all(|live| live != node).then(|| {
        format!(
            "its data is on node {node}, which is not responding; start the node, or if it is \
             powered off for good, run `{}`",
            recover_command(node)
        )
    })
}

fn deletion_problem(claim: &PersistentVolumeClaim, users: &[String]) -> Option<String> {
    let user = users.first().filter(|_| claim.metadata.deletion_timestamp.is_some())?;
    Some(format!("it was deleted while in use by {user}, and goes away when its pods stop"))
}

/// A stack or a workload is only named while no pod stands for it.
fn users(mut needs: BTreeSet<Need>) -> Vec<String> {
    if needs.iter().any(|need| matches!(need, Need::Replica(_) | Need::Pod(_))) {
        needs
            .retain(|need| !matches!(need, Need::Stack(_) | Need::Workload(_) | Need::Rollback(_)));
    }
    let mut users = Vec::from_iter(needs.iter().map(Need::to_string));
    users.dedup();
    users
}

/// The list's entry for a claim, with its volume and its copies.
fn describe(
    claim: &PersistentVolumeClaim,
    volumes: &BTreeMap<String, PersistentVolume>,
    copies: Vec<VolumeSnapshot>,
) -> Volume {
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_ref());
    let found = volume.and_then(|volume| volumes.get(volume));
    let spec = found.and_then(|volume| volume.spec.as_ref());
    let annotations = claim.metadata.annotations.as_ref();
    let schedule = annotations.and_then(|annotations| annotations.get(ANNOTATION));
    let record = found.filter(|volume| is_record(volume));
    // Docker volumes and bind mounts have no size limit.
    let has_limit = record.is_none() && found.and_then(SavedBind::of).is_none();
    let capacity = spec.and_then(|spec| spec.capacity.as_ref()?.get("storage"));
    let replication = found.filter(|it| is_replicated(it)).and_then(Replication::of);

    Volume {
        namespace: claim.metadata.namespace.clone().unwrap_or_default(),
        claim: claim.metadata.name.clone().unwrap_or_default(),
        copies,
        name: Some(shown_name(claim).to_owned()),
        stack: None,
        volume: volume.cloned().into(),
        node: found.and_then(only_node).map(str::to_owned).into(),
        capacity: capacity.filter(|_| has_limit).map(|quantity| quantity.0.clone()).into(),
        schedule: schedule.cloned().into(),
        schedule_problem: schedule.and_then(|text| text.parse::<CopySchedule>().err()),
        users: None,
        docker: record.is_some(),
        used_bytes: record.map(|record| VolumeUse::of(record).bytes.into()).unwrap_or_default(),
        problem: found.and_then(|volume| VolumeState::of(volume).problem),
        replicas: replication.as_ref().map(describe_replicas),
    }
}

fn describe_replicas(replication: &Replication) -> Vec<VolumeReplica> {
    let replicas = replication.copies().into_iter().map(|copy| VolumeReplica {
        node: copy.node,
        writer: copy.writer,
        state: variant_name(copy.state),
        progress: copy.progress,
    });
    replicas.collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_on_a_dead_node_has_a_problem() {
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": ["b"]});
        let terms = json!({"nodeSelectorTerms": [{"matchExpressions": [host]}]});
        let volume = json!({
            "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "pontoon.io/local"}},
            "spec": {"nodeAffinity": {"required": terms}},
        });
        let volume = serde_json::from_value(volume).unwrap();

        let problem = node_problem(&volume, &["a".to_owned()]).unwrap();
        assert!(problem.starts_with("its data is on node b, which is not responding"), "{problem}");
        assert_eq!(node_problem(&volume, &["b".to_owned()]), None);
    }

    #[test]
    fn an_invalid_schedule_is_listed_with_its_problem() {
        for (schedule, problem) in
            [("every=1h", None), ("every=1h,keep=0", Some("keep=0 is not a number from 1 to 100"))]
        {
            let annotations = json!({ANNOTATION: schedule});
            let claim = json!({"metadata": {"name": "data", "annotations": annotations}});
            let claim = serde_json::from_value(claim).unwrap();
            let described = json!(describe(&claim, &BTreeMap::new(), Vec::new()));
            assert_eq!(described["schedule"], schedule);
            assert_eq!(described.get("scheduleProblem"), problem.map(|text| json!(text)).as_ref());
        }
    }
}
