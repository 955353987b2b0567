//! After a deploy, names the firewall rules that the stack's published ports lack.

use std::time::Duration;

use pontoon_admin_types::cluster::firewall::{ClosedOnNodes, ClosedPort};
use pontoon_http::percent::encode;
use tokio::time::timeout;

use crate::command::stack::client::StackClient;
use crate::output;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Finds nothing if the cluster doesn't answer.
pub(in crate::command::stack) async fn find(client: StackClient<'_>) -> Vec<ClosedOnNodes> {
    let (namespace, stack) = (encode(client.namespace), encode(client.name));
    let path = format!("/pontoon/v1/closed-ports?namespace={namespace}&stack={stack}");
    let request = timeout(TIMEOUT, client.cluster.get_as::<Vec<ClosedOnNodes>>(&path));
    let Ok(Ok(found)) = request.await else { return Vec::new() };
    found.known
}

/// Not a warning, since a closed port is often what the owner wants.
pub(in crate::command::stack) fn note(found: Vec<ClosedOnNodes>) {
    for ClosedOnNodes { closed: ClosedPort { port, command }, nodes } in found {
        output::note(&format!(
            "The firewall on {} closes port {port}. To open it to everyone, run there: {command}",
            nodes.join(", ")
        ));
    }
}
