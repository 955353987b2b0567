//! Describes a running container, so that a copy of it can run [aside](crate::aside).

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{Container, ExecAction, Pod, Probe};
use pontoon_agent_state::pod_spec::{all_containers, find_container, spec, uses_host_network};
use pontoon_container::{ContainerSpec, Mount, MountKind, PidNamespace};
use pontoon_image::Keychain;
use pontoon_model::signal::{self, SIGTERM};
use pontoon_mounts::{Medium, VolumeSource};

use super::PodWorker;
use super::container_spec::{PreparedContainer, SpecBuilder};
use super::hostname::hostname;
use super::networks::shared_namespace;
use crate::aside::recipe::{ADDRESS, Program, Recipe, is_harmless};
use crate::pod::pull_secrets::pull_secrets;
use crate::pod::state::PodState;
use crate::shared::WorkerContext;

/// What a worker knows of a container.
#[derive(Debug)]
pub(crate) struct Original {
    /// Without its mounts, and what only the kernel knows.
    pub recipe: Recipe,
    pub mounts: Vec<OriginalMount>,
    pub keychain: Keychain,
    /// The pid of its sandbox.
    pub sandbox: u32,
}

#[derive(Debug, Default)]
pub(crate) struct OriginalMount {
    pub target: String,
    pub read_only: bool,
    /// What is mounted, and the root of its volume. Both are paths in the sandbox.
    pub source: PathBuf,
    pub volume: PathBuf,
    pub sub_path: String,
    /// Whether it is a claim, one of Docker's volumes, or on a server.
    pub is_persistent: bool,
    /// Whether it gets the image's files while it is new.
    pub is_filled: bool,
}

impl PodWorker {
    pub(super) fn describe(&self, name: &str) -> Result<Box<Original>, String> {
        let Self { id, shared, pod, files, volumes, .. } = self;
        let tracked = self.state.container(name);
        let sandbox = self.sandbox.as_ref().filter(|_| tracked.is_running());
        let (Some(sandbox), Some(container), Some(image)) =
            (sandbox, find_container(pod, name), self.state.images.get(name))
        else {
            return Err(format!("the container {name} is not running"));
        };

        let state = &PodState { ip: Some(ADDRESS), ..self.state.clone() };
        let sandbox_pid = sandbox.pid();
        let builder = SpecBuilder { id, shared, pod, state, files, volumes, sandbox_pid };
        let prepared = builder.prepare_container(name).map_err(|error| error.to_string())?;
        let mounts = self.describe_mounts(&prepared);

        let own_signal = container.lifecycle.as_ref().and_then(|all| all.stop_signal.as_deref());
        let signal = own_signal.or(image.stop_signal.as_deref()).and_then(signal::number);
        let hostname = hostname(shared, pod, state);
        let recipe = Recipe {
            image: container.image.clone().unwrap_or_default(),
            image_id: image.id.clone(),
            layers: image.layers.clone(),
            check: self.check_of(&container),
            ports: container.ports.clone().unwrap_or_default(),
            is_ready: tracked.ready && !tracked.is_unhealthy,
            lacks: lacks(shared, pod, &container, &prepared.spec),
            program: Program::of(prepared.spec, hostname, signal.unwrap_or(SIGTERM)),
            ..Recipe::default()
        };
        let (keychain, _) = pull_secrets(pod, &shared.assignments.borrow());
        Ok(Box::new(Original { recipe, mounts, keychain, sandbox: sandbox_pid }))
    }

    /// The mounts of the pod's volumes.
    fn describe_mounts(&self, prepared: &PreparedContainer) -> Vec<OriginalMount> {
        let specs = self.resolve_volumes(&self.pod).volumes;
        let describe = |mount: &Mount| {
            let MountKind::Bind { source } = &mount.kind else { return None };
            let part = prepared.sub_paths.iter().find(|part| part.target == *source);
            let (root, below) =
                part.map_or((source, Path::new("")), |part| (&part.volume, part.path.as_path()));
            let (name, volume) =
                self.volumes.prepared().iter().find(|(_, volume)| volume.path == *root)?;

            let kind = &specs.iter().find(|spec| spec.name == *name)?.source;
            let is_persistent = matches!(volume.medium, Medium::Claimed | Medium::Nfs(_))
                || matches!(kind, VolumeSource::Docker(_))
                || kind.is_csi();
            Some(OriginalMount {
                target: mount.target.clone(),
                read_only: mount.read_only,
                source: source.clone(),
                volume: root.clone(),
                sub_path: below.to_string_lossy().into_owned(),
                is_persistent,
                is_filled: prepared.filled_volumes.iter().any(|(_, path)| *path == mount.target),
            })
        };
        prepared.spec.mounts.iter().filter_map(describe).collect()
    }

    /// Docker's health check, or else the probe that says most.
    fn check_of(&self, container: &Container) -> Option<Probe> {
        if let Some(command) = self.health_command(&container.name) {
            let exec = Some(ExecAction { command: Some(command.argv) });
            return Some(Probe { exec, ..Probe::default() });
        }
        let Container { readiness_probe, startup_probe, liveness_probe, .. } = container;
        [readiness_probe, startup_probe, liveness_probe].into_iter().find_map(Clone::clone)
    }
}

/// See [`Recipe::lacks`].
fn lacks(
    shared: &WorkerContext,
    pod: &Pod,
    container: &Container,
    runtime: &ContainerSpec,
) -> Vec<String> {
    let security = &runtime.security;
    let is_privileged =
        security.privileged || !security.cap_add.iter().all(|name| is_harmless(name));
    let mut limits = container.resources.iter().flat_map(|all| all.limits.iter().flatten());
    let has_devices = !runtime.devices.is_empty() || limits.any(|(name, _)| name.contains('/'));
    let shares_host = uses_host_network(pod)
        || runtime.pid_namespace == PidNamespace::Host
        || spec(pod).host_ipc == Some(true);
    let has_hook = container.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
    let has_neighbours = all_containers(pod).count() > 1
        || shared_namespace(shared, pod).is_ok_and(|namespace| namespace.is_some());

    let all = [
        (has_neighbours, "the containers beside it"),
        (is_privileged, "its privileges"),
        (has_devices, "its devices"),
        (shares_host, "the host's namespaces"),
        (has_hook, "its postStart hook"),
    ];
    all.into_iter().filter(|(has, _)| *has).map(|(_, what)| what.to_owned()).collect()
}
