//! The lifecycle of sandboxes and containers, with restarts of the daemon and crashes of the shim.
//! The containers run the test program (`payload.rs`): `sleep` until it is killed, or `exit CODE`.

use std::time::Duration;

use pontoon_container::{
    ContainerError, ContainerPhase, RuntimeEvent, Sandbox, SandboxRuntime, SandboxSpec, lease,
};

use super::fixture::{RuntimeFixture, exec};

pub(crate) async fn starts_and_exits() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let created = sandbox.create(fixture.container("c", &["exit", "7"])).await.unwrap();
    assert_eq!(created.state, ContainerPhase::Created);
    let started = sandbox.start("c").await.unwrap();
    assert_eq!(started.state, ContainerPhase::Running);
    let exit = fixture.wait_exit("c").await;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (7, None, false));
    let containers = sandbox.list().await.unwrap();
    assert_eq!(containers[0].state, ContainerPhase::Stopped);
    assert_eq!(containers[0].exit, Some(exit));
    assert!(containers[0].finished_at >= containers[0].started_at);
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn program_that_cannot_be_executed() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    // The exit codes are those of a shell.
    for (id, program, code, reason) in [
        ("a", "/absent", 127, "No such file"),
        ("b", "absent", 127, "No such file"),
        ("c", "/etc", 126, "denied"),
    ] {
        let mut spec = fixture.container(id, &[]);
        spec.argv = vec![program.into()];
        sandbox.create(spec).await.unwrap();
        let error = sandbox.start(id).await.unwrap_err().to_string();
        assert!(error.contains(program) && error.contains(reason), "{error}");
        assert_eq!(fixture.wait_exit(id).await.code, code);
    }
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn daemon_restart() {
    let mut fixture = RuntimeFixture::new();
    let labels = [("pod".to_owned(), "web".to_owned())].into();
    let spec = SandboxSpec { id: "s".into(), labels, ..SandboxSpec::default() };
    let sandbox = fixture.sandbox_with(spec).await;
    let before = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    fixture.start(&sandbox, fixture.container("short", &["exit", "3"])).await;
    fixture.wait_exit("short").await;
    let pid = sandbox.pid();
    drop(sandbox);

    // The daemon has restarted.
    fixture.runtime = SandboxRuntime::new(fixture.config.clone()).unwrap();
    fixture.events = fixture.runtime.events();
    let mut recovered = fixture.runtime.recover().await.unwrap();
    let sandbox = recovered.pop().unwrap();
    assert!(recovered.is_empty());
    assert_eq!((sandbox.id(), sandbox.pid()), ("s", pid));
    assert_eq!(sandbox.labels()["pod"], "web");
    let containers = sandbox.list().await.unwrap();
    assert_eq!(containers[0], before);
    assert_eq!(containers[1].exit.unwrap().code, 3);
    sandbox.kill("c", libc::SIGKILL).await.unwrap();
    assert_eq!(fixture.wait_exit("c").await.signal, Some(libc::SIGKILL));
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn silent_shim() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let before = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    let shim = rustix::process::Pid::from_raw(sandbox.pid() as i32).unwrap();
    drop(sandbox);
    // The daemon restarts while the shim waits for a disk.
    rustix::process::kill_process(shim, rustix::process::Signal::STOP).unwrap();
    fixture.runtime = SandboxRuntime::new(fixture.config.clone()).unwrap();
    fixture.events = fixture.runtime.events();
    assert!(fixture.runtime.recover().await.unwrap().is_empty());
    assert!(fixture.runtime.silent().contains("s"));
    rustix::process::kill_process(shim, rustix::process::Signal::CONT).unwrap();
    let sandbox = fixture.runtime.wait_for_silent("s").await.unwrap();
    assert_eq!(sandbox.list().await.unwrap(), [before]);
    assert!(fixture.runtime.silent().is_empty());
    sandbox.kill("c", libc::SIGKILL).await.unwrap();
    assert_eq!(fixture.wait_exit("c").await.signal, Some(libc::SIGKILL));

    // The node leaves its cluster.
    rustix::process::kill_process(shim, rustix::process::Signal::STOP).unwrap();
    fixture.runtime.remove_silent("s").await.unwrap();
    assert!(fixture.runtime.wait_for_silent("s").await.is_none());
    fixture.finish(vec![]).await;
}

pub(crate) async fn shim_crash() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let running = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    let created = sandbox.create(fixture.container("d", &["sleep"])).await.unwrap();
    let pids: Vec<_> = [running, created]
        .iter()
        .map(|info| rustix::process::Pid::from_raw(info.pid.unwrap() as i32).unwrap())
        .map(|pid| rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()).unwrap())
        .collect();
    let shim = rustix::process::Pid::from_raw(sandbox.pid() as i32).unwrap();
    rustix::process::kill_process(shim, rustix::process::Signal::KILL).unwrap();
    loop {
        if let RuntimeEvent::SandboxDied { sandbox } = fixture.events.recv().await.unwrap() {
            assert_eq!(sandbox, "s");
            break;
        }
    }
    for pid in pids {
        // The pidfd is readable once the process has exited.
        tokio::task::spawn_blocking(move || {
            let mut fds = [rustix::event::PollFd::new(&pid, rustix::event::PollFlags::IN)];
            rustix::event::poll(&mut fds, None).unwrap();
        })
        .await
        .unwrap();
    }
    assert!(matches!(sandbox.list().await, Err(ContainerError::ShimGone { .. })));
    assert!(fixture.runtime.recover().await.unwrap().is_empty());
    fixture.finish(vec![]).await;
}

pub(crate) async fn leftovers_do_not_block_recovery() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    // What looks like the directory of a dead sandbox is a file, and cannot be removed as a
    // directory.
    let path = fixture.config.state_dir.join("sandboxes/dead");
    std::fs::write(&path, "").unwrap();
    // The daemon restarts, and finds the sandbox `s` nevertheless.
    fixture.runtime = SandboxRuntime::new(fixture.config.clone()).unwrap();
    let recovered = fixture.runtime.recover().await.unwrap();
    assert_eq!(recovered.iter().map(Sandbox::id).collect::<Vec<_>>(), ["s"]);
    let leftovers = fixture.runtime.leftovers();
    assert!(leftovers["dead"].contains("state/sandboxes/dead"), "{leftovers:?}");
    // As long as it cannot be removed, there can be no new sandbox with its id.
    fixture.runtime.remove_leftovers().await;
    let spec = SandboxSpec { id: "dead".into(), ..SandboxSpec::default() };
    assert!(fixture.runtime.create_sandbox(spec.clone()).await.is_err());
    std::fs::remove_file(&path).unwrap();
    fixture.runtime.remove_leftovers().await;
    assert!(fixture.runtime.leftovers().is_empty());
    let alive = fixture.runtime.create_sandbox(spec).await.unwrap();
    fixture.runtime.remove_leftovers().await;
    assert!(alive.list().await.unwrap().is_empty(), "the new one is not a leftover");
    drop(sandbox);
    fixture.finish(recovered.into_iter().chain([alive]).collect()).await;
}

pub(crate) async fn removal_leaves_nothing_behind() {
    let fixture = RuntimeFixture::new();
    let mounts = || std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let before = mounts();
    let sandbox = fixture.sandbox("s").await;
    let shim = format!("/proc/{}", sandbox.pid());
    let info = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    assert_eq!(mounts(), before, "mounts of a sandbox are its own");
    assert!(!fixture.cgroup_dirs().is_empty());
    let container = format!("/proc/{}", info.pid.unwrap());
    fixture.finish(vec![sandbox]).await;
    assert!(!std::path::Path::new(&container).exists());
    // The shim may be a zombie until the daemon has reaped it.
    assert!(std::fs::read_link(format!("{shim}/exe")).is_err());
}

pub(crate) async fn kill_and_delete() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    sandbox.kill_all("c", libc::SIGKILL).await.unwrap();
    let exit = fixture.wait_exit("c").await;
    assert_eq!((exit.code, exit.signal, exit.oom_killed), (137, Some(9), false));
    // Signals to a stopped container do nothing.
    sandbox.kill("c", libc::SIGTERM).await.unwrap();
    sandbox.delete("c").await.unwrap();
    assert!(sandbox.list().await.unwrap().is_empty());
    // A running container, and one that was never started.
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    sandbox.create(fixture.container("d", &["sleep"])).await.unwrap();
    sandbox.delete("c").await.unwrap();
    sandbox.delete("d").await.unwrap();
    let path = fixture.config.state_dir.join("sandboxes/s");
    assert_eq!(std::fs::read_dir(path).unwrap().count(), 0);
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn invalid_ids_and_states_are_refused() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let duplicate = SandboxSpec { id: "s".into(), ..SandboxSpec::default() };
    assert!(matches!(
        fixture.runtime.create_sandbox(duplicate).await,
        Err(ContainerError::SandboxExists(_))
    ));
    let bad = SandboxSpec { id: "../s".into(), ..SandboxSpec::default() };
    assert!(matches!(fixture.runtime.create_sandbox(bad).await, Err(ContainerError::InvalidId(_))));
    let refused =
        |result: Result<_, ContainerError>| matches!(result, Err(ContainerError::Refused(_)));
    assert!(refused(sandbox.start("absent").await.map(drop)));
    assert!(refused(sandbox.delete("absent").await));
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    assert!(refused(sandbox.create(fixture.container("c", &["sleep"])).await.map(drop)));
    assert!(refused(sandbox.start("c").await.map(drop)));
    assert!(refused(sandbox.kill("c", 65).await));
    let mut spec = fixture.container("d", &["sleep"]);
    spec.rootfs.layers = vec![fixture.path("no-layer")];
    let error = sandbox.create(spec).await.unwrap_err().to_string();
    assert!(error.contains("no-layer"), "{error}");
    let mut spec = fixture.container("d", &["sleep"]);
    spec.cwd = "/proc/self/fd/7".into();
    assert!(refused(sandbox.create(spec).await.map(drop)));
    assert_eq!(sandbox.list().await.unwrap().len(), 1);
    assert_eq!(exec(&sandbox, "c", &["exit", "5"]).await.0.code, 5);
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn events_of_all_sandboxes_are_published() {
    let mut fixture = RuntimeFixture::new();
    let sandboxes = [fixture.sandbox("one").await, fixture.sandbox("two").await];
    for (sandbox, id) in sandboxes.iter().zip(["a", "b"]) {
        fixture.start(sandbox, fixture.container(id, &["exit", "0"])).await;
    }
    let mut events = Vec::new();
    while events.len() < 4 {
        events.push(match fixture.events.recv().await.unwrap() {
            RuntimeEvent::Started { sandbox, container, .. } => {
                format!("{sandbox}/{container} started")
            }
            RuntimeEvent::Exited { sandbox, container, exit } => {
                format!("{sandbox}/{container} exited {}", exit.code)
            }
            RuntimeEvent::SandboxDied { sandbox } => format!("{sandbox} died"),
        });
    }
    events.sort();
    assert_eq!(events, ["one/a exited 0", "one/a started", "two/b exited 0", "two/b started"]);
    fixture.finish(sandboxes.into()).await;
}

/// Ctrl-C in the daemon's terminal is sent to the foreground process group, and must not reach the
/// shims.
pub(crate) async fn spawner_runs_in_its_own_session() {
    let fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let parent = format!(" {} ", std::process::id());
    let mut spawners = 0;
    for entry in std::fs::read_dir("/proc").unwrap().flatten() {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        // pid (name) state parent group session: `42 (pontoon-shims) S 7 42 42 …`. Earlier tests
        // of this process have spawners, too.
        let Some((pid, rest)) = stat.split_once(" (pontoon-shims) ") else { continue };
        if rest[1..].starts_with(&parent) && !rest.starts_with('Z') {
            assert_eq!(rest.split(' ').nth(3), Some(pid), "{stat}");
            spawners += 1;
        }
    }
    assert!(spawners > 0);
    fixture.finish(vec![sandbox]).await;
}

/// While nothing starts, the spawner forks the next shim, which creates a network namespace.
pub(crate) async fn spare_shims_start_sandboxes() {
    let fixture = RuntimeFixture::new();
    let mut sandboxes = vec![fixture.sandbox("first").await];
    let spawner = parent(sandboxes[0].pid());
    for (id, host_network) in [("own", false), ("host", true)] {
        let spare = loop {
            let processes = std::fs::read_dir("/proc").unwrap().flatten();
            let mut pids =
                processes.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
            let is_spare = |pid: &u32| {
                let name = std::fs::read_to_string(format!("/proc/{pid}/comm"));
                name.is_ok_and(|name| name == "pontoon-spare\n") && parent(*pid) == spawner
            };
            if let Some(spare) = pids.find(is_spare) {
                break spare;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        };
        let spec = SandboxSpec { id: id.into(), host_network, ..SandboxSpec::default() };
        let sandbox = fixture.sandbox_with(spec).await;
        assert_eq!(sandbox.pid(), spare);
        let network = |path| std::fs::read_link(path).unwrap();
        let is_hosts = network(sandbox.netns_path()) == network("/proc/self/ns/net".into());
        assert_eq!(is_hosts, host_network);
        sandboxes.push(sandbox);
    }
    fixture.finish(sandboxes).await;
}

/// The parent of a process; `None` if the process has exited.
fn parent(pid: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

/// A script that starts the daemon may hold a lock, or wait for the end of a pipe. A shim that kept
/// such a descriptor would block it.
pub(crate) async fn shims_close_inherited_descriptors() {
    let fixture = RuntimeFixture::new();
    // Without CLOEXEC.
    let (read, write) = rustix::pipe::pipe().unwrap();
    let sandbox = fixture.sandbox("s").await;
    drop(write);
    rustix::io::ioctl_fionbio(&read, true).unwrap();
    // End of file: nobody else has the writing end.
    assert_eq!(rustix::io::read(&read, &mut [0]), Ok(0));
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn containers_end_with_their_lease() {
    let mut fixture = RuntimeFixture::new();
    let file = fixture.path("lease");
    let spec = SandboxSpec { id: "s".into(), lease: Some(file.clone()), ..SandboxSpec::default() };
    let sandbox = fixture.sandbox_with(spec).await;
    let error = sandbox.create(fixture.container("c", &["sleep"])).await.unwrap_err();
    assert!(error.to_string().contains("another node may run it"), "{error}");
    lease::write_end(&file, lease::now() + Duration::from_secs(3600)).unwrap();
    fixture.start(&sandbox, fixture.container("c", &["sleep"])).await;
    lease::write_end(&file, lease::now()).unwrap();
    assert_eq!(fixture.wait_exit("c").await.signal, Some(9));
    fixture.finish(vec![sandbox]).await;
}

pub(crate) async fn paused_sandboxes_continue() {
    let mut fixture = RuntimeFixture::new();
    let sandbox = fixture.sandbox("s").await;
    let pid = fixture.start(&sandbox, fixture.container("c", &["sleep"])).await.pid.unwrap();
    // The letter after the name, such as `T` for stopped.
    let state = || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
        stat.rsplit_once(") ").unwrap().1.chars().next().unwrap()
    };
    fixture.runtime.pause("s").unwrap();
    assert_eq!(state(), 'T');
    fixture.runtime.resume("s");
    assert_ne!(state(), 'T');

    fixture.runtime.pause("s").unwrap();
    drop(fixture.runtime.start_pause_timer(&["s"], Duration::from_hours(1)).unwrap());
    assert_eq!(state(), 'T');
    let timer = fixture.runtime.start_pause_timer(&["s"], Duration::from_millis(1)).unwrap();
    let resumed = async {
        while fixture.runtime.is_paused("s") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), resumed).await.unwrap();
    assert_ne!(state(), 'T');
    drop(timer);

    fixture.runtime.pause("s").unwrap();
    drop(sandbox);
    // The daemon has restarted.
    fixture.runtime = SandboxRuntime::new(fixture.config.clone()).unwrap();
    let sandbox = fixture.runtime.recover().await.unwrap().pop().unwrap();
    assert_ne!(state(), 'T');
    fixture.finish(vec![sandbox]).await;
}
