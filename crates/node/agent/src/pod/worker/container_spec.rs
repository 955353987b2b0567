//! Builds the container runtime's spec for a container's next run.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, VolumeMount};
use pontoon_agent_state::pod_spec::{
    PodId, containers, docker_settings, ephemeral_containers, find_container, spec,
};
use pontoon_container::{ContainerSpec, LogConfig, Mount, MountKind, PidNamespace, Rootfs};
use pontoon_model::docker::ContainerSettings;
use pontoon_model::volumes::absolute_path;
use pontoon_mounts::{PodVolumes, SubPath};
use rustix::process::{Resource, getrlimit};

use super::hostname::{filled_in, hostname};
use super::run_files::{RunFiles, kept};
use crate::container::environment::environment;
use crate::container::program::{ContainerProgram, program};
use crate::container::service_variables::service_links;
use crate::container::{ConfigError, docker, exec_limits, limits, security};
use crate::mount_points;
use crate::pod::kept_files::{KeptFiles, keeps_files};
use crate::pod::record::container_id;
use crate::pod::state::PodState;
use crate::shared::WorkerContext;
use crate::volume::{self, ContainerMounts};

/// The default of `terminationMessagePath`.
const TERMINATION_LOG: &str = "/dev/termination-log";

/// The container runtime's spec, and what to do before the container starts.
pub(super) struct PreparedContainer {
    pub spec: ContainerSpec,
    /// Must be mounted before the container is created.
    pub sub_paths: Vec<SubPath>,
    /// Whether `runAsNonRoot` applies. The container's user is known only after its creation,
    /// because the image may name it.
    pub must_not_be_root: bool,
    /// The volumes that get the image's files while they are new: their paths on the node, and in
    /// the container.
    pub filled_volumes: Vec<(PathBuf, String)>,
}

/// Everything that a container's spec is built from.
pub(super) struct SpecBuilder<'a> {
    pub id: &'a PodId,
    pub shared: &'a WorkerContext,
    pub pod: &'a Arc<Pod>,
    pub state: &'a PodState,
    pub files: &'a RunFiles,
    pub volumes: &'a PodVolumes,
    pub sandbox_pid: u32,
}

impl SpecBuilder<'_> {
    /// Builds the spec for the next run of container `name`.
    pub(super) fn prepare_container(&self, name: &str) -> Result<PreparedContainer, ConfigError> {
        let missing = || ConfigError::NoObject { kind: "container", name: name.to_owned() };
        let restarts = self.state.container(name).restarts;
        let pod = filled_in(self.shared, self.pod, self.state, restarts)?;
        let container = &*find_container(&pod, name).ok_or_else(missing)?;
        let mut image = self.state.images.get(name).cloned().unwrap_or_default();
        // An ephemeral container has no part in them.
        let is_main = containers(&pod).iter().any(|container| container.name == name);
        let settings = docker_settings(&pod).filter(|_| is_main).map(|all| all.of_container(name));
        if let Some(settings) = &settings {
            docker::change_defaults(settings, &mut image.defaults);
        }
        let assignments = self.shared.assignments.borrow().clone();
        let context = self.shared.context(&pod, self.state, &assignments);
        let variables = environment(&context, container)?;
        let ContainerMounts { mut mounts, sub_paths, propagation, block_devices } =
            volume::mounts(container, self.volumes.prepared(), &variables, &self.files.dirs)?;
        self.add_standard_files(name, container.termination_message_path.as_deref(), &mut mounts);
        let ContainerProgram { argv, environment: mut env, directory } =
            program(container, &image.defaults, variables, settings.is_some())?;
        if !env.iter().any(|(name, _)| name == "HOSTNAME") {
            env.push(("HOSTNAME".to_owned(), hostname(self.shared, self.pod, self.state)));
        }
        let pid_namespace = pid_namespace(&pod);
        // The container inherits the limit of this process.
        let stack_bytes = getrlimit(Resource::Stack).current;
        exec_limits::check(&argv, &env, stack_bytes, || service_links(&assignments, &pod))?;
        let layers = match (&settings, &self.shared.config.data_dir) {
            (Some(_), data_dir) => mount_points::add_below_docker(data_dir, image.layers),
            (None, data_dir) => mount_points::add_below(data_dir, &mounts, image.layers),
        };
        let log = self.files.log_path(self.pod, name, restarts);
        let mut spec = ContainerSpec {
            id: container_id(name, restarts),
            rootfs: Rootfs { layers },
            argv,
            env,
            cwd: directory,
            user: security::user(&pod, container, &image.defaults.user)?,
            volumes: uncovered_volumes(image.defaults.volumes, &mounts),
            mounts,
            oom_score_adj: limits::oom_score_adj(&pod, container, self.shared.node_memory_bytes)?,
            limits: limits::container_limits(container)?,
            security: security::security(&pod, container)?,
            apparmor: self.shared.config.apparmor && security::wants_apparmor(&pod, container),
            tty: container.tty.unwrap_or(false),
            stdin: container.stdin.unwrap_or(false),
            log: LogConfig { path: Some(log), ..LogConfig::default() },
            join_pid_namespace_of: match pid_namespace {
                PidNamespace::Own => self.process_target(name)?,
                // The target's processes are visible anyway.
                PidNamespace::Host | PidNamespace::Sandbox => None,
            },
            pid_namespace,
            propagation,
            writable_layer: self.writable_layer(name),
            volatile_layer: settings.as_ref().is_some_and(|settings| settings.auto_remove),
            ..ContainerSpec::default()
        };
        let mut filled_volumes = Vec::new();
        if let Some(settings) = &settings {
            self.apply_docker_settings(name, settings, &mut spec)?;
            volume::share_binds(settings, &pod, container, &mut spec.propagation);
            filled_volumes = self.filled_volumes(container, settings);
        } else if spec.security.read_only_root {
            self.protect_standard_files(&mut spec.mounts);
        }
        spec.devices.extend(block_devices);
        let must_not_be_root = security::must_not_be_root(&pod, container);
        Ok(PreparedContainer { spec, sub_paths, must_not_be_root, filled_volumes })
    }

    fn apply_docker_settings(
        &self,
        name: &str,
        settings: &ContainerSettings,
        spec: &mut ContainerSpec,
    ) -> Result<(), ConfigError> {
        let is_docker_run = kept(self.shared, self.pod, name).is_some();
        let hostname = hostname(self.shared, self.pod, self.state);
        docker::apply(settings, is_docker_run, hostname, self.shared.config.pod_pids_limit, spec)?;
        self.add_secret_variables(name, spec)?;
        self.adapt_standard_files(name, spec);
        Ok(())
    }

    /// The directory of a writable layer that outlives this run.
    fn writable_layer(&self, name: &str) -> Option<PathBuf> {
        match kept(self.shared, self.pod, name) {
            Some(directory) => Some(directory.layer()),
            None => {
                keeps_files(self.pod, name).then(|| KeptFiles::new(&self.files.dirs, name).layer())
            }
        }
    }

    fn add_secret_variables(
        &self,
        name: &str,
        spec: &mut ContainerSpec,
    ) -> Result<(), ConfigError> {
        let Some(kept) = kept(self.shared, self.pod, name) else { return Ok(()) };
        let added = kept.add_secret_variables(&mut spec.env);
        added.map_err(|error| ConfigError::Docker(format!("cannot read a secret: {error}")))
    }

    /// See [`PreparedContainer::filled_volumes`].
    fn filled_volumes(
        &self,
        container: &Container,
        settings: &ContainerSettings,
    ) -> Vec<(PathBuf, String)> {
        let place = |mount: &VolumeMount| {
            let is_copied = !settings.volumes.get(&mount.name)?.no_copy;
            // Of a volume that is mounted in part, nothing is copied.
            let is_whole = mount.sub_path.as_ref().is_none_or(String::is_empty);
            let volume =
                self.volumes.prepared().get(&mount.name).filter(|volume| !volume.read_only)?;
            let path = volume.path_on_node(Some(self.sandbox_pid));
            Some((path.filter(|_| is_copied && is_whole)?, absolute_path(&mount.mount_path)))
        };
        container.volume_mounts.iter().flatten().filter_map(place).collect()
    }

    /// The id of the container whose processes container `name` shares: the target of an ephemeral
    /// container.
    fn process_target(&self, name: &str) -> Result<Option<String>, ConfigError> {
        let ephemeral = ephemeral_containers(self.pod).iter().find(|c| c.name == name);
        let target = ephemeral.and_then(|container| container.target_container_name.as_deref());
        let Some(target) = target.filter(|target| !target.is_empty()) else { return Ok(None) };
        let target_state = self.state.container(target);
        if !target_state.is_running() {
            return Err(ConfigError::TargetNotRunning(target.to_owned()));
        }
        Ok(Some(container_id(target, target_state.restarts)))
    }

    /// Mounts the files that every container has, unless the pod mounts its own.
    fn add_standard_files(&self, name: &str, message_path: Option<&str>, mounts: &mut Vec<Mount>) {
        let etc = self.files.dirs.data.join("etc");
        let message = message_path.filter(|path| !path.is_empty()).unwrap_or(TERMINATION_LOG);
        let message = &*absolute_path(message);
        let files = [
            ("/etc/resolv.conf", etc.join("resolv.conf")),
            ("/etc/hosts", etc.join("hosts")),
            ("/etc/hostname", etc.join("hostname")),
            (message, self.files.dirs.termination_message(name)),
        ];
        for (target, source) in files {
            if !mounts.iter().any(|mount| mount.target == target) {
                let kind = MountKind::Bind { source };
                mounts.push(Mount { target: target.to_owned(), kind, read_only: false });
            }
        }
    }

    /// Makes the files in `/etc` read-only, except for `hosts`, as kubelet and containerd do.
    fn protect_standard_files(&self, mounts: &mut [Mount]) {
        let files = ["etc/hostname", "etc/resolv.conf"].map(|file| self.files.dirs.data.join(file));
        for Mount { kind, read_only, .. } in mounts {
            *read_only |= matches!(kind, MountKind::Bind { source } if files.contains(source));
        }
    }

    /// Docker's containers have no termination message, and the files in `/etc` are as writable as
    /// their root.
    fn adapt_standard_files(&self, name: &str, spec: &mut ContainerSpec) {
        let (etc, message) =
            (self.files.dirs.data.join("etc"), self.files.dirs.termination_message(name));
        spec.mounts.retain_mut(|mount| {
            let MountKind::Bind { source } = &mount.kind else { return true };
            mount.read_only |= spec.security.read_only_root && source.starts_with(&etc);
            *source != message
        });
    }
}

fn pid_namespace(pod: &Pod) -> PidNamespace {
    match (spec(pod).host_pid, spec(pod).share_process_namespace) {
        (Some(true), _) => PidNamespace::Host,
        (_, Some(true)) => PidNamespace::Sandbox,
        _ => PidNamespace::Own,
    }
}

/// The image's volumes, without those that one of the pod's mounts covers.
fn uncovered_volumes(mut volumes: Vec<String>, mounts: &[Mount]) -> Vec<String> {
    volumes
        .retain(|volume| !mounts.iter().any(|mount| Path::new(volume).starts_with(&mount.target)));
    volumes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pods_mounts_replace_the_images_volumes() {
        let mount = |target: &str| {
            let kind = MountKind::Bind { source: "/v".into() };
            Mount { target: target.to_owned(), kind, read_only: false }
        };
        // The image's volumes that remain if the pod mounts something at these paths.
        let remaining = |targets: &[&str]| {
            let volumes = ["/data", "/var/lib/db/files/"].map(str::to_owned).to_vec();
            uncovered_volumes(volumes, &targets.iter().copied().map(mount).collect::<Vec<_>>())
        };
        assert_eq!(remaining(&["/data/", "/var/lib/db"]), [""; 0]);
        assert_eq!(remaining(&["/data/sub", "/dat"]), ["/data", "/var/lib/db/files/"]);
    }
}
