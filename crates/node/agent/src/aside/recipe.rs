//! What it takes to start a verification container. Backups hold recipes, so fields can only be
//! added.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{ContainerPort, Probe};
use pontoon_container::{
    ContainerSpec, DockerOptions, ProcessLimit, ResourceLimits, Security, User,
};
use serde::{Deserialize, Serialize};

/// What a verification container takes for its pod's address. It differs from `localhost`, as the
/// original's does.
pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The container's id in its sandbox.
pub(super) const CONTAINER: &str = "twin";
/// How long an idle verification container lives, unless it is removed. Not every `sleep` knows
/// `infinity`.
const IDLE_SECONDS: u32 = 7 * 24 * 60 * 60;
/// The capabilities that a verification container gets if its original has added them.
const HARMLESS: [&str; 12] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "IPC_LOCK",
    "KILL",
    "NET_BIND_SERVICE",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// A container without its data. It has the container's secrets.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Recipe {
    /// The image as the pod names it.
    pub image: String,
    /// `NAME@DIGEST`.
    pub(crate) image_id: String,
    /// The users and passwords with which the image can be pulled.
    pub(crate) logins: Vec<(String, String)>,
    /// The image on this node, which may have lost its name. A recipe from elsewhere has none.
    #[serde(skip)]
    pub(crate) layers: Vec<PathBuf>,
    pub(crate) program: Program,
    pub(crate) mounts: Vec<RecipeMount>,
    /// The health check or probe, and the ports that it can name.
    pub(crate) check: Option<Probe>,
    pub(crate) ports: Vec<ContainerPort>,
    /// Where the original listens, and the names of its first process and of all.
    pub listeners: BTreeSet<Listening>,
    pub first_process: String,
    pub processes: BTreeSet<String>,
    /// The memory that the original uses, without caches.
    pub memory_bytes: u64,
    /// Whether the original passes its own check.
    pub is_ready: bool,
    /// The paths of the original's other volumes, which are empty in a verification container.
    pub other_volumes: Vec<String>,
    /// What else the original has and a verification container lacks, such as "its devices".
    pub lacks: Vec<String>,
}

/// A TCP port on which a container listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listening {
    pub port: u16,
    /// Whether only on `localhost`, as a server does while its entry point sets it up.
    pub is_private: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct RecipeMount {
    pub target: String,
    pub read_only: bool,
    pub content: Content,
}

/// What a verification container finds at a mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Content {
    /// A path in one of the caller's volumes. While that is empty, it may get the image's files.
    Volume {
        index: usize,
        path: String,
        filled: bool,
    },
    /// The original's files, from an archive beside the recipe.
    Copy,
    Empty,
}

/// The name of the archive for the mount at this position, and that of its top entry.
pub(super) fn archive_name(position: usize) -> String {
    format!("mount-{position}.tar")
}
pub(super) const ARCHIVE_TOP: &str = "files";

/// The parts of a container's specification that a verification container keeps.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Program {
    argv: Vec<String>,
    env: Vec<(String, String)>,
    cwd: String,
    user: User,
    groups: Vec<String>,
    cap_add: Vec<String>,
    cap_drop: Vec<String>,
    no_new_privileges: bool,
    rlimits: Vec<ProcessLimit>,
    shm_bytes: Option<u64>,
    memory_limit: Option<u64>,
    pub init: bool,
    tty: bool,
    stdin: bool,
    pub is_docker: bool,
    pub hostname: String,
    pub stop_signal: i32,
}

impl Program {
    pub(crate) fn of(spec: ContainerSpec, hostname: String, stop_signal: i32) -> Self {
        Self {
            argv: spec.argv,
            env: spec.env,
            cwd: spec.cwd,
            user: spec.user,
            groups: spec.group_names,
            cap_add: spec.security.cap_add,
            cap_drop: spec.security.cap_drop,
            no_new_privileges: spec.security.no_new_privileges,
            rlimits: spec.rlimits,
            shm_bytes: spec.shm_bytes,
            memory_limit: spec.limits.memory_bytes,
            init: spec.init,
            tty: spec.tty,
            stdin: spec.stdin,
            is_docker: spec.docker.is_some(),
            hostname,
            stop_signal,
        }
    }

    fn memory_within(&self, memory_max: u64) -> u64 {
        self.memory_limit.unwrap_or(u64::MAX).min(memory_max)
    }

    /// The container's specification, without its files.
    pub(super) fn into_spec(self, memory_max: u64) -> ContainerSpec {
        let memory = self.memory_within(memory_max);
        ContainerSpec {
            id: CONTAINER.to_owned(),
            argv: self.argv,
            env: self.env,
            cwd: self.cwd,
            user: self.user,
            group_names: self.groups,
            security: Security {
                cap_add: self.cap_add.into_iter().filter(|name| is_harmless(name)).collect(),
                cap_drop: self.cap_drop,
                no_new_privileges: self.no_new_privileges,
                ..Security::default()
            },
            rlimits: self.rlimits,
            shm_bytes: self.shm_bytes,
            limits: ResourceLimits { memory_bytes: Some(memory), ..ResourceLimits::default() },
            // When the node's memory runs out, the kernel ends a verification container before an
            // application.
            oom_score_adj: 1000,
            init: self.init,
            tty: self.tty,
            stdin: self.stdin,
            docker: self.is_docker.then(DockerOptions::default),
            ..ContainerSpec::default()
        }
    }
}

pub(crate) fn is_harmless(capability: &str) -> bool {
    HARMLESS.contains(&capability.to_ascii_uppercase().trim_start_matches("CAP_"))
}

impl Recipe {
    #[must_use]
    pub fn has_check(&self) -> bool {
        self.check.is_some()
    }

    /// The container's memory limit on a node with so much memory to spare.
    #[must_use]
    pub fn memory_limit(&self, spare: u64) -> u64 {
        self.program.memory_within(spare)
    }

    /// Replaces the program with one that only waits, for a caller that runs its own commands.
    pub fn keep_idle(&mut self) {
        self.program.argv = vec!["sleep".to_owned(), IDLE_SECONDS.to_string()];
    }

    /// Mounts one more of the caller's volumes.
    pub fn mount_read_only(&mut self, index: usize, target: &str) {
        let content = Content::Volume { index, path: String::new(), filled: false };
        self.mounts.push(RecipeMount { target: target.to_owned(), read_only: true, content });
    }

    /// The positions of the caller's volumes that the container mounts.
    #[must_use]
    pub fn volumes(&self) -> BTreeSet<usize> {
        let index = |mount: &RecipeMount| match mount.content {
            Content::Volume { index, .. } => Some(index),
            Content::Copy | Content::Empty => None,
        };
        self.mounts.iter().filter_map(index).collect()
    }

    /// The largest part of the caller's volumes that the container mounts; empty for a whole one.
    #[must_use]
    pub fn shortest_subpath(&self) -> &str {
        let paths = self.mounts.iter().filter_map(|mount| match &mount.content {
            Content::Volume { path, .. } => Some(path.as_str()),
            Content::Copy | Content::Empty => None,
        });
        paths.min_by_key(|path| path.len()).unwrap_or_default()
    }
}

impl std::fmt::Debug for Recipe {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Recipe").field("image", &self.image).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use pontoon_container::{HostDevice, Mount, MountKind, PidNamespace};

    use super::*;

    #[test]
    fn a_verification_container_has_nothing_of_the_host() {
        let cap_add = ["SYS_ADMIN", "ALL", "cap_chown"].map(String::from).to_vec();
        let [host_path, path, access] = ["/dev/sda", "/dev/sda", "rw"].map(String::from);
        let kind = MountKind::Bind { source: "/srv".into() };
        let original = ContainerSpec {
            security: Security { privileged: true, cap_add, ..Security::default() },
            devices: vec![HostDevice { host_path, path, access }],
            mounts: vec![Mount { target: "/srv".to_owned(), kind, read_only: false }],
            pid_namespace: PidNamespace::Host,
            writable_layer: Some("/layer".into()),
            docker: Some(DockerOptions { host_uts: true, ..DockerOptions::default() }),
            ..ContainerSpec::default()
        };

        let expected = ContainerSpec {
            id: CONTAINER.to_owned(),
            security: Security { cap_add: vec!["cap_chown".to_owned()], ..Security::default() },
            limits: ResourceLimits { memory_bytes: Some(7), ..ResourceLimits::default() },
            oom_score_adj: 1000,
            docker: Some(DockerOptions::default()),
            ..ContainerSpec::default()
        };
        assert_eq!(Program::of(original, String::new(), 15).into_spec(7), expected);
    }

    #[test]
    fn a_saved_recipe_cannot_name_layers() {
        let recipe: Recipe = serde_json::from_str(r#"{"image": "db", "layers": ["/"]}"#).unwrap();
        assert_eq!((recipe.image.as_str(), recipe.layers.len()), ("db", 0));
    }
}
