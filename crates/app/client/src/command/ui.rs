//! `pontoon ui`: sign-in links for the dashboard, and its domain.

mod access;

use std::io::{self, IsTerminal};

use anyhow::Context;
use http::Method;
use pontoon_admin_types::services::dashboard::{
    ChangedHost, EndedSessions, NewHost, NewLink, SignInLink,
};
use serde::Deserialize;
use serde_json::json;

use self::access::Access;
use crate::cli::{Global, OutputFormat, UiOptions};
use crate::client::DaemonClient;
use crate::client::reach::note_private_address;
use crate::output::{self, text};

/// The path of the request for a sign-in link.
pub const LINKS: &str = "/pontoon/v1/page-links";
const SESSIONS: &str = "/pontoon/v1/page-sessions";
const HOST: &str = "/pontoon/v1/page-host";

/// Prints a link, or ends sessions.
///
/// # Errors
/// When the user isn't an administrator, the managers have no quorum, or none serves the dashboard.
pub(super) async fn run(global: &Global, options: &UiOptions) -> anyhow::Result<()> {
    let client = &DaemonClient::choose(global, &options.cluster).await?;
    run_with(client, global.output, options).await
}

async fn run_with(
    client: &DaemonClient,
    output: OutputFormat,
    options: &UiOptions,
) -> anyhow::Result<()> {
    if options.sign_out_all {
        let response = client.call(Method::DELETE, SESSIONS, None).await?;
        let EndedSessions { sessions } = EndedSessions::deserialize(&response)?;
        let message = format!("ended all sessions ({sessions}) and links");
        return output::print_result(output, &response, &message);
    }
    if options.no_host {
        let response = client.call(Method::DELETE, HOST, None).await?;
        let message = match ChangedHost::deserialize(&response)?.host {
            Some(host) => {
                format!("{host} no longer serves the dashboard, and all sessions have ended")
            }
            None => "the dashboard is not published".to_owned(),
        };
        return output::print_result(output, &response, &message);
    }
    if let Some(host) = &options.host {
        let response =
            client.call(Method::PUT, HOST, Some(&json!(NewHost { host: host.clone() }))).await?;
        output::print_warning(&response);
        output::note(&format!(
            "published the dashboard; point the DNS record for {host} at your nodes, then check \
             the certificate with `pontoon ingress ls`"
        ));
    }
    print_link(client, output, options).await
}

async fn print_link(
    client: &DaemonClient,
    output: OutputFormat,
    options: &UiOptions,
) -> anyhow::Result<()> {
    let body = NewLink {
        user: options.user.clone(),
        groups: options.group.clone(),
        read_only: options.read_only,
        lifetime: options.lifetime,
        valid: options.valid,
        server: options.server.clone(),
    };
    let link = client.post_as::<SignInLink>(LINKS, &body).await?;
    let (origin, secret) = link.known.url.split_once("/ui/").context("read the sign-in link")?;
    let access = Access::choose(client, options, origin, link.known.host.is_some(), output).await?;
    let url = format!("{}/ui/{secret}", access.origin);
    let mut document = link.document().clone();
    document["url"] = url.clone().into();

    // Only the link goes to standard output, for `xdg-open "$(pontoon ui)"`.
    output::print_result(output, &document, &url)?;
    if matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        let SignInLink { user, groups, .. } = &link.known;
        let user = match options.user.is_some() && !groups.is_empty() {
            true => format!("{user}, in {}", groups.join(", ")),
            false => user.clone(),
        };
        let end = options.valid.map_or("within five minutes".to_owned(), |_| {
            format!("until {}", text(&json!(link.known.expires)))
        });
        output::note(&format!("This link signs you in as {user}. You can use it once, {end}."));
        output::note(match access.tunnel {
            Some(_) => "Open it in a browser on this computer.",
            None => "Open it in a browser, or give it to `pontoon login`.",
        });
        if !client.is_remote() && options.server.is_none() {
            note_private_address([&url]);
        }
        if link.known.host.is_none() {
            output::note(
                "Your browser will show a certificate warning. To get a trusted certificate, run \
                 `pontoon ui --host NAME`.",
            );
        }
    }
    if let Some(tunnel) = access.tunnel {
        // A shell that captures the link shows it only when this command has ended.
        if !io::stdout().is_terminal() && io::stderr().is_terminal() {
            output::note(&url);
        }
        output::note("Forwarding the dashboard over SSH. Press Ctrl-C to stop.");
        tunnel.serve().await;
    }
    Ok(())
}
