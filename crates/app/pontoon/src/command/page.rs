//! `pontoon ui`: links that sign in to the page, and its host name.

use http::Method;
use pontoon_admin_types::services::dashboard::{
    ChangedHost, EndedSessions, NewHost, NewLink, SignInLink,
};
use serde::Deserialize;
use serde_json::json;

use crate::cli::{OutputFormat, UiOptions};
use crate::client::DaemonClient;
use crate::output::{self, text};

pub(super) const LINKS: &str = "/pontoon/v1/page-links";
const SESSIONS: &str = "/pontoon/v1/page-sessions";
const HOST: &str = "/pontoon/v1/page-host";

/// Prints a link, or ends sessions.
///
/// # Errors
/// When this node is not a manager, the managers have no quorum, or none serves the page.
pub(super) async fn run(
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
    let body = NewLink {
        user: options.user.clone(),
        groups: options.group.clone(),
        read_only: options.read_only,
        lifetime: options.lifetime,
        valid: options.valid,
        server: options.server.clone(),
    };
    let link = client.post_as::<SignInLink>(LINKS, &body).await?;
    // Only the link goes to standard output, for `xdg-open "$(pontoon ui)"`.
    output::print_result(output, link.document(), &link.known.url)?;
    if matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        let user = &link.known.user;
        let end = options.valid.map_or("within five minutes".to_owned(), |_| {
            format!("until {}", text(&json!(link.known.expires)))
        });
        output::note(&format!("This link signs you in as {user}. You can use it once, {end}."));
        output::note("Open it in a browser, or give it to `pontoon login`.");
        if link.known.host.is_none() {
            output::note(
                "Your browser will show a certificate warning. To get a trusted certificate, run \
                 `pontoon ui --host NAME`.",
            );
        }
    }
    Ok(())
}
