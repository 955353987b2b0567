//! The rules by which one version follows another. Pure.

use pontoon_compose::DesiredStack;
use pontoon_stack_types::rollback::{copy_build_options, current_release, has_same_source};
use pontoon_stack_types::{StackDeployment, StackSpec, StackVersion};

use crate::read::history;

/// Whether two versions differ at most in their commits.
pub(crate) fn has_same_content(old: &StackVersion, new: &StackVersion) -> bool {
    let content = |version: &StackVersion| {
        let mut content =
            StackVersion { commit: String::new(), message: String::new(), ..version.clone() };
        content.forget_embedded_values();
        content.forget_base_images();
        content.forget_checkout();
        content
    };
    content(old) == content(new)
}

/// Leaves the domains, the newer variables and the options of builds to a stack that goes back. Only
/// a rollback that follows a change of variables, and has nothing else to undo, takes variables back.
pub fn complete_rollback(old: &StackSpec, new: &mut StackSpec, history: &[StackDeployment]) {
    let origin = history::origin(new.rollback_to, &new.version, history);
    let Some((origin, current)) = origin.zip(current_release(history)) else { return };
    let (version, served) = (&mut new.version, &current.spec.version);

    let last_rollback = match old.version.controls.adjustment {
        Some(_) => current.spec.rollback_to,
        None => old.rollback_to,
    };
    let undoes_variables = last_rollback.is_none()
        && has_same_source(&old.version, version)
        && origin.status.images == current.status.images;
    if !undoes_variables {
        version.variables.extend(old.version.variables.clone());
    }

    copy_build_options(version, served);
    version.domains.clone_from(&served.domains);
    if let Some((app, served)) = version.app.as_mut().zip(served.app.as_ref())
        && !served.hosts.is_empty()
    {
        app.hosts.clone_from(&served.hosts);
    }
}

/// Leaves a stack without tasks. Its replicated services keep their names, ports and sites. The
/// others cannot be scaled, so they are removed. A service whose profile is off stays as it is,
/// since no start would bring it back.
pub(crate) fn stop(desired: &mut DesiredStack) {
    desired.steps.clear();
    desired.services.retain_mut(|service| {
        let is_server = !service.runs_once() && !service.spec.is_scheduled();
        let Some(mode) = service.spec.mode.replicated.as_mut().filter(|_| is_server) else {
            desired.declared.remove(&service.spec.name);
            return false;
        };
        mode.replicas = Some(0);
        service.spec.options.autoscale = None;
        true
    });
}

#[cfg(test)]
mod tests {
    use pontoon_model::stack::DeploymentPhase;
    use pontoon_stack_types::DomainTarget;

    use super::*;
    use crate::read::needs::tests::desired;

    /// From words: a file, variables such as `A=1`, build arguments such as `ARG=1`, and domains.
    fn version(words: &str) -> StackVersion {
        let mut version = StackVersion::default();
        let web = DomainTarget { service: "web".to_owned(), port: 80 };
        for word in words.split(' ') {
            match word.split_once('=') {
                Some(("ARG", value)) => drop(version.build_args.insert("A".into(), value.into())),
                Some((name, value)) => drop(version.variables.insert(name.into(), value.into())),
                None if word.contains('.') => {
                    drop(version.domains.insert(word.into(), web.clone()))
                }
                None => drop(version.files.insert(word.into(), String::new())),
            }
        }
        version
    }

    fn back_to_first(versions: [&str; 2], rollback_to: Option<u32>) -> StackVersion {
        let history = Vec::from_iter((1..).zip(versions).map(|(number, words)| {
            let mut deployment = StackDeployment::default();
            (deployment.spec.number, deployment.spec.version) = (number, version(words));
            deployment.status.phase = DeploymentPhase::Succeeded;
            deployment
        }));
        let spec = |words, rollback_to| StackSpec {
            version: version(words),
            rollback_to,
            ..StackSpec::default()
        };

        let mut new = spec(versions[0], Some(1));
        complete_rollback(&spec(versions[1], rollback_to), &mut new, &history);
        new.version
    }

    #[test]
    fn a_rollback_leaves_domains_and_newer_variables() {
        let versions = ["v1 A=leaked GONE=1 old.test", "v2 A=rotated B=1 ARG=1 new.test"];
        assert_eq!(
            back_to_first(versions, None),
            version("v1 A=rotated B=1 GONE=1 ARG=1 new.test")
        );
    }

    #[test]
    fn only_the_rollback_after_a_change_of_variables_undoes_that() {
        let versions = ["v1 A=good", "v1 A=bad new.test"];
        assert_eq!(back_to_first(versions, None), version("v1 A=good new.test"));
        assert_eq!(back_to_first(versions, Some(1)), version(versions[1]));
    }

    #[test]
    fn a_stopped_stack_has_nothing_that_starts_a_task() {
        let file = "services:
  web: {image: a, x-pre_deploy: {command: migrate}, deploy: {replicas: 2}}
  debug: {image: a, profiles: [debug]}
  agent: {image: a, deploy: {mode: global}}
  report: {image: a, deploy: {mode: replicated-job, labels: {pontoon.schedule: '* * * * *'}}}";
        let mut stack = desired("default", "shop", file);
        stop(&mut stack);

        let tasks = stack.services.iter().map(|service| service.spec.mode.tasks_at_once());
        assert_eq!((Vec::from_iter(tasks), stack.steps.len()), (vec![Some(0)], 0));
        assert_eq!(Vec::from_iter(stack.declared), ["shop_debug", "shop_web"]);
    }
}
