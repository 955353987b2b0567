//! Redirects the C library's clock and randomness to `src/system.rs`.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    for function in ["clock_gettime", "getrandom", "getpid", "dlsym"] {
        println!("cargo::rustc-link-arg=-Wl,--wrap={function}");
    }
}
