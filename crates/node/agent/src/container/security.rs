//! A container's user and security context.

use k8s_openapi::api::core::v1::{Container, Pod, SeccompProfile as ApiSeccomp};
use pontoon_agent_state::pod_spec::spec;
use pontoon_container::{SeccompProfile, Security, User};

use super::ConfigError;

/// The user that the container runs as: from its own security context, else the pod's, else the
/// image.
pub(crate) fn user(
    pod: &Pod,
    container: &Container,
    image_user: &str,
) -> Result<User, ConfigError> {
    let (pod_context, container_context) = contexts(pod, container);
    let uid = kernel_id(container_context.run_as_user.or(pod_context.run_as_user))?;
    let gid = kernel_id(container_context.run_as_group.or(pod_context.run_as_group))?;
    let mut groups = Vec::new();
    for group in
        pod_context.supplemental_groups.iter().flatten().copied().chain(pod_context.fs_group)
    {
        groups.extend(kernel_id(Some(group))?.filter(|group| !groups.contains(group)));
    }
    let image_user_without_group = image_user.split_once(':').map_or(image_user, |(user, _)| user);
    // The runtime looks up the user's groups in the image, also for a uid. The `+` marks a number,
    // which is never looked up as a name.
    let user = uid.map_or_else(|| image_user_without_group.to_owned(), |uid| format!("+{uid}"));
    let user = match gid {
        Some(gid) => format!("{user}:+{gid}"),
        None if uid.is_some() => user,
        None => image_user.to_owned(),
    };
    Ok(User::Named { user, groups })
}

/// Whether `runAsNonRoot` applies to the container.
pub(crate) fn must_not_be_root(pod: &Pod, container: &Container) -> bool {
    let (pod_context, container_context) = contexts(pod, container);
    container_context.run_as_non_root.or(pod_context.run_as_non_root).unwrap_or(false)
}

/// The container's privileges, capabilities and seccomp profile.
pub(crate) fn security(pod: &Pod, container: &Container) -> Result<Security, ConfigError> {
    let (pod_context, container_context) = contexts(pod, container);
    let capabilities = container_context.capabilities.unwrap_or_default();
    let cap_add = capabilities.add.unwrap_or_default();
    let privileged = container_context.privileged.unwrap_or(false);
    // As in Kubernetes, `allowPrivilegeEscalation: false` has no effect on such a container.
    let can_always_escalate = privileged
        || cap_add.iter().any(|cap| matches!(cap.as_str(), "SYS_ADMIN" | "CAP_SYS_ADMIN"));
    if container_context.proc_mount.as_deref().is_some_and(|kind| kind != "Default") {
        return Err(ConfigError::Unsupported("procMount other than Default"));
    }
    Ok(Security {
        privileged,
        no_new_privileges: !container_context.allow_privilege_escalation.unwrap_or(true)
            && !can_always_escalate,
        read_only_root: container_context.read_only_root_filesystem.unwrap_or(false),
        seccomp: seccomp(
            container_context.seccomp_profile.or(pod_context.seccomp_profile),
            privileged,
        )?,
        cap_drop: capabilities.drop.unwrap_or_default(),
        cap_add,
    })
}

/// Whether the container is to have the AppArmor profile, on a host with AppArmor.
pub(crate) fn wants_apparmor(pod: &Pod, container: &Container) -> bool {
    let (pod_context, container_context) = contexts(pod, container);
    // Before Kubernetes 1.30 there was only the annotation.
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", container.name);
    let annotation = pod.metadata.annotations.as_ref().and_then(|all| all.get(&key));
    let is_unconfined = match (container_context.app_armor_profile, annotation) {
        (Some(own), _) => own.type_ == "Unconfined",
        (None, Some(annotation)) => annotation == "unconfined",
        (None, None) => pod_context.app_armor_profile.is_some_and(|all| all.type_ == "Unconfined"),
    };
    !is_unconfined && container_context.privileged != Some(true)
}

fn seccomp(profile: Option<ApiSeccomp>, privileged: bool) -> Result<SeccompProfile, ConfigError> {
    match profile.as_ref().map(|profile| profile.type_.as_str()) {
        _ if privileged => Ok(SeccompProfile::Unconfined),
        None | Some("RuntimeDefault") => Ok(SeccompProfile::Default),
        Some("Unconfined") => Ok(SeccompProfile::Unconfined),
        Some(_) => Err(ConfigError::Unsupported("a seccompProfile of type Localhost")),
    }
}

type PodSecurityContext = k8s_openapi::api::core::v1::PodSecurityContext;
type SecurityContext = k8s_openapi::api::core::v1::SecurityContext;

/// The security contexts of the pod and of the container.
fn contexts(pod: &Pod, container: &Container) -> (PodSecurityContext, SecurityContext) {
    let pod_context = spec(pod).security_context.clone().unwrap_or_default();
    (pod_context, container.security_context.clone().unwrap_or_default())
}

/// Converts a user or group id of the API to the kernel's type.
fn kernel_id(id: Option<i64>) -> Result<Option<u32>, ConfigError> {
    let invalid = |id: i64| ConfigError::Invalid { what: "user or group id", text: id.to_string() };
    id.map(|id| u32::try_from(id).map_err(|_| invalid(id))).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// A pod with one container, and these security contexts.
    fn pod(pod_context: Value, container_context: Value) -> Pod {
        let container = json!({"name": "c", "securityContext": container_context});
        let spec = json!({"securityContext": pod_context, "containers": [container]});
        serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap()
    }

    /// Checks the user of a container with these security contexts and this user in its image.
    #[track_caller]
    fn check_user(pod_context: Value, container_context: Value, image_user: &str, expected: User) {
        let pod = pod(pod_context, container_context);
        let container = &pod.spec.as_ref().unwrap().containers[0];
        assert_eq!(user(&pod, container, image_user), Ok(expected));
    }

    fn named(user: &str, groups: &[u32]) -> User {
        User::Named { user: user.into(), groups: groups.to_vec() }
    }

    #[test]
    fn the_containers_user_overrides_the_pods_and_the_images() {
        check_user(json!({}), json!({}), "web", named("web", &[]));
        check_user(
            json!({"fsGroup": 7, "supplementalGroups": [5, 7]}),
            json!({}),
            "",
            named("", &[5, 7]),
        );
        check_user(json!({"runAsUser": 1000}), json!({}), "web:web", named("+1000", &[]));
        check_user(
            json!({"runAsUser": 1000, "runAsGroup": 2}),
            json!({"runAsUser": 3}),
            "",
            named("+3:+2", &[]),
        );
        check_user(json!({"runAsGroup": 2}), json!({}), "web:web", named("web:+2", &[]));
        check_user(json!({"runAsGroup": 2}), json!({}), "", named(":+2", &[]));
    }

    #[test]
    fn containers_have_the_apparmor_profile_unless_they_decline() {
        let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
        let key = "container.apparmor.security.beta.kubernetes.io/web";
        for (annotations, of_pod, own, expected) in [
            (json!({}), json!({}), json!({}), true),
            (json!({}), json!({}), json!({"privileged": true}), false),
            (json!({}), profile("Unconfined"), json!({}), false),
            (json!({}), profile("Unconfined"), profile("RuntimeDefault"), true),
            (json!({key: "unconfined"}), json!({}), json!({}), false),
        ] {
            let containers = json!([{"name": "web", "securityContext": own}]);
            let spec = json!({"securityContext": of_pod, "containers": containers});
            let pod = json!({"metadata": {"annotations": annotations}, "spec": spec});
            let pod: Pod = serde_json::from_value(pod).unwrap();
            let container = &pod.spec.as_ref().unwrap().containers[0];
            assert_eq!(wants_apparmor(&pod, container), expected, "{pod:?}");
        }
    }

    #[test]
    fn privileges_capabilities_and_seccomp_are_translated() {
        let translate = |container_context: Value| {
            let pod = pod(json!({}), container_context);
            security(&pod, &pod.spec.as_ref().unwrap().containers[0])
        };
        let plain = translate(json!({})).unwrap();
        assert!(!plain.privileged && !plain.no_new_privileges && !plain.read_only_root);
        assert_eq!(plain.seccomp, SeccompProfile::Default);
        assert!(translate(json!({"allowPrivilegeEscalation": false})).unwrap().no_new_privileges);
        let privileged = translate(json!({"privileged": true})).unwrap();
        assert_eq!(privileged.seccomp, SeccompProfile::Unconfined);
        let capabilities = json!({"add": ["NET_ADMIN"], "drop": ["ALL"]});
        let caps = translate(json!({"capabilities": capabilities})).unwrap();
        assert_eq!((caps.cap_add, caps.cap_drop), (vec!["NET_ADMIN".into()], vec!["ALL".into()]));
        let refused =
            translate(json!({"seccompProfile": {"type": "Localhost", "localhostProfile": "x"}}));
        assert!(matches!(refused, Err(ConfigError::Unsupported(_))));
        assert!(
            user(&pod(json!({"runAsUser": -1}), json!({})), &Container::default(), "").is_err()
        );
    }
}
