//! The list `stacks`.

use std::sync::Arc;

use pontoon_cache::{CachedObject, Key};
use pontoon_diagnosis::cause::Topic;
use pontoon_diagnosis::words::cut;
use pontoon_diagnosis::{Cause, Finding, State};
use pontoon_model::stack::DeploymentPhase;
use pontoon_stack_types::{Stack, StackStatus};

use super::context::Context;
use crate::deployment::Deployment;
use crate::fields::{Fields, PreviewOf, StackFields};
use crate::release::Release;
use crate::row::{List, Row};
use crate::words::items;

const RUNNING: &str = "Running";
const STOPPED: &str = "Stopped";
const ASLEEP: &str = "Asleep";

pub(super) fn row(context: &Context, key: &Key, entry: &CachedObject) -> Option<Arc<Row>> {
    let stack = entry.get::<Stack>()?;
    let ids = context.relations.apps_of_stack.get(key);
    let apps = Vec::from_iter(ids.filter_map(|id| context.tables.row(List::Apps, id)));
    let StackStatus { phase, latest, current, .. } = stack.status;
    let deployment = |number| Deployment::of(context.cache, key, number);
    let is_former = matches!(phase, Some(DeploymentPhase::Preparing | DeploymentPhase::RolledBack));
    let mut findings = pontoon_diagnosis::stack::findings(stack);
    findings.extend(pontoon_diagnosis::pairs::findings(context.cache, stack, &context.clock));
    // Any further finding comes first, and is about a version that has no deployment yet.
    let of_versions =
        findings.iter().filter(|finding| finding.cause.topic() == Topic::Deployment).count();
    let has_failed = of_versions == 1
        && matches!(phase, Some(DeploymentPhase::Failed | DeploymentPhase::RolledBack));

    let release = Release::of(context.cache, key, if is_former { current } else { latest });
    let fields = StackFields {
        phase,
        running: release.as_ref().map(|release| Deployment::of_release(key, release)),
        release,
        preview: stack
            .preview()
            .map(|preview| PreviewOf { parent: cut(&preview.parent), name: cut(&preview.name) }),
        failed: has_failed
            .then_some(latest)
            .and_then(deployment)
            .or_else(|| Deployment::of_failed_build(key, stack.status.git.as_ref()?)),
        latest,
        current,
        urls: items(&stack.status.urls),
        repository: stack.spec.git.as_ref().map(|git| cut(&git.url)),
        apps: apps.len(),
        ready: apps.iter().filter(|app| app.state == State::Fine).count(),
        is_busy: stack.status.git.as_ref().is_some_and(|git| git.is_building)
            || stack.status.phase.is_some_and(|phase| !phase.is_final()),
    };

    // The app is the problem, so the stack only repeats its state.
    let worst = apps.iter().min_by_key(|app| app.state).filter(|app| app.state != State::Fine);
    let repeated = worst.filter(|_| of_versions == 0).and_then(|app| {
        let (finding, name) = (app.findings.first()?, app.title.as_ref().unwrap_or(&app.name));
        let cause = Cause::Member(name.clone(), Box::new(finding.cause.clone()));
        let repeated = Finding::new(finding.state, pontoon_diagnosis::Show::Pods, cause);
        Some(
            Finding { is_problem: false, needs: finding.needs | app.needs, ..repeated }
                .since(finding.since),
        )
    });
    findings.extend(repeated);
    findings.iter_mut().for_each(|finding| finding.remark = None);

    let status = status(stack, &fields);
    let row = Row::new(List::Stacks, key, &status, Fields::Stack(Box::new(fields)));
    let mut row = row.created(entry.meta()).finish(findings);
    if row.state == State::Fine && ![RUNNING, STOPPED, ASLEEP].contains(&status.as_str()) {
        Arc::make_mut(&mut row).state = State::Pending;
    }
    Some(row)
}

fn status(stack: &Stack, fields: &StackFields) -> String {
    let word = match stack.status.phase {
        _ if stack.metadata.deletion_timestamp.is_some() => "Removing",
        _ if stack.status.git.as_ref().is_some_and(|git| git.is_building) => "Building",
        None => "Pending",
        Some(phase) if !phase.is_final() || phase == DeploymentPhase::Superseded => "Deploying",
        _ if fields.current == 0 => "Not deployed",
        _ if !stack.status.drift.is_empty() => "Drifted",
        Some(DeploymentPhase::Succeeded) if stack.spec.version.stopped => STOPPED,
        _ if stack.status.asleep_since.is_some() => ASLEEP,
        _ if fields.ready == fields.apps => RUNNING,
        _ => return format!("{}/{} services ready", fields.ready, fields.apps),
    };
    word.to_owned()
}
