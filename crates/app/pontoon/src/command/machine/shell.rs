//! `pontoon machine ssh` and `scp`: commands and files of a machine.

use std::io::IsTerminal;
use std::path::PathBuf;
use std::process::{Command, ExitCode, ExitStatus};

use anyhow::{Context, bail};
use pontoon_machine::{Machine, MachineError, SshMachine, scp};
use pontoon_text::shell::quote;

use super::environment::{TLS_VARIABLES, docker_host};
use super::{AnyMachine, MachineStore, this_executable};
use crate::cli::MachineCopy;

/// Runs a command, or a shell, on a machine. `docker` uses the machine's own API there.
///
/// # Errors
/// When the machine does not run, or cannot be entered.
pub(super) fn run(
    store: &MachineStore,
    name: &str,
    command: Vec<String>,
) -> anyhow::Result<ExitCode> {
    let mut command = match store.find(name)? {
        AnyMachine::Local(machine) => local_command(store, &machine, command)?,
        AnyMachine::Server(machine) => {
            let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
            let mut ssh = machine.ssh(if has_terminal { &["-t"] } else { &[] });
            ssh.arg(remote_command(&machine, &command));
            ssh
        }
    };
    Ok(exit_code(command.status().context("enter the machine")?))
}

/// The script for a shell, if the command is one: as with ssh, a single word with spaces.
fn script(words: &[String]) -> Option<&str> {
    match words {
        [script] if script.contains(char::is_whitespace) => Some(script),
        _ => None,
    }
}

/// The words that run a script, in which `pontoon` is that binary. The words of `root` precede
/// `pontoon` and `docker`.
fn script_words(script: &str, binary: &str, root: &str) -> Vec<String> {
    let mut text = format!("pontoon() {{ {root} {} \"$@\"; }}\n", quote(binary));
    if !root.is_empty() {
        text.push_str(&format!("docker() {{ {root} docker \"$@\"; }}\n"));
    }
    text.push_str(script);
    vec!["/bin/sh".to_owned(), "-c".to_owned(), text]
}

/// The command that runs these words in a local machine's namespaces.
fn local_command(
    store: &MachineStore,
    machine: &Machine,
    mut words: Vec<String>,
) -> anyhow::Result<Command> {
    if words.is_empty() {
        words.push(std::env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned()));
    }
    // `pontoon` is this executable, even if it is not in the machine's PATH.
    let binary = this_executable()?.to_string_lossy().into_owned();
    if let Some(script) = script(&words) {
        words = script_words(script, &binary, "");
    } else if words[0] == "pontoon" {
        words[0] = binary;
    }
    let mut command = store.local()?.command(&machine.name, &words)?;
    command.env("DOCKER_HOST", docker_host(&machine.run_dir()));
    for variable in TLS_VARIABLES {
        command.env_remove(variable);
    }
    Ok(command)
}

/// The same as text for the user's shell on a server. `pontoon` and `docker` get the privileges of
/// root, whose sockets they use.
fn remote_command(machine: &SshMachine, words: &[String]) -> String {
    let environment = format!("env DOCKER_HOST=unix://{}", machine.socket);
    let Some((program, arguments)) = words.split_first() else {
        return format!("exec {environment} $SHELL -l");
    };
    if let Some(script) = script(words) {
        let root = format!("sudo -n {environment}");
        let root = if machine.uses_sudo { root.as_str() } else { "" };
        return remote_command(machine, &script_words(script, &machine.binary, root));
    }
    let needs_root = machine.uses_sudo && (program == "pontoon" || program == "docker");
    let program = if program == "pontoon" { &machine.binary } else { program };
    let mut text = if needs_root { format!("sudo -n {environment}") } else { environment };
    for word in std::iter::once(program).chain(arguments) {
        text.push(' ');
        text.push_str(&quote(word));
    }
    text
}

/// Copies files from or to a machine.
///
/// # Errors
/// When the machine does not run, or `scp` is not installed.
pub(super) fn copy(store: &MachineStore, options: &MachineCopy) -> anyhow::Result<ExitCode> {
    let (source, target) = (location(store, &options.source)?, location(store, &options.target)?);
    let mut flags = Vec::new();
    if options.recursive {
        flags.push("-r");
    }
    if options.quiet {
        flags.push("-q");
    }
    let mut command = match (&source.server, &target.server) {
        (Some(_), Some(_)) => {
            bail!(
                "both files are on servers: copy the file to this computer first, and then to \
                 the destination server"
            )
        }
        (Some(server), None) | (None, Some(server)) => server.scp(&flags),
        (None, None) => scp(&flags),
    };
    command.arg("--").arg(&source.path).arg(&target.path);
    let status = command.status().context("run scp (from the openssh-client package)")?;
    Ok(exit_code(status))
}

/// A file for `scp`.
struct FileLocation {
    path: String,
    server: Option<SshMachine>,
}

/// Resolves `[NAME:]PATH`.
fn location(store: &MachineStore, text: &str) -> anyhow::Result<FileLocation> {
    // As with scp, a colon after a slash is part of a file's name.
    let machine = text.split_once(':').filter(|(name, _)| !name.contains('/'));
    let Some((name, path)) = machine else {
        return Ok(FileLocation { path: text.to_owned(), server: None });
    };
    match store.find(name)? {
        AnyMachine::Local(machine) => {
            let pid = machine.init_pid().ok_or_else(|| MachineError::Stopped(name.to_owned()))?;
            // Relative paths begin at the home directory, as on servers.
            let home = std::env::var_os("HOME").map_or_else(|| "/root".into(), PathBuf::from);
            let path = home.join(path);
            Ok(FileLocation { path: format!("/proc/{pid}/root{}", path.display()), server: None })
        }
        AnyMachine::Server(machine) => {
            Ok(FileLocation { path: machine.file(path), server: Some(machine) })
        }
    }
}

fn exit_code(status: ExitStatus) -> ExitCode {
    ExitCode::from(u8::try_from(status.code().unwrap_or(1)).unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use pontoon_machine::SshDestination;

    use super::*;

    #[test]
    fn commands_on_servers_are_quoted_and_get_the_privileges_that_they_need() {
        let dir = tempfile::tempdir().unwrap();
        let destination = SshDestination { host: "b".to_owned(), ..SshDestination::default() };
        let mut machine = SshMachine::new(dir.path(), "b", destination).unwrap();
        machine.binary = "/usr/local/bin/pontoon".to_owned();
        machine.socket = "/run/pontoon/docker.sock".to_owned();
        let environment = "env DOCKER_HOST=unix:///run/pontoon/docker.sock";
        let text = |machine: &SshMachine, words: &[&str]| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            remote_command(machine, &words)
        };
        assert_eq!(text(&machine, &[]), format!("exec {environment} $SHELL -l"));
        let status = format!("{environment} /usr/local/bin/pontoon status");
        assert_eq!(text(&machine, &["pontoon", "status"]), status);
        machine.uses_sudo = true;
        assert_eq!(text(&machine, &["pontoon", "status"]), format!("sudo -n {status}"));
        let cat = format!("{environment} cat 'a; b'");
        assert_eq!(text(&machine, &["cat", "a; b"]), cat);
        let functions = text(&machine, &["docker ps | wc -l"]);
        assert!(functions.starts_with(&format!("{environment} /bin/sh -c ")), "{functions}");
        let docker = format!("docker() {{ sudo -n {environment} docker \"$@\"; }}");
        // The shell on the server removes the quotes.
        let printed = Command::new("sh").arg("-c").arg(format!("printf %s {functions}")).output();
        let script = String::from_utf8(printed.unwrap().stdout).unwrap();
        assert!(script.contains(&docker), "{script}");
    }

    #[test]
    fn scripts_have_the_binary_as_pontoon() {
        let run = |script: &str, root: &str| {
            let words = script_words(script, "/bin/echo", root);
            let out = Command::new(&words[0]).args(&words[1..]).output().unwrap();
            (out.status.code(), String::from_utf8(out.stdout).unwrap())
        };
        assert_eq!(run("pontoon 'a  b' | cat; exit 3", ""), (Some(3), "a  b\n".to_owned()));
        let as_root = run("docker ps; pontoon status", "echo root");
        assert_eq!(as_root.1, "root docker ps\nroot /bin/echo status\n");
    }
}
