//! Reads the program of a service's containers: command, variables, files, health check.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::environment::{read_environment, read_labels};
use super::{ServiceContext, ServiceDraft};
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};
use crate::limits;
use crate::objects::{DeclaredObject, JsonMembers, ProjectScope, put};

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
        put(container, "Healthcheck", read_health(&field, context)?);
    }
    read_contents(fields, context, container)
}

/// Reads `secrets` and `configs`. A config that is kept as a secret stays at its path.
fn read_contents(
    fields: &mut FieldReader<'_>,
    context: &ServiceContext<'_>,
    container: &mut JsonMembers,
) -> ComposeResult<()> {
    let (scope, objects) = (context.scope, context.objects);
    let secrets = read_files(fields.take("secrets"), "Secret", &objects.secrets, scope)?;
    let mut configs = read_files(fields.take("configs"), "Config", &objects.configs, scope)?;

    let hidden = configs.extract_if(.., |(config, _)| config.is_hidden(scope));
    let hidden = Vec::from_iter(hidden.map(|(config, mut file)| {
        let path = file["Name"].as_str().unwrap_or_default().trim_start_matches('/');
        file["Name"] = json!(format!("/{path}"));
        (config, file)
    }));
    for (kind, files) in [("Secret", [secrets, hidden].concat()), ("Config", configs)] {
        let used = |(object, file): (&DeclaredObject, Value)| json!({"File": file, (format!("{kind}Name")): object.name});
        put(container, &format!("{kind}s"), Vec::from_iter(files.into_iter().map(used)));
    }
    Ok(())
}

/// Reads `x-pre_deploy`, as the members that it replaces in the container.
pub(super) fn read_pre_deploy(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Option<JsonMembers>> {
    let Some(field) = fields.take("x-pre_deploy") else { return Ok(None) };
    if context.scope.loader.kept.is_none() {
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
    let mut words = |field: &Option<ComposeField<'_>>| {
        let Some(field) = field else { return Ok(Vec::new()) };
        let mut words = field.command(context.notices)?;
        limits::WORDS.check(context.scope.loader, field, words.len())?;
        context.hidden.words(field, &mut words);
        ComposeResult::Ok(words)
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
fn read_health(
    field: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<JsonMembers> {
    let mut fields = field.reader()?;
    let mut health = JsonMembers::new();
    let test = match fields.take("test") {
        None => Vec::new(),
        Some(test) => {
            let mut words = test.texts()?;
            limits::WORDS.check(context.scope.loader, &test, words.len())?;
            context.hidden.words(&test, &mut words);
            let shell = test.node.text().map(|_| "CMD-SHELL".to_owned());
            shell.into_iter().chain(words).collect()
        }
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
fn read_files<'d>(
    field: Option<ComposeField<'_>>,
    kind: &str,
    declared: &'d BTreeMap<String, DeclaredObject>,
    scope: &ProjectScope<'_>,
) -> ComposeResult<Vec<(&'d DeclaredObject, Value)>> {
    let Some(field) = field else { return Ok(Vec::new()) };
    let (items, mut files) = (field.items()?, Vec::new());
    limits::MOUNTS.check(scope.loader, &field, items.len())?;

    for item in items {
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
        files.retain(|(_, earlier): &(_, Value)| earlier["Name"] != file["Name"]);
        files.push((object, file));
    }
    files.sort_by_key(|(object, _)| &object.name);
    Ok(files)
}
