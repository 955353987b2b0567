//! Finds out why the kernel has refused to execute a file. Its error is often misleading: a missing
//! interpreter is "No such file or directory", although the program exists.
//!
//! This runs in the container with the program's credentials, so it reads only what the program
//! could read. The files are untrusted.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{Access, Mode, OFlags, StatVfsMountFlags};
use rustix::io::Errno;

/// How much of a file is read. Linkers put the name of the loader near the start.
const HEAD_BYTES: usize = 4096;
/// How many interpreters of interpreters are examined.
const DEPTH_MAX: usize = 4;
/// The type of the ELF program header that names the loader.
const PT_INTERP: usize = 3;
/// ELF's numbers for CPUs, with the names that image platforms use.
const ELF_MACHINES: [(usize, &str); 9] = [
    (3, "386"),
    (8, "mips"),
    (20, "ppc"),
    (21, "ppc64"),
    (22, "s390x"),
    (40, "arm"),
    (62, "amd64"),
    (183, "arm64"),
    (243, "riscv64"),
];
const THIS_CPU: &str = if cfg!(target_arch = "x86_64") {
    "amd64"
} else if cfg!(target_arch = "aarch64") {
    "arm64"
} else {
    std::env::consts::ARCH
};

/// What the start of a file says about how it runs.
#[derive(Debug, PartialEq, Eq)]
enum Format {
    Script { interpreter: PathBuf },
    Elf { cpu: &'static str, loader: Option<PathBuf> },
    OtherSystem(&'static str),
    Empty,
    Unknown,
}

/// The cause of `error`, with which `execve` has failed for this path; `None` if there is nothing
/// to add to the error.
pub(super) fn explain(path: &Path, error: Errno) -> Option<String> {
    explain_at(path, error, 0)
}

fn explain_at(path: &Path, error: Errno, depth: usize) -> Option<String> {
    let metadata = fs::metadata(path).ok()?;
    if error == Errno::ACCESS
        && let Some(why) = why_denied(path, &metadata)
    {
        return Some(why);
    }
    if !metadata.is_file() || depth > DEPTH_MAX {
        return None;
    }

    let is_missing = matches!(error, Errno::NOENT | Errno::NOTDIR);
    let Some(format) = read_format(path) else {
        return is_missing.then(|| "its interpreter or loader is missing".to_owned());
    };
    let (role, needed) = match format {
        Format::Script { interpreter } => ("interpreter", interpreter),
        format if error == Errno::NOEXEC => return Some(why_wrong_format(&format)),
        Format::Elf { loader: Some(loader), .. } => ("loader", loader),
        _ => return is_missing.then(|| "its interpreter or loader is missing".to_owned()),
    };

    if !is_missing || needed.exists() {
        let why = explain_at(&needed, error, depth + 1)?;
        Some(format!("its {role} {needed:?} cannot run: {why}"))
    } else if needed.as_os_str().as_bytes().ends_with(b"\r") {
        Some("the script has Windows line endings (CRLF); save it with LF".to_owned())
    } else if role == "loader" {
        Some(format!(
            "its loader {needed:?} is missing; build it for the image's C library, or link it \
             statically"
        ))
    } else {
        Some(format!("its interpreter {needed:?} is missing"))
    }
}

/// Why this user may not execute the file itself.
fn why_denied(path: &Path, metadata: &fs::Metadata) -> Option<String> {
    let is_noexec = |mount: rustix::fs::StatVfs| mount.f_flag.contains(StatVfsMountFlags::NOEXEC);
    let mode = metadata.mode() & 0o7777;
    if metadata.is_dir() {
        Some("it is a directory".to_owned())
    } else if !metadata.is_file() {
        Some("it is not a regular file".to_owned())
    } else if rustix::fs::statvfs(path).is_ok_and(is_noexec) {
        Some("its file system is mounted with noexec".to_owned())
    } else if mode & 0o111 == 0 {
        Some("it is not executable; run chmod +x on it".to_owned())
    } else if rustix::fs::access(path, Access::EXEC_OK).is_err() {
        let user = rustix::process::getuid().as_raw();
        let owner = format!("{}:{}", metadata.uid(), metadata.gid());
        Some(format!("user {user} may not execute it (owner {owner}, mode {mode:o})"))
    } else {
        None
    }
}

fn why_wrong_format(format: &Format) -> String {
    match format {
        Format::Elf { cpu, .. } if *cpu != THIS_CPU => {
            format!("it was built for {cpu}, but this server is {THIS_CPU}")
        }
        Format::Elf { .. } | Format::Script { .. } => "it is damaged, or not a program".to_owned(),
        Format::OtherSystem(system) => format!("it was built for {system}, not for Linux"),
        Format::Empty => "the file is empty".to_owned(),
        Format::Unknown => "it is not a Linux program; a script must start with #!".to_owned(),
    }
}

fn read_format(path: &Path) -> Option<Format> {
    // The container may have replaced the file with a FIFO or a terminal meanwhile.
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty()).ok()?);
    let mut head = vec![0; HEAD_BYTES];
    let length = file.read_at(&mut head, 0).ok()?;
    Some(parse_format(&head[..length]))
}

fn parse_format(head: &[u8]) -> Format {
    match head {
        [] => Format::Empty,
        [b'#', b'!', rest @ ..] => {
            let line = rest.split(|byte| *byte == b'\n').next().unwrap_or_default();
            let mut words = line.split(|byte| matches!(byte, b' ' | b'\t' | 0));
            match words.find(|word| !word.is_empty()) {
                Some(word) => Format::Script { interpreter: OsStr::from_bytes(word).into() },
                None => Format::Unknown,
            }
        }
        [0x7f, b'E', b'L', b'F', class, order, ..] => {
            let elf = Elf { head, is_64_bit: *class == 2, is_big_endian: *order == 2 };
            Format::Elf { cpu: elf.cpu(), loader: elf.loader() }
        }
        [b'M', b'Z', ..] => Format::OtherSystem("Windows"),
        [0xcf, 0xfa, 0xed, 0xfe, ..] => Format::OtherSystem("macOS"),
        _ => Format::Unknown,
    }
}

/// The start of an ELF file. The offsets of its fields are in elf(5).
struct Elf<'a> {
    head: &'a [u8],
    is_64_bit: bool,
    is_big_endian: bool,
}

impl Elf<'_> {
    fn cpu(&self) -> &'static str {
        let machine = self.number(18, 2);
        let known = ELF_MACHINES.iter().find(|(number, _)| Some(*number) == machine);
        known.map_or("another CPU", |(_, name)| name)
    }

    fn loader(&self) -> Option<PathBuf> {
        let word = if self.is_64_bit { 8 } else { 4 };
        let table = self.number(24 + word, word)?;
        let entry_size = self.number(30 + 3 * word, 2)?;
        let entries = self.number(32 + 3 * word, 2)?;

        let mut headers = (0..entries).filter_map(|index| table.checked_add(index * entry_size));
        let header = headers.find(|header| self.number(*header, 4) == Some(PT_INTERP))?;
        let name = self.head.get(self.number(header + word, word)?..)?;
        let length = name.iter().position(|byte| *byte == 0)?;
        Some(OsStr::from_bytes(&name[..length]).into())
    }

    fn number(&self, offset: usize, size: usize) -> Option<usize> {
        let bytes = self.head.get(offset..)?.get(..size)?.iter();
        let append = |number: usize, byte: &u8| (number << 8) | usize::from(*byte);
        Some(if self.is_big_endian { bytes.fold(0, append) } else { bytes.rev().fold(0, append) })
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use proptest::prelude::*;

    use super::*;

    /// A 64-bit, little-endian program whose second program header names its loader.
    fn elf(machine: u8, loader: &str) -> Vec<u8> {
        let mut file = [0; 176];
        file[..6].copy_from_slice(b"\x7fELF\x02\x01");
        for (offset, value) in [(18, machine), (32, 64), (54, 56), (56, 2), (120, 3), (128, 176)] {
            file[offset] = value;
        }
        [&file[..], loader.as_bytes(), &[0]].concat()
    }

    fn write(path: &Path, content: &[u8], mode: u32) {
        fs::write(path, content).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    }

    #[test]
    fn the_cause_is_found_in_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("program");
        let needs_musl = elf(62, "/absent/ld-musl.so");
        let for_s390 = elf(22, "/lib/ld.so");
        for (content, error, expected) in [
            (
                &b"#! /absent/bash -e\n"[..],
                Errno::NOENT,
                r#"interpreter "/absent/bash" is missing"#,
            ),
            (b"#!/absent/bash\necho\r\n", Errno::NOENT, "is missing"),
            (b"#!/bin/sh\r\n", Errno::NOENT, "Windows line endings"),
            (b"#!/\n", Errno::ACCESS, r#"its interpreter "/" cannot run: it is a directory"#),
            (&needs_musl, Errno::NOENT, r#"its loader "/absent/ld-musl.so" is missing"#),
            (&for_s390, Errno::NOEXEC, "built for s390x, but this server is "),
            (b"\xcf\xfa\xed\xfe", Errno::NOEXEC, "built for macOS"),
            (b"echo hello\n", Errno::NOEXEC, "must start with #!"),
            (b"", Errno::NOEXEC, "empty"),
        ] {
            write(&program, content, 0o755);
            let why = explain(&program, error).unwrap_or_default();
            assert!(why.contains(expected), "{expected}: {why}");
        }

        write(&program, b"#!/bin/sh\n", 0o644);
        assert!(explain(&program, Errno::ACCESS).unwrap().contains("chmod +x"));
        assert_eq!(explain(&program, Errno::TOOBIG), None);
        assert_eq!(explain(&dir.path().join("absent"), Errno::NOENT), None);
    }

    #[test]
    fn interpreters_are_examined_but_not_forever() {
        let dir = tempfile::tempdir().unwrap();
        let script = dir.path().join("script");
        let shell = dir.path().join("shell");
        write(&script, format!("#!{}\n", shell.display()).as_bytes(), 0o755);

        write(&shell, &elf(62, "/absent/ld.so"), 0o755);
        let why = explain(&script, Errno::NOENT).unwrap();
        assert!(why.contains(r#"shell" cannot run: its loader "/absent/ld.so""#), "{why}");

        write(&shell, format!("#!{}\n", script.display()).as_bytes(), 0o755);
        assert_eq!(explain(&script, Errno::LOOP), None);
    }

    proptest! {
        #[test]
        fn damaged_programs_never_cause_a_panic(
            changes in proptest::collection::vec((4..176_usize, any::<u8>()), 0..40),
            length in 0..190_usize,
        ) {
            let mut file = elf(62, "/lib/ld.so");
            for (offset, byte) in changes {
                file[offset] = byte;
            }
            file.truncate(length);
            parse_format(&file);
        }
    }
}
