//! Finds the data that a deployment would erase: it is in unnamed volumes that still end with their
//! tasks, and no volume takes it over. Only the images show this, so the plan cannot find it.

use pontoon_cache::Cache;
use pontoon_compose::{DesiredService, DesiredStack};
use pontoon_docker_types::app::AppService;
use pontoon_model::names::NAMESPACE_DEFAULT;
use pontoon_services::mounted::{Mounted, Storage, tasks};

use super::ImageConfigs;
use super::unnamed::{Naming, is_ephemeral};

/// Refuses the deployment. Even a service that is removed leaves its data behind.
pub(crate) fn check(
    desired: &DesiredStack,
    present: &[AppService],
    configs: &ImageConfigs,
    cache: &Cache,
) -> Result<(), String> {
    for old in present {
        let successor = desired.services.iter().find(|new| new.spec.name == old.name);
        let is_kept = |volume: &Mounted| match successor {
            Some(new) => provides_for(desired, new, volume, configs, cache),
            None => desired.declared.contains(&old.name),
        };
        if let Some(volume) = unsaved(desired, old, configs, cache).iter().find(|it| !is_kept(it)) {
            // Docker's clients see the namespace as a prefix.
            let name = match desired.name.namespace.as_str() {
                NAMESPACE_DEFAULT => old.name.clone(),
                namespace => format!("{namespace}_{}", old.name),
            };
            return Err(format!(
                "the data of {name} at {} would be erased; first run `pontoon stack redeploy {}` \
                 without this change, to move the data to a persistent volume. If you don't need \
                 the data, run `docker service rm {name}` instead",
                volume.path(),
                desired.name.argument(),
            ));
        }
    }
    Ok(())
}

/// The volumes that a running service would get if it were deployed again.
pub(super) fn unsaved(
    desired: &DesiredStack,
    old: &AppService,
    configs: &ImageConfigs,
    cache: &Cache,
) -> Vec<Mounted> {
    let stack = &desired.name;
    if tasks(&stack.namespace, old, cache).is_empty() {
        return Vec::new();
    }

    let naming = Naming { stack, configs, present: None, is_way_back: false };
    let mut volumes = Mounted::all(&naming.apply_to(old, std::iter::repeat(&old.name)).0);
    let named = Mounted::by_id([old]);
    volumes.retain(|volume| !named.contains_key(&volume.id()));
    volumes
}

/// Whether a service takes over the files of this volume, or says that it does not want them.
fn provides_for(
    desired: &DesiredStack,
    service: &DesiredService,
    volume: &Mounted,
    configs: &ImageConfigs,
    cache: &Cache,
) -> bool {
    let path = volume.path();
    let is_heir = |new: &Mounted| {
        new.container == volume.container
            && new.path() == path
            && inherits(desired, service, new, cache)
    };
    let container = service.spec.configs().nth(volume.container);
    container.is_some_and(|container| is_ephemeral(container, configs.get(&container.image), &path))
        || Mounted::all(&service.spec).iter().any(is_heir)
}

/// Whether a volume gets what the tasks have in an unnamed volume at its path. A volume that the
/// file names does if it is new, and nothing else opens it before these tasks have ended.
pub(crate) fn inherits(
    desired: &DesiredStack,
    service: &DesiredService,
    volume: &Mounted,
    cache: &Cache,
) -> bool {
    let users = || {
        let all = desired.services.iter().chain(&desired.steps);
        all.filter(|user| Mounted::by_id([&user.spec]).contains_key(&volume.id())).count()
    };
    let stops_first =
        service.spec.update_config.as_ref().is_some_and(|config| config.order == "stop-first");

    volume.is_unnamed()
        || (stops_first
            && volume.storage() == Storage::Node
            && !volume.name().contains("{{")
            && volume.mount.volume_options.subpath.is_empty()
            && volume.nodes(&desired.name.namespace, cache).is_none()
            && users() == 1)
}
