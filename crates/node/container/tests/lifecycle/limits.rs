//! Cgroups of containers: limits of memory, CPU, processes and devices, counters, and what a
//! container sees of its cgroup. Also the OOM score and the limit of open files.
//!
//! The containers run the test program (`payload.rs`):
//!
//! - `allocate BYTES` uses that much memory.
//! - `spawn` starts up to 200 processes, and prints the error if that fails.
//! - `use_cpu` uses 60 ms of CPU time, prints `used`, and sleeps.
//! - `mknod MAJOR MINOR` creates a device node and opens it: `created=true opened=Ok(())`.
//! - `describe` prints `name=value` lines.
//! - `cat`, `link`, `mkdir`, `open` and `write` print their result or the error's text.
//!
//! The container `c` of the sandbox `s` has the cgroup `s/c` below that of the test's runtime.

use pontoon_container::{ResourceLimits, SandboxSpec};

use super::fixture::{RuntimeFixture, exec_output};

const MIB: u64 = 1 << 20;

pub(crate) async fn memory_limit_kills_the_container() {
    let mut fixture = RuntimeFixture::new();
    // The check must succeed with and without a sandbox in the runtime's cgroup.
    fixture.runtime.check_cgroups().unwrap();
    let sandbox = fixture.sandbox("s").await;
    fixture.runtime.check_cgroups().unwrap();
    let mut spec = fixture.container("c", &["allocate", &(200 * MIB).to_string()]);
    spec.limits.memory_bytes = Some(48 * MIB);
    let exit = fixture.run(&sandbox, spec).await;
    let killed = 128 + libc::SIGKILL;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (killed, Some(libc::SIGKILL), true));
    // Another container in the sandbox, which stays within its limit, is not marked as OOM killed.
    let mut spec = fixture.container("d", &["allocate", &(20 * MIB).to_string()]);
    spec.limits.memory_bytes = Some(48 * MIB);
    let exit = fixture.run(&sandbox, spec).await;
    assert_eq!((exit.code, exit.oom_killed), (0, false));
    // The sandbox's own limit applies, too.
    let limits = ResourceLimits { memory_bytes: Some(48 * MIB), ..ResourceLimits::default() };
    let limited = SandboxSpec { id: "t".into(), cgroup: limits, ..SandboxSpec::default() };
    let limited = fixture.sandbox_with(limited).await;
    let exit = fixture
        .run(&limited, fixture.container("e", &["allocate", &(200 * MIB).to_string()]))
        .await;
    assert_eq!((exit.code, exit.oom_killed), (killed, true));
    fixture.finish(vec![sandbox, limited]).await;
}

pub(crate) async fn pids_and_cpu() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["spawn"]);
    spec.limits = ResourceLimits {
        pids: Some(20),
        cpu_shares: Some(512),
        cpu_quota_us: Some(50_000),
        cpu_period_us: Some(100_000),
        memory_bytes: None,
    };
    let exit = fixture.run(&sandbox, spec).await;
    let output = fixture.logged_output("c");
    assert_eq!(exit.code, 0, "{output}");
    assert!(output.contains("Resource temporarily unavailable"), "{output}");
    let dirs = fixture.cgroup_dirs();
    // A file of the container's cgroup, in whichever hierarchy it is.
    let read = |name: &str| {
        dirs.iter().find_map(|dir| std::fs::read_to_string(dir.join("s/c").join(name)).ok())
    };
    // The file exists only in v1.
    if let Some(quota) = read("cpu.cfs_quota_us") {
        assert_eq!((quota.trim(), read("cpu.shares").unwrap().trim()), ("50000", "512"));
    } else {
        assert_eq!(read("cpu.max").unwrap().trim(), "50000 100000");
    }
    // The sandbox's own limit applies to all its containers together.
    let limits = ResourceLimits { pids: Some(20), ..ResourceLimits::default() };
    let limited = SandboxSpec { id: "t".into(), cgroup: limits, ..SandboxSpec::default() };
    let limited = fixture.sandbox_with(limited).await;
    fixture.run(&limited, fixture.container("d", &["spawn"])).await;
    assert!(fixture.logged_output("d").contains("Resource temporarily unavailable"));
    fixture.finish(vec![sandbox, limited]).await;
}

pub(crate) async fn programs_do_not_inherit_the_daemons_limits() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let score = |pid| std::fs::read_to_string(format!("/proc/{pid}/oom_score_adj")).unwrap();
    // Some machines give root no CAP_SYS_RESOURCE. Then scores cannot be lowered.
    let capabilities = rustix::thread::capabilities(None).unwrap().effective;
    let can_lower_scores = capabilities.contains(rustix::thread::CapabilitySet::SYS_RESOURCE);
    // A shim protects itself with -998.
    let shim_score = if can_lower_scores { "-998\n".to_owned() } else { score(std::process::id()) };
    assert_eq!(score(sandbox.pid()), shim_score);
    let mut spec = fixture.container("c", &["sleep"]);
    spec.oom_score_adj = 300;
    let info = fixture.start(&sandbox, spec).await;
    assert_eq!(score(info.pid.unwrap()), "300\n");
    // Containers can open 1024 files, and raise that to 524,288. Raising the daemon's own maximum
    // needs CAP_SYS_RESOURCE, too.
    let own_maximum =
        rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum.unwrap();
    let max_files = if can_lower_scores { 524_288 } else { own_maximum.min(524_288) };
    let report = exec_output(&sandbox, "c", &["describe"]).await;
    assert!(report.contains(&format!("\noom_score_adj=300\nfiles=1024/{max_files}\n")), "{report}");
    if can_lower_scores {
        // A program cannot lower its score again.
        let output =
            exec_output(&sandbox, "c", &["write", "/proc/self/oom_score_adj", "299"]).await;
        assert!(output.contains("denied"), "{output}");
    }
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn container_sees_its_cgroup_as_root() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    // Older JVMs and Node.js look for their limits at `/sys/fs/cgroup` and this path.
    let cgroups = exec_output(&sandbox, "c", &["cat", "/proc/1/cgroup"]).await;
    assert!(!cgroups.is_empty() && cgroups.lines().all(|line| line.ends_with(":/")), "{cgroups}");
    assert_eq!(exec_output(&sandbox, "c", &["cat", "/proc/self/cgroup"]).await, cgroups);
    // An exec is in the same cgroup namespace as the container's first process.
    let [first, command] = ["/proc/1/ns/cgroup", "/proc/self/ns/cgroup"];
    let link = exec_output(&sandbox, "c", &["link", first]).await;
    assert_eq!(exec_output(&sandbox, "c", &["link", command]).await, link);
    fixture.finish(vec![sandbox]).await;
}

/// Runs some tests again in a mount namespace that has only the unified hierarchy. On a machine
/// with v1 its controllers are not available there, so these are the tests without limits.
pub(crate) async fn pure_cgroup2() {
    let script = "mount --make-rprivate / && umount -l /sys/fs/cgroup &&
        mount -t cgroup2 none /sys/fs/cgroup && exec \"$0\" \"$@\"";
    let tests = [
        "container_sees_its_cgroup_as_root",
        "containers_find_their_cgroup",
        "device_access_is_restricted",
        "device_rules_let_devices_be_opened",
        "unconfined_and_privileged",
        "privileged_container_manages_cgroups",
    ];
    // The shell replaces itself by this binary, which runs only the tests named in its arguments.
    let output = std::process::Command::new("unshare")
        .args(["--mount", "sh", "-c", script])
        .arg(std::env::current_exe().unwrap())
        .args(tests)
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let passed = stdout.matches("... ok").count();
    assert!(output.status.success() && passed == tests.len(), "{output:?}");
}

/// systemd and container engines in a privileged container move all processes from their root
/// cgroup to a child. After that an exec must still find a cgroup that it can enter.
pub(crate) async fn privileged_container_manages_cgroups() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["sleep"]);
    spec.security.privileged = true;
    fixture.start(&sandbox, spec).await;
    let is_v2 = std::path::Path::new("/sys/fs/cgroup/cgroup.procs").exists();
    let child = if is_v2 { "/sys/fs/cgroup/init" } else { "/sys/fs/cgroup/pids/init" };
    assert_eq!(exec_output(&sandbox, "c", &["mkdir", child]).await, "");
    // Moves the container's first process, which has pid 1 there.
    let procs = format!("{child}/cgroup.procs");
    assert_eq!(exec_output(&sandbox, "c", &["write", &procs, "1"]).await, "written\n");
    let groups = exec_output(&sandbox, "c", &["cat", "/proc/self/cgroup"]).await;
    // On v2 no process can be beside such a child, so the exec is in it, too.
    assert_eq!(groups.contains("/s/c/init\n"), is_v2, "{groups}");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn stats_are_counted() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["use_cpu"]);
    spec.limits.memory_bytes = Some(64 * MIB);
    fixture.start(&sandbox, spec).await;
    while !fixture.logged_output("c").contains("used") {
        tokio::task::yield_now().await;
    }
    let stats = sandbox.stats("c").await.unwrap();
    // With a margin for the kernel's accounting.
    assert!(stats.cpu_usage_ns >= 30_000_000, "{stats:?}");
    assert!(stats.memory_usage_bytes > 0 && stats.memory_usage_bytes < 64 * MIB, "{stats:?}");
    assert!(stats.memory_working_set_bytes <= stats.memory_usage_bytes);
    assert_eq!((stats.memory_limit_bytes, stats.pids, stats.oom_kills), (64 * MIB, 1, 0));
    // Programs in the container find the limit at the usual path, that of v1 or of v2.
    let limits = [
        exec_output(&sandbox, "c", &["cat", "/sys/fs/cgroup/memory/memory.limit_in_bytes"]).await,
        exec_output(&sandbox, "c", &["cat", "/sys/fs/cgroup/memory.max"]).await,
    ];
    assert!(limits.contains(&format!("{}\n", 64 * MIB)), "{limits:?}");
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn limits_change_while_a_container_runs() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let memory = |bytes: u64| ResourceLimits {
        cpu_quota_us: Some(bytes / MIB * 1000),
        memory_bytes: Some(bytes),
        ..ResourceLimits::default()
    };
    let mut spec = fixture.container("c", &["sleep"]);
    spec.limits = memory(64 * MIB);
    fixture.start(&sandbox, spec).await;
    sandbox.set_limits(None, memory(512 * MIB), None).await.unwrap();
    // In v1 the limits with and without swap depend on each other, up and down.
    for mebibytes in [256, 32] {
        sandbox.set_limits(Some("c"), memory(mebibytes * MIB), None).await.unwrap();
        assert_eq!(sandbox.stats("c").await.unwrap().memory_limit_bytes, mebibytes * MIB);
    }
    let refused = sandbox.set_limits(Some("c"), memory(4096), None).await.unwrap_err();
    assert!(refused.to_string().contains("bytes of memory are in use"), "{refused}");
    assert!(sandbox.set_limits(Some("other"), memory(MIB), None).await.is_err());
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn device_access_is_restricted() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let mut spec = fixture.container("c", &["sleep"]);
    fixture.start(&sandbox, spec.clone()).await;
    // A node for the device 1:11 (`/dev/kmsg`) can be created but not opened.
    let output = exec_output(&sandbox, "c", &["mknod", "1", "11"]).await;
    assert!(output.starts_with("created=true opened=Err"), "{output}");
    let output = exec_output(&sandbox, "c", &["open", "/dev/urandom"]).await;
    assert_eq!(output, "opened\n");
    spec.id = "p".into();
    spec.security.privileged = true;
    fixture.start(&sandbox, spec).await;
    let output = exec_output(&sandbox, "p", &["mknod", "1", "11"]).await;
    assert_eq!(output, "created=true opened=Ok(())\n");
    fixture.finish(vec![sandbox]).await;
}
