//! Removes the builds for stacks that never came to exist, as after a dry run or a refusal. A
//! reconciler removes those of its own stack.

use std::collections::BTreeSet;
use std::convert::Infallible;

use pontoon_cache::Cache;
use pontoon_distribution::changes;
use pontoon_distribution::records::{ImageRecords, SharedImage};
use pontoon_model::resource::STACKS;
use pontoon_model::stack::{build_namespace, build_prefix};
use pontoon_model::status::Status;
use pontoon_store::Read;

use crate::apply::databases::retained;
use crate::read::host::StackHost;
use crate::read::retention::{BUILD_LIFETIME, read_image_needs};

/// Removes a build that has been stray at two looks in a row, and expires the databases of
/// removed stacks.
pub(crate) async fn sweep(host: &StackHost) -> Infallible {
    let mut suspects = BTreeSet::new();
    loop {
        tokio::time::sleep(BUILD_LIFETIME).await;
        let records = ImageRecords(host.objects.store().clone());
        let all = records.with_prefix("", Read::Local).await.unwrap_or_default();
        let names = unneeded(host, all).await.unwrap_or_default();
        let found = strays(names, &host.view.read());

        for name in found.intersection(&suspects) {
            remove_build(host, name).await;
        }
        suspects = found;

        if let Err(status) = retained::sweep(host).await {
            tracing::debug!(error = status.message, "cannot check the databases of removed stacks");
        }
    }
}

/// The names of those builds that nothing in the cluster needs.
pub(crate) async fn unneeded(
    host: &StackHost,
    mut builds: Vec<SharedImage>,
) -> Result<BTreeSet<String>, Status> {
    if !builds.is_empty() {
        let needs = read_image_needs(&host.objects, &host.view).await?;
        builds.retain(|build| !needs.includes(&build.reference, &build.digest));
    }
    Ok(builds.iter().map(|build| build.reference.to_string()).collect())
}

pub(crate) async fn remove_build(host: &StackHost, name: &str) {
    // A later prune or sweep finds the build again.
    if pontoon_deletions::are_held() {
        return;
    }
    let Ok(reference) = name.parse() else { return };
    tracing::info!(image = name, "removing a build that nothing needs");
    if let Err(error) = changes::remove(&*host.images, &reference).await {
        tracing::debug!(%error, "cannot remove the build {name}");
    }
}

/// Those of these images that are builds without a stack.
fn strays(mut images: BTreeSet<String>, cache: &Cache) -> BTreeSet<String> {
    let stacks =
        cache.entries(STACKS, None).map(|(key, _)| build_prefix(key.namespace(), &key.name));
    let prefixes = Vec::from_iter(stacks);
    images.retain(|image| {
        build_namespace(image).is_some() && !prefixes.iter().any(|prefix| image.starts_with(prefix))
    });
    images
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::{cache_with, desired};

    #[test]
    fn only_a_build_without_a_stack_is_stray() {
        let stray = "team.stack.local/shop/web:1";
        let shop = desired("default", "shop", "services: {web: {image: web}}");
        let images = ["docker.io/library/web:1", "stack.local/shop/web:1", stray];

        let found = strays(images.map(str::to_owned).into(), &cache_with(&[&shop]));
        assert_eq!(Vec::from_iter(found), [stray]);
    }
}
