//! Reads the program of a service's containers: command, variables, files, health check.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon_docker_types::app::AppContainer;
use pontoon_docker_types::spec::{ConfigUse, FileTarget, SecretUse};
use pontoon_model::docker::{ExactCopy, Healthcheck};
use serde::{Deserialize, Serialize};

use super::environment::{read_environment, read_labels};
use super::{ServiceContext, StackService};
use crate::contents::AppContent;
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};
use crate::limits;
use crate::objects::{DeclaredObject, ProjectScope};

/// The permissions of the secrets and configs that don't get those of a file.
const FILE_MODE: u32 = 0o444;

/// A service's use of a secret or config.
struct UsedContent<'d> {
    object: &'d DeclaredObject<AppContent>,
    target: FileTarget,
    /// Whether the service chooses the owner or the mode.
    sets_access: bool,
}

/// What a pre-deploy command changes in the container of its service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreDeploy {
    pub entrypoint: Option<Vec<String>>,
    pub arguments: Vec<String>,
    pub user: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<String>,
}

/// Reads the fields about the program.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let container = &mut draft.spec.container.config;
    (container.command, container.args) = read_command(fields, context)?;
    container.hostname = fields.value("hostname", ComposeField::text)?;
    container.dir = fields.value("working_dir", ComposeField::text)?;
    container.user = fields.value("user", ComposeField::text)?;
    container.stop_signal = fields.value("stop_signal", ComposeField::text)?;
    container.tty = fields.value("tty", ComposeField::flag)?;
    container.open_stdin = fields.value("stdin_open", ComposeField::flag)?;
    container.read_only = fields.value("read_only", ComposeField::flag)?;
    container.init = fields.value("init", ComposeField::flag)?;
    container.groups = fields.value("group_add", ComposeField::texts)?;
    container.stop_grace_period = fields.read("stop_grace_period", ComposeField::period)?;
    container.labels = context.scope.labels(read_labels(fields, context)?);
    container.env = read_environment(fields, context)?;
    container.healthcheck = fields.value("healthcheck", |field| read_health(field, context))?;
    read_contents(fields, context, &mut draft.spec.container)
}

/// Reads `secrets` and `configs`. A config that is kept as a secret stays at its path.
fn read_contents(
    fields: &mut FieldReader<'_>,
    context: &ServiceContext<'_>,
    container: &mut AppContainer,
) -> ComposeResult<()> {
    let (scope, objects) = (context.scope, context.objects);
    let secrets = read_files(fields.take("secrets"), "Secret", &objects.secrets, scope)?;
    let mut configs = read_files(fields.take("configs"), "Config", &objects.configs, scope)?;

    if let Some(compose) = &mut container.compose {
        for (directory, all) in [("/run/secrets", &secrets), ("/", &configs)] {
            for used in all {
                let path = Path::new(directory).join(&used.target.name).display().to_string();
                compose.exact_copies.extend(exact_copy(used, scope)?.map(|copy| (path, copy)));
            }
        }
    }

    let hidden = configs.extract_if(.., |used| used.object.is_hidden(scope));
    let hidden = Vec::from_iter(hidden.map(|mut used| {
        used.target.name = format!("/{}", used.target.name.trim_start_matches('/'));
        used
    }));
    let config = &mut container.config;
    for UsedContent { object, target: file, .. } in secrets.into_iter().chain(hidden) {
        let secret_name = object.name.clone();
        config.secrets.push(SecretUse { file, secret_id: String::new(), secret_name });
    }
    for UsedContent { object, target: file, .. } in configs {
        let config_name = object.name.clone();
        config.configs.push(ConfigUse { file, config_id: String::new(), config_name });
    }
    Ok(())
}

/// Compose mounts the file of a secret or config, so that keeps its owner and mode.
fn exact_copy(
    used: &UsedContent<'_>,
    scope: &ProjectScope<'_>,
) -> ComposeResult<Option<ExactCopy>> {
    let Some(file) = used.object.file.as_ref().filter(|_| !used.sets_access) else {
        return Ok(None);
    };
    let entries = scope.loader.entries(file, &[])?;
    Ok((!entries.is_empty()).then_some(ExactCopy { entries, is_secret: true }))
}

/// Reads `x-pre_deploy`.
pub(super) fn read_pre_deploy(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Option<PreDeploy>> {
    let Some(field) = fields.take("x-pre_deploy") else { return Ok(None) };
    if context.scope.loader.kept.is_none() {
        context.notices.push(field.message("has no effect: only `pontoon deploy` runs it"));
        return Ok(None);
    }

    let mut fields = field.reader()?;
    let (program, arguments) = read_command(&mut fields, context)?;
    if program.is_empty() && arguments.is_empty() {
        return Err(field.error("needs the field `command`"));
    }
    let entrypoint = Some(program).filter(|words| !words.is_empty());
    let user = fields.read("user", ComposeField::text)?.filter(|user| !user.is_empty());
    fields.refuse_others(
        "is not supported; a pre-deploy command only accepts `command`, `entrypoint` and `user`",
    )?;
    Ok(Some(PreDeploy { entrypoint, arguments, user, directory: None }))
}

/// Reads `pre_start`. As in Compose, a command inherits what it doesn't set from its service.
pub(super) fn read_pre_start(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Vec<PreDeploy>> {
    let Some(field) = fields.take("pre_start") else { return Ok(Vec::new()) };
    if context.scope.loader.kept.is_none() {
        return Err(field.error("is not supported here: only `pontoon deploy` runs it"));
    }
    let hooks = field.items()?;
    limits::HOOKS.check(context.scope.loader, &field, hooks.len())?;

    let mut read = |hook: &ComposeField<'_>| {
        let mut fields = hook.reader()?;
        let (program, arguments) = read_command(&mut fields, context)?;
        let user = fields.read("user", ComposeField::text)?;
        let directory = fields.read("working_dir", ComposeField::text)?;
        fields.skip_value("per_replica", "false");
        fields.skip_value("privileged", "false");
        fields.refuse_others(
            "is not supported; run the command as a separate service, and wait for that service \
             with `depends_on`",
        )?;
        if program.is_empty() && arguments.is_empty() {
            return Err(hook.error("needs the field `command`"));
        }
        let entrypoint = Some(program).filter(|words| !words.is_empty());
        Ok(PreDeploy { entrypoint, arguments, user, directory })
    };
    hooks.iter().map(&mut read).collect()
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
            let why = "is empty, which has no effect: the image's command stays in use";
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
) -> ComposeResult<Option<Healthcheck>> {
    let mut fields = field.reader()?;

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
    let is_disabled = fields.value("disable", ComposeField::flag)?;
    let test = if is_disabled { vec!["NONE".to_owned()] } else { test };
    let mut is_stated = !test.is_empty();
    let mut health = Healthcheck { test, ..Healthcheck::default() };
    for (name, time) in [
        ("interval", &mut health.interval),
        ("timeout", &mut health.timeout),
        ("start_period", &mut health.start_period),
        ("start_interval", &mut health.start_interval),
    ] {
        if let Some(value) = fields.read(name, ComposeField::duration)? {
            *time = value;
            is_stated = true;
        }
    }
    if let Some(retries) = fields.read("retries", ComposeField::count)? {
        health.retries = i64::try_from(retries).unwrap_or(i64::MAX);
        is_stated = true;
    }
    fields.finish(&[], &mut Vec::new())?;
    Ok(is_stated.then_some(health))
}

/// Reads `secrets` or `configs`: files in the container. The IDs are added when the service is
/// deployed.
fn read_files<'d>(
    field: Option<ComposeField<'_>>,
    kind: &str,
    declared: &'d BTreeMap<String, DeclaredObject<AppContent>>,
    scope: &ProjectScope<'_>,
) -> ComposeResult<Vec<UsedContent<'d>>> {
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
        let sets_access = uid.is_some() || gid.is_some() || mode.is_some();
        let root = || "0".to_owned();
        let file = FileTarget {
            name: target.unwrap_or(source),
            uid: uid.unwrap_or_else(root),
            gid: gid.unwrap_or_else(root),
            mode: mode.unwrap_or(FILE_MODE),
        };
        files.retain(|earlier: &UsedContent<'_>| earlier.target.name != file.name);
        files.push(UsedContent { object, target: file, sets_access });
    }
    files.sort_by_key(|used| &used.object.name);
    Ok(files)
}
