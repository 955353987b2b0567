//! What a container may do: capabilities, profiles, sysctls, limits of processes and devices.

use pontoon_model::docker::DeviceMapping;
use serde_json::json;

use super::container::{ContainerPrivileges, DockerContainerSpec, SecurityMode};
use super::draft::{Members, TemplateDraft, TemplateSource, put};
use crate::error::{DockerResult, invalid};

/// Writes capabilities, sysctls, limits of processes, and profiles.
pub(super) fn write(
    spec: &DockerContainerSpec,
    privileged: bool,
    devices: &[DeviceMapping],
    draft: &mut TemplateDraft,
) -> DockerResult<()> {
    let sysctls = spec.sysctls.iter().map(|(name, value)| json!({"name": name, "value": value}));
    put(&mut draft.pod_security, "sysctls", sysctls.collect::<Vec<_>>());
    let security = &mut draft.security;
    let mut capabilities = Members::new();
    put(&mut capabilities, "add", spec.capability_add.clone());
    put(&mut capabilities, "drop", spec.capability_drop.clone());
    put(security, "capabilities", capabilities);
    put(security, "readOnlyRootFilesystem", spec.read_only);
    put(security, "privileged", privileged);
    if spec.privileges.no_new_privileges {
        security.insert("allowPrivilegeEscalation".to_owned(), json!(false));
    }
    // Other modes are refused beforehand.
    if spec.privileges.seccomp.mode == "unconfined" {
        put(security, "seccompProfile", json!({"type": "Unconfined"}));
    }
    if spec.privileges.app_armor.mode == "disabled" {
        put(security, "appArmorProfile", json!({"type": "Unconfined"}));
    }
    if let Some(limit) = spec.ulimits.iter().find(|limit| limit.name.is_empty()) {
        let (soft, hard) = (limit.soft, limit.hard);
        return Err(invalid(format!("ContainerSpec: the ulimit {soft}:{hard} has no name")));
    }
    draft.settings.devices = devices.to_vec();
    draft.settings.ulimits.clone_from(&spec.ulimits);
    draft.settings.oom_score_adj = (spec.oom_score_adj != 0).then_some(spec.oom_score_adj);
    Ok(())
}

/// Reads what [`write`] has written.
pub(super) fn read(source: &TemplateSource<'_>, spec: &mut DockerContainerSpec) {
    let pod = source.pod.security_context.as_ref();
    let sysctls = pod.into_iter().flat_map(|context| context.sysctls.iter().flatten());
    spec.sysctls = sysctls.map(|sysctl| (sysctl.name.clone(), sysctl.value.clone())).collect();
    spec.ulimits.clone_from(&source.settings.ulimits);
    spec.oom_score_adj = source.settings.oom_score_adj.unwrap_or(0);
    let Some(context) = &source.container.security_context else { return };
    let capabilities = context.capabilities.clone().unwrap_or_default();
    spec.capability_add = capabilities.add.unwrap_or_default();
    spec.capability_drop = capabilities.drop.unwrap_or_default();
    spec.read_only = context.read_only_root_filesystem == Some(true);
    let is_unconfined = |profile: Option<&String>| profile.is_some_and(|name| name == "Unconfined");
    let mode = |is_off: bool, name: &str| SecurityMode {
        mode: if is_off { name.to_owned() } else { String::new() },
    };
    let seccomp = context.seccomp_profile.as_ref().map(|profile| &profile.type_);
    let app_armor = context.app_armor_profile.as_ref().map(|profile| &profile.type_);
    spec.privileges = ContainerPrivileges {
        no_new_privileges: context.allow_privilege_escalation == Some(false),
        seccomp: mode(is_unconfined(seccomp), "unconfined"),
        app_armor: mode(is_unconfined(app_armor), "disabled"),
        ..ContainerPrivileges::default()
    };
}
