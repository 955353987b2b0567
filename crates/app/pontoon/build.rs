//! Makes a release build smaller with those options of the linker that work on this computer.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::{env, fs, io};

const LINKER_OPTIONS: [&str; 2] = [
    // Each crate compiles the generic code that it uses, so a binary has many functions twice or
    // more. lld, which Rust brings for x86-64, keeps one of each. GNU ld refuses the option.
    "-Wl,--icf=all",
    // Every process reads all relocations when it starts. This packs them into a fiftieth of the
    // space, and needs glibc 2.36.
    "-Wl,-z,pack-relative-relocs",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");

    // In a debugger, a folded function has the name of any identical function.
    if variable("PROFILE") != "release" {
        return Ok(());
    }

    for option in LINKER_OPTIONS {
        if works(option)? {
            println!("cargo::rustc-link-arg-bins={option}");
        }
    }
    Ok(())
}

/// Links an empty program as cargo will link the binary, but with this option, and runs it.
fn works(option: &str) -> io::Result<bool> {
    let directory = PathBuf::from(variable("OUT_DIR"));
    fs::write(directory.join("empty.rs"), "fn main() {}")?;

    let mut rustc = Command::new(variable("RUSTC"));
    rustc.current_dir(&directory).args(["empty.rs", "--target", &variable("TARGET")]);
    rustc.args(variable("CARGO_ENCODED_RUSTFLAGS").split('\x1f').filter(|flag| !flag.is_empty()));
    if let Ok(linker) = env::var("RUSTC_LINKER") {
        rustc.arg(format!("-Clinker={linker}"));
    }
    rustc.arg(format!("-Clink-arg={option}"));

    let succeeds = |command: &mut Command| {
        command.stderr(Stdio::null()).status().is_ok_and(|status| status.success())
    };
    Ok(succeeds(&mut rustc) && succeeds(&mut Command::new(directory.join("empty"))))
}

fn variable(name: &str) -> String {
    env::var(name).expect("cargo sets this variable for build scripts")
}
