//! `cargo xtask size`: how large a binary is, and how much of it is machine code.

use std::path::Path;

use anyhow::{Context, Result};

use crate::command::{self, CommandExt};

/// A sentence with the sizes of an executable.
pub(crate) fn of(executable: &Path) -> Result<String> {
    let path = executable.display();
    let file_bytes = executable.metadata().with_context(|| format!("cannot read {path}"))?.len();

    // binutils, which has this program, comes with gcc.
    let sections = command::new("size").arg("--format=sysv").arg(executable).read()?;
    let code_bytes = code_bytes(&sections).with_context(|| format!("{path} has no code"))?;

    let megabytes = |bytes: u64| bytes as f64 / 1e6;
    let (code, file) = (megabytes(code_bytes), megabytes(file_bytes));
    Ok(format!("{code:.1} MB of machine code in {file:.1} MB: {path}"))
}

fn code_bytes(sections: &str) -> Option<u64> {
    let row = sections.lines().find_map(|line| line.strip_prefix(".text "))?;
    row.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_code_section_counts() {
        let sections = "section  size  addr\n.rodata  70  8\n.text.hot  5  78\n.text  9000  83\n";
        assert_eq!(code_bytes(sections), Some(9000));
        assert_eq!(code_bytes("Total  0\n"), None);
    }
}
