//! Reads the program of a service's containers: command, variables, files, health check.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::environment::{read_environment, read_labels};
use super::{ServiceContext, ServiceDraft};
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};
use crate::objects::{DeclaredObject, JsonMembers, put};

/// The permissions of the files of secrets and configs.
const FILE_MODE: u32 = 0o444;

/// Reads the fields about the program.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut ServiceDraft,
) -> ComposeResult<()> {
    let container = &mut draft.container;
    let (program, arguments) = read_command(fields, context)?;
    put(container, "Command", program);
    put(container, "Args", arguments);
    for (name, member) in [
        ("hostname", "Hostname"),
        ("working_dir", "Dir"),
        ("user", "User"),
        ("stop_signal", "StopSignal"),
    ] {
        put(container, member, fields.read(name, ComposeField::text)?);
    }
    for (name, member) in
        [("tty", "TTY"), ("stdin_open", "OpenStdin"), ("read_only", "ReadOnly"), ("init", "Init")]
    {
        put(container, member, fields.read(name, ComposeField::flag)?);
    }
    put(container, "Groups", fields.read("group_add", ComposeField::texts)?);
    put(container, "StopGracePeriod", fields.read("stop_grace_period", ComposeField::duration)?);
    let labels = read_labels(fields, context)?;
    put(container, "Labels", context.scope.labels(labels));
    put(container, "Env", read_environment(fields, context)?);
    if let Some(field) = fields.take("healthcheck") {
        put(container, "Healthcheck", read_health(&field)?);
    }
    let objects = context.objects;
    let secrets = read_files(fields.take("secrets"), "Secret", &objects.secrets)?;
    put(container, "Secrets", secrets);
    put(container, "Configs", read_files(fields.take("configs"), "Config", &objects.configs)?);
    Ok(())
}

/// Reads `x-pre_deploy`, as the members that it replaces in the container.
pub(super) fn read_pre_deploy(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Option<JsonMembers>> {
    let Some(field) = fields.take("x-pre_deploy") else { return Ok(None) };
    if !context.scope.loader.is_kept {
        context.notices.push(field.message("has no effect: only `pontoon deploy` runs it"));
        return Ok(None);
    }

    let (mut fields, mut changes) = (field.reader()?, JsonMembers::new());
    let (program, arguments) = read_command(&mut fields, context)?;
    if program.is_empty() && arguments.is_empty() {
        return Err(field.error("needs the field `command`"));
    }
    put(&mut changes, "Command", program);
    put(&mut changes, "User", fields.read("user", ComposeField::text)?);
    changes.insert("Args".to_owned(), json!(arguments));
    fields.refuse_others("is not supported; a step has `command`, `entrypoint` and `user`")?;
    Ok(Some(changes))
}

/// Reads `entrypoint` and `command`.
fn read_command(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<(Vec<String>, Vec<String>)> {
    let (entrypoint, command) = (fields.take("entrypoint"), fields.take("command"));
    let mut words = |field: &Option<ComposeField<'_>>| match field {
        Some(field) => field.command(context.notices),
        None => Ok(Vec::new()),
    };
    let (program, arguments) = (words(&entrypoint)?, words(&command)?);
    match (entrypoint, command) {
        // Without the image's entrypoint, the command names the program.
        (Some(_), _) if program.is_empty() && !arguments.is_empty() => {
            return Ok((arguments, Vec::new()));
        }
        // That of the image does.
        (Some(_), _) if program.is_empty() => return Ok((vec![String::new()], Vec::new())),
        (None, Some(field)) if arguments.is_empty() => {
            let why = "is empty, which has no effect: the image's command stays";
            context.notices.push(field.message(why));
        }
        _ => {}
    }
    Ok((program, arguments))
}

/// Reads `healthcheck`.
fn read_health(field: &ComposeField<'_>) -> ComposeResult<JsonMembers> {
    let mut fields = field.reader()?;
    let mut health = JsonMembers::new();
    let test = match fields.take("test") {
        None => Vec::new(),
        Some(test) => match test.node.text() {
            Some(command) => vec!["CMD-SHELL".to_owned(), command.to_owned()],
            None => test.texts()?,
        },
    };
    if fields.read("disable", ComposeField::flag)? == Some(true) {
        health.insert("Test".to_owned(), json!(["NONE"]));
    } else {
        put(&mut health, "Test", test);
    }
    for (name, member) in [
        ("interval", "Interval"),
        ("timeout", "Timeout"),
        ("start_period", "StartPeriod"),
        ("start_interval", "StartInterval"),
    ] {
        put(&mut health, member, fields.read(name, ComposeField::duration)?);
    }
    put(&mut health, "Retries", fields.read("retries", ComposeField::count)?);
    fields.finish(&[], &mut Vec::new())?;
    Ok(health)
}

/// Reads `secrets` or `configs`: files in the container. The IDs are added when the service is
/// deployed.
fn read_files(
    field: Option<ComposeField<'_>>,
    kind: &str,
    declared: &BTreeMap<String, DeclaredObject>,
) -> ComposeResult<Vec<Value>> {
    let mut files = Vec::new();
    for item in field.map(|field| field.items()).transpose()?.unwrap_or_default() {
        let (mut source, mut target) = (item.node.text().map(str::to_owned), None);
        let (mut uid, mut gid, mut mode) = (None, None, None);
        if source.is_none() {
            let mut fields = item.reader()?;
            source = fields.read("source", ComposeField::text)?;
            target = fields.read("target", ComposeField::text)?;
            uid = fields.read("uid", ComposeField::text)?;
            gid = fields.read("gid", ComposeField::text)?;
            mode = fields.read("mode", ComposeField::small)?;
            fields.finish(&[], &mut Vec::new())?;
        }
        let source = source.ok_or_else(|| item.error("needs the field `source`"))?;
        let Some(object) = declared.get(&source) else {
            let section = kind.to_lowercase();
            let why = format!("{source} is not declared in the section `{section}s` of the file");
            return Err(item.error(why));
        };
        object.problem.clone().map_or(Ok(()), Err)?;
        let root = || "0".to_owned();
        let file = json!({
            "Name": target.unwrap_or(source),
            "UID": uid.unwrap_or_else(root),
            "GID": gid.unwrap_or_else(root),
            "Mode": mode.unwrap_or(FILE_MODE),
        });
        let name = format!("{kind}Name");
        files.retain(|earlier: &Value| earlier["File"]["Name"] != file["Name"]);
        files.push(json!({"File": file, (name): object.name}));
    }
    let name = |file: &Value| file[format!("{kind}Name")].as_str().map(str::to_owned);
    files.sort_by_key(name);
    Ok(files)
}
