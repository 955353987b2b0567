//! Chooses among builds of Pontoon for different architectures.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

/// The numbers of ELF's `e_machine`, with the names of `uname` and of Go.
const ARCHITECTURES: [(u16, &str, &str); 2] = [(62, "x86_64", "amd64"), (183, "aarch64", "arm64")];

/// Executables with their architectures, in the words of `uname`.
#[derive(Debug)]
pub(crate) struct Binaries(Vec<(&'static str, PathBuf)>);

impl Binaries {
    /// # Errors
    /// When a file cannot be read, or two have the same architecture.
    pub(crate) fn read(files: &[PathBuf]) -> anyhow::Result<Self> {
        let mut all = Self(Vec::new());
        for file in files {
            let name = file.display();
            let architecture = architecture_of(file).with_context(|| format!("read {name}"))?;
            if let Some(other) = all.find(architecture) {
                bail!(
                    "{} and {name} are both for {architecture}; pass only one binary per \
                     architecture",
                    other.display()
                );
            }
            all.0.push((architecture, file.clone()));
        }
        Ok(all)
    }

    /// The one for an architecture, by either of its names.
    pub(crate) fn find(&self, architecture: &str) -> Option<&Path> {
        let wanted = uname_of(architecture);
        self.0.iter().find(|(name, _)| *name == wanted).map(|(_, file)| file.as_path())
    }
}

/// Whether this is the architecture of the running binary, by either of its names.
pub(crate) fn is_own(architecture: &str) -> bool {
    uname_of(architecture) == std::env::consts::ARCH
}

fn uname_of(name: &str) -> &str {
    ARCHITECTURES.iter().find(|(.., go)| *go == name).map_or(name, |(_, uname, _)| uname)
}

/// Any other file counts as one for this computer. Running it will tell.
fn architecture_of(file: &Path) -> std::io::Result<&'static str> {
    let mut header = Vec::new();
    File::open(file)?.take(20).read_to_end(&mut header)?;

    let machine = match header[..] {
        [0x7f, b'E', b'L', b'F', .., low, high] => u16::from_le_bytes([low, high]),
        _ => 0,
    };
    let known = ARCHITECTURES.iter().find(|(number, ..)| *number == machine);
    Ok(known.map_or(std::env::consts::ARCH, |(_, name, _)| name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_architecture_gets_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let [x86, arm] = [("x86", 62), ("arm", 183)].map(|(name, machine)| {
            let file = dir.path().join(name);
            std::fs::write(&file, [&b"\x7fELF"[..], &[0; 14], &[machine, 0, 1, 0]].concat())
                .unwrap();
            file
        });

        let both = Binaries::read(&[arm.clone(), x86.clone()]).unwrap();
        let found = ["amd64", "x86_64", "arm64", "aarch64"].map(|name| both.find(name).unwrap());
        assert_eq!(found, [&x86, &x86, &arm, &arm]);
        assert_eq!(both.find("riscv64"), None);

        let error = Binaries::read(&[arm.clone(), arm]).unwrap_err().to_string();
        assert!(error.contains("are both for aarch64"), "{error}");
    }

    #[test]
    fn this_program_has_its_own_architecture() {
        assert!(is_own(architecture_of(Path::new("/proc/self/exe")).unwrap()));
    }
}
