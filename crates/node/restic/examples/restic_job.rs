//! The child process alone, for a benchmark that does not wait for a build of all of Pontoon.

/// The allocator of `pontoon`, so that the memory is the same.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    pontoon_restic::run_if_restic();
}
