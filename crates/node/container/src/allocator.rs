//! Keeps the allocator from holding memory without need: free pages, and huge ones.

// We use mimalloc because glibc's allocator took a quarter of the CPU time of a put (37 µs instead
// of 27, with 256 clients). jemalloc needs `make`, and musl's allocator is slower. Transparent huge
// pages made an empty store take 52 MB instead of 32, and no faster. The feature `no_thp` only
// stops asking for them, so we also use `MADV_NOHUGEPAGE`, which unlike `PR_SET_THP_DISABLE` isn't
// inherited by containers.

#![expect(unsafe_code, reason = "the allocator's crate does not offer these calls")]

use std::cell::Cell;
use std::fs::read_to_string;
use std::ops::Range;
use std::time::{Duration, Instant};

// Links the allocator, from which this crate needs nothing else.
extern crate mimalloc as _;

/// The minimum time between two collections in a thread. Each visits the pages of its heap.
const COLLECT_INTERVAL: Duration = Duration::from_secs(1);
/// The allocator's own choice for its first arena.
const ARENA_BYTES: usize = 1 << 30;

unsafe extern "C" {
    fn mi_collect(force: bool);
    fn mi_process_init();
    fn mi_reserve_os_memory(size: usize, commit: bool, allow_large: bool) -> libc::c_int;
}

thread_local! {
    static LAST_COLLECTION: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Releases the pages of this thread's heap in which other threads have freed everything. Call it
/// whenever a thread becomes idle: on its own, mimalloc may find them only after thousands of
/// further allocations, and an idle thread makes few.
pub fn collect_free_memory() {
    let now = Instant::now();
    if LAST_COLLECTION.get().is_some_and(|last| now.duration_since(last) < COLLECT_INTERVAL) {
        return;
    }
    LAST_COLLECTION.set(Some(now));
    // SAFETY: it has no preconditions, also in a thread that has no heap.
    unsafe { mi_collect(false) };
}

/// Returns free memory to the kernel now, instead of seconds later. Call it between a step that has
/// freed much, and one that allocates for good. Otherwise the second reuses the pages of the first,
/// and a single small object can keep 64 KiB resident.
pub fn release_free_memory() {
    // SAFETY: it has no preconditions, also in a thread that has no heap.
    unsafe { mi_collect(true) };
}

/// Runs before `main`, because Rust's runtime allocates before it calls that. The priority puts it
/// before the allocator's own constructor, which would turn huge pages off for all children too.
#[used]
// SAFETY: the section has pointers to functions of C, which may ignore their arguments.
#[unsafe(link_section = ".init_array.00100")]
static AT_START: extern "C" fn() = avoid_huge_pages;

/// Keeps transparent huge pages out of the allocator's first arena, which has a GiB. Kernels such
/// as Debian's use them unasked, and they would be most of an idle daemon and of each shim.
///
/// The advice ends with `execve`. `PR_SET_THP_DISABLE` would pass to containers, whose programs may
/// want huge pages, so it is set only until the arena exists.
extern "C" fn avoid_huge_pages() {
    const NONE: libc::c_ulong = 0;
    // SAFETY: these two options touch no memory.
    let prctl =
        |option, value: libc::c_ulong| unsafe { libc::prctl(option, value, NONE, NONE, NONE) };
    if prctl(libc::PR_GET_THP_DISABLE, 0) != 0 {
        return;
    }

    prctl(libc::PR_SET_THP_DISABLE, 1);
    // The allocator may not have started yet. It would reserve the arena later, in the same way.
    let is_strict =
        read_to_string("/proc/sys/vm/overcommit_memory").is_ok_and(|mode| mode == "2\n");
    // SAFETY: both have no preconditions, and the first does nothing the second time.
    unsafe {
        mi_process_init();
        mi_reserve_os_memory(ARENA_BYTES, !is_strict, false);
    }

    let maps = read_to_string("/proc/self/maps").unwrap_or_default();
    for range in maps.lines().filter_map(anonymous_range) {
        let start = std::ptr::without_provenance_mut(range.start);
        // SAFETY: this advice changes no content.
        unsafe { libc::madvise(start, range.len(), libc::MADV_NOHUGEPAGE) };
    }
    prctl(libc::PR_SET_THP_DISABLE, 0);
}

/// The addresses in a line of `/proc/self/maps`, if it is about plain anonymous memory. Some
/// kernels show the name that the allocator has given it.
fn anonymous_range(line: &str) -> Option<Range<usize>> {
    let mut fields = line.split_whitespace();
    let (start, end) = fields.next()?.split_once('-')?;
    let address = |hex| usize::from_str_radix(hex, 16).ok();
    let is_anonymous = fields.nth(4).is_none_or(|name| name.starts_with("[anon:"));
    is_anonymous.then_some(address(start)?..address(end)?)
}

#[cfg(test)]
mod tests {
    use std::alloc::{GlobalAlloc, Layout};

    use super::*;

    #[test]
    fn a_thread_without_a_heap_has_nothing_to_collect() {
        // These tests have another allocator.
        std::thread::spawn(collect_free_memory).join().unwrap();
        std::thread::spawn(release_free_memory).join().unwrap();
    }

    #[test]
    fn the_allocator_has_no_huge_pages_and_children_can() {
        let status = read_to_string("/proc/self/status").unwrap();
        let kernel_has_them = std::fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap();
        assert_eq!(status.contains("THP_enabled:\t1"), kernel_has_them);

        // SAFETY: the size is not zero.
        let address = unsafe { mimalloc::MiMalloc.alloc(Layout::new::<[u8; 100_000]>()) }.addr();
        let has_address = |line: &&str| anonymous_range(line).is_some_and(|r| r.contains(&address));
        let smaps = read_to_string("/proc/self/smaps").unwrap();
        let mut mapping = smaps.lines().skip_while(|line| !has_address(line));
        let flags = mapping.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert_eq!(flags.split(' ').any(|flag| flag == "nh"), kernel_has_them, "{flags}");
    }

    #[test]
    fn only_anonymous_memory_gets_the_advice() {
        for (name, expected) in [
            ("", Some(0x1000..0xa000)),
            ("  [anon:mimalloc]", Some(0x1000..0xa000)),
            ("  [stack]", None),
            ("  /usr/bin/pontoon", None),
        ] {
            let line = format!("1000-a000 rw-p 00000000 00:00 0 {name}");
            assert_eq!(anonymous_range(&line), expected, "{name}");
        }
    }
}
