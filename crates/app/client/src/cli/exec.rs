//! Options of `pontoon exec` and `pontoon port-forward`.

use std::net::IpAddr;

use clap::Args;

use super::StackChoice;
use crate::output::UsageError;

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
    /// Command to run, with its own options [default: a shell]
    #[arg(allow_hyphen_values = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// The same after --, which you need if you leave out the service
    #[arg(last = true, value_name = "COMMAND")]
    escaped_command: Vec<String>,
    #[command(flatten)]
    pub choice: StackChoice,
}

impl Exec {
    /// The command to run. It's empty if the user wants a shell.
    ///
    /// # Errors
    /// If it begins with an unknown option.
    pub fn command(&self) -> Result<Vec<String>, UsageError> {
        match self.command.first() {
            Some(word) if word.starts_with('-') => {
                Err(UsageError(format!("unknown option {word}; see `pontoon exec --help`")))
            }
            _ => Ok([&self.command[..], &self.escaped_command[..]].concat()),
        }
    }
}

/// Options of `port-forward`.
#[derive(Args)]
#[command(override_usage = "pontoon port-forward [OPTIONS] [SERVICE] <[LOCAL:]PORT>")]
pub struct PortForward {
    /// Service, replica, stack or pod to forward to [default: the stack's only service, or web]
    #[arg(value_name = "SERVICE")]
    name: Option<String>,
    /// TCP port to forward. Use LOCAL:PORT for a different local port, or 0:PORT for any free port
    #[arg(value_name = "[LOCAL:]PORT", value_parser = ports)]
    ports: Option<(u16, u16)>,
    /// Local address to listen on. Anyone who can reach it can connect without logging in
    #[arg(long, default_value = "127.0.0.1")]
    pub address: IpAddr,
    #[command(flatten)]
    pub choice: StackChoice,
}

impl PortForward {
    /// The service, and the local and the remote port. A single argument is the port.
    ///
    /// # Errors
    /// If there is no port.
    pub fn arguments(&self) -> Result<(Option<&str>, (u16, u16)), UsageError> {
        match (self.name.as_deref(), self.ports) {
            (name, Some(ports)) => Ok((name, ports)),
            (only, None) => Ok((None, ports(only.unwrap_or_default()).map_err(UsageError)?)),
        }
    }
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
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    enum Example {
        Exec(Exec),
        Forward(PortForward),
    }

    /// The service, and the command or the ports.
    fn parse(line: &str) -> Option<(String, String)> {
        let words = ["pontoon"].into_iter().chain(line.split(' '));
        match Example::try_parse_from(words).ok()? {
            Example::Exec(exec) => {
                Some((exec.name.clone().unwrap_or_default(), exec.command().ok()?.join(" ")))
            }
            Example::Forward(forward) => {
                let (name, (local, remote)) = forward.arguments().ok()?;
                Some((name.unwrap_or_default().to_owned(), format!("{local}:{remote}")))
            }
        }
    }

    #[test]
    fn the_service_is_optional_and_a_command_keeps_its_options() {
        for (line, service, rest) in [
            ("exec web", "web", ""),
            ("exec -- ls -t", "", "ls -t"),
            ("exec web -it -s shop -- ls -t", "web", "ls -t"),
            ("exec web -s shop grep -i a -- --stack", "web", "grep -i a -- --stack"),
            ("forward 81:80", "", "81:80"),
            ("forward db -n eu 5432", "db", "5432:5432"),
        ] {
            assert_eq!(parse(line), Some((service.to_owned(), rest.to_owned())), "{line}");
        }
        assert_eq!(["exec web --typo ls", "forward db", "forward"].map(parse), [None, None, None]);
    }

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
