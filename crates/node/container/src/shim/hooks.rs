//! Runs the hooks of a container's devices, as an OCI runtime runs `createContainer` hooks. Each
//! reads the container's state from stdin, and finds the root filesystem by the bundle's
//! `config.json`.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::Mode;
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, PidfdFlags, Signal, WaitOptions, kill_process_group, pidfd_open};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

use super::program::c_strings;
use super::rootfs::Dirs;
use super::setup::system_error;
use crate::error::Refusal;
use crate::kernel;
use crate::spec::{ContainerSpec, Hook};

const OCI_VERSION: &str = "1.2.0";
/// For hooks that do not set their own.
const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// How many bytes at the end of a failed hook's output are shown.
const OUTPUT_MAX: usize = 400;

/// The hooks of one container.
#[derive(Debug)]
pub(super) struct Hooks<'a> {
    hooks: &'a [Hook],
    /// OCI's state of the container, without its process.
    state: Value,
}

impl<'a> Hooks<'a> {
    /// Writes the bundle, if there are hooks. `env` is the container's whole environment.
    pub(super) fn prepare(
        spec: &'a ContainerSpec,
        env: &[(String, String)],
        dirs: &Dirs,
    ) -> Result<Self, Refusal> {
        let hooks = &spec.edits.hooks;
        if hooks.is_empty() {
            return Ok(Self { hooks, state: Value::Null });
        }

        let root = dirs.root().to_string_lossy().into_owned();
        let env: Vec<String> = env.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let cwd = if spec.cwd.is_empty() { "/" } else { &spec.cwd };
        let config = json!({
            "ociVersion": OCI_VERSION,
            "root": {"path": root, "readonly": spec.security.read_only_root},
            "process": {"args": spec.argv, "env": env, "cwd": cwd},
        });
        // The environment may have secrets.
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600);
        file.open(dirs.run.join("config.json"))
            .and_then(|mut file| file.write_all(config.to_string().as_bytes()))
            .map_err(|e| system_error("write the bundle for the hooks", e))?;

        let bundle = dirs.run.to_string_lossy();
        let state = json!({
            "ociVersion": OCI_VERSION, "id": spec.id, "status": "creating", "bundle": bundle,
        });
        Ok(Self { hooks, state })
    }

    /// Runs them, in the process that has made the container's mounts and has not pivoted yet.
    pub(super) fn run(&self) -> io::Result<()> {
        if self.hooks.is_empty() {
            return Ok(());
        }

        // This is still the host's procfs, so it has the host's number of this process.
        let pid: Option<u32> = fs::read_link("/proc/self")?.to_string_lossy().parse().ok();
        let mut state = self.state.clone();
        state["pid"] = json!(pid);

        // A hook has all privileges and the host's files. It must not be born in a pid namespace
        // that other containers share, where they could trace it.
        let enter = |namespace: &File| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))
        };
        let of_children = File::open("/proc/self/ns/pid_for_children")?;
        enter(&File::open("/proc/self/ns/pid")?)?;

        let end = Instant::now() + Hook::TIME_MAX;
        for hook in self.hooks {
            let left = end.saturating_duration_since(Instant::now());
            let timeout = hook.timeout.map_or(left, |own| own.min(left));
            run(hook, &state.to_string(), timeout).map_err(|error| {
                let action = hook.argv.get(1).map(|word| format!(" {word}")).unwrap_or_default();
                io::Error::other(format!("the hook `{}{action}` of a device {error}", hook.path))
            })?;
        }
        Ok(enter(&of_children)?)
    }
}

/// Runs one hook. The error continues a sentence about it.
fn run(hook: &Hook, state: &str, timeout: Duration) -> Result<(), String> {
    let cannot_run = |error: io::Error| format!("cannot run: {error}");
    let (pid, output) = spawn(hook, state).map_err(cannot_run)?;
    let waited = wait(pid, &output, Instant::now() + timeout);

    // Also ends what the hook has left behind. It has no group yet if it has barely started.
    let _no_group = kill_process_group(pid, Signal::KILL);
    kernel::kill(pid, libc::SIGKILL).map_err(cannot_run)?;
    let status = rustix::process::waitpid(Some(pid), WaitOptions::empty());
    let status = status.map_err(|error| cannot_run(error.into()))?;

    let (has_exited, tail) = waited.map_err(cannot_run)?;
    let outcome = match status.and_then(|(_, status)| status.exit_status()) {
        _ if !has_exited => format!("has not ended in {:.0} s", timeout.as_secs_f32()),
        Some(0) => return Ok(()),
        Some(code) => format!("has failed with code {code}"),
        None => "was killed; the container's memory limit applies to it".to_owned(),
    };
    let said = String::from_utf8_lossy(&tail).replace(char::is_control, " ");
    Err(if said.trim().is_empty() { outcome } else { format!("{outcome}: {}", said.trim()) })
}

/// Starts a hook. Returns its process, and the pipe with its stdout and stderr.
fn spawn(hook: &Hook, state: &str) -> io::Result<(Pid, OwnedFd)> {
    let path = CString::new(hook.path.as_str())?;
    let argv = c_strings(hook.argv.iter().cloned())?;
    let has_path = hook.env.iter().any(|variable| variable.starts_with("PATH="));
    let default_path = (!has_path).then(|| DEFAULT_PATH.to_owned());
    let env = c_strings(hook.env.iter().cloned().chain(default_path))?;

    // The state fits into the pipe.
    let (input, input_end) = pipe_with(PipeFlags::CLOEXEC)?;
    File::from(input_end).write_all(state.as_bytes())?;
    let (output, output_end) = pipe_with(PipeFlags::CLOEXEC)?;

    let set_up = || -> io::Result<()> {
        rustix::process::setsid()?;
        rustix::process::umask(Mode::from_raw_mode(0o022));
        rustix::stdio::dup2_stdin(&input)?;
        rustix::stdio::dup2_stdout(&output_end)?;
        rustix::stdio::dup2_stderr(&output_end)?;
        kernel::reset_signals();
        Ok(())
    };
    let pid = kernel::fork_child(|| {
        let error = set_up().err().unwrap_or_else(|| kernel::execute(&path, &argv, &env));
        let _nobody_reads = rustix::io::write(&output_end, error.to_string().as_bytes());
        127
    })?;
    Ok((pid, output))
}

/// Waits for the exit of a hook until `end`. Returns whether it has exited, and its last output.
fn wait(pid: Pid, output: &OwnedFd, end: Instant) -> io::Result<(bool, Vec<u8>)> {
    let exit = pidfd_open(pid, PidfdFlags::empty())?;
    let (mut tail, mut is_open) = (Vec::new(), true);

    while let Some(left) = end.checked_duration_since(Instant::now()) {
        let timeout = Timespec::try_from(left).map_err(io::Error::other)?;
        let mut sources = [PollFd::new(&exit, PollFlags::IN), PollFd::new(output, PollFlags::IN)];
        match poll(&mut sources[..1 + usize::from(is_open)], Some(&timeout)) {
            Err(Errno::INTR) => continue,
            result => result?,
        };

        if !sources[1].revents().is_empty() {
            let mut bytes = [0; 4096];
            let length = rustix::io::read(output, &mut bytes)?;
            is_open = length > 0;
            tail.extend_from_slice(&bytes[..length]);
            tail.drain(..tail.len().saturating_sub(OUTPUT_MAX));
        } else if !sources[0].revents().is_empty() {
            return Ok((true, tail));
        }
    }
    Ok((false, tail))
}
