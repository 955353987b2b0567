//! Where the cgroups of sandboxes and containers are: `RUNTIME/[PARENT/]SANDBOX/CONTAINER`.
//!
//! Files in the runtime directory, which a reboot removes together with the cgroups, tell the next
//! daemon what differs from the default.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::{SandboxRuntime, hierarchies};
use crate::cgroup::{Cgroup, Hierarchies};
use crate::error::{ContainerError, Refusal, Result};
use crate::protocol::CGROUP_NAME_FILE;
use crate::spec::{SandboxSpec, cgroup_path};

/// The file in a sandbox's directory with its [`SandboxSpec::cgroup_parent`].
const PARENT_FILE: &str = "cgroup-parent";
/// The file that lists the parents which the runtime has created, each after those above it. An
/// administrator has created all others, maybe with limits, and they stay.
const OWN_PARENTS_FILE: &str = "cgroup-parents";

/// Held while parents are created or removed.
static PARENTS: Mutex<()> = Mutex::new(());

impl SandboxRuntime {
    /// The cgroup of a sandbox, relative to each hierarchy's mount.
    pub fn cgroup(&self, sandbox: &str) -> String {
        let top = self.cgroup_parent().trim_matches('/');
        match read_path(&self.run_dir(sandbox).join(PARENT_FILE)) {
            Some(parent) => format!("{top}/{parent}/{sandbox}"),
            None => format!("{top}/{sandbox}"),
        }
    }

    /// The cgroup of a container, relative to each hierarchy's mount.
    pub fn container_cgroup(&self, sandbox: &str, container: &str) -> String {
        let file = self.run_dir(sandbox).join("c").join(container).join(CGROUP_NAME_FILE);
        format!("{}/{}", self.cgroup(sandbox), read_path(&file).as_deref().unwrap_or(container))
    }

    /// Creates the cgroup of a new sandbox that has a parent. Those of others are left to the shim.
    pub(super) fn create_below_parent(&self, spec: &SandboxSpec) -> Result<()> {
        if spec.cgroup_parent.is_empty() {
            return Ok(());
        }
        let invalid = || format!("{:?} cannot be the parent of a cgroup", spec.cgroup_parent);
        let parent = cgroup_path(&spec.cgroup_parent);
        let parent = parent.ok_or_else(|| Refusal::InvalidSpec(invalid()))?;
        write(self.run_dir(&spec.id).join(PARENT_FILE), &parent)?;

        let _guard = PARENTS.lock();
        let (hierarchies, mut own) = (hierarchies()?, self.own_parents());
        let mut group = self.cgroup_parent().trim_matches('/').to_owned();
        for part in parent.split_terminator('/') {
            group = format!("{group}/{part}");
            if !hierarchies.has(&group) {
                own.push(group.clone());
            }
        }
        self.set_own_parents(&own)?;

        // With this, the parents are in use.
        Cgroup::create(&hierarchies, &self.cgroup(&spec.id))?;
        Ok(())
    }

    /// Removes the parents that the runtime has created and no sandbox uses. Blocks.
    pub(super) fn remove_unused_parents(&self, hierarchies: &Hierarchies) -> Result<()> {
        let _guard = PARENTS.lock();
        let mut own = self.own_parents();
        if own.is_empty() {
            return Ok(());
        }

        own.reverse();
        own.retain(|group| !hierarchies.remove_unused(group));
        own.reverse();
        self.set_own_parents(&own)
    }

    fn own_parents(&self) -> Vec<String> {
        let text = fs::read_to_string(self.inner.config.run_dir.join(OWN_PARENTS_FILE));
        text.unwrap_or_default().lines().map(str::to_owned).collect()
    }

    fn set_own_parents(&self, groups: &[String]) -> Result<()> {
        let path = self.inner.config.run_dir.join(OWN_PARENTS_FILE);
        if groups.is_empty() {
            let _may_be_missing = fs::remove_file(path);
            return Ok(());
        }
        write(path, &groups.join("\n"))
    }
}

/// The path of a cgroup in a file; `None` without the file.
fn read_path(file: &Path) -> Option<String> {
    cgroup_path(&fs::read_to_string(file).ok()?).filter(|path| !path.is_empty())
}

fn write(path: PathBuf, text: &str) -> Result<()> {
    fs::write(&path, text).map_err(|source| ContainerError::File { action: "write", path, source })
}
