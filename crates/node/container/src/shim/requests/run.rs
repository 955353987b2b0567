//! Starts a container's program, and execs in a running container.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::SystemTime;

use super::create::{check_cwd, cwd_or_root, env_strings, invalid_spec, merge_env, search_path};
use super::{ShimContainers, ShimReply};
use crate::error::Refusal;
use crate::info::{ContainerInfo, ContainerPhase};
use crate::protocol::{ShimResponse, StreamSet};
use crate::shim::container::ShimContainer;
use crate::shim::exec::ShimExec;
use crate::shim::launch::{self, ContainerProcess};
use crate::shim::passwd::{self, Account};
use crate::shim::program::{Program, c_strings};
use crate::shim::rootfs::Root;
use crate::shim::setup::system_error;
use crate::shim::streams::{self, ShimEnds, Streams};
use crate::spec::{ExecSpec, User};

impl ShimContainers {
    pub(super) fn start(&mut self, id: &str) -> Result<ContainerInfo, Refusal> {
        self.check_lease()?;
        let container = self.get(id)?;
        container.require(ContainerPhase::Created, "started")?;
        let Some(pending_start) = container.pending_start.take() else {
            return Err(system_error("start the container", "an earlier start has failed"));
        };
        container.start_program(pending_start)?;
        let now = SystemTime::now();
        container.state = ContainerPhase::Running;
        container.started_at = Some(now);
        let info = container.info();
        self.record_start(id, now);
        Ok(info)
    }

    pub(super) fn exec(&mut self, id: &str, spec: ExecSpec) -> Result<ShimReply, Refusal> {
        let all_capabilities = self.sandbox.capabilities;
        let container = self.get(id)?;
        container.require(ContainerPhase::Running, "entered")?;
        let Some(name) = spec.argv.first().filter(|name| !name.is_empty()) else {
            return Err(Refusal::InvalidSpec("no program to run".into()));
        };
        let cwd = spec.cwd.as_deref().unwrap_or(&container.cwd);
        check_cwd(cwd)?;
        let account = account(container, spec.user.as_ref())?;
        let streams = Streams::create(spec.tty, spec.stdin, &account)
            .map_err(|e| system_error("create the pipes", e))?;
        let env = environment(container, &spec, &account);
        let mut privileges = container.privileges.clone();
        if spec.privileged {
            privileges.capabilities = all_capabilities;
        }
        let program = Program {
            argv: c_strings(spec.argv.iter().cloned())
                .map_err(|e| invalid_spec("arguments", &e))?,
            env: env_strings(&env)?,
            search_path: search_path(&env),
            cwd: cwd_or_root(cwd),
            account,
            privileges,
            oom_score_adj: container.oom_score_adj,
            has_init: false,
        };
        let Some(first_process) = container.pid else {
            return Err(system_error("run the command", "the container has just exited"));
        };
        let cgroup_handle = container.group.open_handle_beside(first_process)?;
        let (socket, supervisor_end) = UnixStream::pair()
            .and_then(|pair| pair.0.set_nonblocking(true).map(|()| pair))
            .map_err(|e| system_error("create a socket pair", e))?;
        let process = ContainerProcess {
            program: &program,
            streams: &streams,
            cgroup_handle: &cgroup_handle,
            supervisor_socket: Some(&supervisor_end),
        };
        let (supervisor, startup) = launch::exec(&process, first_process)?;
        drop(supervisor_end);
        // An error from here on cancels the command, which may only be slow to start.
        let mut exec = ShimExec::new(supervisor, socket, container.group.clone());
        streams::wait_for_startup(&startup)
            .map_err(|reason| Refusal::Program { program: name.clone(), reason })?;
        let (set, descriptors) = stream_descriptors(streams.ends, spec.stdin)?;
        // Closing the terminal ends a shell, and spares what it has started with `nohup`.
        if spec.tty {
            exec.release();
        }
        Ok(ShimReply { response: ShimResponse::Streams(set), descriptors, exec: Some(exec) })
    }
}

/// The user of an exec: that of the specification or of the container.
fn account(container: &ShimContainer, user: Option<&User>) -> Result<Account, Refusal> {
    let Some(user) = user else { return Ok(container.account.clone()) };
    let root = Root::open(&container.dirs.root()).map_err(|e| system_error("open the root", e))?;
    let (users, groups) = (root.read_text("/etc/passwd"), root.read_text("/etc/group"));
    let account = match &container.docker_groups {
        None => passwd::resolve(user, &users, &groups)?,
        Some(added) => {
            let mut account = passwd::resolve_as_docker(user, &users, &groups)?;
            account.groups.retain(|group| !added.contains(group));
            account.groups.extend(added);
            account
        }
    };
    account.check_ids()?;
    Ok(account)
}

fn environment(
    container: &ShimContainer,
    spec: &ExecSpec,
    account: &Account,
) -> Vec<(String, String)> {
    let mut env = container.env.clone();
    if spec.user.is_some() {
        let home = account.home.clone().unwrap_or_else(|| "/".into());
        merge_env(&mut env, &[("HOME".into(), home)]);
    }
    if spec.tty && !container.tty {
        merge_env(&mut env, &[("TERM".into(), "xterm".into())]);
    }
    merge_env(&mut env, &spec.env);
    env
}

/// The shim's ends of an exec's streams, to be sent to the daemon in the order of `StreamSet`'s
/// fields. With a terminal, all of them are duplicates of its master.
fn stream_descriptors(ends: ShimEnds, stdin: bool) -> Result<(StreamSet, Vec<OwnedFd>), Refusal> {
    let Some(terminal_socket) = ends.terminal_socket else {
        let set =
            StreamSet { stdin: ends.stdin.is_some(), stdout: true, stderr: true, terminal: false };
        return Ok((set, [ends.stdin, ends.stdout, ends.stderr].into_iter().flatten().collect()));
    };
    let terminal_error = |e| system_error("receive the command's terminal", e);
    let master = streams::receive_terminal(&terminal_socket).map_err(terminal_error)?;
    let mut descriptors = Vec::new();
    if stdin {
        descriptors.push(master.try_clone().map_err(terminal_error)?);
    }
    descriptors.push(master.try_clone().map_err(terminal_error)?);
    descriptors.push(master);
    Ok((StreamSet { stdin, stdout: true, stderr: false, terminal: true }, descriptors))
}
