//! Reads the privileges of a service's containers. Docker's API has no fields for privileged
//! services and for devices, so they are sent as labels of the service.

use std::collections::BTreeSet;

use pontoon_docker_types::spec::{LABEL_DEVICES, LABEL_PRIVILEGED};
use serde_json::{Value, json};

use super::ServiceDraft;
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};
use crate::objects::{JsonMembers, put};

const ALL: &str = "ALL";

/// Reads the fields about privileges and limits of processes.
pub(super) fn read(fields: &mut FieldReader<'_>, draft: &mut ServiceDraft) -> ComposeResult<()> {
    let add = fields.read("cap_add", ComposeField::texts)?.unwrap_or_default();
    let drop = fields.read("cap_drop", ComposeField::texts)?.unwrap_or_default();
    let (add, mut drop) = (capabilities(&add), capabilities(&drop));
    drop.retain(|capability| !add.contains(capability));
    let container = &mut draft.container;
    put(container, "CapabilityAdd", json!(add));
    put(container, "CapabilityDrop", json!(drop));
    put(container, "Sysctls", json!(fields.read("sysctls", ComposeField::labels)?));
    put(container, "OomScoreAdj", fields.read("oom_score_adj", ComposeField::integer)?);
    if let Some(field) = fields.take("ulimits") {
        put(container, "Ulimits", read_ulimits(&field)?);
    }
    if let Some(field) = fields.take("security_opt") {
        put(container, "Privileges", read_privileges(&field)?);
    }
    if fields.read("privileged", ComposeField::flag)? == Some(true) {
        draft.labels.insert(LABEL_PRIVILEGED.to_owned(), "true".to_owned());
    }
    if let Some(field) = fields.take("devices") {
        let devices = field.items()?.iter().map(read_device).collect::<ComposeResult<Vec<_>>>()?;
        draft.labels.insert(LABEL_DEVICES.to_owned(), devices.join(","));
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

fn read_ulimits(field: &ComposeField<'_>) -> ComposeResult<Vec<Value>> {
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
        limits.push(json!({"Name": name, "Soft": soft, "Hard": hard}));
    }
    Ok(limits)
}

/// Reads `security_opt`: `NAME`, `NAME:VALUE` or `NAME=VALUE`.
fn read_privileges(field: &ComposeField<'_>) -> ComposeResult<JsonMembers> {
    let mut privileges = JsonMembers::new();
    for item in field.items()? {
        let text = item.text()?;
        let (name, value) = text.split_once(['=', ':']).unwrap_or((&text, ""));
        match (name, value) {
            ("no-new-privileges", "" | "true") => put(&mut privileges, "NoNewPrivileges", true),
            ("no-new-privileges", "false") => {}
            ("seccomp", "unconfined") => {
                privileges.insert("Seccomp".to_owned(), json!({"Mode": "unconfined"}));
            }
            ("apparmor", "unconfined") => {
                privileges.insert("AppArmor".to_owned(), json!({"Mode": "disabled"}));
            }
            // The defaults, and SELinux labels, which containers do not have here.
            ("seccomp" | "apparmor", "default" | "builtin" | "docker-default") | ("label", _) => {}
            _ => {
                let known = "no-new-privileges, seccomp=unconfined and apparmor=unconfined";
                return Err(item.error(format!("{text} is not supported; there are {known}")));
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
