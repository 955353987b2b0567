//! Reads the mode, resources, placement, updates and restart policy of a service.

use pontoon_docker_types::error::ServicePart;
use pontoon_docker_types::spec::{
    GlobalMode, LogDriver, PlacementPreference, ReplicatedJobMode, ReplicatedMode, ResourceAmounts,
    RestartSettings, ServiceMode, SpreadPreference, TaskResources, UpdateSettings, is_default,
};
use pontoon_model::docker::DockerPlatform;

use super::{ServiceContext, StackService, hardware};
use crate::error::{ComposeError, ComposeResult, plain_message};
use crate::fields::{ComposeField, FieldReader};

/// How long a new task of a kept stack must keep running, in nanoseconds.
pub(crate) const MONITOR: u64 = 3_000_000_000;

/// Reads `deploy`, and the older fields that correspond to parts of it.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let field = fields.take("deploy");
    let mut deploy = field.as_ref().map(ComposeField::reader).transpose()?.unwrap_or_default();

    for (name, value) in deploy.value("labels", ComposeField::labels)? {
        if let Err(error) = draft.spec.set_label(&name, &value) {
            let place = draft.place.of_part(&ServicePart::Label(name));
            return Err(ComposeError::new(format!("{place}: {}", plain_message(&error.message))));
        }
    }
    draft.spec.mode = read_mode(&mut deploy, fields)?;
    draft.spec.endpoint.mode = deploy.value("endpoint_mode", ComposeField::text)?;
    draft.spec.container.resources = read_resources(&mut deploy, fields, context, draft)?;
    read_placement(&mut deploy, fields, draft)?;

    let spec = &mut draft.spec;
    spec.restart_policy = Some(read_restart(&mut deploy, fields)?).filter(|it| !is_default(it));
    let monitor = if context.scope.loader.kept.is_some() { MONITOR } else { 0 };
    spec.update_config = deploy.read("update_config", |field| read_update(field, monitor))?;
    spec.rollback_config = deploy.read("rollback_config", |field| read_update(field, monitor))?;
    spec.container.log_driver = fields.read("logging", read_logging)?.filter(|it| !is_default(it));
    deploy.finish(&[], context.notices)
}

fn read_logging(field: &ComposeField<'_>) -> ComposeResult<LogDriver> {
    let mut fields = field.reader()?;
    let name = fields.value("driver", |driver| match driver.text()? {
        name if ["", "json-file", "local", "none"].contains(&name.as_str()) => Ok(name),
        name => Err(driver.error(format!(
            "LogDriver.Name {name:?} is not supported: use json-file, local or none, and read the \
             logs with `docker service logs`"
        ))),
    })?;
    let options = fields.value("options", ComposeField::labels)?;
    fields.finish(&[], &mut Vec::new())?;
    Ok(LogDriver { name, options })
}

fn read_mode(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
) -> ComposeResult<ServiceMode> {
    let scale = fields.take("scale");
    let replicas = deploy.take("replicas").or(scale);
    let count = replicas.as_ref().map(ComposeField::count).transpose()?;
    let mut mode = ServiceMode::default();
    deploy.skip_value("mode", "replicated");
    let Some(field) = deploy.take("mode") else {
        mode.replicated = Some(ReplicatedMode { replicas: count });
        return Ok(mode);
    };

    match (field.text()?.as_str(), replicas) {
        ("replicated-job", _) => {
            let count = count.or(Some(1));
            mode.replicated_job =
                Some(ReplicatedJobMode { max_concurrent: count, total_completions: count });
        }
        (name @ ("global" | "global-job"), Some(replicas)) => {
            return Err(replicas.error(format!("a service with the mode {name} has no replicas")));
        }
        ("global", None) => mode.global = Some(GlobalMode {}),
        ("global-job", None) => mode.global_job = Some(GlobalMode {}),
        (name, _) => {
            let known = "replicated, global, replicated-job, global-job";
            return Err(field.error(format!("{name} must be one of {known}")));
        }
    }
    Ok(mode)
}

/// Reads limits and reservations. Those in `deploy` take precedence over those of the service.
fn read_resources(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut StackService,
) -> ComposeResult<TaskResources> {
    let mut resources = TaskResources::default();
    let TaskResources { limits, reservations, .. } = &mut resources;
    limits.memory_bytes = fields.value("mem_limit", ComposeField::bytes)?;
    limits.nano_cpus = fields.value("cpus", ComposeField::cpus)?;
    // Negative numbers mean unlimited.
    limits.pids = fields.value("pids_limit", ComposeField::integer)?.max(0);
    reservations.memory_bytes = fields.value("mem_reservation", ComposeField::bytes)?;

    let mut section = deploy.value("resources", ComposeField::reader)?;
    read_amounts(section.value("limits", ComposeField::reader)?, limits, context)?;
    let mut reserved = section.value("reservations", ComposeField::reader)?;
    reservations.generic_resources =
        hardware::read_reservations(&mut reserved, context.notices, draft)?;
    read_amounts(reserved, reservations, context)?;
    section.finish(&[], context.notices)?;

    if let Some(field) = fields.take("memswap_limit") {
        resources.swap_bytes = Some(match (field.node.text(), limits.memory_bytes) {
            (Some("-1"), _) => -1,
            (_, 0) => return Err(field.error("needs the field `mem_limit`")),
            (_, memory) => field.bytes()?.saturating_sub(memory).max(0),
        });
    }
    Ok(resources)
}

fn read_amounts(
    mut fields: FieldReader<'_>,
    amounts: &mut ResourceAmounts,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<()> {
    amounts.nano_cpus = fields.read("cpus", ComposeField::cpus)?.unwrap_or(amounts.nano_cpus);
    amounts.memory_bytes =
        fields.read("memory", ComposeField::bytes)?.unwrap_or(amounts.memory_bytes);
    let processes = fields.read("pids", ComposeField::integer)?;
    amounts.pids = processes.filter(|most| *most >= 0).unwrap_or(amounts.pids);
    let advice = "move it to `reservations`";
    fields.finish(&[("devices", advice), ("generic_resources", advice)], context.notices)
}

/// Reads constraints and preferences, and `platform`.
fn read_placement(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
    draft: &mut StackService,
) -> ComposeResult<()> {
    let placement = &mut draft.spec.placement;
    let mut section = deploy.value("placement", ComposeField::reader)?;
    placement.constraints = section.value("constraints", ComposeField::texts)?;
    if let Some(most) = section.read("max_replicas_per_node", ComposeField::count)? {
        placement.max_replicas = most;
        draft.is_exclusive = true;
    }
    for item in section.value("preferences", ComposeField::items)? {
        let mut fields = item.reader()?;
        let spread_descriptor = fields.value("spread", ComposeField::text)?;
        fields.finish(&[], &mut Vec::new())?;
        placement
            .preferences
            .push(PlacementPreference { spread: SpreadPreference { spread_descriptor } });
    }
    section.finish(&[], &mut Vec::new())?;

    if let Some(platform) = fields.take_filled("platform") {
        let platform = platform.text()?;
        let mut parts = platform.split('/').map(str::to_owned);
        let os = parts.next().unwrap_or_default();
        placement
            .platforms
            .push(DockerPlatform { os, architecture: parts.next().unwrap_or_default() });
    }
    Ok(())
}

/// Reads `restart_policy`, or else `restart`.
fn read_restart(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
) -> ComposeResult<RestartSettings> {
    let mut policy = RestartSettings::default();
    let restart = fields.take_filled("restart");
    if let Some(field) = deploy.take("restart_policy") {
        let mut fields = field.reader()?;
        let written = fields.value("condition", ComposeField::text)?;
        policy.condition = condition(&written).map_or(written, str::to_owned);
        policy.delay = fields.read("delay", ComposeField::period)?;
        policy.max_attempts = fields.read("max_attempts", ComposeField::count)?;
        policy.window = fields.read("window", ComposeField::period)?;
        fields.finish(&[], &mut Vec::new())?;
        return Ok(policy);
    }

    let Some(restart) = restart else { return Ok(policy) };
    let text = restart.text()?;
    let (name, attempts) = text.split_once(':').unwrap_or((&text, ""));
    let known = "no, always, on-failure, unless-stopped";
    let condition =
        condition(name).ok_or_else(|| restart.error(format!("{text:?} must be one of {known}")))?;
    condition.clone_into(&mut policy.condition);
    if !attempts.is_empty() {
        let attempts = attempts.parse::<u64>();
        let attempts = attempts.map_err(|_| restart.error(format!("{text:?} has no number")))?;
        policy.max_attempts = Some(attempts);
    }
    Ok(policy)
}

/// Swarm's condition for the restart policy of a container.
fn condition(policy: &str) -> Option<&'static str> {
    match policy {
        "no" | "false" => Some("none"),
        "always" | "unless-stopped" => Some("any"),
        "on-failure" => Some("on-failure"),
        _ => None,
    }
}

fn read_update(field: &ComposeField<'_>, default_monitor: u64) -> ComposeResult<UpdateSettings> {
    let mut fields = field.reader()?;
    let ratio = |field: &ComposeField<'_>| {
        let ratio = field.text()?.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        ratio.ok_or_else(|| field.error("must be a number from 0 to 1"))
    };
    let config = UpdateSettings {
        parallelism: fields.read("parallelism", ComposeField::count)?.unwrap_or(1),
        delay: fields.value("delay", ComposeField::period)?,
        monitor: fields.read("monitor", ComposeField::period)?.unwrap_or(default_monitor),
        failure_action: fields.value("failure_action", ComposeField::text)?,
        order: fields.value("order", ComposeField::text)?,
        max_failure_ratio: fields.value("max_failure_ratio", ratio)?,
    };
    fields.finish(&[], &mut Vec::new())?;
    Ok(config)
}
