//! The ways in which the server is slow. Each is confined to the test's own disk or containers.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::fs::{major, minor};

use super::NODE;
use super::databases::DATABASES;
use super::processes::{Baseline, Pod};
use crate::world::World;

/// Freezes the file system of the working directory.
const FREEZE: &str = r#"
fsfreeze --freeze .
trap 'fsfreeze --unfreeze .' EXIT
"#;

/// Gives a pod 2% of a core in the quota file `$1`, and uses that up with a busy loop in the cgroup
/// `$2`. The loop ends with the quota, so it never has a whole core.
const SATURATE: &str = r#"
read -r old _ < "$1"
echo 2000 > "$1"
trap 'echo "$old" > "$1"; wait' EXIT
(while read -r quota _ < "$1" && [ "$quota" = 2000 ]; do :; done) &
echo $! > "$2/cgroup.procs"
"#;

#[derive(Clone, Copy, Debug)]
pub(super) enum Stall {
    /// The databases take seconds to accept a client.
    Logins,
    /// Every write to the machine's disk blocks, including those of the daemon.
    FrozenDisk,
    /// Everything in the databases' pods gets almost no CPU time.
    SaturatedCpu,
}

/// A stall in progress. Dropping it thaws the disk and frees the CPU.
pub(super) enum Stalled {
    Logins,
    Kernel(Vec<KernelFault>),
}

impl Stall {
    pub(super) const ALL: [Self; 3] = [Self::Logins, Self::FrozenDisk, Self::SaturatedCpu];

    pub(super) fn begin(self, world: &World, baseline: &Baseline, length: Duration) -> Stalled {
        match self {
            Self::Logins => {
                DATABASES.iter().for_each(|database| database.delay_logins(world, length));
                Stalled::Logins
            }
            Self::FrozenDisk => Stalled::Kernel(vec![freeze_disk(world)]),
            Self::SaturatedCpu => {
                Stalled::Kernel(baseline.database_pods().map(|pod| saturate(world, pod)).collect())
            }
        }
    }
}

impl Stalled {
    pub(super) fn end(self, world: &World) {
        match self {
            Self::Logins => std::thread::scope(|scope| {
                // Each of these needs a slow login itself.
                for database in &DATABASES {
                    scope.spawn(move || database.stop_delaying_logins(world));
                }
            }),
            Self::Kernel(faults) => drop(faults),
        }
    }
}

fn freeze_disk(world: &World) -> KernelFault {
    // This link leads into the machine's mount namespace. Resolved, it's a directory of the host.
    let disk = world.machine_dir(NODE).join("disk");
    let device = fs::metadata(&disk).unwrap().dev();
    let backing = format!("/sys/dev/block/{}:{}/loop/backing_file", major(device), minor(device));
    let backing = fs::read_to_string(backing).expect("the machine's disk is a loop device");
    assert_eq!(Path::new(backing.trim_end()), world.machine_dir(NODE).join("disk.img"));
    KernelFault::start(FREEZE, &disk, &[])
}

fn saturate(world: &World, pod: &Pod) -> KernelFault {
    let (hierarchy, quota_file, controller) = match Path::new("/sys/fs/cgroup/cpu").exists() {
        true => ("/sys/fs/cgroup/cpu", "cpu.cfs_quota_us", "cpu"),
        false => ("/sys/fs/cgroup", "cpu.max", ""),
    };
    let cgroups = pod.cgroups(world);
    // A line is `ID:CONTROLLERS:PATH`. The one for cgroup v2 has no controllers.
    let container = cgroups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (_, container) = path.split_once(&format!("{}/", pod.uid))?;
        controllers.split(',').any(|name| name == controller).then_some(container)
    });
    let container = container.unwrap_or_else(|| panic!("no CPU cgroup of the pod in {cgroups}"));
    let parent = world.cgroup_parent(NODE);
    let directory = Path::new(hierarchy).join(parent.trim_matches('/')).join(&pod.uid);
    KernelFault::start(SATURATE, &directory, &[quota_file, container])
}

/// A shell that holds a fault until its input closes. So the fault also ends if the test is
/// interrupted or killed, when no destructor runs.
pub(super) struct KernelFault(Child);

impl KernelFault {
    /// The script injects the fault, and sets a trap that ends it.
    fn start(script: &str, directory: &Path, arguments: &[&str]) -> Self {
        let mut command = Command::new("bash");
        command.arg("-ec").arg(format!("{script} echo started; read -r || true"));
        command.arg("fault").args(arguments).current_dir(directory);
        // Ctrl-C doesn't reach another process group.
        command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut fault = Self(command.spawn().unwrap());

        let mut line = String::new();
        BufReader::new(fault.0.stdout.take().unwrap()).read_line(&mut line).unwrap();
        assert_eq!(line, "started\n", "this failed in {}: {script}", directory.display());
        fault
    }
}

impl Drop for KernelFault {
    fn drop(&mut self) {
        // This closes the input first.
        let status = self.0.wait().unwrap();
        assert!(status.success() || std::thread::panicking(), "can't end a stall: {status}");
    }
}
