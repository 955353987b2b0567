//! Runs a probe or a lifecycle hook once. Error messages are those of kubelet.

use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, HTTPGetAction, LifecycleHandler, Probe};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pontoon_agent_state::pod_spec::port_number;
use pontoon_container::{ExecSpec, User};
use pontoon_model::docker::Hook;
use thiserror::Error;
use tokio::time::timeout;

use super::gate::GateCheck;
use super::http::{HttpGet, get};
use super::{dial_error, grpc};
use crate::runtime::SandboxHandle;

/// How often a running probe looks whether its pod is paused.
const PAUSE_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The container that a probe or hook is about.
#[derive(Clone)]
pub(crate) struct ProbeTarget {
    pub sandbox: Arc<dyn SandboxHandle>,
    /// The container's id in the sandbox.
    pub container_id: String,
    pub addresses: ProbeAddresses,
    pub gate: Option<GateCheck>,
}

impl ProbeTarget {
    /// The result of a check; `None` if the pod was paused meanwhile, and so could not answer.
    pub(crate) async fn unless_paused<F: Future>(
        &self,
        mut check: Pin<&mut F>,
    ) -> Option<F::Output> {
        if self.sandbox.is_paused() {
            return None;
        }

        let mut was_paused = false;
        loop {
            let result = timeout(PAUSE_CHECK_INTERVAL, check.as_mut()).await;
            was_paused |= self.sandbox.is_paused();
            if let Ok(result) = result {
                return (!was_paused).then_some(result);
            }
        }
    }
}

/// The addresses to which a probe or hook may connect.
#[derive(Clone, Copy)]
pub(crate) struct ProbeAddresses {
    /// The pod's address, or the node's with `hostNetwork`. The default.
    pub pod: IpAddr,
    /// Whether the author of the pod may choose a link-local or metadata address.
    pub allow_metadata: bool,
}

/// What a probe or hook does.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ProbeAction {
    /// Runs this command in the container.
    Exec(Vec<String>),
    /// The hooks of a Compose file, one after the other.
    Hooks(Vec<Hook>),
    Http(HttpGet),
    /// Opens a connection.
    Tcp(SocketAddr),
    /// Asks for the health of this service; without a name, of the whole server.
    Grpc {
        address: SocketAddr,
        service: String,
    },
    /// Waits. Only for hooks.
    Sleep(Duration),
    /// The probe or hook is invalid, for this reason.
    Invalid(String),
}

/// Why a probe or hook failed.
#[derive(Clone, Debug, PartialEq, Error)]
pub(crate) enum ActionError {
    #[error("command exited with {code}: {output}")]
    Exit { code: i32, output: String },
    /// An action other than `exec` failed, or any action timed out.
    #[error("{0}")]
    Failed(String),
    /// The probe or hook could not be run, so its result is unknown.
    #[error("{0}")]
    NotRun(String),
}

impl ActionError {
    /// The part of kubelet's event message that follows "Liveness probe".
    pub(crate) fn probe_event_message(&self) -> String {
        match self {
            Self::Exit { output, .. } => format!("failed: {output}"),
            Self::Failed(reason) => format!("failed: {reason}"),
            Self::NotRun(reason) => format!("errored and resulted in unknown state: {reason}"),
        }
    }
}

impl ProbeTarget {
    async fn connect(&self, address: SocketAddr) -> Result<(), ActionError> {
        let Err(error) = pontoon_probe::connect(address).await else { return Ok(()) };
        if let Some(gate) = &self.gate
            && gate.listens_behind_gate(self.sandbox.netns(), address.port()).await
        {
            return Ok(());
        }
        Err(ActionError::Failed(dial_error(address, &error)))
    }

    async fn exec(&self, command: ExecSpec) -> Result<(), ActionError> {
        match self.sandbox.run(&self.container_id, command).await {
            Ok(result) if result.code == 0 => Ok(()),
            Ok(result) => Err(ActionError::Exit {
                code: result.code,
                output: result.output.trim().to_owned(),
            }),
            Err(error) => Err(ActionError::NotRun(error.to_string())),
        }
    }
}

fn hook_command(hook: &Hook) -> ExecSpec {
    let stated = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    ExecSpec {
        argv: hook.command.clone(),
        env: Vec::from_iter(hook.environment.clone()),
        cwd: stated(&hook.directory),
        user: stated(&hook.user).map(|user| User::Named { user, groups: Vec::new() }),
        ..ExecSpec::default()
    }
}

impl ProbeAction {
    /// The action of a container's probe.
    pub(crate) fn of_probe(
        container: &Container,
        probe: &Probe,
        addresses: ProbeAddresses,
    ) -> Self {
        if let Some(exec) = &probe.exec {
            Self::Exec(exec.command.clone().unwrap_or_default())
        } else if let Some(get) = &probe.http_get {
            http_action(container, get, addresses)
        } else if let Some(tcp) = &probe.tcp_socket {
            let address = resolve(container, &tcp.port, tcp.host.as_deref(), addresses);
            address.map_or_else(Self::Invalid, Self::Tcp)
        } else if let Some(grpc) = &probe.grpc {
            match u16::try_from(grpc.port) {
                Ok(port) => Self::Grpc {
                    address: SocketAddr::new(addresses.pod, port),
                    service: grpc.service.clone().unwrap_or_default(),
                },
                Err(_) => Self::Invalid(format!("invalid port {}", grpc.port)),
            }
        } else {
            Self::Invalid("this type of probe is not supported".to_owned())
        }
    }

    /// The action of a container's lifecycle hook.
    pub(crate) fn of_hook(
        container: &Container,
        hook: &LifecycleHandler,
        addresses: ProbeAddresses,
    ) -> Self {
        if let Some(exec) = &hook.exec {
            Self::Exec(exec.command.clone().unwrap_or_default())
        } else if let Some(get) = &hook.http_get {
            http_action(container, get, addresses)
        } else if let Some(sleep) = &hook.sleep {
            Self::Sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0)))
        } else {
            Self::Invalid("this type of hook is not supported".to_owned())
        }
    }

    /// Runs the action, with this timeout.
    pub(crate) async fn run(
        &self,
        target: &ProbeTarget,
        limit: Duration,
    ) -> Result<(), ActionError> {
        match timeout(limit, self.run_unbounded(target)).await {
            Ok(outcome) => outcome,
            Err(_) => Err(ActionError::Failed(self.timeout_message(limit))),
        }
    }

    /// The error message for a timeout.
    fn timeout_message(&self, limit: Duration) -> String {
        match self {
            Self::Exec(argv) => {
                format!("command timed out: {:?} timed out after {limit:?}", argv.join(" "))
            }
            Self::Http(get) => get.error_message(
                "context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
            ),
            Self::Tcp(address) => format!("dial tcp {address}: i/o timeout"),
            Self::Grpc { .. } => format!("timeout: health rpc did not complete within {limit:?}"),
            Self::Hooks(_) | Self::Sleep(_) | Self::Invalid(_) => {
                format!("timed out after {limit:?}")
            }
        }
    }

    async fn run_unbounded(&self, target: &ProbeTarget) -> Result<(), ActionError> {
        match self {
            Self::Exec(argv) => {
                target.exec(ExecSpec { argv: argv.clone(), ..ExecSpec::default() }).await
            }
            Self::Hooks(hooks) => {
                for hook in hooks {
                    target.exec(hook_command(hook)).await?;
                }
                Ok(())
            }
            Self::Http(request) => match get(request).await {
                Ok(response) if response.status().as_u16() < 400 => Ok(()),
                Ok(response) => {
                    let status = response.status().as_u16();
                    Err(ActionError::Failed(format!("HTTP probe failed with statuscode: {status}")))
                }
                Err(error) => Err(ActionError::Failed(request.error_message(&error))),
            },
            Self::Tcp(address) => target.connect(*address).await,
            Self::Grpc { address, service } => {
                grpc::check(*address, service).await.map_err(ActionError::Failed)
            }
            Self::Sleep(time) => {
                tokio::time::sleep(*time).await;
                Ok(())
            }
            Self::Invalid(reason) => Err(ActionError::NotRun(reason.clone())),
        }
    }
}

/// The action for a `httpGet` probe or hook.
fn http_action(
    container: &Container,
    get: &HTTPGetAction,
    addresses: ProbeAddresses,
) -> ProbeAction {
    let address = match resolve(container, &get.port, get.host.as_deref(), addresses) {
        Ok(address) => address,
        Err(reason) => return ProbeAction::Invalid(reason),
    };
    let pair = |header: &k8s_openapi::api::core::v1::HTTPHeader| {
        (header.name.clone(), header.value.clone())
    };
    let path = get.path.as_deref().unwrap_or_default();
    ProbeAction::Http(HttpGet {
        address: address.ip(),
        port: address.port(),
        tls: get.scheme.as_deref().is_some_and(|scheme| scheme.eq_ignore_ascii_case("https")),
        path: format!("/{}", path.strip_prefix('/').unwrap_or(path)),
        headers: get.http_headers.iter().flatten().map(pair).collect(),
    })
}

/// The address of a `tcpSocket` or `httpGet`, or why it is invalid. Without a `host` it is the
/// pod's. A host must be an IP address or `localhost`, because the node's name servers do not
/// resolve the cluster's names.
fn resolve(
    container: &Container,
    port: &IntOrString,
    host: Option<&str>,
    addresses: ProbeAddresses,
) -> Result<SocketAddr, String> {
    let port = port_number(container, port)
        .ok_or_else(|| format!("the container has no port {port:?}"))?;
    let host = host.map(|host| if host == "localhost" { "127.0.0.1" } else { host });
    match host.filter(|host| !host.is_empty()).map(str::parse::<IpAddr>) {
        None => Ok(SocketAddr::new(addresses.pod, port)),
        Some(Ok(address)) if pontoon_probe::is_refused(address) && !addresses.allow_metadata => {
            Err(format!(
                "probes of link-local and metadata addresses need a node with --allow-metadata: {address}"
            ))
        }
        Some(Ok(address)) => Ok(SocketAddr::new(address, port)),
        Some(Err(_)) => Err("the host must be an IP address".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// The action of this probe for the container `c`, whose port 8080 is called `web`, in a pod at
    /// 10.244.1.2.
    fn parse(probe: Value) -> ProbeAction {
        parse_with(probe, false)
    }

    /// The same on a node with this value of `--allow-metadata`.
    fn parse_with(probe: Value, allow_metadata: bool) -> ProbeAction {
        let container = serde_json::from_value(
            json!({"name": "c", "ports": [{"name": "web", "containerPort": 8080}]}),
        )
        .unwrap();
        let addresses = ProbeAddresses { pod: "10.244.1.2".parse().unwrap(), allow_metadata };
        ProbeAction::of_probe(&container, &serde_json::from_value(probe).unwrap(), addresses)
    }

    #[test]
    fn ports_are_resolved_by_number_and_name() {
        for (port, expected) in [(json!(80), 80), (json!("web"), 8080), (json!("81"), 81)] {
            let parsed = parse(json!({"tcpSocket": {"port": port}}));
            assert_eq!(parsed, ProbeAction::Tcp(format!("10.244.1.2:{expected}").parse().unwrap()));
        }
        let invalid = parse(json!({"tcpSocket": {"port": "none"}}));
        assert!(matches!(invalid, ProbeAction::Invalid(_)));
    }

    #[test]
    fn http_probes_are_sent_to_the_pod_by_default() {
        let parsed = parse(json!({"httpGet": {"port": "web", "path": "/h", "scheme": "HTTPS",
            "httpHeaders": [{"name": "A", "value": "b"}]}}));
        let target = HttpGet {
            address: "10.244.1.2".parse().unwrap(),
            port: 8080,
            tls: true,
            path: "/h".into(),
            headers: vec![("A".into(), "b".into())],
        };
        assert_eq!(parsed, ProbeAction::Http(target));
        let with_host_name = parse(json!({"httpGet": {"port": 1, "host": "example.org"}}));
        assert!(matches!(with_host_name, ProbeAction::Invalid(_)));
    }

    #[test]
    fn localhost_is_the_node() {
        let parsed = parse(json!({"tcpSocket": {"port": 29_653, "host": "localhost"}}));
        assert_eq!(parsed, ProbeAction::Tcp("127.0.0.1:29653".parse().unwrap()));
    }

    #[test]
    fn grpc_probes_are_sent_to_the_pod() {
        let address = "10.244.1.2:50051".parse().unwrap();
        for (probe, service) in [
            (json!({"port": 50051}), ""),
            (json!({"port": 50051, "service": "liveness"}), "liveness"),
        ] {
            let expected = ProbeAction::Grpc { address, service: service.to_owned() };
            assert_eq!(parse(json!({"grpc": probe})), expected);
        }
        assert!(matches!(parse(json!({"grpc": {"port": 65_536}})), ProbeAction::Invalid(_)));
    }

    #[test]
    fn error_messages_are_those_of_kubelet() {
        let exit = ActionError::Exit { code: 1, output: "not yet".to_owned() };
        assert_eq!(exit.probe_event_message(), "failed: not yet");
        let second = Duration::from_secs(1);
        for (probe, message) in [
            (
                json!({"exec": {"command": ["sleep", "9"]}}),
                "command timed out: \"sleep 9\" timed out after 1s",
            ),
            (
                json!({"httpGet": {"port": 80, "path": "live"}}),
                "Get \"http://10.244.1.2:80/live\": context deadline exceeded (Client.Timeout exceeded while awaiting headers)",
            ),
            (json!({"tcpSocket": {"port": 80}}), "dial tcp 10.244.1.2:80: i/o timeout"),
            (json!({"grpc": {"port": 80}}), "timeout: health rpc did not complete within 1s"),
        ] {
            assert_eq!(parse(probe).timeout_message(second), message);
        }
    }

    #[test]
    fn metadata_addresses_are_not_probed_unless_allowed() {
        for (host, is_probed) in [
            ("169.254.169.254", false),
            ("fe80::1", false),
            ("127.0.0.1", true),
            ("10.0.0.1", true),
        ] {
            for kind in ["tcpSocket", "httpGet"] {
                for allow_metadata in [false, true] {
                    let probe = json!({kind: {"port": 80, "host": host}});
                    let is_valid =
                        !matches!(parse_with(probe, allow_metadata), ProbeAction::Invalid(_));
                    assert_eq!(is_valid, is_probed || allow_metadata, "{kind} {host}");
                }
            }
        }
    }
}
