//! Removes the builds for stacks that never came to exist, as after a dry run or a refusal. A keeper
//! removes those of its own stack.

use std::collections::BTreeSet;
use std::convert::Infallible;

use k8s_openapi::api::core::v1::Pod;
use pontoon_cache::Cache;
use pontoon_distribution::changes;
use pontoon_distribution::records::ImageRecords;
use pontoon_docker_types::spec;
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{build_namespace, build_prefix};
use pontoon_store::Read;

use crate::StackHost;
use crate::keeper::BUILD_LIFETIME;

/// Removes a build that has been stray at two looks in a row.
pub(crate) async fn sweep(host: &StackHost) -> Infallible {
    let mut suspects = BTreeSet::new();
    loop {
        tokio::time::sleep(BUILD_LIFETIME).await;
        let records = ImageRecords(host.objects.store().clone());
        let all = records.with_prefix("", Read::Local).await.unwrap_or_default();
        let names = all.iter().map(|image| image.reference.to_string()).collect();
        let found = strays(names, &host.view.read());

        for name in found.intersection(&suspects) {
            remove_build(host, name).await;
        }
        suspects = found;
    }
}

pub(crate) async fn remove_build(host: &StackHost, name: &str) {
    let Ok(reference) = name.parse() else { return };
    if let Err(error) = changes::remove(&*host.images, &reference).await {
        tracing::debug!(%error, "cannot remove the build {name}");
    }
}

/// Those of these images that are builds without a stack, and that nothing runs.
fn strays(mut images: BTreeSet<String>, cache: &Cache) -> BTreeSet<String> {
    let stacks =
        cache.entries(STACKS, None).map(|(key, _)| build_prefix(key.namespace(), &key.name));
    let prefixes = Vec::from_iter(stacks);
    images.retain(|image| {
        build_namespace(image).is_some() && !prefixes.iter().any(|prefix| image.starts_with(prefix))
    });
    if images.is_empty() {
        return images;
    }

    let workloads = pontoon_services::workloads(cache);
    let templates = workloads.filter_map(|workload| spec::pod_template(workload)?.spec.as_ref());
    let pods = templates.chain(cache.list::<Pod>(None).filter_map(|pod| pod.spec.as_ref()));
    let containers =
        pods.flat_map(|pod| pod.init_containers.iter().flatten().chain(&pod.containers));
    for image in containers.filter_map(|container| container.image.as_ref()) {
        images.remove(image);
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::needs::tests::{cache_with, desired};

    #[test]
    fn a_build_with_a_stack_or_a_user_stays() {
        let (used, stray) = ("stack.local/gone/web:1", "team.stack.local/shop/web:1");
        let shop = desired("default", "shop", &format!("services: {{web: {{image: '{used}'}}}}"));
        let images = ["docker.io/library/web:1", "stack.local/shop/web:1", used, stray];

        let found = strays(images.map(str::to_owned).into(), &cache_with(&[&shop]));
        assert_eq!(Vec::from_iter(found), [stray]);
    }
}
