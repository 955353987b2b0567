//! Options of `pontoon exec` and `pontoon port-forward`.

use std::net::IpAddr;

use clap::Args;

use super::StackChoice;

/// Options of `exec`.
#[derive(Args)]
pub struct Exec {
    /// Service, replica, stack or pod. If there are several replicas, a running one is picked for
    /// you [default: the stack's only service, or web]
    #[arg(value_name = "SERVICE")]
    pub name: Option<String>,
    /// Run in a one-off container with the service's image, environment variables, networks and
    /// volumes
    #[arg(long, conflicts_with = "container")]
    pub new: bool,
    /// Container name, if the pod has more than one
    #[arg(long, short)]
    pub container: Option<String>,
    /// Forward standard input
    #[arg(long, short = 'i')]
    pub stdin: bool,
    /// Allocate a terminal
    #[arg(long, short = 't')]
    pub tty: bool,
    /// Command to run
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// Options of `port-forward`.
#[derive(Args)]
#[command(allow_missing_positional = true)]
pub struct PortForward {
    /// Service, replica, stack or pod to forward to [default: the stack's only service, or web]
    #[arg(value_name = "SERVICE")]
    pub name: Option<String>,
    /// TCP port to forward. Use LOCAL:PORT for a different local port, or 0:PORT for any free port
    #[arg(value_name = "[LOCAL:]PORT", value_parser = ports)]
    pub ports: (u16, u16),
    /// Local address to listen on. Anyone who can reach it can connect without logging in
    #[arg(long, default_value = "127.0.0.1")]
    pub address: IpAddr,
    #[command(flatten)]
    pub choice: StackChoice,
}

/// The local and the remote port.
fn ports(text: &str) -> Result<(u16, u16), String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() { Ok(0) } else { local.parse() };
    match (local, remote.parse()) {
        (Ok(local), Ok(remote @ 1..)) => Ok((local, remote)),
        _ => Err("expected a port such as 5432, or LOCAL:PORT such as 15432:5432".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_local_port_can_be_left_open() {
        assert_eq!(
            ["80", "81:80", "0:80", ":80"].map(ports),
            [80, 81, 0, 0].map(|local| Ok((local, 80)))
        );
        for wrong in ["", "0", "80:", "80:0", "65536", "http", "1:2:3"] {
            assert!(ports(wrong).is_err(), "{wrong}");
        }
    }
}
