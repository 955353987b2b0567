//! One cgroup: a directory of the same name in every hierarchy in use.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use pontoon_files::id_map::in_user_namespace;
use rustix::process::Pid;

use super::detect::{Hierarchies, Hierarchy};
use super::device::{self, DeviceRule};
use super::remove;
use crate::error::Refusal;
use crate::kernel;
use crate::spec::{ResourceLimits, SwapLimit};

/// The kernel's default CFS period.
const DEFAULT_PERIOD_US: u64 = 100_000;

/// An existing cgroup. It is not removed on drop, since it may outlive this process.
#[derive(Clone, Debug)]
pub(crate) struct Cgroup {
    pub(super) hierarchies: Hierarchies,
    pub(super) name: String,
}

/// A cgroup's directory in one hierarchy.
#[derive(Debug)]
pub(crate) struct GroupDir {
    /// The controllers of a v1 hierarchy, such as `cpu,cpuacct`; `None` for v2.
    pub(crate) v1_controllers: Option<String>,
    pub(crate) path: PathBuf,
    /// The root of the hierarchy.
    pub(crate) mount: PathBuf,
}

/// The open files of a cgroup by which a new process enters it.
///
/// Moving a process by `cgroup.procs` blocks all forks and exits on the machine for some 10 ms.
/// `CLONE_INTO_CGROUP` avoids that in v2, and in v1 a thread that moves itself.
#[derive(Debug)]
pub(crate) struct CgroupHandle {
    /// The directory of the v2 cgroup, for `CLONE_INTO_CGROUP`.
    pub(crate) clone_into: Option<File>,
    /// The `tasks` files of the v1 cgroups.
    tasks: Vec<File>,
}

impl CgroupHandle {
    /// Moves the calling thread into the v1 cgroups. The process must be single-threaded.
    pub(crate) fn enter(&self) -> io::Result<()> {
        for tasks in &self.tasks {
            // 0 means the calling thread.
            rustix::io::write(tasks, b"0")?;
        }
        Ok(())
    }
}

impl Cgroup {
    /// The cgroup with this name, which need not exist.
    pub(super) fn at(hierarchies: &Hierarchies, name: &str) -> Self {
        Self { hierarchies: hierarchies.clone(), name: name.to_owned() }
    }

    /// Creates the directories, and on v2 enables the controllers for them.
    pub(crate) fn create(hierarchies: &Hierarchies, name: &str) -> Result<Self, Refusal> {
        let group = Self::at(hierarchies, name);
        for hierarchy in &hierarchies.0 {
            let dir = group.dir(hierarchy);
            fs::create_dir_all(&dir).map_err(|e| cgroup_error("create", &dir, &e))?;
            if hierarchy.v2 {
                delegate(hierarchy, name);
            }
        }
        Ok(group)
    }

    /// A cgroup that another process has created.
    pub(crate) fn existing(hierarchies: Hierarchies, name: String) -> Self {
        Self { hierarchies, name }
    }

    /// Whether this is the last part of its path.
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name.rsplit('/').next() == Some(name)
    }

    fn dir(&self, hierarchy: &Hierarchy) -> PathBuf {
        hierarchy.mount.join(&self.name)
    }

    /// The processes of the cgroup and of those below.
    pub(crate) fn processes(&self) -> Vec<Pid> {
        // Every process of the cgroup is in all hierarchies.
        let first = self.hierarchies.0.first();
        first.map(|hierarchy| remove::processes_below(&self.dir(hierarchy))).unwrap_or_default()
    }

    /// The cgroups above this one, from the root on.
    pub(super) fn parents(&self) -> impl Iterator<Item = Self> {
        let ends = self.name.match_indices('/').map(|(end, _)| end);
        std::iter::once(0).chain(ends).map(|end| Self::at(&self.hierarchies, &self.name[..end]))
    }

    /// Whether the controller is used in the v2 hierarchy.
    pub(super) fn is_v2(&self, controller: &str) -> bool {
        self.hierarchies.with_controller(controller).is_some_and(|hierarchy| hierarchy.v2)
    }

    /// Whether the machine has no hierarchy of v1.
    pub(crate) fn is_unified(&self) -> bool {
        self.hierarchies.0.iter().all(|hierarchy| hierarchy.v2)
    }

    /// The path of a controller's file.
    pub(super) fn path(&self, controller: &str, file: &str) -> Option<PathBuf> {
        Some(self.dir(self.hierarchies.with_controller(controller)?).join(file))
    }

    /// Sets the limits. Fails if one of them cannot be set.
    pub(crate) fn set_limits(
        &self,
        limits: &ResourceLimits,
        swap: SwapLimit,
    ) -> Result<(), Refusal> {
        if let Some(bytes) = limits.memory_bytes {
            let file = if self.is_v2("memory") { "memory.max" } else { "memory.limit_in_bytes" };
            // In v1 the limit with swap is never the lower one: raise it first, lower it last.
            self.limit_swap(bytes, swap);
            self.write_setting("memory", file, bytes)?;
            self.limit_swap(bytes, swap);
        }
        if let Some(pids) = limits.pids {
            self.write_setting("pids", "pids.max", pids)?;
        }
        if let Some(shares) = limits.cpu_shares {
            let shares = shares.clamp(2, 262_144);
            match self.is_v2("cpu") {
                true => self.write_setting("cpu", "cpu.weight", weight(shares))?,
                false => self.write_setting("cpu", "cpu.shares", shares)?,
            }
        }
        let period = limits.cpu_period_us.unwrap_or(DEFAULT_PERIOD_US);
        if let Some(quota) = limits.cpu_quota_us {
            match self.is_v2("cpu") {
                true => self.write_setting("cpu", "cpu.max", format!("{quota} {period}"))?,
                false => {
                    let quota = quota.min(self.quota_of_parents(period));
                    if self.write_setting("cpu", "cpu.cfs_period_us", period).is_err() {
                        // The old quota in a shorter period can be more than the parents allow.
                        self.write_setting("cpu", "cpu.cfs_quota_us", -1)?;
                        self.write_setting("cpu", "cpu.cfs_period_us", period)?;
                    }
                    self.write_setting("cpu", "cpu.cfs_quota_us", quota)?;
                }
            }
        }
        Ok(())
    }

    /// The CPU time that the cgroups above this one leave it in a period. v1 refuses a larger
    /// quota, where v2 applies the smallest one.
    fn quota_of_parents(&self, period: u64) -> u64 {
        let quotas = self.parents().filter_map(|parent| parent.cpu_quota());
        let in_period = quotas.map(|(quota, of)| quota.saturating_mul(period) / of.max(1));
        in_period.min().unwrap_or(u64::MAX)
    }

    /// The cgroup's CPU time in microseconds, and the period for which it is meant; `None`
    /// without a limit.
    pub(super) fn cpu_quota(&self) -> Option<(u64, u64)> {
        if self.is_v2("cpu") {
            // Such as `50000 100000`, or `max 100000`.
            let limit = self.read_file("cpu", "cpu.max");
            let (quota, period) = limit.trim().split_once(' ')?;
            return Some((quota.parse().ok()?, period.parse().ok()?));
        }
        // The quota is -1 if there is none.
        let number = |file| self.read_file("cpu", file).trim().parse().ok();
        Some((number("cpu.cfs_quota_us")?, number("cpu.cfs_period_us")?))
    }

    /// Lets the memory limit count for the cgroups below, too. It always does in v2, and since
    /// Linux 5.11 in v1.
    pub(super) fn include_children(&self) -> Result<(), Refusal> {
        match self.is_v2("memory") {
            true => Ok(()),
            false => self.write_setting("memory", "memory.use_hierarchy", 1),
        }
    }

    /// Moves the calling process into the cgroup.
    pub(super) fn join(&self) -> Result<(), Refusal> {
        for hierarchy in &self.hierarchies.0 {
            let processes = self.dir(hierarchy).join("cgroup.procs");
            // 0 means the calling process.
            write(&processes, "0").map_err(|e| cgroup_error("write", &processes, &e))?;
        }
        Ok(())
    }

    /// Changes the limits of a cgroup with processes. The kernel would kill some of them if they
    /// used more memory than the new limit.
    pub(crate) fn change_limits(
        &self,
        limits: &ResourceLimits,
        swap: SwapLimit,
    ) -> Result<(), Refusal> {
        let used = self.stats().memory_working_set_bytes;
        if let Some(limit) = limits.memory_bytes.filter(|limit| *limit < used) {
            return Err(Refusal::Cgroup(format!(
                "{used} bytes of memory are in use, more than the new limit of {limit}"
            )));
        }
        self.set_limits(limits, swap)
    }

    /// Limits the swap of a cgroup with this memory limit. Kernels without swap accounting lack the
    /// files.
    fn limit_swap(&self, memory: u64, swap: SwapLimit) {
        let Some(hierarchy) = self.hierarchies.with_controller("memory") else { return };
        let bytes = match swap {
            SwapLimit::None => Some(0),
            SwapLimit::Bytes(bytes) => Some(bytes),
            SwapLimit::Unlimited => None,
        };
        let (file, value) = match (hierarchy.v2, bytes) {
            (true, Some(bytes)) => ("memory.swap.max", bytes.to_string()),
            (true, None) => ("memory.swap.max", "max".to_owned()),
            // v1 limits the sum of both.
            (false, Some(bytes)) => {
                ("memory.memsw.limit_in_bytes", memory.saturating_add(bytes).to_string())
            }
            (false, None) => ("memory.memsw.limit_in_bytes", "-1".to_owned()),
        };
        let _no_swap_accounting = write(&self.dir(hierarchy).join(file), &value);
    }

    /// `memory.oom.group`: the OOM killer kills the whole container, as with the kubelet. v1 has no
    /// such setting.
    pub(crate) fn enable_group_oom_kill(&self) {
        if let Some(hierarchy) = self.hierarchies.with_controller("memory").filter(|h| h.v2) {
            let _old_kernel = write(&self.dir(hierarchy).join("memory.oom.group"), "1");
        }
    }

    /// Restricts the cgroup to the device allowlist and these devices. In a user namespace the
    /// kernel permits neither that nor `mknod`: a container there has only the device nodes that
    /// are bind-mounted into it.
    pub(crate) fn restrict_devices(&self, further: &[DeviceRule]) -> Result<(), Refusal> {
        if in_user_namespace() {
            return Ok(());
        }
        if let Some(hierarchy) = self.hierarchies.with_controller("devices") {
            let dir = self.dir(hierarchy);
            let deny = dir.join("devices.deny");
            write(&deny, "a").map_err(|e| cgroup_error("write", &deny, &e))?;
            let allow = dir.join("devices.allow");
            let write_rules = || -> io::Result<()> {
                let mut file = OpenOptions::new().write(true).open(&allow)?;
                // The kernel takes one rule a write.
                device::v1_rules(further)
                    .iter()
                    .try_for_each(|rule| file.write_all(rule.as_bytes()))
            };
            write_rules().map_err(|e| cgroup_error("write", &allow, &e))?;
        } else if let Some(hierarchy) = self.hierarchies.0.iter().find(|h| h.v2) {
            let dir = self.dir(hierarchy);
            device::attach(&dir, further)
                .map_err(|e| cgroup_error("attach the device filter to", &dir, &e))?;
        }
        Ok(())
    }

    pub(super) fn write_setting(
        &self,
        controller: &str,
        file: &str,
        value: impl ToString,
    ) -> Result<(), Refusal> {
        let Some(path) = self.path(controller, file) else {
            return Err(Refusal::Cgroup(format!("this machine has no {controller} controller")));
        };
        write(&path, &value.to_string()).map_err(|e| cgroup_error("write", &path, &e))
    }

    /// Opens the cgroup for a container's first process.
    pub(crate) fn open_handle(&self) -> Result<CgroupHandle, Refusal> {
        self.open_handle_at(None)
    }

    /// Opens the cgroup for a new process in a running container. On v2 that is the cgroup of the
    /// container's first process, which may be below this one: once a container has created cgroups
    /// with controllers there, no process can be in the parent ("no internal processes").
    pub(crate) fn open_handle_beside(&self, first: Pid) -> Result<CgroupHandle, Refusal> {
        self.open_handle_at(self.relative_cgroup_of(first))
    }

    fn open_handle_at(&self, v2_descendant: Option<String>) -> Result<CgroupHandle, Refusal> {
        let mut cgroup_handle = CgroupHandle { clone_into: None, tasks: Vec::new() };
        for hierarchy in &self.hierarchies.0 {
            let mut dir = self.dir(hierarchy);
            if hierarchy.v2 {
                dir.extend(&v2_descendant);
                let opened = File::open(&dir).map_err(|e| cgroup_error("open", &dir, &e))?;
                cgroup_handle.clone_into = Some(opened);
            } else {
                let path = dir.join("tasks");
                let opened = OpenOptions::new().write(true).open(&path);
                cgroup_handle.tasks.push(opened.map_err(|e| cgroup_error("open", &path, &e))?);
            }
        }
        Ok(cgroup_handle)
    }

    /// The v2 cgroup of a process relative to this one, if it is a descendant.
    fn relative_cgroup_of(&self, pid: Pid) -> Option<String> {
        let groups = read(Path::new(&format!("/proc/{}/cgroup", pid.as_raw_nonzero())));
        // Such as `0::/pontoon/node-1/web/app/init`, where `init` is the relative one.
        let path = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
        let (_, relative) = path.split_once(&format!("/{}/", self.name))?;
        Some(relative.to_owned())
    }

    /// Sends a signal to all processes of the cgroup.
    pub(crate) fn signal(&self, signal: i32) {
        for pid in self.processes() {
            // It may have exited already.
            let _exited = kernel::kill(pid, signal);
        }
    }

    /// How many processes of the cgroup the OOM killer has killed.
    pub(crate) fn oom_kills(&self) -> u64 {
        let file = if self.is_v2("memory") { "memory.events" } else { "memory.oom_control" };
        field(&self.read_file("memory", file), "oom_kill")
    }

    /// The content of a controller's file; empty if it is missing.
    pub(super) fn read_file(&self, controller: &str, file: &str) -> String {
        self.path(controller, file).map_or_else(String::new, |path| read(&path))
    }

    /// The memory that the cgroup can use, in bytes. `None` means no limit, or one that only keeps
    /// the host's reserve.
    pub(super) fn memory_limit(&self) -> Option<u64> {
        let file = if self.is_v2("memory") { "memory.max" } else { "memory.limit_in_bytes" };
        let limit = self.read_file("memory", file).trim().parse().ok();
        // Without a limit, v1 has a number close to the maximum, and v2 `max`.
        limit.filter(|limit| (1..=1_u64 << 62).contains(limit) && !self.has_reserve_limit())
    }

    /// Kills the remaining processes and removes the cgroup.
    pub(crate) fn remove(&self) -> Result<(), Refusal> {
        self.hierarchies
            .kill_and_remove(&self.name)
            .map_err(|e| Refusal::Cgroup(format!("cannot remove {}: {e}", self.name)))
    }

    /// The directories of this cgroup, one for each hierarchy.
    pub(crate) fn dirs(&self) -> Vec<GroupDir> {
        let dir = |hierarchy: &Hierarchy| GroupDir {
            v1_controllers: (!hierarchy.v2).then(|| hierarchy.controllers.join(",")),
            path: self.dir(hierarchy),
            mount: hierarchy.mount.clone(),
        };
        self.hierarchies.0.iter().map(dir).collect()
    }
}

/// Enables the controllers in all parents of the cgroup. Failures are ignored: setting a limit
/// reports them with a clear error.
pub(super) fn delegate(hierarchy: &Hierarchy, name: &str) {
    let (mut dir, mut has_io) = (hierarchy.mount.clone(), false);
    for part in name.split('/').filter(|part| !part.is_empty()) {
        let file = dir.join("cgroup.subtree_control");
        // Even a write without effect locks all cgroups of the machine, and visits those below.
        let enabled = read(&file);
        // With `io` a cgroup counts its I/O. It also changes how disks are shared, so the host's
        // owner decides about it, at the root.
        has_io |= dir == hierarchy.mount && enabled.split_whitespace().any(|name| name == "io");
        for controller in ["cpu", "memory", "pids"].into_iter().chain(has_io.then_some("io")) {
            let is_enabled = enabled.split_whitespace().any(|enabled| enabled == controller);
            if !is_enabled && hierarchy.controllers.iter().any(|c| c == controller) {
                let _reported_by_set_limits = write(&file, &format!("+{controller}"));
            }
        }
        dir.push(part);
    }
}

/// Converts CPU shares (2..=262144) to a v2 weight (1..=10000) like runc since 1.3.2: a curve
/// through both ends and through the defaults, where 1024 shares are a weight of 100.
fn weight(shares: u64) -> u64 {
    let log = (shares.clamp(2, 262_144) as f64).log2();
    let exponent = (log * log + 125.0 * log) / 612.0 - 7.0 / 34.0;
    // Exact results must not be rounded up because of floating-point errors.
    (10_f64.powf(exponent) - 1e-6).ceil().clamp(1.0, 10_000.0) as u64
}

/// Writes a file of a cgroup, which must exist.
pub(super) fn write(path: &Path, value: &str) -> io::Result<()> {
    OpenOptions::new().write(true).open(path)?.write_all(value.as_bytes())
}

/// The content of a file of the kernel; empty if it cannot be read. Such files do not tell their
/// size, so `fs::read_to_string` would ask for it in vain, and read them in many small parts.
pub(super) fn read(path: &Path) -> String {
    let mut text = String::with_capacity(4096);
    let result = File::open(path).and_then(|file| file.take(u64::MAX).read_to_string(&mut text));
    if result.is_ok() { text } else { String::new() }
}

/// The value of a `KEY VALUE` line.
pub(super) fn field(text: &str, name: &str) -> u64 {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.trim().parse().ok())
        .unwrap_or(0)
}

pub(super) fn cgroup_error(action: &str, path: &Path, error: &io::Error) -> Refusal {
    Refusal::Cgroup(format!("cannot {action} {}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_shares_are_converted_to_weights() {
        // runc's documentation gives 170 for 2000 shares.
        assert_eq!([2, 102, 512, 1024, 2000, 262_144].map(weight), [1, 17, 59, 100, 170, 10_000]);
    }

    #[test]
    fn field_names_match_whole_words() {
        let events = "low 0\noom 3\noom_kill 2\noom_group_kill 1\n";
        assert_eq!(field(events, "oom_kill"), 2);
        assert_eq!(field(events, "oom"), 3);
        assert_eq!(field(events, "absent"), 0);
    }

    #[test]
    fn pids_limit_is_set_on_v1_and_v2() {
        for v2 in [false, true] {
            let temp = tempfile::tempdir().unwrap();
            let (mount, controllers) = (temp.path().to_owned(), vec!["pids".to_owned()]);
            let hierarchies = Hierarchies(vec![Hierarchy { mount, controllers, v2 }]);
            let group = Cgroup::create(&hierarchies, "pontoon/pod").unwrap();
            // In the real cgroup filesystem this file would exist already.
            let file = temp.path().join("pontoon/pod/pids.max");
            fs::write(&file, "max").unwrap();
            let limits = ResourceLimits { pids: Some(4096), ..ResourceLimits::default() };
            group.set_limits(&limits, SwapLimit::None).unwrap();
            assert_eq!(fs::read_to_string(file).unwrap(), "4096");
        }
    }

    #[test]
    fn only_missing_controllers_are_enabled() {
        let temp = tempfile::tempdir().unwrap();
        let (mount, controllers) = (temp.path().to_owned(), vec!["cpu".into(), "memory".into()]);
        let hierarchy = Hierarchy { mount, controllers, v2: true };
        let files = ["", "pontoon"].map(|group| temp.path().join(group));
        fs::create_dir(&files[1]).unwrap();
        let files = files.map(|group| group.join("cgroup.subtree_control"));
        for (file, (before, after)) in
            files.iter().zip([("cpu io memory", "cpu io memory"), ("memory", "+cpury")])
        {
            fs::write(file, before).unwrap();
            delegate(&hierarchy, "pontoon/pod");
            assert_eq!(fs::read_to_string(file).unwrap(), after);
        }
    }

    #[test]
    fn io_is_enabled_only_below_a_root_that_has_it() {
        for (of_root, expected) in [("io", "+io"), ("", "")] {
            let temp = tempfile::tempdir().unwrap();
            let (mount, controllers) = (temp.path().to_owned(), vec!["io".into()]);
            fs::create_dir(mount.join("pontoon")).unwrap();
            let files =
                ["", "pontoon"].map(|group| mount.join(group).join("cgroup.subtree_control"));
            fs::write(&files[0], of_root).unwrap();
            fs::write(&files[1], "").unwrap();
            delegate(&Hierarchy { mount, controllers, v2: true }, "pontoon/pod");
            assert_eq!(files.map(|file| fs::read_to_string(file).unwrap()), [of_root, expected]);
        }
    }

    #[test]
    fn swap_is_limited_alone_on_v2_and_with_the_memory_on_v1() {
        for (v2, memory, swap, expected) in [
            (true, "memory.max", "memory.swap.max", ["0", "50", "max"]),
            (false, "memory.limit_in_bytes", "memory.memsw.limit_in_bytes", ["4096", "4146", "-1"]),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let (mount, controllers) = (temp.path().to_owned(), vec!["memory".to_owned()]);
            let hierarchies = Hierarchies(vec![Hierarchy { mount, controllers, v2 }]);
            let group = Cgroup::create(&hierarchies, "pod").unwrap();
            let limits = ResourceLimits { memory_bytes: Some(4096), ..ResourceLimits::default() };
            let limited =
                [SwapLimit::None, SwapLimit::Bytes(50), SwapLimit::Unlimited].map(|limit| {
                    // These files keep their longer content, unlike the kernel's.
                    for file in [memory, swap] {
                        fs::write(temp.path().join("pod").join(file), "").unwrap();
                    }
                    group.set_limits(&limits, limit).unwrap();
                    fs::read_to_string(temp.path().join("pod").join(swap)).unwrap()
                });
            assert_eq!(limited, expected);
        }
    }

    #[test]
    fn a_v1_quota_is_never_more_than_that_of_a_parent() {
        let temp = tempfile::tempdir().unwrap();
        let (mount, controllers) = (temp.path().to_owned(), vec!["cpu".to_owned()]);
        let hierarchies = Hierarchies(vec![Hierarchy { mount, controllers, v2: false }]);
        let group = Cgroup::create(&hierarchies, "machine/pod").unwrap();
        fs::write(temp.path().join("machine/cpu.cfs_period_us"), "100000").unwrap();
        fs::write(temp.path().join("machine/cpu.cfs_quota_us"), "200000").unwrap();
        for (quota, expected) in [(400_000, "100000"), (50_000, "50000")] {
            for file in ["cpu.cfs_period_us", "cpu.cfs_quota_us"] {
                fs::write(temp.path().join("machine/pod").join(file), "").unwrap();
            }
            let limits = ResourceLimits {
                cpu_quota_us: Some(quota),
                cpu_period_us: Some(50_000),
                ..ResourceLimits::default()
            };
            group.set_limits(&limits, SwapLimit::None).unwrap();
            let written = fs::read_to_string(temp.path().join("machine/pod/cpu.cfs_quota_us"));
            assert_eq!(written.unwrap(), expected);
        }
    }
}
