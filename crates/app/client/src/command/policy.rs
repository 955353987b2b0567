//! `pontoon policy`. The manager evaluates the policies.

use std::net::Ipv4Addr;

use http::Method;
use pontoon_admin_types::services::policies::Explanation;
use pontoon_http::percent::encode;

use super::namespace_choice::{Subject, choose};
use super::resolver;
use super::transfer::with_options;
use crate::cli::{ClusterCommand, Global, OutputFormat, PolicyCommand, PolicyQuestion};
use crate::client::DaemonClient;
use crate::output;

/// # Errors
/// When a pod doesn't run, or the user may not read its policies.
pub(super) async fn run(
    global: &Global,
    options: ClusterCommand<PolicyCommand>,
) -> anyhow::Result<()> {
    let client = DaemonClient::choose(global, &options.cluster).await?;
    let result = match options.command {
        PolicyCommand::Explain(question) => {
            explain(&client, global.output, &question, &options.cluster.advice()).await
        }
        PolicyCommand::Enforce { namespace } => enforce(&client, global.output, &namespace).await,
    };
    match result {
        Ok(()) => Ok(()),
        Err(error) => Err(client.explain_old_manager(error).await),
    }
}

/// Ends the exception of a namespace.
async fn enforce(client: &DaemonClient, output: OutputFormat, name: &str) -> anyhow::Result<()> {
    let path = format!("/pontoon/v1/policies/enforce?namespace={}", encode(name));
    let response = client.call(Method::POST, &path, None).await?;
    let message = format!("The policies of the namespace {name} filter overlay networks.");
    output::print_result(output, &response, &message)
}

/// Prints what the policies say about a connection. `cluster` has the options for advice.
async fn explain(
    client: &DaemonClient,
    output: OutputFormat,
    question: &PolicyQuestion,
    cluster: &str,
) -> anyhow::Result<()> {
    let namespace = choose(client, &question.namespace, Subject::Listing).await?;
    let server = match question.server.as_str() {
        "dns" => "dns".to_owned(),
        given => resolve(client, given, &namespace).await?,
    };
    let (port, protocol) = question.port;
    let parameters = [
        ("client", Some(resolve(client, &question.client, &namespace).await?)),
        ("server", Some(server)),
        ("port", Some(port.to_string())),
        ("protocol", Some(protocol.to_owned())),
    ];
    let path = with_options("/pontoon/v1/policies/explain".to_owned(), &parameters);
    let response = client.get_as::<Explanation>(&path).await?;

    let answer = &response.known;
    let message = format!(
        "{}: {} to {}:{}/{}\n  egress:  {}\n  ingress: {}",
        if answer.allowed { "allowed" } else { "denied" },
        answer.client,
        answer.server,
        answer.port,
        answer.protocol,
        answer.egress.reason,
        answer.ingress.reason,
    );
    let unfiltered = answer.unfiltered_namespace.as_ref();
    if let Some((network, namespace)) = answer.shared_networks.first().zip(unfiltered) {
        output::note(&format!(
            "on the network {network}, the policies of {namespace} only apply after `pontoon \
             policy enforce {namespace}{cluster}`"
        ));
    }
    output::print_result(output, response.document(), &message)
}

/// Replaces the name of an application by that of one of its pods.
async fn resolve(client: &DaemonClient, given: &str, namespace: &str) -> anyhow::Result<String> {
    if given.parse::<Ipv4Addr>().is_ok() {
        return Ok(given.to_owned());
    }

    let (namespace, name) = given.split_once('/').unwrap_or((namespace, given));
    let pod = resolver::pod(client, namespace, name).await?.and_then(|pod| pod.metadata.name);
    Ok(format!("{namespace}/{}", pod.as_deref().unwrap_or(name)))
}
