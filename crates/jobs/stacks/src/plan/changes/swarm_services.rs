//! Finds what changes when a stack's services replace plain Swarm services: those of
//! `docker stack deploy`, or those that an earlier release deployed with Swarm semantics.

use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_stack_types::plan::DestructiveChange;

use super::{Findings, Specs, conflicts};
use crate::plan::file_copies::has_writable_data;
use crate::plan::host_needs::HostNeeds;
use crate::plan::volumes::destructive_changes::{has_copy_at, has_same_program};
use crate::shared::lines::list;

fn is_swarm(service: &AppService) -> bool {
    service.container.compose.is_none()
}

/// Swarm ignores some settings, and nobody may have noticed. They only take effect with consent.
/// A routine deploy also needs consent to restart a database that it doesn't change.
pub(super) fn check(desired: &DesiredStack, before: &Specs<'_>, is_first: bool) -> Findings {
    let old_of = |new: &AppService| before.get(new.name.as_str()).copied();
    let services = desired.services.iter().filter(|service| !is_swarm(&service.spec));
    let replaced = services.clone().filter(|service| old_of(&service.spec).is_some_and(is_swarm));
    let replaced = Vec::from_iter(replaced.map(|service| &service.name));
    let mut findings = Findings::default();
    if replaced.is_empty() {
        return findings;
    }

    findings.questions.push(format!(
        "this recreates the containers of {} once, so that they behave as under Docker Compose. \
         Without `restart`, a worker that exits with status 0 then stays stopped",
        list(replaced)
    ));
    for service in services {
        // A stopped stack lacks its global services.
        let old = old_of(&service.spec);
        let effects = new_effects(&service.spec, old);
        let is_only_restarted = |old: &AppService| {
            is_swarm(old)
                && !old.is_job()
                && has_writable_data(old)
                && has_same_program(old, &service.spec)
        };
        let message = if old.is_none_or(is_swarm) && !effects.is_empty() {
            format!(
                "{} would now {}. Swarm services don't do that; if you don't want it, change the \
                 Compose file",
                service.name,
                effects.join(", and ")
            )
        } else if !is_first && old.is_some_and(is_only_restarted) {
            format!(
                "{} has data and is unchanged, but would restart once, because it still runs as a \
                 Swarm service",
                service.name
            )
        } else {
            continue;
        };
        let id = format!("swarm={}", service.name);
        findings.destructive_changes.push(DestructiveChange::new(id, message));
    }
    findings
}

/// Each completes the sentence "web would now …".
fn new_effects(new: &AppService, old: Option<&AppService>) -> Vec<String> {
    let mut effects = Vec::new();
    for compose in new.containers().flat_map(|container| &container.compose) {
        let ports = compose.bound_ports.iter().map(conflicts::bound_name);
        effects.extend(ports.map(|port| format!("open the port {port}")));
        effects.extend(compose.addresses.values().map(|it| format!("get the address {it}")));
        let fields = [
            ("pid: host", compose.host_pid),
            ("ipc: host", compose.host_ipc),
            ("post_start", !compose.post_start.is_empty()),
            ("pre_stop", !compose.pre_stop.is_empty()),
        ];
        let used = fields.into_iter().filter(|(_, is_used)| *is_used);
        effects.extend(used.map(|(field, _)| format!("use `{field}`")));
    }
    for mount in new.mounts().filter(|mount| !mount.read_only) {
        if old.is_some_and(|old| has_copy_at(old, &mount.target)) {
            effects.push(format!("keep data in {}, instead of a read-only copy", mount.target));
        }
    }
    if new.mode.tasks_at_once().is_none_or(|tasks| tasks > 1) {
        let paths = HostNeeds::of(new).written.into_iter();
        effects.extend(paths.map(|path| format!("create {path} on nodes that lack it")));
    }
    effects
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::read::needs::tests::{desired, with_swarm_form};

    fn destructive_changes(old: &DesiredStack, new: &DesiredStack) -> String {
        let before = old.services.iter().map(|it| (it.spec.name.as_str(), &it.spec)).collect();
        String::from_iter(
            check(new, &before, false).destructive_changes.into_iter().map(|change| change.message),
        )
    }

    #[test]
    fn an_ignored_setting_only_takes_effect_with_consent() {
        for (fields, expected) in [
            ("ports: ['127.0.0.1:80:80']", "open the port 127.0.0.1:80"),
            ("pid: host", "use `pid: host`"),
            ("post_start: [{command: a}]", "use `post_start`"),
            ("volumes: ['/srv:/srv'], scale: 2", "create /srv on"),
            ("volumes: ['/srv:/srv']", "would restart once"),
            ("ports: ['80:80'], volumes: ['/srv:/srv:ro'], cpu_shares: 5", ""),
        ] {
            let file = format!("services: {{web: {{image: a, {fields}}}}}");
            let old = with_swarm_form(&file);
            let new = desired("default", "shop", &file);

            let found = destructive_changes(&old, &new);
            assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found}");
            assert_eq!(
                destructive_changes(&old, &old)
                    + &destructive_changes(&new, &new)
                    + &destructive_changes(&new, &old),
                ""
            );
        }
    }
}
