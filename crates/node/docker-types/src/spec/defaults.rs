//! Swarm's defaults, which `docker service inspect` requests with `insertDefaults`.

use pontoon_model::docker::UpdateConfig;

use super::service::{DockerServiceSpec, RestartSettings, UpdateSettings};
use crate::app::AppService;

const SECOND: u64 = 1_000_000_000;

/// Removes the defaults that a client has read and sends back with an update. They change nothing,
/// so they must not replace the tasks.
pub fn forget_returned_defaults(new: &mut AppService, old: &AppService) {
    let (mut sent, mut inspected) = (new.to_docker(), old.to_docker());
    insert_defaults(&mut sent);
    insert_defaults(&mut inspected);
    if sent.task_template.restart_policy == inspected.task_template.restart_policy {
        new.restart_policy.clone_from(&old.restart_policy);
    }
    if sent.update_config == inspected.update_config {
        new.update_config.clone_from(&old.update_config);
    }
    if sent.rollback_config == inspected.rollback_config {
        new.rollback_config.clone_from(&old.rollback_config);
    }
    // Docker's client adds this tag to images without one.
    let present = &old.container.config.image;
    let image = &mut new.container.config.image;
    if image.strip_suffix(":latest") == Some(present.as_str()) {
        image.clone_from(present);
    }
}

/// Fills in the defaults of missing fields.
pub fn insert_defaults(spec: &mut DockerServiceSpec) {
    let task = &mut spec.task_template;
    task.container_spec.stop_grace_period.get_or_insert(10 * SECOND);
    let restart = task.restart_policy.get_or_insert_with(RestartSettings::default);
    if restart.condition.is_empty() {
        "any".clone_into(&mut restart.condition);
    }
    restart.delay.get_or_insert(5 * SECOND);
    restart.max_attempts.get_or_insert(0);
    for config in [&mut spec.update_config, &mut spec.rollback_config] {
        let defaults = UpdateSettings::from(UpdateConfig::default());
        let config = config.get_or_insert_with(|| defaults.clone());
        if config.monitor == 0 {
            config.monitor = defaults.monitor;
        }
    }
}
