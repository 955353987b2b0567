//! `pontoon login`: gets credentials, finds a route to the cluster, and keeps both as a context.

mod invitation;
mod script;
mod server;

use std::collections::HashSet;
use std::path::Path;

use anyhow::{bail, ensure};

use super::context::{describe, warn_if_overridden};
use super::secret;
use crate::cli::{LoginOptions, OutputFormat};
use crate::client::contexts::Contexts;
use crate::client::kubeconfig::ClusterContext;
use crate::client::login::Login;
use crate::client::remote::RemoteCluster;
use crate::client::route::Route;
use crate::output::{self, text};

const FORWARDING_ADVICE: &str = "If ssh says \"administratively prohibited\", the server blocks \
    SSH tunnels. Upgrade Pontoon on the server, which then needs no tunnel, or set \
    `AllowTcpForwarding local` in the server's sshd_config. You can also run `pontoon ui` on the \
    server and log in with the link it prints";
const DAEMON_ADVICE: &str = "Check that the API is running, with `pontoon status` on the server";

pub(super) async fn run(output: OutputFormat, options: &LoginOptions) -> anyhow::Result<()> {
    // An invitation must not be used up if its credentials cannot be kept.
    let path = &Contexts::path()?;
    let own_user = Contexts::change(path, |contexts| Ok(own_user(contexts)))?;

    let mut context = match link_in(options)? {
        Some(link) => {
            ClusterContext { namespace: options.namespace.clone(), ..by_invitation(&link).await? }
        }
        None => by_ssh(options, own_user).await?,
    };
    Contexts::change(path, |contexts| {
        context.name = options.name.clone().unwrap_or_else(|| free_name(contexts, &context));
        if context.namespace.is_none() && options.role.is_none() {
            context.namespace = former_namespace(contexts, &context);
        }
        contexts.insert(&context);
        Ok(())
    })?;

    warn_if_overridden(&context.name);
    let result = describe(&context, true);
    let [name, user, route, expires] =
        ["name", "user", "route", "expires"].map(|field| text(&result[field]));
    let message =
        format!("logged in as {user} until {expires}\n{name} ({route}) is the current context");
    output::print_result(output, &result, &message)
}

/// The link of an invitation, unless the options name a host.
fn link_in(options: &LoginOptions) -> anyhow::Result<Option<String>> {
    let LoginOptions { target, port, identity, user, role, .. } = options;
    let link = match target.as_str() {
        "-" => secret::read(Path::new("-"))?,
        link if link.contains('/') && !link.starts_with("ssh://") => link.to_owned(),
        _ => return Ok(None),
    };
    ensure!(
        port.is_none() && identity.is_none() && user.is_none() && role.is_none(),
        "--port, --identity, --user and --role only apply to SSH logins, and can't be used with \
         an invitation link"
    );
    Ok(Some(link))
}

/// The user that earlier logins have named after this computer, whose name may have changed since.
fn own_user(contexts: &Contexts) -> Option<String> {
    let mut logins = contexts.names().into_iter().filter_map(|name| contexts.get(name).ok()?.login);
    logins.find(|login| login.is_own_user).map(|login| login.user)
}

async fn by_ssh(
    options: &LoginOptions,
    own_user: Option<String>,
) -> anyhow::Result<ClusterContext> {
    ensure!(
        options.namespace.is_none() || options.role.is_some(),
        "with SSH, --namespace limits a role, so pass --role too"
    );
    let mut context = server::add_user(options, own_user).await?;
    if let Err(error) = find_route(&mut context).await {
        let Login { user, ssh, .. } = context.login.unwrap_or_default();
        let dials = ssh.is_some_and(|host| host.dials);
        let advice = if dials { DAEMON_ADVICE } else { FORWARDING_ADVICE };
        bail!(
            "{error:#}\n{advice}.\nThe new key was discarded. To remove the user, run \
             `pontoon user rm {user}`."
        );
    }
    Ok(context)
}

async fn by_invitation(link: &str) -> anyhow::Result<ClusterContext> {
    let spinner = output::spinner("logging in");
    let mut context = invitation::redeem(link).await?;

    // The link is used up, so its credentials are kept in any case.
    if let Err(error) = find_route(&mut context).await {
        spinner.note(&format!("warning: {error:#}"));
    }
    Ok(context)
}

/// Connects, and makes the route that has worked the first one.
async fn find_route(context: &mut ClusterContext) -> anyhow::Result<()> {
    let login = context.login.get_or_insert_default();
    let mut seen = HashSet::from([context.server.clone()]);
    login.other_servers.retain(|server| seen.insert(server.clone()));
    login.is_direct = true;

    let route = RemoteCluster::connect(context.clone()).await?.route;
    let login = context.login.get_or_insert_default();
    login.is_direct = matches!(route, Route::Direct(_));
    match route {
        Route::Direct(url) => {
            if let Some(server) = login.other_servers.iter_mut().find(|server| **server == url) {
                std::mem::swap(server, &mut context.server);
            }
        }
        Route::Ssh(_, url) => login.ssh_servers = vec![url],
        Route::Dashboard(_) => {}
    }
    Ok(())
}

/// The namespace of the login that this one renews.
fn former_namespace(contexts: &Contexts, new: &ClusterContext) -> Option<String> {
    let former = contexts.get(&new.name).ok()?;
    let is_same_user = former.login?.user == new.login.as_ref()?.user;
    former.namespace.filter(|_| is_same_user)
}

/// The name of a new context: its host, unless that would replace the login of another user.
fn free_name(contexts: &Contexts, new: &ClusterContext) -> String {
    let former = contexts.get(&new.name).ok().and_then(|context| context.login);
    match (former, &new.login) {
        (Some(former), Some(login)) if former.user != login.user => {
            format!("{}@{}", login.user, new.name)
        }
        _ => new.name.clone(),
    }
}
