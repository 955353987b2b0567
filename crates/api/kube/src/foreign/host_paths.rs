//! Finds the `hostPath` volumes of workloads.

use std::path::Path;

use pontoon_model::object::Object;
use pontoon_model::resource::Resource;

/// The paths of the `hostPath` volumes in a pod or a pod template.
pub(super) fn of(resource: &Resource, object: &Object) -> Option<Vec<String>> {
    let spec_path = resource.pod_spec?;
    // Most pods have none, and needn't be decoded.
    if !String::from_utf8_lossy(&object.stored()).contains("\"hostPath\"") {
        return None;
    }
    let (value, _) = object.value_and_managed_fields().ok()?;
    let spec = spec_path.split('.').try_fold(&value, |value, field| value.get(field))?;
    let volumes = spec["volumes"].as_array()?;
    let paths = volumes.iter().filter_map(|volume| volume["hostPath"]["path"].as_str());
    Some(paths.map(str::to_owned).collect())
}

pub(super) fn is_below(path: &str, roots: &[&str]) -> bool {
    // `/var/run` is a link to `/run`.
    let path = path.strip_prefix("/var").filter(|rest| rest.starts_with("/run/")).unwrap_or(path);
    roots.iter().any(|root| Path::new(path).starts_with(root))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_match_by_whole_components() {
        let roots = ["/etc/cni", "/run/containerd"];
        for path in ["/etc/cni", "/etc/cni/net.d/", "/var/run/containerd/containerd.sock"] {
            assert!(is_below(path, &roots), "{path}");
        }
        for path in ["/", "/etc", "/etc/cni-notes", "/var/etc/cni"] {
            assert!(!is_below(path, &roots), "{path}");
        }
    }
}
