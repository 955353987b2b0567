//! Measures how long containers take to start, in milliseconds, and how much memory their shims
//! use. Run it as root: `cargo run -p pontoon-bench --example start_latency -- [RUNS] [PROGRAM]`.
//!
//! Each run creates a sandbox with one container of a static program,
//! `/bin/busybox true` by default.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use pontoon_container::{
    ContainerSpec, Rootfs, RuntimeConfig, RuntimeEvent, SandboxRuntime, SandboxSpec, shim,
};

type BoxedError = Box<dyn std::error::Error>;

/// The number of shims whose memory is measured at once.
const SHIMS: usize = 20;
/// The steps that are measured; `all` is their sum.
const STEPS: [&str; 6] = ["sandbox", "create", "start", "exit seen", "remove", "all"];

fn main() -> Result<(), BoxedError> {
    shim::run_if_shim();
    let mut arguments = std::env::args().skip(1);
    let runs: usize = arguments.next().map_or(Ok(50), |text| text.parse())?;
    let program = PathBuf::from(arguments.next().unwrap_or_else(|| "/bin/busybox".into()));
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?
        .block_on(measure(runs, program))
}

async fn measure(runs: usize, program: PathBuf) -> Result<(), BoxedError> {
    let dir = std::env::temp_dir().join(format!("start-latency-{}", std::process::id()));
    // Use a tmpfs, as the daemon does: ext4 is slow to recreate files that were just removed.
    let run_dir = Path::new("/run").join(dir.file_name().ok_or("no name")?);
    let layer = dir.join("layer");
    std::fs::create_dir_all(layer.join("bin"))?;
    std::fs::copy(&program, layer.join("bin/busybox"))?;
    let runtime = SandboxRuntime::new(RuntimeConfig {
        state_dir: dir.join("state"),
        run_dir,
        cgroup_parent: format!("start-latency-{}", std::process::id()),
        exe: "/proc/self/exe".into(),
    })?;
    let mut columns: [Vec<Duration>; 6] = Default::default();
    for number in 0..runs {
        let id = format!("s{number}");
        for (column, took) in columns.iter_mut().zip(measure_once(&runtime, &id, &layer).await?) {
            column.push(took);
        }
    }
    for (name, column) in STEPS.iter().zip(&mut columns) {
        column.sort();
        let percentile = |part: usize| column[(column.len() - 1) * part / 100].as_secs_f64() * 1e3;
        println!(
            "{name:10} median {:7.2}  min {:7.2}  p90 {:7.2}",
            percentile(50),
            percentile(0),
            percentile(90)
        );
    }
    measure_memory(&runtime, &layer).await?;
    // Also removes the run directory.
    runtime.release().await?;
    Ok(std::fs::remove_dir_all(dir)?)
}

/// Prints the average memory usage of a shim with one running container.
async fn measure_memory(runtime: &SandboxRuntime, layer: &Path) -> Result<(), BoxedError> {
    let mut sandboxes = Vec::new();
    for number in 0..SHIMS {
        let id = format!("m{number}");
        let spec = SandboxSpec { id, ..SandboxSpec::default() };
        let sandbox = runtime.create_sandbox(spec).await?;
        sandbox.create(container(layer, &["sleep", "1000"])).await?;
        sandbox.start("c").await?;
        sandboxes.push(sandbox);
    }
    let mut sums = [0_u64; 3];
    for sandbox in &sandboxes {
        let rollup = std::fs::read_to_string(format!("/proc/{}/smaps_rollup", sandbox.pid()))?;
        // A line is `Pss:                 812 kB`.
        for (sum, field) in sums.iter_mut().zip(["Pss:", "Private_Dirty:", "Rss:"]) {
            let line = rollup.lines().find_map(|line| line.strip_prefix(field));
            let number = line.and_then(|line| line.split_whitespace().next());
            *sum += number.ok_or("no such field")?.parse::<u64>()?;
        }
    }
    let [pss, private, rss] = sums.map(|sum| sum / sandboxes.len() as u64);
    println!("{SHIMS} shims: each PSS {pss} kB, private dirty {private} kB, RSS {rss} kB");
    for sandbox in sandboxes {
        sandbox.remove().await?;
    }
    Ok(())
}

fn container(layer: &Path, arguments: &[&str]) -> ContainerSpec {
    let argv =
        std::iter::once(&"/bin/busybox").chain(arguments).map(|argument| (*argument).to_owned());
    ContainerSpec {
        id: "c".into(),
        rootfs: Rootfs { layers: vec![layer.into()] },
        argv: argv.collect(),
        ..ContainerSpec::default()
    }
}

/// Runs one container, and returns the duration of each of the `STEPS`.
async fn measure_once(
    runtime: &SandboxRuntime,
    id: &str,
    layer: &Path,
) -> Result<[Duration; 6], BoxedError> {
    let mut events = runtime.events();
    let start = Instant::now();
    let mut times = vec![start];
    let spec = SandboxSpec { id: id.into(), hostname: "bench".into(), ..SandboxSpec::default() };
    let sandbox = runtime.create_sandbox(spec).await?;
    times.push(Instant::now());
    sandbox.create(container(layer, &["true"])).await?;
    times.push(Instant::now());
    sandbox.start("c").await?;
    times.push(Instant::now());
    while !matches!(events.recv().await?, RuntimeEvent::Exited { .. }) {}
    times.push(Instant::now());
    sandbox.remove().await?;
    times.push(Instant::now());
    let step = |n: usize| times[n + 1] - times[n];
    Ok([step(0), step(1), step(2), step(3), step(4), start.elapsed()])
}
