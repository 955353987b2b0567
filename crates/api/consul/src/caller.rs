//! Identifies callers, and decides what they are permitted to do while ACLs are disabled.
//!
//! Without ACLs, Consul lets everybody who reaches its port do everything. On loopback that is
//! every user of the machine. So changes of the cluster and its nodes are reserved for root there,
//! and the kernel's table of connections tells whose connection it is. Other hosts are only
//! served while ACLs are on.

// Consul without ACLs lets anyone do anything, so any local user, or a web page whose name resolves
// to loopback, could make the node leave. Asking the kernel for the socket's owner keeps the stock
// `consul` command working for root, which a flag or a Unix socket wouldn't. So nothing may connect
// as root on behalf of others, and probes use sockets of `nobody`. A worker's verdict only counts
// for that worker, or one compromised worker would compromise all. The default policy `allow` gives
// nobody what only root could do before. The ACL setting is in the store, so all managers agree,
// and outside Consul's snapshots, so a restore can't plant a token.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use http::{HeaderMap, header};
use pontoon_http::LoopbackConnection;
use tokio::net::TcpStream;

use crate::cluster::ClusterBackend;
use crate::error::ApiError;
use crate::permission::{Authorizer, Permission};

/// Who sends a request.
#[derive(Clone, Debug)]
pub struct Caller {
    kind: CallerKind,
    /// The client's address for the audit log, if known.
    address: Option<IpAddr>,
    /// Whether the client is refused while ACLs are off.
    needs_acls: bool,
}

#[derive(Clone, Debug)]
enum CallerKind {
    /// A client at an address that the operator has opened to others.
    Unrestricted,
    /// A user of this machine.
    Local(Arc<LoopbackConnection>),
    /// A client of a worker.
    Forwarded(Arc<ForwardingWorker>),
    /// A user whom another server of this node has authenticated. Never an operator.
    User(Arc<str>),
}

/// A worker that forwards a client's request.
#[derive(Debug)]
struct ForwardingWorker {
    node: String,
    /// Whether the client is the worker's operator, according to the worker.
    is_operator: bool,
}

/// What only operators are permitted to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OperatorTarget<'w> {
    /// The node with this name.
    Node(&'w str),
    /// The whole cluster.
    Cluster,
}

impl Caller {
    fn of(kind: CallerKind) -> Caller {
        Caller { kind, address: None, needs_acls: false }
    }

    /// A client at an address that the operator has opened to others. Restricting access to it is
    /// up to the operator.
    #[must_use]
    pub fn unrestricted() -> Caller {
        Caller::of(CallerKind::Unrestricted)
    }

    /// A client of an authenticated worker, which says whether the client is the worker's operator.
    pub(crate) fn forwarded(node: &str, is_operator: bool) -> Caller {
        let worker = Arc::new(ForwardingWorker { node: node.to_owned(), is_operator });
        Caller::of(CallerKind::Forwarded(worker))
    }

    /// A user of the cluster who does not operate it.
    #[must_use]
    pub fn user(name: &str) -> Caller {
        Caller::of(CallerKind::User(name.into()))
    }

    /// The name of such a user.
    pub(crate) fn user_name(&self) -> Option<&str> {
        if let CallerKind::User(name) = &self.kind { Some(name) } else { None }
    }

    /// The same caller with an address for the audit log.
    #[must_use]
    pub fn at(self, address: Option<IpAddr>) -> Caller {
        Caller { address: address.map(|address| address.to_canonical()), ..self }
    }

    pub(crate) fn needing_acls(self, needs_acls: bool) -> Caller {
        Caller { needs_acls, ..self }
    }

    pub(crate) fn needs_acls(&self) -> bool {
        self.needs_acls
    }

    pub(crate) fn address(&self) -> Option<IpAddr> {
        self.address
    }

    /// A client on loopback: a user of this machine.
    ///
    /// # Errors
    /// When the connection has ended.
    pub fn local(stream: &TcpStream) -> io::Result<Caller> {
        let connection = LoopbackConnection::new(stream)?;
        let address = Some(connection.client().ip());
        Ok(Caller::of(CallerKind::Local(Arc::new(connection))).at(address))
    }

    /// The worker that forwarded the request, if any.
    pub(crate) fn worker(&self) -> Option<&str> {
        match &self.kind {
            CallerKind::Forwarded(worker) => Some(&worker.node),
            CallerKind::Unrestricted | CallerKind::Local(_) | CallerKind::User(_) => None,
        }
    }

    /// Whether a worker has forwarded the request, and `target` is not this worker. A worker's
    /// operators may only change the worker.
    fn is_out_of_scope(&self, target: OperatorTarget<'_>) -> bool {
        let is_worker = |worker: &str| matches!(target, OperatorTarget::Node(node) if node.eq_ignore_ascii_case(worker));
        self.worker().is_some_and(|worker| !is_worker(worker))
    }

    /// Whether the client operates this node. False for local users other than root.
    #[must_use]
    pub fn is_operator(&self) -> bool {
        match &self.kind {
            CallerKind::Unrestricted => true,
            CallerKind::User(_) => false,
            CallerKind::Forwarded(worker) => worker.is_operator,
            CallerKind::Local(connection) => connection.is_from_root(),
        }
    }

    /// Rejects requests on loopback for a foreign host. By DNS rebinding, a web page can make a
    /// browser on this machine connect to 127.0.0.1, but the `Host` header still has the page's
    /// name. Requests to other addresses are not checked, since any DNS name may lead to these.
    pub(crate) fn check_host(&self, headers: &HeaderMap, node: &str) -> Result<(), ApiError> {
        const OTHER_HOST: &str = "the request is for another host (a protection against DNS rebinding); use 127.0.0.1 or localhost";
        let is_local = matches!(self.kind, CallerKind::Local(_));
        let Some(host) = headers.get(header::HOST).filter(|_| is_local) else { return Ok(()) };
        match host.to_str().is_ok_and(|host| is_own_host(host, node)) {
            true => Ok(()),
            false => Err(ApiError::DeniedBecause(OTHER_HOST.to_owned())),
        }
    }
}

/// Whether a `Host` header has an address, `localhost` or a name of the node, such as
/// `a1.node.consul`, with or without a port.
fn is_own_host(host: &str, node: &str) -> bool {
    // Any valid port, for hosts without one.
    let default_port = "0";
    let (name, port) = match host.rsplit_once(':') {
        // An IPv6 address without a port.
        Some((name, _)) if name.contains(':') && !name.ends_with(']') => (host, default_port),
        Some((name, port)) => (name, port),
        None => (host, default_port),
    };
    let name = name.trim_end_matches('.').to_ascii_lowercase();
    let in_brackets = name.strip_prefix('[').and_then(|name| name.strip_suffix(']'));
    let is_address = match in_brackets {
        Some(name) => name.parse::<Ipv6Addr>().is_ok(),
        None => name.parse::<IpAddr>().is_ok(),
    };
    let domain = name.strip_prefix(&node.to_ascii_lowercase());
    let is_node = matches!(domain, Some("" | ".node.consul" | ".node.dc1.consul"));
    port.parse::<u16>().is_ok() && (is_address || name == "localhost" || is_node)
}

/// Permissions without ACLs: everybody may use keys, services and the like; only operators may
/// change the cluster and its nodes.
pub(crate) struct CallerPolicy {
    pub(crate) caller: Caller,
    pub(crate) cluster: Arc<dyn ClusterBackend>,
}

impl CallerPolicy {
    /// What an action changes, if it is reserved for operators.
    fn operator_target<'w>(&self, permission: Permission<'w>) -> Option<OperatorTarget<'w>> {
        let is_member = |node: &str| {
            self.cluster.members().iter().any(|member| member.name.eq_ignore_ascii_case(node))
        };
        match permission {
            Permission::AgentWrite(node) => Some(OperatorTarget::Node(node)),
            Permission::NodeWrite(node) if is_member(node) => Some(OperatorTarget::Node(node)),
            Permission::OperatorWrite | Permission::AclWrite => Some(OperatorTarget::Cluster),
            _ => None,
        }
    }

    /// The error for a denied request. It says who is permitted.
    pub(crate) fn denial(&self, permission: Permission<'_>) -> ApiError {
        match self
            .operator_target(permission)
            .is_some_and(|target| self.caller.is_out_of_scope(target))
        {
            true => ApiError::OnlyOnManager,
            false => ApiError::OnlyRoot,
        }
    }
}

impl Authorizer for CallerPolicy {
    fn allows(&self, permission: Permission<'_>) -> bool {
        let allows = |target| !self.caller.is_out_of_scope(target) && self.caller.is_operator();
        self.operator_target(permission).is_none_or(allows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_own_host_names_are_accepted() {
        for accepted in [
            "127.0.0.1:8500",
            "127.0.0.1",
            "[::1]:8500",
            "[::1]",
            "::1",
            "localhost:8500",
            "LocalHost.",
            "a1:8500",
            "A1.node.consul:8500",
        ] {
            assert!(is_own_host(accepted, "a1"), "{accepted}");
        }
        for rejected in [
            "",
            "evil.example:8500",
            "127.0.0.1.evil.example",
            "localhost.evil.example:8500",
            "a1.evil.example",
            "a12",
            "127.0.0.1:x",
            "[evil]:8500",
            "[127.0.0.1]",
        ] {
            assert!(!is_own_host(rejected, "a1"), "{rejected}");
        }
    }
}
