//! The ports that are open on this node whatever its firewall says, and their file.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use pontoon_admin_types::cluster::firewall::{Exception, ExceptionChange, Port, Protocol, Scope};
use pontoon_files::spare;
use pontoon_network::{OpenPort, TransportProtocol};
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// A longer message would be cut off before its command.
const PORTS_SHOWN: usize = 5;

#[derive(Debug, Error)]
pub enum ExceptionError {
    #[error(
        "port {0} has no exception, so only your firewall's rules open it; \
         `pontoon firewall ports` lists the exceptions"
    )]
    NotFound(Port),
    #[error("port {0} is only open to containers; add --containers to close it")]
    OnlyForContainers(Port),
    #[error("port {0} is only open as a published port; leave out --containers to close it")]
    OnlyPublished(Port),
    #[error("cannot store the firewall exceptions: {0}")]
    Store(#[source] io::Error),
    #[error("cannot list the host's sockets in /proc: {0}")]
    Sockets(#[source] io::Error),
    #[error(transparent)]
    Network(#[from] pontoon_network::NetworkError),
}

/// The content of [`Self::FILE`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Exceptions {
    /// Whether ports may be in use that the firewall closes, and that aren't listed yet. Until they
    /// are, the firewall isn't applied.
    pub awaits_capture: bool,
    pub list: BTreeSet<Exception>,
}

impl Exceptions {
    /// In the data directory.
    pub const FILE: &str = "firewall-exceptions.json";

    /// Without an intact file, the firewall applies to everything.
    #[must_use]
    pub fn load(data_dir: &Path) -> Self {
        let path = data_dir.join(Self::FILE);
        let is_intact = |bytes: &[u8]| serde_json::from_slice::<Self>(bytes).is_ok();
        let read = || Ok(serde_json::from_slice(&std::fs::read(&path)?)?);
        match spare::repair(&path, &is_intact).and_then(|_| read()) {
            Ok(exceptions) => exceptions,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(_) => {
                let advice = "its ports are closed; open them with `pontoon firewall open`";
                pontoon_files::damage::report(&path, advice);
                Self::default()
            }
        }
    }

    /// Writes the file, which is durable when this returns. Blocking.
    ///
    /// # Errors
    /// When it can't be written.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        spare::write(&data_dir.join(Self::FILE), &serde_json::to_vec_pretty(self)?)
    }

    pub(super) async fn store(self, data_dir: &Path) -> Result<Self, ExceptionError> {
        let data_dir = data_dir.to_owned();
        let stored = pontoon_blocking::spawn(move || self.write(&data_dir).map(|()| self)).await;
        stored.map_err(io::Error::other).flatten().map_err(ExceptionError::Store)
    }

    pub(super) fn changed(&self, change: &ExceptionChange) -> Result<Self, ExceptionError> {
        let mut list = self.list.clone();
        match change {
            ExceptionChange::Open { scope, ports, from } => {
                let from = from.map(|range| range.trunc());
                // Sources add up, but naming one ends the exception for everyone.
                let adds_up = |it: &Exception| it.from.is_some() && from.is_some();
                list.retain(|it| adds_up(it) || it.scope != *scope || !ports.contains(&it.port));
                let open =
                    |&port: &Port| Exception { scope: *scope, port, from, is_confirmed: true };
                list.extend(ports.iter().map(open));
            }
            ExceptionChange::Close { scope, ports } => {
                if let Some(port) = ports.iter().find(|port| !self.has(*scope, **port)) {
                    return Err(self.not_found(*port));
                }
                list.retain(|it| it.scope != *scope || !ports.contains(&it.port));
            }
        }
        Ok(Self { list, ..*self })
    }

    fn not_found(&self, port: Port) -> ExceptionError {
        match self.list.iter().find(|it| it.port == port).map(|it| it.scope) {
            Some(Scope::Host) => ExceptionError::OnlyForContainers(port),
            Some(Scope::Published) => ExceptionError::OnlyPublished(port),
            None => ExceptionError::NotFound(port),
        }
    }

    /// Ends the capture. What the owner has decided about a port stays as it is.
    pub(super) fn with_captured(&self, in_use: impl IntoIterator<Item = (Scope, Port)>) -> Self {
        let new = in_use.into_iter().filter(|(scope, port)| !self.has(*scope, *port));
        let new =
            new.map(|(scope, port)| Exception { scope, port, from: None, is_confirmed: false });
        Self { awaits_capture: false, list: self.list.iter().copied().chain(new).collect() }
    }

    pub(super) fn has(&self, scope: Scope, port: Port) -> bool {
        self.list.iter().any(|it| it.scope == scope && it.port == port)
    }

    pub(super) fn open_ports(&self, scope: Scope) -> Vec<OpenPort> {
        let open = |it: &Exception| {
            let protocol = match it.port.protocol {
                Protocol::Tcp => TransportProtocol::Tcp,
                Protocol::Udp => TransportProtocol::Udp,
            };
            OpenPort { protocol, port: it.port.number, source: it.from }
        };
        self.list.iter().filter(|it| it.scope == scope).map(open).collect()
    }

    /// Asks the owner to decide about the unconfirmed exceptions, if there are any.
    pub(super) fn notice(&self) -> Option<String> {
        let describe = |(scope, subject): (Scope, &str)| {
            let open = self.list.iter().filter(|it| it.scope == scope && !it.is_confirmed);
            let mut ports = Vec::from_iter(open.map(|it| it.port.to_string()));
            if ports.len() > PORTS_SHOWN {
                let more = ports.split_off(PORTS_SHOWN).len();
                ports.push(format!("{more} more"));
            }
            (!ports.is_empty()).then(|| format!("{subject} {}", ports.join(", ")))
        };
        let subjects = [
            (Scope::Published, "anyone can reach the published port"),
            (Scope::Host, "containers can reach the host's port"),
        ];
        let parts = Vec::from_iter(subjects.into_iter().filter_map(describe));
        (!parts.is_empty()).then(|| {
            format!(
                "as before the upgrade, {}; to confirm or remove these firewall exceptions, run on \
                 the node: pontoon firewall ports",
                parts.join(", and ")
            )
        })
    }
}

/// A port as users see it.
pub(super) fn port(protocol: TransportProtocol, number: u16) -> Port {
    let protocol = match protocol {
        TransportProtocol::Tcp => Protocol::Tcp,
        TransportProtocol::Udp => Protocol::Udp,
    };
    Port { number, protocol }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE: Port = Port { number: 5432, protocol: Protocol::Tcp };

    fn captured() -> Exceptions {
        let waiting = Exceptions { awaits_capture: true, ..Exceptions::default() };
        waiting.with_captured([(Scope::Published, DATABASE), (Scope::Host, DATABASE)])
    }

    fn open(scope: Scope, from: Option<&str>) -> ExceptionChange {
        let from = from.map(|range| range.parse().unwrap());
        ExceptionChange::Open { scope, ports: vec![DATABASE], from }
    }

    #[test]
    fn exceptions_are_reported_until_each_is_confirmed_or_removed() {
        let notice = captured().notice().unwrap();
        assert!(notice.contains("published port 5432/tcp, and containers"), "{notice}");

        let confirmed = captured().changed(&open(Scope::Published, None)).unwrap();
        assert!(!confirmed.notice().unwrap().contains("published"));
        let close = ExceptionChange::Close { scope: Scope::Host, ports: vec![DATABASE] };
        let decided = confirmed.changed(&close).unwrap();
        assert_eq!(decided.notice(), None);
        assert_eq!(decided.open_ports(Scope::Published).len(), 1);
        assert_eq!(decided.open_ports(Scope::Host), []);
        assert!(matches!(decided.changed(&close), Err(ExceptionError::OnlyPublished(DATABASE))));
        let missing = Exceptions::default().changed(&close);
        assert!(matches!(missing, Err(ExceptionError::NotFound(DATABASE))));
    }

    #[test]
    fn a_port_for_one_source_is_no_longer_open_to_all() {
        let sources = |exceptions: &Exceptions| {
            Vec::from_iter(exceptions.open_ports(Scope::Published).iter().map(|open| open.source))
        };
        let limited = captured().changed(&open(Scope::Published, Some("192.0.2.9/24"))).unwrap();
        assert_eq!(sources(&limited), ["192.0.2.0/24".parse().ok()]);
        let recaptured = limited.with_captured([(Scope::Published, DATABASE)]);
        assert_eq!(sources(&recaptured), sources(&limited));

        let public = limited.changed(&open(Scope::Published, None)).unwrap();
        assert_eq!(sources(&public), [None]);
        let narrowed = public.changed(&open(Scope::Published, Some("192.0.2.0/24"))).unwrap();
        assert_eq!(sources(&narrowed), sources(&limited));
        let two = narrowed.changed(&open(Scope::Published, Some("10.0.0.0/8"))).unwrap();
        assert_eq!(sources(&two), ["10.0.0.0/8".parse().ok(), "192.0.2.0/24".parse().ok()]);
    }

    #[test]
    fn a_damaged_file_is_restored_from_its_spare_copy() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Exceptions::load(dir.path()), Exceptions::default());
        captured().write(dir.path()).unwrap();
        std::fs::write(dir.path().join(Exceptions::FILE), "{").unwrap();
        assert_eq!(Exceptions::load(dir.path()), captured());
    }
}
