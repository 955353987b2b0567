//! The names by which users call a workload: in Kubernetes, in Docker and in its stack's file. The
//! CLI and a manager's search of logs understand the same ones.

use pontoon_model::docker::ContainerSettings;
use pontoon_model::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, PODS, Resource, STATEFUL_SETS,
};
use pontoon_model::stack::StackName;

/// A CronJob counts if it is a service of Swarm: nothing else selects its pods.
pub const KINDS: [&Resource; 5] = [DEPLOYMENTS, STATEFUL_SETS, DAEMON_SETS, JOBS, CRON_JOBS];

/// What the names of a workload follow from.
#[derive(Clone, Copy)]
pub struct WorkloadNames<'w> {
    pub resource: &'static Resource,
    pub namespace: &'w str,
    pub name: &'w str,
    /// `None` unless it differs from the name in Kubernetes.
    pub docker_name: Option<&'w str>,
    /// Docker's label of stacks.
    pub stack_label: Option<&'w str>,
    /// The [`ContainerSettings`] of its pods, as JSON.
    pub settings: Option<&'w str>,
}

impl<'w> WorkloadNames<'w> {
    /// Its stack, and its name in the stack's file.
    #[must_use]
    pub fn stack_service(self) -> Option<(StackName, &'w str)> {
        let stack = StackName::of_label(self.namespace, self.stack_label?)?;
        let service = self.docker_name?.strip_prefix(&stack.name)?.strip_prefix('_')?;
        Some((stack, service))
    }

    /// The container of the sidecar with this name in the stack's file, or as `STACK_NAME`.
    #[must_use]
    pub fn sidecar(self, name: &str) -> Option<String> {
        let settings: ContainerSettings = serde_json::from_str(self.settings?).ok()?;
        let (stack, _) = self.stack_service()?;
        settings.sidecars.into_iter().find_map(|(container, sidecar)| {
            let service = sidecar.compose?.service;
            (name == service || name == format!("{}_{service}", stack.name)).then_some(container)
        })
    }

    /// Its name in its stack's file, or else in Docker, or else in Kubernetes.
    #[must_use]
    pub fn short_name(self) -> &'w str {
        let in_stack = self.stack_service().map(|(_, service)| service);
        in_stack.or(self.docker_name).unwrap_or(self.name)
    }

    /// Whether this is one of its names, alone or as `KIND/NAME`.
    #[must_use]
    pub fn is_called(self, typed: &str) -> bool {
        let (kind, name) = typed.split_once('/').unwrap_or(("", typed));
        (kind.is_empty() || is_kind(kind, self.resource))
            && ([self.short_name(), self.name].contains(&name) || self.docker_name == Some(name))
    }

    /// A name that a command resolves to this workload.
    #[must_use]
    pub fn title(self) -> String {
        let with_kind = || format!("{}/{}", self.resource.singular, self.name);
        self.docker_name.map_or_else(with_kind, str::to_owned)
    }
}

fn is_kind(word: &str, kind: &Resource) -> bool {
    [kind.singular, kind.plural].contains(&word) || kind.short_names.contains(&word)
}

/// The namespace in `NAMESPACE/NAME`, and the rest. A kind stays, unless it's that of pods.
#[must_use]
pub fn split_namespace(typed: &str) -> (Option<&str>, &str) {
    match typed.split_once('/') {
        Some((word, name)) if is_kind(word, PODS) => (None, name),
        Some((word, _)) if word == "stack" || KINDS.iter().any(|kind| is_kind(word, kind)) => {
            (None, typed)
        }
        Some((namespace, name)) if !namespace.is_empty() => (Some(namespace), name),
        _ => (None, typed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_follow_its_kind_or_its_namespace() {
        assert_eq!(
            ["web", "deploy/web", "stack/web", "pod/web", "shop/web"].map(split_namespace),
            [
                (None, "web"),
                (None, "deploy/web"),
                (None, "stack/web"),
                (None, "web"),
                (Some("shop"), "web")
            ]
        );
    }
}
