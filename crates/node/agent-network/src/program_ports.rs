//! Remembers the published ports that programs of the host have. After a reboot the daemon may start
//! first, and must not give a Service the port of an SSH server that has yet to listen.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use pontoon_network::TransportProtocol;
use tokio::time::Instant;
use tracing::warn;

const FILE: &str = "program-ports.json";
/// How long after the daemon's start a program can still return to its port.
pub(crate) const START_TIME: Duration = Duration::from_secs(60);

type Port = (TransportProtocol, u16);

/// The ports have names such as `2222/tcp`. The default value stores nothing.
#[derive(Default)]
pub(crate) struct ProgramPorts {
    file: Option<PathBuf>,
    stored: BTreeSet<String>,
    /// The ports from before the start, and until when they are kept free.
    reserved: Option<(BTreeSet<String>, Instant)>,
}

fn name((protocol, number): Port) -> String {
    format!("{number}/{protocol}")
}

impl ProgramPorts {
    pub(crate) fn load(data_dir: &Path) -> Self {
        let file = data_dir.join(FILE);
        let bytes = fs::read(&file).unwrap_or_default();
        let stored: BTreeSet<String> = serde_json::from_slice(&bytes).unwrap_or_default();
        let reserved = Some((stored.clone(), Instant::now() + START_TIME));
        Self { file: Some(file), stored, reserved }
    }

    fn reserved(&self) -> impl Iterator<Item = &String> {
        let current = self.reserved.iter().filter(|(_, until)| Instant::now() < *until);
        current.flat_map(|(ports, _)| ports)
    }

    /// Whether a program that had this port before the start may still return to it.
    pub(crate) fn is_reserved(&self, port: Port) -> bool {
        self.reserved().any(|reserved| *reserved == name(port))
    }

    /// Stores the ports that programs have now. After a failure, the next call tries again.
    pub(crate) async fn save(&mut self, taken: Vec<Port>) {
        let ports = taken.into_iter().map(name).chain(self.reserved().cloned());
        let ports = BTreeSet::from_iter(ports);
        let Some(file) = self.file.clone().filter(|_| ports != self.stored) else { return };
        let write = move || -> io::Result<BTreeSet<String>> {
            pontoon_files::write_private(&file, &serde_json::to_vec(&ports)?)?;
            Ok(ports)
        };
        let written = pontoon_blocking::spawn(write).await.map_err(io::Error::from);
        match written.and_then(|written| written) {
            Ok(ports) => self.stored = ports,
            Err(error) => warn!(%error, "cannot store the ports of the host's programs"),
        }
    }
}
