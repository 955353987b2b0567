//! What a stack adds to a Swarm service, so that it behaves as it does under Docker Compose. All of
//! that depends on a container's [`ComposeSettings`].

mod addresses;
mod binds;
mod links;
#[cfg(test)]
mod tests;
mod volumes;

use std::collections::BTreeMap;

use pontoon_docker_types::spec::RestartSettings;
use pontoon_model::docker::{ComposeSettings, Hook};

pub use self::addresses::range_without;
pub(crate) use self::addresses::{bind_ports, read_address, reserve_addresses};
pub(crate) use self::binds::{RelativeBind, place_binds};
pub(crate) use self::links::read_external_links;
pub use self::volumes::ProjectPath;
use crate::error::{ComposeError, ComposeResult};
use crate::fields::{ComposeField, FieldReader};
use crate::limits;
use crate::service::{DependencyCondition, ServiceContext, StackService};

/// Reads the fields that Swarm has no place for. `None` for a Swarm service.
pub(crate) fn read_fields(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Option<Box<ComposeSettings>>> {
    if !context.scope.loader.has_compose_semantics() {
        return Ok(None);
    }
    // Only a service with `ipc: service:NAME` would use that.
    fields.skip_value("ipc", "shareable");
    let is_host = |field: &ComposeField<'_>| match field.text()?.as_str() {
        "" => Ok(false),
        "host" => Ok(true),
        other => Err(field.error(format!("{other} is not supported; use `host`, or leave it out"))),
    };
    let container_name =
        fields.take_filled("container_name").filter(|_| !context.scope.is_preview());
    Ok(Some(Box::new(ComposeSettings {
        stack: context.scope.name.to_owned(),
        service: context.name.to_owned(),
        container_name: container_name.as_ref().map(ComposeField::text).transpose()?,
        host_pid: fields.value("pid", is_host)?,
        host_ipc: fields.value("ipc", is_host)?,
        post_start: fields.value("post_start", |field| read_hooks(field, context))?,
        pre_stop: fields.value("pre_stop", |field| read_hooks(field, context))?,
        cpu_shares: read_cpu_shares(fields, context.notices),
        ..ComposeSettings::default()
    })))
}

/// As in Docker, 0 means the default. Stored files can have any value, so none is an error.
fn read_cpu_shares(fields: &mut FieldReader<'_>, notices: &mut Vec<String>) -> Option<u64> {
    let shares = fields.take_filled("cpu_shares")?.count();
    let shares = shares.inspect_err(|why| notices.push(format!("{why}; it has no effect")));
    shares.ok().filter(|shares| *shares > 0)
}

fn read_hooks(
    field: &ComposeField<'_>,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<Vec<Hook>> {
    let mut hooks = Vec::new();
    for item in field.items()? {
        limits::MOUNTS.check(context.scope.loader, field, hooks.len() + 1)?;
        let mut fields = item.reader()?;
        let mut hook = Hook {
            user: fields.value("user", ComposeField::text)?,
            directory: fields.value("working_dir", ComposeField::text)?,
            ..Hook::default()
        };
        if let Some(command) = fields.take("command") {
            hook.command = command.command(context.notices)?;
            limits::WORDS.check(context.scope.loader, &command, hook.command.len())?;
            context.hidden.words(&command, &mut hook.command);
        }
        for (name, value) in fields.value("environment", ComposeField::pairs)? {
            hook.environment.extend(value.map(|value| (name, context.hidden.value(&value))));
        }
        fields.skip_value("privileged", "false");
        fields.refuse_others(
            "is not supported; a hook only accepts `command`, `user`, `working_dir` and \
             `environment`",
        )?;
        if hook.command.is_empty() {
            return Err(item.error("needs the field `command`"));
        }
        hooks.push(hook);
    }
    Ok(hooks)
}

/// Turns the dependencies between the containers of one task into their start order.
pub(crate) fn order_sidecars(services: &mut [StackService]) -> ComposeResult<()> {
    let task_of = |service: &StackService| {
        service.host.as_ref().map_or(&service.name, |host| &host.service).clone()
    };
    let tasks = BTreeMap::from_iter(services.iter().map(|it| (it.name.clone(), task_of(it))));
    let mut waiting = BTreeMap::new();
    for service in services.iter_mut() {
        let task = task_of(service);
        let Some(compose) = &mut service.spec.container.compose else { continue };
        let inside = service.dependencies.extract_if(.., |it| {
            it.service != service.name && tasks.get(&it.service) == Some(&task)
        });
        for needed in service.host.clone().into_iter().chain(inside) {
            if needed.condition == DependencyCondition::Completed && needed.service == task {
                let why = "can't wait for this service to complete, because its network ends with \
                    it";
                return Err(ComposeError::new(format!("{}: {why}", needed.place)));
            }
            compose
                .starts_after
                .insert(needed.service, needed.condition == DependencyCondition::Healthy);
        }
        waiting.insert(&service.name, (&service.place, &compose.starts_after));
    }

    while let Some((first, (place, _))) = waiting.first_key_value() {
        let mut all = waiting.iter();
        let next = all.find(|(_, (_, needed))| !needed.keys().any(|it| waiting.contains_key(it)));
        let why = || {
            format!(
                "{place}: circular dependency: {first} and the services that share its network \
                 depend on each other"
            )
        };
        let name = *next.ok_or_else(|| ComposeError::new(why()))?.0;
        waiting.remove(name);
    }
    Ok(())
}

/// Lets a service without `restart` end with success, unless it is evidently a server. After a
/// crash it is still restarted.
pub(crate) fn allow_one_shots(services: &mut [StackService], sidecars: &[StackService]) {
    for service in services.iter_mut().filter(|service| service.spec.container.compose.is_some()) {
        let has_sidecars = crate::sidecars::of(service, sidecars).next().is_some();
        if !service.is_server() && !has_sidecars && !service.spec.is_job() {
            let on_failure = RestartSettings {
                condition: "on-failure".to_owned(),
                ..RestartSettings::default()
            };
            service.spec.restart_policy.get_or_insert(on_failure);
        }
    }
}
