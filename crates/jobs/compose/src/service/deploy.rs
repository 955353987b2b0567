//! Reads the mode, resources, placement, updates and restart policy of a service.

use serde_json::{Value, json};

use super::{ServiceContext, ServiceDraft, hardware};
use crate::error::ComposeResult;
use crate::fields::{ComposeField, FieldReader};
use crate::objects::{JsonMembers, put};

/// Reads `deploy`, and the older fields that correspond to parts of it.
pub(super) fn read(
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut ServiceDraft,
) -> ComposeResult<()> {
    let field = fields.take("deploy");
    let mut deploy = field.as_ref().map(ComposeField::reader).transpose()?.unwrap_or_default();
    draft.labels.extend(deploy.read("labels", ComposeField::labels)?.unwrap_or_default());
    put(&mut draft.service, "Mode", read_mode(&mut deploy, fields)?);
    put(&mut draft.endpoint, "Mode", deploy.read("endpoint_mode", ComposeField::text)?);
    let resources = read_resources(&mut deploy, fields, context, draft)?;
    put(&mut draft.task, "Resources", resources);
    put(&mut draft.task, "Placement", read_placement(&mut deploy, fields)?);
    put(&mut draft.task, "RestartPolicy", read_restart(&mut deploy, fields)?);
    for (name, member) in [("update_config", "UpdateConfig"), ("rollback_config", "RollbackConfig")]
    {
        if let Some(field) = deploy.take(name) {
            draft.service.insert(member.to_owned(), read_update(&field)?);
        }
    }
    if let Some(field) = fields.take("logging") {
        let mut fields = field.reader()?;
        let mut driver = JsonMembers::new();
        put(&mut driver, "Name", fields.read("driver", ComposeField::text)?);
        put(&mut driver, "Options", json!(fields.read("options", ComposeField::labels)?));
        fields.finish(&[], context.notices)?;
        put(&mut draft.task, "LogDriver", driver);
    }
    deploy.finish(&[], context.notices)
}

fn read_mode(deploy: &mut FieldReader<'_>, fields: &mut FieldReader<'_>) -> ComposeResult<Value> {
    let scale = fields.take("scale");
    let replicas = deploy.take("replicas").or(scale);
    let count = replicas.as_ref().map(ComposeField::count).transpose()?;
    let mode = deploy.take("mode");
    let name = mode.as_ref().map(ComposeField::text).transpose()?;
    let name = name.unwrap_or_else(|| "replicated".to_owned());
    Ok(match (name.as_str(), replicas) {
        ("replicated", _) => match count {
            Some(count) => json!({"Replicated": {"Replicas": count}}),
            None => json!({"Replicated": {}}),
        },
        ("replicated-job", _) => {
            let count = count.unwrap_or(1);
            json!({"ReplicatedJob": {"MaxConcurrent": count, "TotalCompletions": count}})
        }
        ("global" | "global-job", Some(replicas)) => {
            return Err(replicas.error(format!("a service with the mode {name} has no replicas")));
        }
        ("global", None) => json!({"Global": {}}),
        ("global-job", None) => json!({"GlobalJob": {}}),
        (_, _) => {
            let known = "replicated, global, replicated-job, global-job";
            let why = format!("{name} must be one of {known}");
            return Err(mode.map_or_else(|| crate::ComposeError::new(&why), |f| f.error(&why)));
        }
    })
}

/// Reads limits and reservations. Those in `deploy` take precedence over those of the service.
fn read_resources(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
    context: &mut ServiceContext<'_>,
    draft: &mut ServiceDraft,
) -> ComposeResult<JsonMembers> {
    let (mut limits, mut reservations) = (JsonMembers::new(), JsonMembers::new());
    put(&mut limits, "NanoCPUs", fields.read("cpus", ComposeField::cpus)?);
    put(&mut limits, "MemoryBytes", fields.read("mem_limit", ComposeField::bytes)?);
    // Negative numbers mean unlimited.
    let processes = fields.read("pids_limit", ComposeField::integer)?;
    put(&mut limits, "Pids", processes.filter(|limit| *limit > 0));
    put(&mut reservations, "MemoryBytes", fields.read("mem_reservation", ComposeField::bytes)?);
    if let Some(field) = deploy.take("resources") {
        let mut resources = field.reader()?;
        for (name, amounts) in [("limits", &mut limits), ("reservations", &mut reservations)] {
            if let Some(field) = resources.take(name) {
                let mut fields = field.reader()?;
                if name == "reservations" {
                    hardware::read_reservations(&mut fields, amounts, context.notices, draft)?;
                }
                read_amounts(fields, amounts, context)?;
            }
        }
        resources.finish(&[], context.notices)?;
    }
    let mut resources = JsonMembers::new();
    if let Some(field) = fields.take("memswap_limit") {
        let memory = limits.get("MemoryBytes").and_then(Value::as_i64);
        let swap = match (field.node.text(), memory) {
            (Some("-1"), _) => -1,
            (_, Some(memory)) => field.bytes()?.saturating_sub(memory).max(0),
            (_, None) => return Err(field.error("needs the field `mem_limit`")),
        };
        put(&mut resources, "SwapBytes", swap);
    }
    put(&mut resources, "Limits", limits);
    put(&mut resources, "Reservations", reservations);
    Ok(resources)
}

/// What to use instead of devices as limits.
const DEVICES_ADVICE: &str = "move it to `reservations`";

fn read_amounts(
    mut fields: FieldReader<'_>,
    amounts: &mut JsonMembers,
    context: &mut ServiceContext<'_>,
) -> ComposeResult<()> {
    put(amounts, "NanoCPUs", fields.read("cpus", ComposeField::cpus)?);
    put(amounts, "MemoryBytes", fields.read("memory", ComposeField::bytes)?);
    put(amounts, "Pids", fields.read("pids", ComposeField::integer)?.filter(|most| *most >= 0));
    fields.finish(
        &[("devices", DEVICES_ADVICE), ("generic_resources", DEVICES_ADVICE)],
        context.notices,
    )
}

/// Reads constraints and preferences, and `platform`.
fn read_placement(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
) -> ComposeResult<JsonMembers> {
    let mut placement = JsonMembers::new();
    if let Some(field) = deploy.take("placement") {
        let mut fields = field.reader()?;
        put(&mut placement, "Constraints", fields.read("constraints", ComposeField::texts)?);
        let most = fields.read("max_replicas_per_node", ComposeField::count)?;
        put(&mut placement, "MaxReplicas", most);
        let mut preferences = Vec::new();
        for item in fields.read("preferences", ComposeField::items)?.unwrap_or_default() {
            let mut fields = item.reader()?;
            let label = fields.read("spread", ComposeField::text)?.unwrap_or_default();
            fields.finish(&[], &mut Vec::new())?;
            preferences.push(json!({"Spread": {"SpreadDescriptor": label}}));
        }
        put(&mut placement, "Preferences", preferences);
        fields.finish(&[], &mut Vec::new())?;
    }
    if let Some(platform) = fields.take_filled("platform") {
        let platform = platform.text()?;
        let mut parts = platform.split('/');
        let mut wanted = JsonMembers::new();
        put(&mut wanted, "OS", parts.next());
        put(&mut wanted, "Architecture", parts.next());
        put(&mut placement, "Platforms", vec![Value::Object(wanted)]);
    }
    Ok(placement)
}

/// Reads `restart_policy`, or else `restart`.
fn read_restart(
    deploy: &mut FieldReader<'_>,
    fields: &mut FieldReader<'_>,
) -> ComposeResult<JsonMembers> {
    let mut policy = JsonMembers::new();
    let restart = fields.take_filled("restart");
    if let Some(field) = deploy.take("restart_policy") {
        let mut fields = field.reader()?;
        let written = fields.read("condition", ComposeField::text)?;
        put(
            &mut policy,
            "Condition",
            written.as_deref().map(|name| condition(name).unwrap_or(name)),
        );
        put(&mut policy, "Delay", fields.read("delay", ComposeField::duration)?);
        put(&mut policy, "MaxAttempts", fields.read("max_attempts", ComposeField::count)?);
        put(&mut policy, "Window", fields.read("window", ComposeField::duration)?);
        fields.finish(&[], &mut Vec::new())?;
        return Ok(policy);
    }
    let Some(restart) = restart else { return Ok(policy) };
    let text = restart.text()?;
    let (name, attempts) = text.split_once(':').unwrap_or((&text, ""));
    let known = "no, always, on-failure, unless-stopped";
    let condition =
        condition(name).ok_or_else(|| restart.error(format!("{text:?} must be one of {known}")))?;
    put(&mut policy, "Condition", condition);
    if !attempts.is_empty() {
        let attempts = attempts.parse::<u64>();
        let attempts = attempts.map_err(|_| restart.error(format!("{text:?} has no number")))?;
        put(&mut policy, "MaxAttempts", attempts);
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

fn read_update(field: &ComposeField<'_>) -> ComposeResult<Value> {
    let mut fields = field.reader()?;
    let mut config = JsonMembers::new();
    let parallelism = fields.read("parallelism", ComposeField::count)?;
    put(&mut config, "Parallelism", parallelism.unwrap_or(1));
    put(&mut config, "Delay", fields.read("delay", ComposeField::duration)?);
    put(&mut config, "Monitor", fields.read("monitor", ComposeField::duration)?);
    put(&mut config, "FailureAction", fields.read("failure_action", ComposeField::text)?);
    put(&mut config, "Order", fields.read("order", ComposeField::text)?);
    if let Some(field) = fields.take("max_failure_ratio") {
        let ratio = field.text()?.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        let ratio = ratio.ok_or_else(|| field.error("must be a number from 0 to 1"))?;
        put(&mut config, "MaxFailureRatio", ratio);
    }
    fields.finish(&[], &mut Vec::new())?;
    Ok(Value::Object(config))
}
