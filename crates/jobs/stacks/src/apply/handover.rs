//! Saves the data of tasks whose unnamed volumes still end with them. Their nodes move the files
//! into the volumes of the next tasks.
//!
//! A task runs like that if its image couldn't be read during the deployment, if its volumes were
//! labelled as ephemeral, or if `docker stack deploy` created its service. The data that an app has
//! [in its container](crate::plan::container_files) is saved in the same way.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::storage::v1::StorageClass;
use pontoon_apiserver::{Patch, WriteOptions, WrittenPart};
use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_docker_types::names::{object_name, text};
use pontoon_model::docker::{self, ContainerSettings};
use pontoon_model::docker_volumes::has_run;
use pontoon_model::names::{
    ANNOTATION_CONTAINER, ANNOTATION_HANDOVERS, ANNOTATION_SELECTED_NODE, ANNOTATION_SLOT,
    PROVISIONER_LOCAL,
};
use pontoon_model::pod_state::PodExt;
use pontoon_model::replicated::is_replicated_class;
use pontoon_model::resource::{PERSISTENT_VOLUME_CLAIMS, PODS};
use pontoon_model::stack_volumes::Handover;
use pontoon_mounts::app_files::{ANNOTATION_MOVED_FILES, MovedFiles};
use pontoon_services::mounted::{Mounted, Storage, tasks};
use serde_json::json;

use crate::apply::account::Account;
use crate::plan::container_files::{moved_files, volume_at};
use crate::plan::volumes::unsaved::inherits;

/// How long a node may take to make the volume of a claim, and how often the view is read.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
const CLAIM_INTERVAL: Duration = Duration::from_millis(100);

/// Must precede the update of the service. It can be repeated.
pub(crate) async fn hand_over(
    account: &Account<'_>,
    desired: &DesiredStack,
    service: &DesiredService,
) -> Result<(), String> {
    let namespace = &desired.name.namespace;
    let moved = moved_files(&service.spec);
    let tasks = {
        let cache = account.host.view.read();
        let mut heirs = Mounted::all(&service.spec);
        heirs.retain(|volume| inherits(desired, service, volume, &cache));
        tasks_lacking(namespace, &service.spec, &heirs, &cache)
    };

    let failure = |why| format!("{}: cannot keep the data of its replicas: {why}", service.place);
    for (pod, volumes) in tasks {
        let mut handovers = Vec::new();
        for volume in volumes {
            let is_required = moved.as_ref().is_some_and(|moved| is_for(moved, &volume));
            handovers.extend(prepare(account, &pod, volume, is_required).await.map_err(failure)?);
        }
        annotate(account, &pod, &handovers, moved.as_ref()).await.map_err(failure)?;
    }
    Ok(())
}

fn is_for(moved: &MovedFiles, volume: &Mounted) -> bool {
    volume.container == 0 && volume.path() == moved.directory
}

/// The tasks that have run without some of these volumes, each with those that it lacks. The volume
/// for an app's files is only for a task that has run before their move.
fn tasks_lacking(
    namespace: &str,
    spec: &AppService,
    volumes: &[Mounted],
    cache: &Cache,
) -> Vec<(Arc<Pod>, Vec<Mounted>)> {
    let with_lacking = |pod: Arc<Pod>| {
        let settings: ContainerSettings =
            docker::annotation(pod.metadata.annotations.as_ref(), ANNOTATION_CONTAINER)?;
        let mut lacking = volumes.to_vec();
        lacking
            .retain(|volume| settings.volumes.values().all(|own| own.name != volume.mount.source));
        if let Some(moved) = moved_files(spec) {
            lacking.retain(|volume| !is_for(&moved, volume));
            if MovedFiles::of(&settings.labels).as_ref() != Some(&moved) {
                lacking.extend(volume_at(spec, &moved.directory));
            }
        }
        (has_run(&pod) && !lacking.is_empty()).then_some((pod, lacking))
    };
    tasks(namespace, spec, cache).into_iter().filter_map(with_lacking).collect()
}

/// `None` if the volume is not for this task, unless the handover `is_required`.
async fn prepare(
    account: &Account<'_>,
    pod: &Pod,
    volume: Mounted,
    is_required: bool,
) -> Result<Option<Handover>, String> {
    let slot = pod.metadata.annotations.as_ref().and_then(|all| all.get(ANNOTATION_SLOT));
    let slot = slot.map_or("1", String::as_str);
    let is_claim = volume.storage() == Storage::Claim;
    let node = pod.node_name().unwrap_or_default();
    let is_for_task = slot == "1" || is_required;
    if is_claim && !(is_for_task && provide_claim(account, &volume, node).await?) {
        return match is_required {
            true => Err(format!("the volume {} is not on the node {node}", volume.name())),
            false => Ok(None),
        };
    }

    let name = volume.name_in(slot);
    Ok(Some(Handover {
        container: volume.container,
        path: volume.path(),
        volume: if is_claim { object_name(&name) } else { name },
        is_claim,
        labels: volume.mount.volume_options.labels,
    }))
}

/// Creates a claim with a directory on this node, unless it exists. Returns whether it is there.
async fn provide_claim(
    account: &Account<'_>,
    volume: &Mounted,
    node: &str,
) -> Result<bool, String> {
    let (view, namespace, name) = (&account.host.view, &account.stack.namespace, volume.name());
    let class = local_class(&view.read());
    let class =
        class.ok_or_else(|| format!("no StorageClass has the provisioner {PROVISIONER_LOCAL}"))?;
    let mut claim = volume.mount.claim()?;
    claim["spec"]["storageClassName"] = json!(class);
    claim["metadata"]["annotations"][ANNOTATION_SELECTED_NODE] = json!(node);

    let (objects, options) = (&account.access.objects, WriteOptions::by("docker"));
    let create = || async {
        let claims = PERSISTENT_VOLUME_CLAIMS;
        match objects.create(claims, Some(namespace), claim.clone(), &options).await {
            Err(status) if !status.is_already_exists() => Err(status.into()),
            result => Ok(result.is_ok()),
        }
    };
    account.write("create", "volume", &name, create).await.map_err(|error| error.message)?;

    let bound = async {
        loop {
            let nodes = volume.nodes(namespace, &view.read());
            match nodes {
                Some(nodes) => return nodes.contains(node),
                None => tokio::time::sleep(CLAIM_INTERVAL).await,
            }
        }
    };
    let bound = tokio::time::timeout(CLAIM_TIMEOUT, bound).await;
    bound.map_err(|_| {
        format!("the node {node} has not created the volume {name}; see `pontoon problems`")
    })
}

fn local_class(cache: &Cache) -> Option<String> {
    let mut classes = cache.list::<StorageClass>(None);
    let class =
        classes.find(|class| class.provisioner == PROVISIONER_LOCAL && !is_replicated_class(class));
    class?.metadata.name.clone()
}

async fn annotate(
    account: &Account<'_>,
    pod: &Pod,
    handovers: &[Handover],
    moved: Option<&MovedFiles>,
) -> Result<(), String> {
    let (namespace, name) = (pod.metadata.namespace.as_deref(), pod.metadata.name.as_deref());
    let name = name.unwrap_or_default();
    let annotations = json!({
        ANNOTATION_HANDOVERS: text(&handovers),
        ANNOTATION_MOVED_FILES: moved.map(text),
    });
    let patch = Patch::Merge(json!({"metadata": {"annotations": annotations}}));

    let (objects, options) = (&account.access.objects, WriteOptions::by("docker"));
    let write = || async {
        match objects.patch(PODS, namespace, name, &patch, WrittenPart::None, &options).await {
            Err(status) if !status.is_not_found() => Err(status.into()),
            result => Ok(result.is_ok()),
        }
    };
    account.write("update", "task", name, write).await.map(drop).map_err(|error| error.message)
}
