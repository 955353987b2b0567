//! What daemons use while nothing happens. RSS is left to the benchmarks: most of it is clean pages
//! of the binary, which come and go with the kernel's page cache.

// Only raise a limit if your feature is worth it. This test catches a larger heap or frequent
// polling, but misses slow leaks and infrequent work, which `bench/run growth` measures.

use std::fs;
use std::time::{Duration, Instant};

use crate::harness::tests;
use crate::world::{machines_with_variable, wait_until};

tests![idle_daemons_use_little_memory_and_cpu];

/// One quiet period of this length is enough, so neither the start nor a busy computer counts.
const PERIOD: Duration = Duration::from_secs(5);
/// The tests' build uses two thirds of this memory, and a quarter of this CPU time.
const LIMITS: [(&str, Usage); 2] = [
    ("leader", Usage { anonymous_kib: 19 << 10, millicores: 50 }),
    ("worker", Usage { anonymous_kib: 7 << 10, millicores: 35 }),
];
const TICK: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug)]
struct Usage {
    anonymous_kib: u64,
    millicores: u128,
}

impl Usage {
    fn is_within(self, limit: Self) -> bool {
        self.anonymous_kib <= limit.anonymous_kib && self.millicores <= limit.millicores
    }
}

fn idle_daemons_use_little_memory_and_cpu() {
    // Each thread has a heap, so their number must not depend on the computer.
    let machines = LIMITS.map(|(machine, _)| machine);
    let Some(world) = machines_with_variable(&machines, "TOKIO_WORKER_THREADS", "2") else {
        return;
    };
    world.form_cluster(&["leader"]);
    world.join("worker", "leader", "worker").expect_ok();
    world.wait_for_nodes("leader", 2);

    for (machine, limit) in LIMITS {
        let daemon = world.daemon_pid(machine);
        let (mut began, mut cpu_before) = (Instant::now(), cpu_time(daemon));
        wait_until(&format!("the idle {machine} is within {limit:?}"), || {
            let (elapsed, cpu) = (began.elapsed(), cpu_time(daemon));
            if elapsed < PERIOD {
                return None;
            }

            let millicores = cpu.saturating_sub(cpu_before).as_micros() / elapsed.as_millis();
            let usage = Usage { anonymous_kib: anonymous_kib(daemon), millicores };
            eprintln!("the idle {machine}: {usage:?}");
            (began, cpu_before) = (Instant::now(), cpu);
            usage.is_within(limit).then_some(())
        });
    }
}

/// The CPU time of a process and of its children that have exited.
fn cpu_time(pid: u64) -> Duration {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let after_name = stat.rsplit_once(')').unwrap().1.split_whitespace();
    after_name.skip(11).take(4).map(|ticks| TICK * ticks.parse::<u32>().unwrap()).sum()
}

/// Heaps and stacks. The binary's relocated pages are left out, because they grow with its size.
fn anonymous_kib(pid: u64) -> u64 {
    let (mut total, mut maps_file) = (0, false);
    for line in fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap().lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            [range, _, _, _, inode, ..] if range.contains('-') => maps_file = inode != "0",
            ["Anonymous:", kib, _] if !maps_file => total += kib.parse::<u64>().unwrap(),
            _ => {}
        }
    }
    assert_ne!(total, 0, "process {pid} has no heap");
    total
}
