//! The daemon executes no program but its own, so that it works on a host without any. The test
//! runs a cluster of daemons with an empty PATH, and lists the machines' processes again and again.
//! So it can miss a program that runs for a very short time.

use std::collections::BTreeSet;
use std::fs;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::harness::tests;
use crate::workload::Workload;
use crate::world::{World, machines_with_variable, wait_until};

tests![no_other_program_is_executed];

/// The pause between two lists.
const LIST_INTERVAL: Duration = Duration::from_millis(20);

fn no_other_program_is_executed() {
    let Some(world) = machines_with_variable(&["a", "b"], "PATH", "") else { return };
    let inits = ["a", "b"].map(|machine| init_pid(&world, machine));
    let pontoon_bytes = fs::metadata(format!("/proc/{}/exe", inits[0])).unwrap().len();
    let executed = std::thread::scope(|scope| {
        // The thread ends when `working` is dropped, which a panic does, too.
        let (working, work) = mpsc::channel::<()>();
        let lister = scope.spawn(move || {
            let mut executed = BTreeSet::new();
            while work.recv_timeout(LIST_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                executed.extend(inits.into_iter().flat_map(programs_in));
            }
            executed
        });
        // Meanwhile, let the daemons do as much as possible.
        world.pontoon("a", &["init"]).expect_ok();
        world.join("b", "a", "worker").expect_ok();
        world.wait_for_nodes("a", 2);
        world.run_app("a", "hello", &Workload::hello().replicas(4).port(80, 8080));
        let (client_pod, _) = world.wait_for_pods("a", "hello", 4).remove(0);
        wait_until("the service answers", || {
            world.responding_pod("a", &client_pod, "http://hello/").map(drop)
        });
        world.pontoon("b", &["leave"]).expect_ok();
        world.pontoon("a", &["leave", "--force"]).expect_ok();
        drop(working);
        lister.join().unwrap()
    });
    // The pods run `/pontoon hello` of the built-in image.
    assert!(
        executed.iter().any(|program| program.path.starts_with("/pontoon")),
        "no process of a pod was seen: {executed:?}"
    );
    // The binary has other paths in containers and when it is copied before execution, but the
    // same size.
    let others: Vec<_> = executed.iter().filter(|program| program.bytes != pontoon_bytes).collect();
    assert!(
        others.is_empty(),
        "other programs than pontoon, which has {pontoon_bytes} bytes, were executed: {others:?}"
    );
}

/// A program that a process executes.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ExecutedProgram {
    path: String,
    bytes: u64,
}

/// The process id of a machine's init. Checks that its PATH is empty, as the daemon inherits it.
fn init_pid(world: &World, machine: &str) -> u64 {
    let pid = world.pid(machine);
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap();
    let path = environment.split(|byte| *byte == 0).find(|word| word.starts_with(b"PATH="));
    assert_eq!(path, Some(&b"PATH="[..]), "the machine's PATH is empty");
    pid
}

/// The programs that the processes of a machine and of its pods execute now. `init` is the process
/// id of the machine's init.
fn programs_in(init: u64) -> BTreeSet<ExecutedProgram> {
    let mut programs = BTreeSet::new();
    // The machine's own /proc has only these processes, and not all of the host.
    for entry in fs::read_dir(format!("/proc/{init}/root/proc")).unwrap().flatten() {
        let exe = entry.path().join("exe");
        // Skip other files, and processes that have exited meanwhile.
        let Ok(bytes) = fs::metadata(&exe).map(|file| file.len()) else { continue };
        let Ok(path) = fs::read_link(exe) else { continue };
        programs.insert(ExecutedProgram { path: path.display().to_string(), bytes });
    }
    programs
}
