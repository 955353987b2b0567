//! The placement and the restart policy of tasks.

use pontoon_model::docker::{self, TaskPlacement, TaskRestartCondition, TaskRestartPolicy};
use pontoon_model::names::{ANNOTATION_FORCE_UPDATE, ANNOTATION_PLACEMENT, ANNOTATION_RESTART};
use pontoon_model::placement_constraint::{PlacementConstraint, label_name};

use super::draft::{TemplateDraft, TemplateSource};
use super::service::{
    DockerTaskSpec, PlacementPreference, PlacementSettings, RestartSettings, SpreadPreference,
};
use crate::app::AppService;
use crate::error::{DockerError, DockerResult, InPart, ServicePart};
use crate::names::text;

/// The value of [`ANNOTATION_RESTART`] for Swarm's default restart policy, which differs from that
/// of Kubernetes.
const DEFAULTS: &str = "{}";

/// Writes placement and restart policy.
pub(super) fn write(service: &AppService, draft: &mut TemplateDraft) -> DockerResult<()> {
    let placement = &service.placement;
    placement
        .constraints
        .iter()
        .try_for_each(|constraint| check_constraint(constraint))
        .in_part(ServicePart::Placement)?;
    let spread = placement.preferences.iter().map(|one| one.spread.spread_descriptor.clone());
    let placement = TaskPlacement {
        constraints: placement.constraints.clone(),
        spread: spread.collect(),
        max_per_node: (placement.max_replicas != 0).then_some(placement.max_replicas),
        platforms: placement.platforms.clone(),
    };
    if placement != TaskPlacement::default() {
        draft.annotations.insert(ANNOTATION_PLACEMENT.to_owned(), text(&placement));
    }
    let restart = match &service.restart_policy {
        Some(settings) => text(&restart_policy(settings).in_part(ServicePart::RestartPolicy)?),
        None => DEFAULTS.to_owned(),
    };
    draft.annotations.insert(ANNOTATION_RESTART.to_owned(), restart);
    if service.force_update != 0 {
        let count = service.force_update.to_string();
        draft.annotations.insert(ANNOTATION_FORCE_UPDATE.to_owned(), count);
    }
    Ok(())
}

/// The warnings about preferences that are not labels. Swarm accepts them, and passes over them.
pub fn placement_warnings(service: &AppService) -> Vec<String> {
    let preferences = service.placement.preferences.iter().map(|one| &one.spread.spread_descriptor);
    let why = "tasks are spread only over labels of the nodes, such as node.labels.zone";
    let warning = |text: &String| format!("the placement preference {text:?} has no effect: {why}");
    preferences.filter(|text| label_name(text).is_none()).map(warning).collect()
}

/// Reads placement and restart policy.
pub(super) fn read(source: &TemplateSource<'_>, task: &mut DockerTaskSpec) {
    let annotations = Some(source.annotations);
    let placement: TaskPlacement =
        docker::annotation(annotations, ANNOTATION_PLACEMENT).unwrap_or_default();
    let preference = |label: String| PlacementPreference {
        spread: SpreadPreference { spread_descriptor: label },
    };
    task.placement = PlacementSettings {
        constraints: placement.constraints,
        preferences: placement.spread.into_iter().map(preference).collect(),
        max_replicas: placement.max_per_node.unwrap_or(0),
        platforms: placement.platforms,
    };
    let restart = source.annotations.get(ANNOTATION_RESTART).filter(|text| *text != DEFAULTS);
    let policy: Option<TaskRestartPolicy> =
        restart.and_then(|text| serde_json::from_str(text).ok());
    task.restart_policy = policy.map(|policy| RestartSettings {
        condition: text_of(policy.condition).to_owned(),
        delay: policy.delay,
        max_attempts: policy.max_attempts,
        window: policy.window,
    });
    let forced = source.annotations.get(ANNOTATION_FORCE_UPDATE);
    task.force_update = forced.and_then(|count| count.parse().ok()).unwrap_or(0);
}

/// The form in which nodes get a restart policy.
///
/// # Errors
/// 400 for an unknown condition.
pub fn restart_policy(settings: &RestartSettings) -> DockerResult<TaskRestartPolicy> {
    let condition = match settings.condition.as_str() {
        "" | "any" => TaskRestartCondition::Any,
        "on-failure" => TaskRestartCondition::OnFailure,
        "none" => TaskRestartCondition::None,
        other => {
            let why = format!("invalid RestartCondition: {other:?}");
            return Err(DockerError::bad_request(why));
        }
    };
    let RestartSettings { delay, max_attempts, window, .. } = *settings;
    Ok(TaskRestartPolicy { condition, delay, max_attempts, window })
}

fn text_of(condition: TaskRestartCondition) -> &'static str {
    match condition {
        TaskRestartCondition::Any => "any",
        TaskRestartCondition::OnFailure => "on-failure",
        TaskRestartCondition::None => "none",
    }
}

/// Checks a constraint, such as `node.role == manager`. One with an unknown key is valid, but no
/// node meets it.
fn check_constraint(constraint: &str) -> DockerResult<()> {
    // The status and text of Swarm's managers.
    let error = |why| DockerError::internal(format!("rpc error: code = Unknown desc = {why}"));
    PlacementConstraint::parse(constraint).map(drop).map_err(error)
}
