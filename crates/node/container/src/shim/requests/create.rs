//! Creates a container: root filesystem, cgroup, pipes and the first process.

use std::collections::HashMap;
use std::rc::Rc;

use rustix::fs::Mode;
use rustix::process::Pid;

use super::ShimContainers;
use crate::capability;
use crate::cgroup::Cgroup;
use crate::error::Refusal;
use crate::info::{ContainerInfo, ContainerPhase};
use crate::protocol::CGROUP_NAME_FILE;
use crate::seccomp;
use crate::shim::attached::AttachedClients;
use crate::shim::cgroupfs::CgroupView;
use crate::shim::container::{PendingStart, ShimContainer};
use crate::shim::device::{self, Device};
use crate::shim::filesystem::{self, Filesystem, ProcMount};
use crate::shim::hooks::Hooks;
use crate::shim::join;
use crate::shim::launch::{self, ContainerProcess, TargetPidNamespace};
use crate::shim::limits;
use crate::shim::log::ContainerLog;
use crate::shim::log_error;
use crate::shim::passwd::{self, Account};
use crate::shim::pause;
use crate::shim::program::{Privileges, Program, c_strings};
use crate::shim::rootfs::{self, Dirs, Root};
use crate::shim::setup::system_error;
use crate::shim::streams::Streams;
use crate::shim::volumes;
use crate::spec::{ContainerSpec, Mount, PidNamespace, SeccompProfile, User};

const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl ShimContainers {
    pub(super) fn create(&mut self, mut spec: ContainerSpec) -> Result<ContainerInfo, Refusal> {
        if self.by_id.contains_key(&spec.id) {
            return Err(Refusal::ContainerExists(spec.id));
        }
        check(&spec)?;
        self.check_lease()?;
        let config = &self.sandbox.config;
        let dirs = Dirs {
            run: config.run_dir.join("c").join(&spec.id),
            state: config.state_dir.join(&spec.id),
            kept_layer: spec.writable_layer.clone(),
            is_volatile: spec.writable_layer.is_none() || spec.volatile_layer,
        };
        // Removes the remains of an interrupted attempt.
        dirs.remove()?;
        // An earlier run may still have the name, and would take this one along when it is deleted.
        spec.cgroup_name.take_if(|name| self.by_id.values().any(|one| one.group.is_named(name)));
        let cgroup = format!("{}/{}", config.cgroup, spec.cgroup_name.as_ref().unwrap_or(&spec.id));
        let group = Cgroup::create_for(&self.sandbox.hierarchies, &cgroup, spec.docker.as_ref())?;
        match self.try_create(spec, &dirs, &group) {
            Ok(container) => {
                let info = container.info();
                self.by_id.insert(info.id.clone(), container);
                Ok(info)
            }
            Err(refusal) => {
                // The first process may have been forked, and killed.
                self.reap();
                for error in [group.remove(), dirs.remove()].into_iter().filter_map(Result::err) {
                    log_error(&format!("cannot clean up after a failed create: {error}"));
                }
                Err(refusal)
            }
        }
    }

    /// Creates the container. The caller cleans up after a failure.
    fn try_create(
        &mut self,
        mut spec: ContainerSpec,
        dirs: &Dirs,
        group: &Cgroup,
    ) -> Result<ShimContainer, Refusal> {
        let named_devices = limit(group, &spec)?;
        let (root, volumes) = prepare_files(&spec, dirs)?;
        if let Some(name) = &spec.cgroup_name {
            std::fs::write(dirs.run.join(CGROUP_NAME_FILE), name)
                .map_err(|e| system_error("write the name of the cgroup", e))?;
        }
        let (account, added_groups) = account(&spec, &root)?;
        let mut devices = device::numbered(&spec.edits.nodes, &account);
        devices.extend(named_devices);
        let privileges = self.privileges(&spec)?;
        let compresses = spec.docker.as_ref().is_some_and(|docker| docker.compress_log);
        let log = ContainerLog::open(&spec.log, spec.json_log.take(), compresses)
            .map_err(|e| system_error("open the log", e))?;
        self.set_hostname(spec.hostname.take())?;
        if let Some(name) = spec.docker.as_ref().map(|docker| &docker.domain_name)
            && !name.is_empty()
        {
            rustix::system::setdomainname(name.as_bytes())
                .map_err(|e| system_error(&format!("set the domain name {name:?}"), e))?;
        }
        let env = self.environment(&spec, &account);
        let mut container = ShimContainer {
            id: spec.id.clone(),
            program: spec.argv[0].clone(),
            env,
            cwd: spec.cwd.clone(),
            tty: spec.tty,
            shares_pid_namespace: spec.join_pid_namespace_of.is_some()
                || spec.join_pid_namespace_at.is_some()
                || self.effective_pid_namespace(&spec) != PidNamespace::Own,
            dirs: dirs.clone(),
            group: group.clone(),
            account,
            docker_groups: spec.docker.is_some().then_some(added_groups),
            privileges,
            oom_score_adj: spec.oom_score_adj,
            swap: spec.swap,
            state: ContainerPhase::Created,
            pid: None,
            exit: None,
            started_at: None,
            log,
            outputs: Vec::new(),
            attached: AttachedClients::default(),
            stdin: None,
            terminal: None,
            pending_start: None,
        };
        self.fork_first_process(&spec, &volumes, &devices, &mut container)?;
        Ok(container)
    }

    /// Gives the sandbox another host name. Its containers share it.
    fn set_hostname(&mut self, hostname: Option<String>) -> Result<(), Refusal> {
        let Some(hostname) = hostname else { return Ok(()) };
        rustix::system::sethostname(hostname.as_bytes())
            .map_err(|e| system_error(&format!("set the host name {hostname:?}"), e))?;
        self.sandbox.config.spec.hostname = hostname;
        Ok(())
    }

    fn fork_first_process(
        &mut self,
        spec: &ContainerSpec,
        volumes: &[Mount],
        devices: &[Device],
        container: &mut ShimContainer,
    ) -> Result<(), Refusal> {
        filesystem::check(volumes)?;
        filesystem::check(&spec.mounts)?;
        let streams = Streams::create(spec.tty, spec.stdin, &container.account)
            .map_err(|e| system_error("create the pipes", e))?;
        let program = Program {
            argv: c_strings(spec.argv.iter().cloned())
                .map_err(|e| invalid_spec("arguments", &e))?,
            env: env_strings(&container.env)?,
            search_path: search_path(&container.env),
            cwd: cwd_or_root(&spec.cwd),
            account: container.account.clone(),
            privileges: container.privileges.clone(),
            oom_score_adj: spec.oom_score_adj,
            has_init: spec.init,
        };
        let (pid_namespace, proc) = self.target_pid_namespace(spec)?;
        let (docker, privileged) = (spec.docker.as_ref(), spec.security.privileged);
        let host_shm = self.sandbox.host_shm();
        let filesystem = Filesystem {
            root: container.dirs.root(),
            volumes,
            mounts: &spec.mounts,
            cwd: &spec.cwd,
            propagation: &spec.propagation,
            restrictions: &spec.edits.restrictions,
            host_mounts: &self.sandbox.host_mounts,
            proc,
            shm_bytes: spec.shm_bytes.filter(|_| host_shm.is_none()),
            shm: host_shm.unwrap_or_else(|| self.sandbox.shm()),
            group: &container.group,
            cgroup_view: CgroupView::of(docker, privileged, container.group.is_unified()),
            devices,
            privileged,
            is_masked: !privileged && !docker.is_some_and(|docker| docker.unmasked),
            has_console: spec.tty,
            read_only_root: spec.security.read_only_root,
        };
        let cgroup_handle = container.group.open_handle()?;
        let process = ContainerProcess {
            program: &program,
            streams: &streams,
            cgroup_handle: &cgroup_handle,
            supervisor_socket: None,
        };
        let uts = docker.is_some_and(|docker| docker.host_uts).then_some(&self.sandbox.host_uts);
        let hooks = Hooks::prepare(spec, &container.env, &container.dirs)?;
        let (pid, socket) = launch::create(&process, &filesystem, &hooks, &pid_namespace, uts)?;
        container.pid = Some(pid);
        let terminal_socket = container
            .take_streams(streams.ends)
            .map_err(|e| system_error("set up the pipes", e))?;
        container.pending_start = Some(PendingStart { socket, terminal_socket });
        Ok(())
    }

    fn privileges(&self, spec: &ContainerSpec) -> Result<Privileges, Refusal> {
        let capabilities =
            capability::resolve(&spec.security, spec.docker.is_some(), self.sandbox.capabilities)?;
        let has_seccomp_filter =
            !spec.security.privileged && spec.security.seccomp == SeccompProfile::Default;
        let filter =
            if has_seccomp_filter { seccomp::default_profile(capabilities) } else { Vec::new() };
        Ok(Privileges {
            capabilities,
            no_new_privileges: spec.security.no_new_privileges,
            filter: Rc::new(filter),
            has_apparmor_profile: spec.apparmor,
            limits: Rc::new(limits::parse(&spec.rlimits)?),
        })
    }

    fn environment(&self, spec: &ContainerSpec, account: &Account) -> Vec<(String, String)> {
        let mut env = vec![("PATH".to_owned(), DEFAULT_PATH.to_owned())];
        let home = account.home.clone().filter(|home| !home.is_empty());
        env.push(("HOME".into(), home.unwrap_or_else(|| "/".into())));
        let hostname = &self.sandbox.config.spec.hostname;
        if !hostname.is_empty() {
            env.push(("HOSTNAME".into(), hostname.clone()));
        }
        if spec.tty {
            env.push(("TERM".into(), "xterm".into()));
        }
        merge_env(&mut env, &spec.env);
        env
    }

    /// The pid namespace that the container has: `host_pid` of the sandbox overrides its own
    /// setting.
    fn effective_pid_namespace(&self, spec: &ContainerSpec) -> PidNamespace {
        if self.sandbox.config.spec.host_pid { PidNamespace::Host } else { spec.pid_namespace }
    }

    /// Where to start the first process, so that it is in the right pid namespace, and the procfs
    /// of that. The shared one of the sandbox belongs to the pause process, which is started for
    /// the first container that needs it.
    fn target_pid_namespace(
        &mut self,
        spec: &ContainerSpec,
    ) -> Result<(TargetPidNamespace, ProcMount), Refusal> {
        if let Some(id) = &spec.join_pid_namespace_of {
            let container = self.get(id)?;
            container.require(ContainerPhase::Running, "joined")?;
            return joined_pid_namespace(container.pid);
        }
        if let Some(pid) = spec.join_pid_namespace_at {
            return joined_pid_namespace(i32::try_from(pid).ok().and_then(Pid::from_raw));
        }
        Ok(match self.effective_pid_namespace(spec) {
            PidNamespace::Own => (TargetPidNamespace::New, ProcMount::New),
            // The shim itself is in the host's.
            PidNamespace::Host => (TargetPidNamespace::Shim, ProcMount::New),
            PidNamespace::Sandbox => {
                let pid = match self.pause_pid {
                    Some(pid) => pid,
                    None => pause::start(&self.sandbox.proc())
                        .map_err(|e| system_error("create the shared pid namespace", e))?,
                };
                self.pause_pid = Some(pid);
                (TargetPidNamespace::OfProcess(pid), ProcMount::Shared(self.sandbox.proc()))
            }
        })
    }
}

/// The pid namespace of the container with this first process, with its procfs.
fn joined_pid_namespace(pid: Option<Pid>) -> Result<(TargetPidNamespace, ProcMount), Refusal> {
    let join_error = |reason| system_error("join the other container", reason);
    let pid = pid.ok_or_else(|| join_error("it has just exited".to_owned()))?;
    let proc = join::clone_proc(pid).map_err(|e| join_error(e.to_string()))?;
    Ok((TargetPidNamespace::OfProcess(pid), ProcMount::Joined(proc)))
}

/// Sets the limits of a container's cgroup. Returns the host's devices that it can use.
fn limit(group: &Cgroup, spec: &ContainerSpec) -> Result<Vec<Device>, Refusal> {
    group.set_limits(&spec.limits, spec.swap)?;
    let (devices, mut rules): (Vec<_>, Vec<_>) = device::named(&spec.devices)?.into_iter().unzip();
    rules.extend(device::numbered_rules(&spec.edits.nodes)?);
    group.tune(spec.docker.as_ref())?;
    if let Some(options) = &spec.docker {
        rules.extend(device::rules(&options.device_rules)?);
    }
    if !spec.security.privileged {
        group.restrict_devices(&rules)?;
    }
    Ok(devices)
}

/// The user of a container, and those of its groups that the specification adds.
fn account(spec: &ContainerSpec, root: &Root) -> Result<(Account, Vec<u32>), Refusal> {
    let (users, groups) = (root.read_text("/etc/passwd"), root.read_text("/etc/group"));
    let resolve = if spec.docker.is_some() { passwd::resolve_as_docker } else { passwd::resolve };
    let mut account = resolve(&spec.user, &users, &groups)?;
    account.add_groups(&spec.group_names, &groups)?;
    account.check_ids()?;
    let (User::Ids { groups: numbers, .. } | User::Named { groups: numbers, .. }) = &spec.user;
    let mut added = Account { groups: numbers.clone(), ..Account::default() };
    added.add_groups(&spec.group_names, &groups)?;
    Ok((account, added.groups))
}

/// Mounts the root filesystem, and creates the working directory and the volumes. Returns the
/// volumes as mounts. The umask is reset so that users other than root can enter the directories.
fn prepare_files(spec: &ContainerSpec, dirs: &Dirs) -> Result<(Root, Vec<Mount>), Refusal> {
    let umask = rustix::process::umask(Mode::from_raw_mode(0o022));
    let result = dirs.create().and_then(|()| {
        let root = rootfs::assemble(&spec.rootfs, dirs)?;
        let volumes = volumes::mounts(&root, dirs, &spec.volumes)?;
        root.create_dir(&spec.cwd)
            .map_err(|e| Refusal::InvalidSpec(format!("working directory {:?}: {e}", spec.cwd)))?;
        Ok((root, volumes))
    });
    rustix::process::umask(umask);
    result
}

/// Rejects an invalid program or working directory before anything is created.
fn check(spec: &ContainerSpec) -> Result<(), Refusal> {
    if spec.argv.first().is_none_or(String::is_empty) {
        return Err(Refusal::InvalidSpec("no program to run".into()));
    }
    check_cwd(&spec.cwd)
}

/// Refuses a working directory below `/proc`: `/proc/self/fd/7` could be one of the shim's open
/// directories, outside of the root filesystem (CVE-2024-21626).
pub(super) fn check_cwd(cwd: &str) -> Result<(), Refusal> {
    let parts: Vec<&str> = cwd.split('/').filter(|part| !part.is_empty() && *part != ".").collect();
    let is_absolute = cwd.is_empty() || cwd.starts_with('/');
    if is_absolute && parts.first() != Some(&"proc") && !parts.contains(&"..") {
        return Ok(());
    }
    Err(Refusal::InvalidSpec(format!("{cwd:?} cannot be a working directory")))
}

/// The working directory; the default is `/`.
pub(super) fn cwd_or_root(cwd: &str) -> String {
    if cwd.is_empty() { "/".to_owned() } else { cwd.to_owned() }
}

/// Adds variables, which override existing ones of the same name.
pub(super) fn merge_env(env: &mut Vec<(String, String)>, variables: &[(String, String)]) {
    // An index by name, since a namespace with many Services gives a pod tens of thousands of
    // variables.
    let names = env.iter().enumerate().map(|(index, (name, _))| (name.clone(), index));
    let mut indexes: HashMap<String, usize> = names.collect();
    for (name, value) in variables {
        match indexes.get(name) {
            Some(&index) => value.clone_into(&mut env[index].1),
            None => {
                indexes.insert(name.clone(), env.len());
                env.push((name.clone(), value.clone()));
            }
        }
    }
}

/// Converts variables to `NAME=value`.
pub(super) fn env_strings(env: &[(String, String)]) -> Result<Vec<std::ffi::CString>, Refusal> {
    if let Some((name, _)) = env.iter().find(|(name, _)| name.is_empty() || name.contains('=')) {
        return Err(Refusal::InvalidSpec(format!(
            "{name:?} is not a valid name of an environment variable"
        )));
    }
    c_strings(env.iter().map(|(name, value)| format!("{name}={value}")))
        .map_err(|e| invalid_spec("environment", &e))
}

/// The `PATH` of an environment.
pub(super) fn search_path(env: &[(String, String)]) -> String {
    env.iter().find(|(name, _)| name == "PATH").map_or_else(String::new, |(_, path)| path.clone())
}

pub(super) fn invalid_spec(what: &str, error: &dyn std::fmt::Display) -> Refusal {
    Refusal::InvalidSpec(format!("{what}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn working_directories_outside_the_root_are_refused() {
        for good in ["", "/", "/srv", "/proc-like/x"] {
            assert!(check_cwd(good).is_ok(), "{good:?}");
        }
        for bad in [
            "srv",
            "/proc/self/fd/7",
            "//proc/self/fd/7",
            "/./proc/1/cwd",
            "/srv/../proc/self/fd/3",
        ] {
            assert!(check_cwd(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn later_variables_override_earlier_ones() {
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        let mut env = vec![pair("A", "1"), pair("B", "2")];
        merge_env(&mut env, &[pair("B", "3"), pair("C", "4")]);
        assert_eq!(env, [pair("A", "1"), pair("B", "3"), pair("C", "4")]);
        assert!(env_strings(&[pair("A=B", "")]).is_err());
        assert!(env_strings(&[pair("A", "\0")]).is_err());
    }
}
