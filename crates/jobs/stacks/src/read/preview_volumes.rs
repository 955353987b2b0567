//! Which volume of its parent each volume of a preview is a copy of. Pure.

use std::collections::{BTreeMap, BTreeSet};

use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_model::names::LABEL_DOCKER_STACK;
use pontoon_services::mounted::{Mounted, Storage};

/// With `false`, a volume starts empty.
const LABEL_COPY: &str = "pontoon.preview-copy";
/// The label of a service with its name in the file, if its own name does not show that.
const LABEL_SERVICE: &str = "com.docker.compose.service";

pub(crate) fn opt_out() -> String {
    format!("to start with an empty volume, set the label {LABEL_COPY}=false")
}

pub(crate) fn has_opted_out(volume: &Mounted) -> bool {
    volume.mount.volume_options.labels.get(LABEL_COPY).is_some_and(|value| value == "false")
}

/// The originals of the `wanted` volumes, by the names of those. An original has the same name in
/// the file, or else the same path in the same service. A volume that the branch adds has none.
pub(crate) fn find(
    desired: &DesiredStack,
    wanted: &BTreeSet<String>,
    parent: &str,
    services: &[AppService],
) -> Result<BTreeMap<String, Mounted>, String> {
    let mut originals = counterparts(desired, parent, services);
    let used = BTreeSet::from_iter(originals.values().map(Mounted::id));
    let lasting = services.iter().filter(|spec| !spec.is_scheduled());
    let mut unused = Mounted::by_id(lasting);
    unused.retain(|id, volume| !used.contains(id) && volume.storage() != Storage::Elsewhere);

    for volume in Mounted::by_id(desired.services.iter().map(|service| &service.spec)).values() {
        let name = volume.name();
        // A branch cannot lift the label of the parent's volume.
        let is_withheld = originals.get(&name).is_some_and(has_opted_out);
        if !wanted.contains(&name) || has_opted_out(volume) || is_withheld {
            originals.remove(&name);
            continue;
        }

        let why = match (originals.get(&name), unused.values().next()) {
            (Some(original), _) if !is_own(original) => {
                format!("{} is external, or not on a node's disk", original.name())
            }
            (None, Some(other)) => format!(
                "it may be the parent stack's volume {}, but its name and mount path both differ; \
                 use the same name or the same mount path",
                other.name()
            ),
            _ => continue,
        };
        return Err(format!("{name} is not copied: {why}; {}", opt_out()));
    }
    Ok(originals)
}

/// An external volume has no labels.
fn is_own(volume: &Mounted) -> bool {
    volume.storage() != Storage::Elsewhere
        && volume.mount.volume_options.labels.contains_key(LABEL_DOCKER_STACK)
}

fn counterparts(
    desired: &DesiredStack,
    parent: &str,
    services: &[AppService],
) -> BTreeMap<String, Mounted> {
    let (mut by_name, mut by_place) = (BTreeMap::new(), BTreeMap::new());
    for spec in services {
        let service = spec.labels.get(LABEL_SERVICE);
        let service = service.map_or_else(|| spec.name.clone(), |name| format!("{parent}_{name}"));
        for volume in Mounted::all(spec) {
            by_name.insert(volume.name(), volume.clone());
            by_place.insert((service.clone(), volume.container, volume.path()), volume);
        }
    }

    let mut found = BTreeMap::new();
    for service in &desired.services {
        for volume in Mounted::all(&service.spec) {
            let name = volume.name().replacen(&desired.name.name, parent, 1);
            let place = (format!("{parent}_{}", service.name), volume.container, volume.path());
            let original = by_name.get(&name).or_else(|| by_place.get(&place));
            found.extend(original.map(|original| (volume.name(), original.clone())));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::isolation::tests::isolated;
    use crate::read::needs::tests::desired;

    /// The parent mounts `data:/data`, which has these fields. The branch has these mounts.
    fn originals(fields: &str, mounts: &str) -> Result<String, String> {
        let file = |fields: &str, mounts: &str| {
            format!(
                "services: {{db: {{image: a, volumes: [{mounts}]}}}}
volumes: {{data: {{{fields}}}, new: {{}}, empty: {{labels: ['{LABEL_COPY}=false']}}}}"
            )
        };
        let parent = desired("default", "shop", &file(fields, "'data:/data'")).services.remove(0);
        let wanted = ["shop-a_data", "shop-a_new", "shop-a_empty"].map(str::to_owned).into();

        let found = find(&isolated(&file("", mounts)), &wanted, "shop", &[parent.spec])?;
        Ok(found.iter().flat_map(|(name, from)| [from.name(), format!(" to {name}")]).collect())
    }

    #[test]
    fn a_volume_is_found_by_its_name_or_its_place() {
        for (fields, mounts, copies) in [
            ("", "'data:/moved', 'new:/new'", "shop_data to shop-a_data"),
            ("", "'new:/data'", "shop_data to shop-a_new"),
            ("name: rows", "'data:/data'", "rows to shop-a_data"),
            ("", "'empty:/data'", ""),
        ] {
            assert_eq!(originals(fields, mounts).unwrap(), copies);
        }
    }

    #[test]
    fn a_volume_in_doubt_does_not_start_empty() {
        assert!(originals("", "'new:/new'").unwrap_err().contains("volume shop_data"));
        assert!(originals("external: true", "'data:/data'").unwrap_err().contains("is external"));
    }
}
