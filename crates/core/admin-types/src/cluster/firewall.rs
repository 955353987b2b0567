//! What a node's firewall means for published ports and for containers, and the exceptions to it.

use std::fmt;
use std::str::FromStr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Where a manager gets a node's [`PortReport`].
pub const NODE_PATH: &str = "/firewall";

/// A port number with its protocol, written as `5432/tcp`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Port {
    pub number: u16,
    pub protocol: Protocol,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Tcp,
    Udp,
}

impl fmt::Display for Port {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let protocol = if self.protocol == Protocol::Tcp { "tcp" } else { "udp" };
        write!(f, "{}/{protocol}", self.number)
    }
}

impl FromStr for Port {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (number, protocol) = match text.strip_suffix("/udp") {
            Some(number) => (number, Protocol::Udp),
            None => (text.strip_suffix("/tcp").unwrap_or(text), Protocol::Tcp),
        };
        let number = number.parse().ok().filter(|number| *number != 0);
        let number = number.ok_or("expected a port, such as 5432 or 53/udp")?;
        Ok(Self { number, protocol })
    }
}

/// The connections that an exception is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// From other machines to a published port.
    Published,
    /// From containers to a program on the host.
    Host,
}

/// A port that is open whatever the firewall says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Exception {
    pub scope: Scope,
    pub port: Port,
    /// `None` for all clients.
    pub from: Option<IpNet>,
    /// False if it only exists because the port was in use when the node was upgraded.
    pub is_confirmed: bool,
}

/// `POST firewall`. The response is a [`PortReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "camelCase")]
pub enum ExceptionChange {
    /// Adds confirmed exceptions, which replace the unconfirmed ones for these ports.
    Open { scope: Scope, ports: Vec<Port>, from: Option<IpNet> },
    /// Removes all exceptions for these ports.
    Close { scope: Scope, ports: Vec<Port> },
}

/// `GET firewall`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PortReport {
    pub exceptions: Vec<Exception>,
    pub closed: Vec<ClosedPort>,
}

/// A published port that a firewall closes to the public.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClosedPort {
    pub port: Port,
    /// What opens it, as a line for root's shell on the node.
    pub command: String,
}

/// An item of the response to `GET closed-ports`, which is about one stack.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedOnNodes {
    pub closed: ClosedPort,
    pub nodes: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_tcp_unless_it_says_otherwise() {
        let read = |text: &str| text.parse::<Port>().map(|port| port.to_string()).ok();
        assert_eq!(read("5432").as_deref(), Some("5432/tcp"));
        assert_eq!(read("5432/tcp").as_deref(), Some("5432/tcp"));
        assert_eq!(read("53/udp").as_deref(), Some("53/udp"));
        assert_eq!(["0", "65536", "80/sctp", "80/tcp/udp", ""].map(read), [const { None }; 5]);
    }
}
