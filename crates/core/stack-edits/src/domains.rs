//! Removes a domain, which was either added to the stack or given when its app was deployed.

use pontoon_stack_types::{StackSpec, StackVersion};

use crate::EditError;

/// It is enough if only `requested`, a version that may have failed, has the domain.
pub(crate) fn remove(
    spec: &mut StackSpec,
    requested: &StackVersion,
    host: &str,
) -> Result<(), EditError> {
    let was_added = spec.version.domains.remove(host).is_some();
    let was_requested = requested.domains.contains_key(host)
        || requested.app.iter().flat_map(|app| &app.hosts).any(|other| other == host);
    let mut was_option = false;

    if let Some(hosts) = remove_from_app(&mut spec.version, host)? {
        was_option = true;
        if let Some(of_commits) = spec.git.as_mut().and_then(|git| git.app.as_mut()) {
            of_commits.hosts = hosts;
        }
    } else if let Some(of_commits) = spec.git.as_mut().and_then(|git| git.app.as_mut()) {
        // No commit has been built yet, or the repository has a Compose file.
        was_option = of_commits.hosts.iter().any(|other| other == host);
        of_commits.hosts.retain(|other| other != host);
    }

    match was_added || was_option || was_requested {
        true => Ok(()),
        false => Err(EditError::NoDomain(host.to_owned())),
    }
}

/// Returns the hosts that remain, or `None` if the app doesn't have this one.
fn remove_from_app(
    version: &mut StackVersion,
    host: &str,
) -> Result<Option<Vec<String>>, EditError> {
    let port = app_port(version);
    let Some(app) = &mut version.app else { return Ok(None) };
    let Some(position) = app.hosts.iter().position(|other| other == host) else { return Ok(None) };
    app.hosts.remove(position);

    // Without a host, the app would be published on a port, so an added domain takes its place.
    if app.hosts.is_empty() {
        let next = version.domains.iter().find(|(_, target)| Some(target.port) == port);
        let (next, _) = next.ok_or_else(|| EditError::OnlyDomain(host.to_owned()))?;
        let next = next.clone();
        version.domains.remove(&next);
        app.hosts.push(next);
    }
    Ok(Some(app.hosts.clone()))
}

/// The port that gets the requests of an app without a Compose file.
pub(crate) fn app_port(version: &StackVersion) -> Option<u16> {
    let exposed = version.builds.values().flat_map(|build| build.ports.iter().copied());
    version.app.as_ref()?.port.or(exposed.filter(|port| *port != 443).min())
}
