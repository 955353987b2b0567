//! The pod subresources `exec`, `attach` and `portforward`: connects the client with the pod's node
//! by the protocol that it asks for, a WebSocket or SPDY/3.1.

use http::header::{
    CONNECTION, HOST, HeaderName, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION,
    UPGRADE,
};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use http_body::Body as _;
use pontoon_http::Body;
use pontoon_http::percent::encode;
use pontoon_model::pod_state::PodPhase;
use pontoon_model::resource::PODS;
use pontoon_model::status::Status;
use pontoon_streaming::STREAM_PROTOCOL_VERSION;
use serde_json::Value;

use crate::call::ResourceCall;
use crate::options;
use crate::query::KubeQuery;

use super::{container, node_client, read, upgrade};

/// The headers of the client's request that the node gets.
const REQUEST_HEADERS: [HeaderName; 4] =
    [SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, STREAM_PROTOCOL_VERSION];

/// `kubectl exec` and `attach`.
pub(super) async fn command(call: ResourceCall) -> Result<Response<Body>, Status> {
    let name = call.target.name();
    let pod = call.objects().get(PODS, call.target.namespace(), name).await?;
    let pod = read::value(&pod)?;
    let container_name = container::select_container(&pod, name, call.query.get("container"))?;
    let query = command_parameters(&call.query, call.target.subresource() == "exec")?;
    let node = running_node(&pod, &call)?.to_owned();
    connect(call, &node, &format!("/{}?{query}", encode(&container_name))).await
}

/// `kubectl port-forward`.
pub(super) async fn port_forward(call: ResourceCall) -> Result<Response<Body>, Status> {
    let pod = call.objects().get(PODS, call.target.namespace(), call.target.name()).await?;
    let pod = read::value(&pod)?;
    let query = port_parameters(&call.query)?;
    let node = running_node(&pod, &call)?.to_owned();
    connect(call, &node, &format!("?{query}")).await
}

/// The node of the pod; rejects a pod that has ended or is not scheduled.
fn running_node<'p>(pod: &'p Value, call: &ResourceCall) -> Result<&'p str, Status> {
    let phase = PodPhase::of_json(pod);
    if phase.is_finished() {
        let action = match call.target.subresource() {
            "exec" => "exec into a container in",
            "attach" => "attach to a container in",
            _ => "forward ports of",
        };
        return Err(Status::bad_request(format!(
            "cannot {action} a completed pod; current phase is {phase}"
        )));
    }
    let name = call.target.name();
    container::node(pod)
        .ok_or_else(|| Status::bad_request(format!("pod {name} does not have a host assigned")))
}

/// Checks the parameters of `exec` or `attach`, and encodes them for the node.
fn command_parameters(query: &KubeQuery, needs_command: bool) -> Result<String, Status> {
    let command = query.values("command").filter(|_| needs_command);
    let mut pairs: Vec<String> =
        command.map(|argument| format!("command={}", encode(argument))).collect();
    if needs_command && pairs.is_empty() {
        return Err(Status::bad_request("you must specify at least 1 command for the container"));
    }
    let streams = ["stdin", "stdout", "stderr"];
    if !streams.iter().any(|name| query.flag(name)) {
        return Err(Status::bad_request("you must specify at least 1 of stdin, stdout, stderr"));
    }
    let flags = streams.iter().chain(&["tty"]).filter(|name| query.flag(name));
    pairs.extend(flags.map(|name| format!("{name}=true")));
    Ok(pairs.join("&"))
}

/// Checks the ports, which some protocols name here, and encodes them for the node.
fn port_parameters(query: &KubeQuery) -> Result<String, Status> {
    let ports = query.values("ports").flat_map(|ports| ports.split(','));
    let pair = |port: &str| match port.parse::<u16>() {
        Ok(number @ 1..) => Ok(format!("ports={number}")),
        _ => Err(options::invalid_option(("", "PodPortForwardOptions"), "ports", |errors, at| {
            errors.invalid(at, port, "must be between 1 and 65535, inclusive");
        })),
    };
    Ok(ports.map(pair).collect::<Result<Vec<String>, Status>>()?.join("&"))
}

/// Connects the client with the node. `path` is the rest of the node's path after the pod.
async fn connect(mut call: ResourceCall, node: &str, path: &str) -> Result<Response<Body>, Status> {
    // These errors are last, because `kubectl` falls back to SPDY when the WebSocket fails, and
    // shows the error of that request.
    let protocol = requested_protocol(&mut call)?;
    let target = &call.target;
    let (namespace, name) = (encode(target.namespace().unwrap_or_default()), encode(target.name()));
    let uri = format!("/{}/{namespace}/{name}{path}", target.subresource());
    let request = upgrade_request(&uri, &protocol, &call.headers)?;
    let (response, connection) = node_client::send(&call, node, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(node_client::error_status(response, connection).await);
    }
    upgrade::forward(&mut call, Some(&protocol), response, connection)
        .ok_or_else(|| Status::internal(format!("node {node} has switched to another protocol")))
}

/// The protocol to which the client wants to upgrade.
fn requested_protocol(call: &mut ResourceCall) -> Result<HeaderValue, Status> {
    let protocol = call.headers.get(UPGRADE).filter(|_| call.upgrade.is_some());
    let Some(protocol) = protocol.cloned() else {
        return Err(Status::bad_request("Upgrade request required"));
    };
    if !protocol.as_bytes().eq_ignore_ascii_case(b"SPDY/3.1")
        && !upgrade::is_websocket(&call.headers)
    {
        return Err(Status::bad_request("unable to upgrade: use a WebSocket or SPDY/3.1"));
    }
    if !call.take_body().is_end_stream() {
        return Err(Status::bad_request("a request for an upgrade must not have a body"));
    }
    Ok(protocol)
}

fn upgrade_request(
    uri: &str,
    protocol: &HeaderValue,
    headers: &HeaderMap,
) -> Result<Request<()>, Status> {
    let mut request = Request::get(uri)
        .header(HOST, "node")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, protocol)
        .body(())
        .map_err(|error| Status::bad_request(format!("invalid request: {error}")))?;
    for name in REQUEST_HEADERS {
        for value in headers.get_all(&name) {
            request.headers_mut().append(&name, value.clone());
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_parameters_are_forwarded() {
        let query = |text: &str| KubeQuery::parse(text).unwrap();
        let all = query("command=sh&command=-c&command=a%26b%20c&stdin=true&stdout=1&tty=0&x=y");
        let streams = "stdin=true&stdout=true";
        assert_eq!(
            command_parameters(&all, true).unwrap(),
            format!("command=sh&command=-c&command=a%26b%20c&{streams}")
        );
        assert_eq!(command_parameters(&all, false).unwrap(), streams);
        assert!(command_parameters(&query("stdin=true"), true).is_err());
        assert!(command_parameters(&query("command=sh"), true).is_err());
    }

    #[test]
    fn ports_are_checked() {
        let parameters = |text: &str| port_parameters(&KubeQuery::parse(text).unwrap());
        let expected = "ports=80&ports=443&ports=8080";
        assert_eq!(parameters("ports=80,443&ports=8080&x=1").unwrap(), expected);
        assert_eq!(parameters("").unwrap(), "");
        for wrong in ["ports=0", "ports=", "ports=80,", "ports=65536", "ports=http", "ports=-1"] {
            assert_eq!(parameters(wrong).unwrap_err().code, 422, "{wrong}");
        }
    }
}
