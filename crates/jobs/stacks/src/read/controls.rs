//! Gives each new version its controls. They come from the stack's history and never from a client,
//! so a failed adjustment leaves nothing behind.

use pontoon_compose::{AdjustmentError, load_kept};
use pontoon_model::stack::{DeploymentPhase, StackName};
use pontoon_stack_types::rollback::has_same_source;
use pontoon_stack_types::{Adjustment, Stack, StackControls, StackDeployment, StackVersion};

use crate::read::apps::completed_app;
use crate::read::databases::inherit;
use crate::read::history;
use crate::shared::blocking::off_runtime;

/// Why a stack can't be adjusted.
#[derive(Debug, thiserror::Error)]
pub enum NotAdjustable {
    #[error(
        "a deploy is in progress; try again when it has finished, or cancel it with `pontoon rollback`"
    )]
    Deploying,
    #[error("no deploy has succeeded yet; run `pontoon deploy` first")]
    NeverDeployed,
    #[error("the stack is stopped; start it with `pontoon stack start {0}`")]
    Stopped(String),
    #[error("{0}")]
    Invalid(String),
}

/// Sets the controls of a version that is about to be deployed. `retained` is the result of
/// [`databases::read_retained`].
pub async fn inherit_controls(
    name: &StackName,
    version: &mut StackVersion,
    history: &[StackDeployment],
    retained: Option<&StackVersion>,
) {
    use DeploymentPhase::{Preparing, RollingOut, Succeeded};
    let last = history.iter().rfind(|one| match one.status.phase {
        Succeeded => true,
        // A scale that hasn't finished may not fit the cluster.
        Preparing | RollingOut => {
            !one.spec.version.controls.adjustment.as_ref().is_some_and(Adjustment::is_scale)
        }
        _ => false,
    });
    let last = last.map(|one| &one.spec.version);
    inherit::databases(version, last.or(retained));
    version.controls = StackControls {
        databases: std::mem::take(&mut version.controls.databases),
        closes_picked_port: closes_picked_port(version, last),
        databases_without_app: [].into(),
        adjustment: None,
        ..last.map(|last| last.controls.clone()).unwrap_or_default()
    };
    if let Some(last) = last {
        release_variables(version, last);
    }
    let StackControls { scale, limits, restarts, .. } = &version.controls;
    if scale.is_empty() && limits.is_empty() && restarts.is_empty() {
        return;
    }

    let name = name.clone();
    let files = version.clone();
    // The deployment reports files that are invalid.
    if let Ok(Ok(app)) = off_runtime(move || Ok(load_kept(&name, &files))).await {
        app.expire_controls(&mut version.controls);
    }
}

/// An app's first domain closes the port that Pontoon has picked.
fn closes_picked_port(version: &StackVersion, last: Option<&StackVersion>) -> bool {
    let has_both =
        |last: &StackVersion| last.picks_port_beside_domain() && !last.controls.closes_picked_port;
    version.picks_port_beside_domain() && !last.is_some_and(has_both)
}

/// Makes `new` ask for the running version with an adjustment. Like a rollback, that reuses the
/// images, and runs no pre-deploy command or job.
///
/// # Errors
/// If no version is running, or the adjustment doesn't fit it.
pub async fn adjust(
    old: &Stack,
    new: &mut Stack,
    history: &[StackDeployment],
    adjustment: Adjustment,
) -> Result<(), NotAdjustable> {
    let name = old.full_name();
    // Replacing a deploy would roll it back. A scale that can't finish may be corrected, though.
    let is_idle = history.last().is_none_or(|last| last.status.phase.is_final())
        && history::next(old, history).is_none();
    let unfinished = match &old.spec.version.controls.adjustment {
        _ if is_idle => Vec::new(),
        Some(Adjustment::Scale(counts)) if adjustment.is_scale() => Vec::from_iter(counts.keys()),
        Some(Adjustment::Resize(resize)) if adjustment.is_scale() => {
            Vec::from_iter(&resize.services)
        }
        _ => return Err(NotAdjustable::Deploying),
    };
    let running = history::current(history).ok_or(NotAdjustable::NeverDeployed)?;
    let current = &running.spec;
    if current.version.stopped && matches!(adjustment, Adjustment::Restart(_)) {
        return Err(NotAdjustable::Stopped(name.argument()));
    }

    let mut version = current.version.clone();
    version.preview.clone_from(&old.spec.version.preview);

    let running = running.clone();
    let adjusted = off_runtime(move || {
        let app = completed_app(&running)?;
        app.adjust(&mut version.controls, &adjustment).map_err(|why| match &why {
            AdjustmentError::DatabaseMemory { name: database, size } => format!(
                "{why}; run `pontoon db set {database} --memory {size} --stack {}` instead",
                name.argument()
            ),
            _ => why.to_string(),
        })?;
        Ok(version)
    });
    let version = adjusted.await.map_err(NotAdjustable::Invalid)?;
    if let Some(correction) = &version.controls.adjustment
        && !unfinished.iter().all(|service| correction.names(service))
    {
        return Err(NotAdjustable::Deploying);
    }

    new.spec.version = version;
    new.spec.rollback_to = Some(current.number);
    Ok(())
}

/// Ends the variables that a rollback has set, once the stack has new files or the user sets them.
pub(crate) fn release_variables(version: &mut StackVersion, earlier: &StackVersion) {
    for name in std::mem::take(&mut version.controls.kept_variables) {
        if version.variables.get(&name) != earlier.variables.get(&name) {
            continue;
        }
        if has_same_source(version, earlier) {
            version.controls.kept_variables.insert(name);
        } else {
            version.variables.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests {
    use pontoon_compose::{DeploymentInputs, DesiredStack};
    use pontoon_stack_types::{AppSettings, DomainTarget};

    use super::*;

    fn app(domains: &[&str], published_port: Option<u16>) -> StackVersion {
        let image = "a".to_owned();
        let app = AppSettings { image, port: Some(80), published_port, ..AppSettings::default() };
        let target = DomainTarget { service: "web".to_owned(), port: 80 };
        let domains = domains.iter().map(|host| ((*host).to_owned(), target.clone())).collect();
        StackVersion { app: Some(app), domains, ..StackVersion::default() }
    }

    fn after(last: Option<&StackVersion>, mut version: StackVersion) -> StackVersion {
        version.controls.closes_picked_port = closes_picked_port(&version, last);
        version
    }

    /// The numbers of public ports and of notices.
    fn counts(version: &StackVersion) -> (usize, usize) {
        let name = StackName::new("default", "shop");
        let desired = DesiredStack::of(&name, version, &DeploymentInputs::default()).unwrap();
        (desired.services[0].spec.endpoint.ports.len(), desired.notices.len())
    }

    #[test]
    fn the_first_domain_closes_only_a_picked_port() {
        let first = after(None, app(&[], None));
        let with_domain = after(Some(&first), app(&["a.test"], None));
        assert_eq!([counts(&first), counts(&with_domain)], [(1, 0), (0, 0)]);

        let next = |version| counts(&after(Some(&with_domain), version));
        assert_eq!(next(app(&["b.test"], None)), (0, 0));
        assert_eq!(next(app(&["a.test"], Some(8080))), (1, 0));
        assert_eq!(next(app(&[], None)), (1, 0));
        assert_eq!(counts(&after(None, app(&["a.test"], None))), (0, 0));
    }

    #[test]
    fn a_port_that_an_earlier_release_left_open_stays_and_is_reported() {
        let released = app(&["a.test"], None);
        let next = after(Some(&released), app(&["a.test", "b.test"], None));
        assert_eq!(counts(&next), (1, 1));

        let mut with_host = released;
        with_host.app.as_mut().unwrap().hosts.push("a.test".to_owned());
        assert_eq!(counts(&after(Some(&next), with_host)), (0, 0));
    }
}
