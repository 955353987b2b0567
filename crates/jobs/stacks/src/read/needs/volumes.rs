//! Which volumes are a stack's own. No request creates a volume: a task that names one gets it,
//! whoever has made it. So a name alone must show that it is the stack's.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PodTemplateSpec};
use pontoon_cache::Cache;
use pontoon_controllers::volumes::records_named;
use pontoon_docker_types::names::object_name;
use pontoon_docker_types::spec;
use pontoon_model::docker::{self, ContainerSettings, VolumeSettings};
use pontoon_model::docker_volumes::VolumeUse;
use pontoon_model::grant::{GrantKind, Grants};
use pontoon_model::names::{ANNOTATION_CONTAINER, LABEL_DOCKER_STACK, LABEL_EXACT_DEVICE};
use pontoon_model::pod_security::{CheckedPod, with_access};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::StackName;

use crate::shared::workloads::workloads_of;

pub(super) struct OwnVolumes {
    stack: StackName,
    /// The names of those that its services have now.
    mounted: BTreeSet<String>,
    /// How the names of volumes begin in the stacks whose names begin with this one's.
    longer_prefixes: Vec<String>,
    /// Whether the node must check that a volume leads nowhere else than its task says.
    is_exact: bool,
}

fn volumes_of(
    template: &PodTemplateSpec,
) -> impl Iterator<Item = (String, VolumeSettings)> + use<> {
    let annotations = template.metadata.as_ref().and_then(|meta| meta.annotations.as_ref());
    let settings: Option<ContainerSettings> = docker::annotation(annotations, ANNOTATION_CONTAINER);
    settings.unwrap_or_default().volumes.into_iter()
}

impl OwnVolumes {
    pub(super) fn new(stack: &StackName, is_exact: bool, cache: &Cache) -> Self {
        let templates =
            workloads_of(stack, cache).filter_map(|workload| spec::pod_template(workload));
        let declared = templates.flat_map(volumes_of).map(|(_, volume)| volume);
        let declared = declared.filter(|volume| volume.labels.contains_key(LABEL_DOCKER_STACK));

        let prefix = format!("{}_", stack.name);
        let others = cache.entries(STACKS, Some(&stack.namespace)).map(|(key, _)| &key.name);
        let longer = others.filter(|other| other.starts_with(&prefix));
        Self {
            stack: stack.clone(),
            mounted: declared.map(|volume| volume.name).collect(),
            longer_prefixes: longer.map(|other| format!("{other}_")).collect(),
            is_exact,
        }
    }

    pub(super) fn needs(
        &self,
        template: &PodTemplateSpec,
        pod: &CheckedPod<'_>,
        cache: &Cache,
    ) -> Grants {
        let mut needs = Grants::new();
        for (in_pod, volume) in volumes_of(template) {
            let is_foreign = !volume.name.is_empty() && !self.has(&volume, cache);
            for name in is_foreign.then(|| volume.name.clone()).into_iter().chain(share(&volume)) {
                needs.insert(GrantKind::Volume.of(with_access(
                    pod,
                    &name,
                    &in_pod.as_str().into(),
                )));
            }
        }
        needs
    }

    fn has(&self, volume: &VolumeSettings, cache: &Cache) -> bool {
        let (name, label) = (&volume.name, self.stack.label());
        let is_checked = volume.class.is_some() || volume.labels.contains_key(LABEL_EXACT_DEVICE);
        // An external volume has no labels.
        if volume.labels.get(LABEL_DOCKER_STACK) != Some(&label)
            || (self.is_exact && !is_checked)
            || !name.starts_with(&format!("{}_", self.stack.name))
        {
            return false;
        }

        let makers = self.makers(volume, cache);
        if makers.contains(&Some(label)) {
            return true;
        }
        if makers.iter().any(Option::is_some) {
            return false;
        }
        self.mounted.contains(name) || (makers.is_empty() && !self.may_be_of_another(name))
    }

    /// For each existing volume with this name, the stack that has made it.
    fn makers(&self, volume: &VolumeSettings, cache: &Cache) -> Vec<Option<String>> {
        if volume.class.is_none() {
            let records = records_named(cache, &volume.name).into_iter();
            return records
                .map(|record| VolumeUse::of(&record).labels.remove(LABEL_DOCKER_STACK))
                .collect();
        }

        let name = object_name(&volume.name);
        let claim = cache.get::<PersistentVolumeClaim>(Some(&self.stack.namespace), &name);
        let maker = |claim: &PersistentVolumeClaim| {
            claim.metadata.labels.as_ref()?.get(LABEL_DOCKER_STACK).cloned()
        };
        Vec::from_iter(claim.map(|claim| maker(claim)))
    }

    /// Whether `shop_db_data` is `data` of the stack `shop_db`, whatever its placeholders become.
    fn may_be_of_another(&self, name: &str) -> bool {
        let fixed = name.split_once("{{").map(|(fixed, _)| fixed);
        let matches = |prefix: &String| {
            name.starts_with(prefix) || fixed.is_some_and(|fixed| prefix.starts_with(fixed))
        };
        self.longer_prefixes.iter().any(matches)
    }
}

/// The server and the path of an NFS share. The server trusts the node, and not the stack.
fn share(volume: &VolumeSettings) -> Option<String> {
    let option = |name: &str| volume.options.get(name).map_or("", String::as_str);
    let server = option("o").split(',').find_map(|word| word.strip_prefix("addr="));
    let device = option("device");
    let device = server
        .and_then(|server| Some(format!("{server}:/{}", device.split_once(":/")?.1)))
        .unwrap_or_else(|| device.to_owned());
    option("type").starts_with("nfs").then_some(device)
}
