//! Compresses the files below `assets`, and writes the table that embeds them.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::{env, fs};

use flate2::Compression;
use flate2::write::GzEncoder;

const ASSETS: &str = "assets";

fn main() -> io::Result<()> {
    writeln!(io::stdout(), "cargo::rerun-if-changed={ASSETS}")?;
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    let mut names = Vec::new();
    list(Path::new(ASSETS), "", &mut names)?;
    names.sort();
    // The digest only tells versions apart, so it need not be cryptographic.
    let (mut digest, mut rows) = (DefaultHasher::new(), String::new());
    for (index, name) in names.iter().enumerate() {
        let content = fs::read(Path::new(ASSETS).join(name))?;
        (name, &content).hash(&mut digest);
        let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
        gzip.write_all(&content)?;
        fs::write(out.join(format!("{index}.gz")), gzip.finish()?)?;
        rows += &format!("({name:?}, include_bytes!(\"{index}.gz\")),\n");
    }
    let table = format!(
        "const ASSETS_PATH: &str = \"/ui/assets/{:016x}\";\n\
         static FILES: &[(&str, &[u8])] = &[\n{rows}];\n",
        digest.finish()
    );
    fs::write(out.join("assets.rs"), table)
}

/// Adds the files below a directory, except hidden ones. `prefix` is its own name in the table.
fn list(dir: &Path, prefix: &str, names: &mut Vec<String>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') {
            continue;
        }
        match entry.file_type()?.is_dir() {
            true => list(&entry.path(), &format!("{prefix}{name}/"), names)?,
            false => names.push(format!("{prefix}{name}")),
        }
    }
    Ok(())
}
