//! Reads the privileges of a service's containers.

use std::collections::BTreeSet;

use pontoon_docker_types::app::parse_device;
use pontoon_docker_types::spec::ContainerPrivileges;
use pontoon_model::docker::Ulimit;

use super::StackService;
use crate::error::{ComposeResult, plain_message};
use crate::fields::{ComposeField, FieldReader};

const ALL: &str = "ALL";

/// Reads the fields about privileges and limits of processes.
pub(super) fn read(fields: &mut FieldReader<'_>, draft: &mut StackService) -> ComposeResult<()> {
    let add = fields.read("cap_add", ComposeField::texts)?.unwrap_or_default();
    let drop = fields.read("cap_drop", ComposeField::texts)?.unwrap_or_default();
    let (add, mut drop) = (capabilities(&add), capabilities(&drop));
    drop.retain(|capability| !add.contains(capability));
    let container = &mut draft.spec.container;
    let config = &mut container.config;
    config.capability_add = Vec::from_iter(add);
    config.capability_drop = Vec::from_iter(drop);
    config.sysctls = fields.value("sysctls", ComposeField::labels)?;
    config.oom_score_adj = fields.value("oom_score_adj", ComposeField::integer)?;
    config.ulimits = fields.value("ulimits", read_ulimits)?;
    config.privileges = fields.value("security_opt", read_privileges)?;
    container.privileged = fields.value("privileged", ComposeField::flag)?;

    let devices = fields.read("devices", ComposeField::items)?;
    draft.is_exclusive |= devices.is_some();
    for item in devices.unwrap_or_default() {
        for text in read_device(&item)?.split(',').filter(|text| !text.is_empty()) {
            let device =
                parse_device(text).map_err(|error| item.error(plain_message(&error.message)))?;
            container.devices.push(device);
        }
    }
    Ok(())
}

/// The capabilities with their names in the kernel. `ALL` replaces all others.
fn capabilities(names: &[String]) -> BTreeSet<String> {
    let names = names.iter().map(|name| name.trim().to_ascii_uppercase());
    let names: BTreeSet<String> = names
        .map(|name| match name.starts_with("CAP_") || name == ALL {
            true => name,
            false => format!("CAP_{name}"),
        })
        .collect();
    if names.contains(ALL) { BTreeSet::from([ALL.to_owned()]) } else { names }
}

fn read_ulimits(field: &ComposeField<'_>) -> ComposeResult<Vec<Ulimit>> {
    let mut limits = Vec::new();
    for (name, field) in field.entries()? {
        let (soft, hard) = if field.node.text().is_some() {
            let limit = field.integer()?;
            (limit, limit)
        } else {
            let mut fields = field.reader()?;
            let soft = fields.read("soft", ComposeField::integer)?;
            let hard = fields.read("hard", ComposeField::integer)?;
            fields.finish(&[], &mut Vec::new())?;
            let both = soft.zip(hard);
            both.ok_or_else(|| field.error("needs the fields `soft` and `hard`"))?
        };
        limits.push(Ulimit { name: name.to_owned(), soft, hard });
    }
    Ok(limits)
}

/// Reads `security_opt`: `NAME`, `NAME:VALUE` or `NAME=VALUE`.
fn read_privileges(field: &ComposeField<'_>) -> ComposeResult<ContainerPrivileges> {
    let mut privileges = ContainerPrivileges::default();
    for item in field.items()? {
        let text = item.text()?;
        let (name, value) = text.split_once(['=', ':']).unwrap_or((&text, ""));
        match (name, value) {
            ("no-new-privileges", "" | "true") => privileges.no_new_privileges = true,
            ("no-new-privileges", "false") => {}
            ("seccomp", "unconfined") => "unconfined".clone_into(&mut privileges.seccomp.mode),
            ("apparmor", "unconfined") => "disabled".clone_into(&mut privileges.app_armor.mode),
            // The defaults, and SELinux labels, which containers do not have here.
            ("seccomp" | "apparmor", "default" | "builtin" | "docker-default") | ("label", _) => {}
            _ => {
                let known = "no-new-privileges, seccomp=unconfined and apparmor=unconfined";
                return Err(item
                    .error(format!("{text} is not supported; the supported options are {known}")));
            }
        }
    }
    Ok(privileges)
}

/// Reads a device as `HOST:CONTAINER:PERMISSIONS`.
fn read_device(item: &ComposeField<'_>) -> ComposeResult<String> {
    if let Some(text) = item.node.text() {
        return Ok(match text.split_once(':') {
            // The name of a device of CDI may have a colon.
            _ if !text.starts_with('/') => text.to_owned(),
            Some((path, permissions)) if !permissions.starts_with('/') => format!("{path}:{text}"),
            _ => text.to_owned(),
        });
    }
    let mut fields = item.reader()?;
    let source = fields.read("source", ComposeField::text)?;
    let target = fields.read("target", ComposeField::text)?;
    let permissions = fields.read("permissions", ComposeField::text)?;
    fields.finish(&[], &mut Vec::new())?;
    let source = source.ok_or_else(|| item.error("needs the field `source`"))?;
    if !source.starts_with('/') && target.as_ref().is_none_or(|target| *target == source) {
        return Ok(source);
    }

    let target = target.unwrap_or_else(|| source.clone());
    Ok(format!("{source}:{target}:{}", permissions.as_deref().unwrap_or("rwm")))
}
