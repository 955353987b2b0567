//! The plan of a deployment, from the old version, the new one and the cluster. Pure.
//!
//! Services are compared with those that exist, and not with the old version. So the plan also holds
//! after a failure, a change by hand, or `docker stack deploy`.

pub(crate) mod conflicts;
mod controls;
mod databases;
mod env_files;
mod exposed_secrets;
mod fixed_secrets;
mod networks;
mod protection;
mod retained_variables;
mod services;
mod shared_paths;
mod source;
mod swarm_services;
#[cfg(test)]
mod tests;
mod upgrades;
pub(crate) mod variables;

use std::collections::BTreeMap;

use pontoon_cache::Cache;
use pontoon_compose::DesiredStack;
use pontoon_docker_types::app::AppService;
use pontoon_model::ingress_label::LabelRoute;
use pontoon_services::FoundService;
use pontoon_stack_types::plan::{
    ACCEPT_ALL, DeploymentPlan, DestructiveChange, PlannedAction, PlannedChange, PlannedKind,
};
use pontoon_stack_types::{StackDeployment, StackVersion};

use crate::plan::{host_needs, takeover, uploads, volumes};
use crate::read::needs::ports;
use crate::shared::lines::shorten;
use crate::shared::workloads::{self, own_name, workloads_of};

/// Specifications by their names in Docker.
type Specs<'s> = BTreeMap<&'s str, &'s AppService>;

pub(crate) struct Transition<'t> {
    /// The version of the last deployment that has succeeded.
    pub old: Option<&'t StackVersion>,
    pub new: &'t StackVersion,
    /// The objects of the new version.
    pub desired: &'t DesiredStack,
    /// The earlier deployments, the oldest first.
    pub history: &'t [StackDeployment],
    /// Whether it goes back to one of those. Scaling and restarting do, too.
    pub is_rollback: bool,
}

/// What the checks of a plan have found, besides its changes.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    pub destructive_changes: Vec<DestructiveChange>,
    /// See [`DeploymentPlan::questions`].
    pub questions: Vec<String>,
}

impl Findings {
    fn extend(&mut self, other: Self) {
        self.destructive_changes.extend(other.destructive_changes);
        self.questions.extend(other.questions);
    }
}

impl Transition<'_> {
    /// False if the version has run before, or is a preview of a stack that somebody has reviewed.
    fn is_new_to_users(&self) -> bool {
        !self.is_rollback && !self.desired.is_preview
    }

    pub(crate) fn plan(&self, cache: &Cache) -> DeploymentPlan {
        let desired = self.desired;
        let existing = Vec::from_iter(workloads_of(&desired.name, cache).filter_map(|workload| {
            let found = FoundService::of(cache, workload);
            Some((own_name(workload), workloads::spec_with_ports(&found, cache)?))
        }));
        let before: Specs<'_> = existing.iter().map(|(name, spec)| (*name, spec)).collect();
        let mut after = before.clone();
        after.retain(|name, _| desired.declared.contains(*name));
        after.extend(desired.services.iter().map(|service| (&*service.spec.name, &service.spec)));

        let domains = compare(PlannedKind::Domain, &sites(&before), &sites(&after));
        let (mut volumes, left_behind) = volumes::plan(desired, cache);
        let present = workloads::present_specs(desired, cache);
        let (uploads, declined) = uploads::plan(desired, self.old, self.new, &present);
        let (unshared, splits) = shared_paths::plan(self, &present, cache);
        let mut destructive_changes = conflicts::find(self, &before, &after, cache);
        destructive_changes.extend(splits);
        destructive_changes
            .extend(source::takeover(self, &domains).or_else(|| source::dropped_options(self)));
        destructive_changes.extend(controls::second_writers(self, &before));
        // A `db` command has asked for its own confirmation.
        if !self.new.is_database_change() {
            let upgrades = upgrades::in_place(desired, &before);
            let on_hosts = host_needs::left_behind(desired, cache);
            destructive_changes.extend([upgrades, left_behind, on_hosts, declined].concat());
        }
        upgrades::keep_previous_volumes(self, &mut volumes);
        if let Some(takeover) = self.new.takeover.as_ref().filter(|_| self.old.is_none()) {
            let (lines, own) = takeover::describe(desired, takeover, cache);
            volumes.retain(|line| {
                lines.iter().all(|other| (other.kind, &other.name) != (line.kind, &line.name))
            });
            // The takeover fills these volumes, so they don't start empty.
            let filled = lines.iter().filter(|line| line.action == PlannedAction::Add);
            let filled = Vec::from_iter(filled.map(|line| format!("volume={}", line.name)));
            destructive_changes.retain(|destructive| {
                takeover.services.is_empty() || !filled.contains(&destructive.id)
            });
            volumes.extend(lines);
            destructive_changes.extend(own);
        }

        destructive_changes.extend(databases::newly_published(desired, &before, cache));
        destructive_changes.extend(databases::unusable_recovery(desired, &before));
        destructive_changes.extend(exposed_secrets::find(self, &before, cache));
        destructive_changes.extend(fixed_secrets::find(self, &before, cache));
        destructive_changes.extend(networks::changed_isolation(self, cache));
        destructive_changes.extend(protection::bypasses(self, &before, cache));
        let mut findings = Findings { destructive_changes, questions: Vec::new() };
        findings.extend(env_files::check(self));
        findings.extend(swarm_services::check(desired, &before, self.old.is_none()));

        let mut changes = Vec::from_iter(source::change(self));
        changes.extend(source::uncommitted(self));
        changes.extend(services::changes(desired, &before, cache));
        controls::explain(self, &mut changes);
        changes.extend(variables::changes(self, &before, &after, cache));
        findings.destructive_changes.extend(retained_variables::check(self, &mut changes, cache));
        changes.extend(domains);
        changes.extend(compare(PlannedKind::Port, &ports(&before), &ports(&after)));
        changes.extend([volumes, uploads, unshared].concat());
        DeploymentPlan {
            files: source::files(self.new),
            changes: shorten(changes),
            destructive_changes: findings.destructive_changes,
            questions: findings.questions,
            ..DeploymentPlan::default()
        }
    }
}

fn site_name(route: &LabelRoute) -> String {
    format!("{}{}", route.host, route.path.trim_end_matches('/'))
}

/// Where each site leads.
fn sites(specs: &Specs<'_>) -> BTreeMap<String, String> {
    let mut sites = BTreeMap::new();
    for (service, spec) in specs {
        let site = |route: &LabelRoute| (site_name(route), format!("to {service}:{}", route.port));
        sites.extend(spec.routes.iter().map(site));
    }
    sites
}

/// Where each open port leads.
fn ports(specs: &Specs<'_>) -> BTreeMap<String, String> {
    let mut ports = BTreeMap::new();
    for (service, spec) in specs {
        for port in spec.bound_ports() {
            ports.insert(conflicts::bound_name(port), format!("to {service}, on its node"));
        }
        for range in ports::published(spec) {
            ports.insert(range.value, format!("to {service}, on all nodes"));
        }
        for port in conflicts::ports_of(spec).filter(|port| conflicts::is_of_host(port)) {
            ports.insert(conflicts::port_name(port), format!("to {service}, on its nodes"));
        }
    }
    ports
}

/// The differences between two maps from names to details.
fn compare(
    kind: PlannedKind,
    before: &BTreeMap<String, String>,
    after: &BTreeMap<String, String>,
) -> Vec<PlannedChange> {
    let line = |(name, action): (&String, PlannedAction)| {
        PlannedChange::new(action, kind, name, after.get(name).map_or("", String::as_str))
    };
    differences(before, after).map(line).collect()
}

fn differences<'m, V: PartialEq>(
    before: &'m BTreeMap<String, V>,
    after: &'m BTreeMap<String, V>,
) -> impl Iterator<Item = (&'m String, PlannedAction)> {
    let present = after.iter().filter_map(|(name, new)| match before.get(name) {
        None => Some((name, PlannedAction::Add)),
        Some(old) => (old != new).then_some((name, PlannedAction::Change)),
    });
    let removed = before.keys().filter(|name| !after.contains_key(*name));
    present.chain(removed.map(|name| (name, PlannedAction::Remove)))
}

/// The destructive changes that stop a deployment, given the value of its annotation of accepted
/// ones.
#[must_use]
pub fn obstacles(plan: &DeploymentPlan, accepted: &str) -> Vec<DestructiveChange> {
    let is_accepted = |destructive: &DestructiveChange| {
        !destructive.is_conflict
            && accepted.split(',').any(|id| id == destructive.id || id == ACCEPT_ALL)
    };
    plan.destructive_changes
        .iter()
        .filter(|destructive| !is_accepted(destructive))
        .cloned()
        .collect()
}
