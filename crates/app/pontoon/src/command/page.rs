//! `pontoon ui`: links that sign in to the page, and its host name.

use http::Method;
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
        let message = format!("ended all sessions ({}) and links", text(&response["sessions"]));
        return output::print_result(output, &response, &message);
    }
    if options.no_host {
        let response = client.call(Method::DELETE, HOST, None).await?;
        let message = match response["host"].as_str() {
            Some(host) => {
                format!("{host} no longer leads to the page, and all sessions have ended")
            }
            None => "the page is not published".to_owned(),
        };
        return output::print_result(output, &response, &message);
    }
    if let Some(host) = &options.host {
        let response = client.call(Method::PUT, HOST, Some(&json!({ "host": host }))).await?;
        output::print_warning(&response);
        output::note(&format!(
            "published the page: point {host} at the nodes; `pontoon ingress ls` shows its certificate"
        ));
    }
    let mut body = json!({
        "user": options.user, "groups": options.group, "readOnly": options.read_only,
        "lifetime": options.lifetime, "server": options.server,
    });
    options.valid.iter().for_each(|seconds| body["valid"] = json!(seconds));
    let link = client.post(LINKS, &body).await?;
    // Only the link goes to standard output, for `xdg-open "$(pontoon ui)"`.
    output::print_result(output, &link, &text(&link["url"]))?;
    if matches!(output, OutputFormat::Table | OutputFormat::Wide) {
        let user = text(&link["user"]);
        let end = options.valid.map_or("within five minutes".to_owned(), |_| {
            format!("until {}", text(&link["expires"]))
        });
        output::note(&format!("The link signs in as {user}, once, {end}."));
        output::note("Open it in a browser, or give it to `pontoon login`.");
        if link["host"].is_null() {
            output::note(
                "Browsers warn of a manager's own certificate; `pontoon ui --host NAME` gets a real one.",
            );
        }
    }
    Ok(())
}
