//! Detects which limits the kernel's cgroups support. Clients warn about missing ones.

use std::fs;
use std::path::Path;

use pontoon_container::spec::cgroup_path;
use serde_json::{Value, json};

/// The limits of this machine, as fields of `/info`.
pub(super) fn limits() -> Value {
    limits_of(Path::new("/sys/fs/cgroup"), &fs::read_to_string("/proc/cgroups").unwrap_or_default())
}

/// The warning for a `--cgroup-parent` that the host has, too: its limits may be what the user is
/// after. `own` is the cgroup above those of all pods.
pub(crate) fn parent_warning(own: &str, parent: &str) -> Option<String> {
    let parent = cgroup_path(parent).filter(|parent| !parent.is_empty())?;
    let exists = |root: &&str| Path::new(root).join(&parent).is_dir();
    ["/sys/fs/cgroup", "/sys/fs/cgroup/memory", "/sys/fs/cgroup/cpu"].iter().any(exists).then(
        || {
            let own = own.trim_matches('/');
            format!(
                "The cgroup parent is /{own}/{parent}, so the limits of /{parent} do not apply."
            )
        },
    )
}

/// `controllers` is the content of `/proc/cgroups`, which only counts for cgroups v1.
fn limits_of(root: &Path, controllers: &str) -> Value {
    let unified = fs::read_to_string(root.join("cgroup.controllers")).ok();
    let has = |controller: &str| match &unified {
        Some(all) => all.split_whitespace().any(|name| name == controller),
        // Such as `memory 5 12 1`; the last number tells whether it is enabled.
        None => controllers.lines().any(|line| {
            let mut words = line.split_whitespace();
            words.next() == Some(controller) && words.next_back() == Some("1")
        }),
    };
    let has_swap_limit = match unified {
        // The root has no limits, but each group below it does.
        Some(_) => {
            let groups = fs::read_dir(root).into_iter().flatten().flatten();
            groups.into_iter().any(|group| group.path().join("memory.swap.max").exists())
        }
        None => root.join("memory/memory.memsw.limit_in_bytes").exists(),
    };
    json!({
        "MemoryLimit": has("memory"),
        "SwapLimit": has_swap_limit,
        "CpuCfsPeriod": has("cpu"),
        "CpuCfsQuota": has("cpu"),
        "CPUShares": has("cpu"),
        "CPUSet": has("cpuset"),
        "PidsLimit": has("pids"),
        "OomKillDisable": unified.is_none() && has("memory"),
        "CgroupDriver": "cgroupfs",
        "CgroupVersion": if unified.is_some() { "2" } else { "1" },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_of_cgroups_are_known() {
        let root = tempfile::tempdir().unwrap();
        let v1 = limits_of(root.path(), "#subsys_name\ncpu 1 2 1\nmemory 3 4 0\npids 5 6 1\n");
        let found = |limits: &Value, names: [&str; 4]| names.map(|name| limits[name].clone());
        let names = ["CpuCfsQuota", "MemoryLimit", "PidsLimit", "CgroupVersion"];
        assert_eq!(found(&v1, names), [json!(true), json!(false), json!(true), json!("1")]);
        fs::write(root.path().join("cgroup.controllers"), "cpuset cpu io memory\n").unwrap();
        let v2 = limits_of(root.path(), "");
        assert_eq!(found(&v2, names), [json!(true), json!(true), json!(false), json!("2")]);
        assert_eq!(v2["SwapLimit"], json!(false));
        let group = root.path().join("system.slice");
        fs::create_dir(&group).unwrap();
        fs::write(group.join("memory.swap.max"), "max\n").unwrap();
        assert_eq!(limits_of(root.path(), "")["SwapLimit"], json!(true));
    }
}
