//! Machines that are servers, which are reached by ssh. Their records are stored in the same
//! directory as local machines.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use pontoon_files::remove_tree;
use pontoon_text::shell::quote;
use serde::{Deserialize, Serialize};

use crate::machines::{MachineError, check_name, file_error};
use crate::record::{is_missing, is_taken, write_json};
use crate::relay;
use crate::ssh::SshDestination;

/// The file with a machine's record.
pub(crate) const RECORD: &str = "ssh.json";

/// A server, as stored in its record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SshMachine {
    pub name: String,
    pub destination: SshDestination,
    /// The address on which the server has accepted the ssh connection. Other servers of its
    /// network reach it there.
    pub address: String,
    /// The absolute path of the binary that runs on the server.
    #[serde(rename = "program")]
    pub binary: String,
    /// The socket of that binary's API, which is forwarded.
    pub socket: String,
    /// Whether the user there needs `sudo` to be root.
    pub uses_sudo: bool,
    /// The machine's directory on this computer.
    #[serde(skip)]
    dir: PathBuf,
}

impl SshMachine {
    /// A new machine below `machines`. It has a directory, but no record until it is saved.
    ///
    /// # Errors
    /// When the name is invalid or in use.
    pub fn new(
        machines: &Path,
        name: &str,
        destination: SshDestination,
    ) -> Result<Self, MachineError> {
        check_name(name)?;
        if is_taken(machines, name)? {
            return Err(MachineError::Exists(name.to_owned()));
        }
        let machine = Self {
            name: name.to_owned(),
            destination,
            address: String::new(),
            binary: String::new(),
            socket: String::new(),
            uses_sudo: false,
            dir: machines.join(name),
        };
        let run_dir = machine.run_dir();
        // Private, because whoever can connect to the sockets is root on the server.
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&run_dir);
        created.map_err(|source| file_error("make", &run_dir, source))?;
        Ok(machine)
    }

    /// Writes the machine's record.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn save(&self) -> Result<(), MachineError> {
        write_json(&self.dir.join(RECORD), self)
    }

    /// Removes the machine's record, and closes its connections. Does not change the server.
    ///
    /// # Errors
    /// When its directory cannot be removed.
    pub fn forget(&self) -> Result<(), MachineError> {
        relay::stop(&self.run_dir());
        let mut end = self.ssh(&["-O", "exit"]);
        // Fails if no shared connection is open, which is fine.
        end.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status().ok();
        remove_tree(&self.dir).map_err(|source| file_error("remove", &self.dir, source))?;
        if let Some(machines) = self.dir.parent() {
            // Fails if there are other machines.
            fs::remove_dir(machines).ok();
        }
        Ok(())
    }

    /// The directory of sockets.
    fn run_dir(&self) -> PathBuf {
        self.dir.join("run")
    }

    /// The log of the forwarded socket.
    #[must_use]
    pub fn log_file(&self) -> PathBuf {
        self.dir.join("machine.log")
    }

    /// The file for the user's configuration of the cluster's clients.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.dir.join("kubeconfig")
    }

    /// The socket on this computer that leads to that of the server.
    #[must_use]
    pub fn local_socket(&self) -> PathBuf {
        self.run_dir().join("docker.sock")
    }

    /// Forwards the socket in the background, unless that is being done already.
    ///
    /// # Errors
    /// When this computer cannot listen at the socket.
    pub async fn forward_socket(&self) -> Result<(), MachineError> {
        let forwarded = relay::ensure(&self.dir, &self.run_dir(), &self.log_file()).await;
        forwarded.map_err(|source| file_error("listen at", &self.local_socket(), source))
    }

    /// `ssh` with these further options. The caller adds the remote command.
    #[must_use]
    pub fn ssh(&self, options: &[&str]) -> Command {
        self.destination.ssh(&self.control(), options)
    }

    /// Runs a script with `sh` on the server, whatever the user's shell is. In it, `$root` stands
    /// before commands that need root.
    #[must_use]
    pub fn script(&self, options: &[&str], script: &str) -> Command {
        let root = if self.uses_sudo { "sudo -n" } else { "" };
        let script = format!("root={}; {script}", quote(root));
        let mut command = self.ssh(options);
        command.arg(format!("sh -c {}", quote(&script)));
        command
    }

    /// `scp` with these further options and the connection of this machine.
    #[must_use]
    pub fn scp(&self, options: &[&str]) -> Command {
        self.destination.scp(&self.control(), options)
    }

    /// A file on the server, for `scp`.
    #[must_use]
    pub fn file(&self, path: &str) -> String {
        self.destination.file(path)
    }

    /// The socket of the shared connection.
    fn control(&self) -> PathBuf {
        self.run_dir().join("ssh")
    }
}

/// The machines below this directory that are reached by ssh, sorted by name.
///
/// # Errors
/// When one's record cannot be read.
pub fn list(machines: &Path) -> Result<Vec<SshMachine>, MachineError> {
    let entries = match fs::read_dir(machines) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(source) => return Err(file_error("list", machines, source)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|source| file_error("list", machines, source))?;
        found.extend(read(&entry.path())?);
    }
    found.sort_by(|a: &SshMachine, b| a.name.cmp(&b.name));
    Ok(found)
}

/// Finds the machine with this name; `None` if it does not exist.
///
/// # Errors
/// When its record cannot be read, or the name is invalid.
pub fn find(machines: &Path, name: &str) -> Result<Option<SshMachine>, MachineError> {
    check_name(name)?;
    read(&machines.join(name))
}

/// The machine with this directory, if it has a record.
pub(crate) fn read(dir: &Path) -> Result<Option<SshMachine>, MachineError> {
    let path = dir.join(RECORD);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if is_missing(&error) => return Ok(None),
        Err(source) => return Err(file_error("read", &path, source)),
    };
    let machine: SshMachine = serde_json::from_slice(&bytes)
        .map_err(|error| file_error("read", &path, io::Error::other(error)))?;
    Ok(Some(SshMachine { dir: dir.to_owned(), ..machine }))
}
