//! A virtual clock, seeded randomness, and a runtime whose order of events repeats.
//!
//! The linker sends every call for the time or for random bytes here. Unlike a clock trait, that
//! also covers the controllers, tokio's timers, UUIDs and the order of hash maps.

#![expect(unsafe_code, reason = "it replaces functions of the C library")]

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::sync::mpsc;

use jiff::SignedDuration;

/// Ahead of any real uptime, so a thread that waits for a virtual deadline never times out.
const START_MILLISECONDS: i64 = 1_800_000_000_000;
const TICK_MILLISECONDS: i64 = 10;
/// Switching threads is slow, so blocking work only runs after this many ticks.
const TICKS_PER_TURN: usize = 10;

/// Zero until the simulation starts. The real functions are used until then.
static NOW: AtomicI64 = AtomicI64::new(0);
/// How far the wall clock has stepped, in milliseconds.
static WALL_CLOCK_OFFSET: AtomicI64 = AtomicI64::new(0);
static RANDOM: AtomicU64 = AtomicU64::new(0);

unsafe extern "C" {
    fn __real_clock_gettime(clock: libc::clockid_t, time: &mut libc::timespec) -> c_int;
    fn __real_getpid() -> libc::pid_t;
    fn __real_getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize;
}

#[unsafe(no_mangle)]
extern "C" fn __wrap_clock_gettime(clock: libc::clockid_t, time: &mut libc::timespec) -> c_int {
    let now = NOW.load(Relaxed);
    if now == 0 {
        // SAFETY: the arguments are those of a call to this function.
        return unsafe { __real_clock_gettime(clock, time) };
    }
    let now = now + if clock == libc::CLOCK_REALTIME { WALL_CLOCK_OFFSET.load(Relaxed) } else { 0 };
    time.tv_sec = now / 1000;
    time.tv_nsec = now % 1000 * 1_000_000;
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    if NOW.load(Relaxed) == 0 {
        // SAFETY: the arguments are those of a call to this function.
        return unsafe { __real_getrandom(buffer, length, flags) };
    }
    for offset in 0..length {
        // SAFETY: the caller passes a buffer of this length.
        unsafe { buffer.add(offset).write(random().to_le_bytes()[0]) };
    }
    length.cast_signed()
}

/// Docker's IDs include the process ID, and they decide the order of a node's volume records.
#[unsafe(no_mangle)]
extern "C" fn __wrap_getpid() -> libc::pid_t {
    if NOW.load(Relaxed) == 0 {
        // SAFETY: the function has no preconditions.
        return unsafe { __real_getpid() };
    }
    // No process has this ID.
    libc::pid_t::MAX
}

/// The `getrandom` crate looks its function up by name. A static binary finds no other symbol.
#[unsafe(no_mangle)]
unsafe extern "C" fn __wrap_dlsym(_: *mut c_void, name: *const c_char) -> *const c_void {
    // SAFETY: the caller passes a C string.
    if unsafe { CStr::from_ptr(name) } == c"getrandom" {
        return __wrap_getrandom as *const c_void;
    }
    std::ptr::null()
}

/// Steps the wall clock of all nodes. Timers use the monotonic clock, so they don't notice.
pub(crate) fn step_wall_clock(step: SignedDuration) {
    tracing::warn!(%step, "the wall clock steps");
    WALL_CLOCK_OFFSET.fetch_add(step.as_secs() * 1000, Relaxed);
}

/// The next number of the seed's sequence, by the splitmix64 algorithm.
pub(crate) fn random() -> u64 {
    let mut value = RANDOM.fetch_add(0x9e37_79b9_7f4a_7c15, Relaxed);
    value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}

/// Runs a simulation, and ends the process with its result. A panic in any task is a failure.
pub(crate) fn simulate<F: Future<Output = ()>>(seed: u64, story: fn(u64) -> F) -> ! {
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::exit(1);
    }));
    RANDOM.store(seed, Relaxed);
    NOW.store(START_MILLISECONDS, Relaxed);
    pontoon_store::write_logs_in_tasks();

    let run = move || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            tokio::spawn(tick(occupy_blocking_thread(None)));
            story(seed).await;
            std::process::exit(0);
        });
    };
    // This thread may already have seeded its hash maps.
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(64 << 20).spawn_scoped(scope, run).unwrap();
    });
    unreachable!("the simulation exits the process")
}

/// Advances the clock whenever the other tasks have had their turn.
async fn tick(mut occupant: mpsc::Sender<()>) {
    loop {
        for _ in 0..TICKS_PER_TURN {
            tokio::task::yield_now().await;
            NOW.fetch_add(TICK_MILLISECONDS, Relaxed);
        }
        occupant = occupy_blocking_thread(Some(occupant));
    }
}

/// Waits for all queued blocking work, and then keeps the only blocking thread busy until the result
/// is dropped. So that thread never runs at the same time as the tasks.
fn occupy_blocking_thread(previous: Option<mpsc::Sender<()>>) -> mpsc::Sender<()> {
    let (started, has_started) = mpsc::channel();
    let (occupant, released) = mpsc::channel();
    tokio::task::spawn_blocking(move || {
        started.send(()).unwrap();
        released.recv().ok()
    });
    drop(previous);
    has_started.recv().unwrap();
    occupant
}
