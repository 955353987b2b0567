//! Shortens a script that would barely fit in a URL.

use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;

/// A script that unpacks this one and runs it, with the same arguments and standard input.
pub(super) fn compress(script: &str) -> String {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::best());
    let packed = gzip.write_all(script.as_bytes()).and_then(|()| gzip.finish());
    let packed = STANDARD.encode(packed.expect("memory can be written"));
    // With the pipeline inside `eval`, a missing tool would look like an empty script that succeeds.
    format!("unpacked=$(echo {packed} | base64 -d | gzip -dc) && eval \"$unpacked\"")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::compress;

    #[test]
    fn a_compressed_script_runs_as_the_original_or_fails() {
        let script = compress("set -e\necho \"$0 $1\"\n(exit 78)\necho unreachable");
        let run = |script: &str| {
            let output =
                Command::new("bash").args(["-c", script, "postgres", "a b"]).output().unwrap();
            (output.status.code(), String::from_utf8(output.stdout).unwrap())
        };

        assert_eq!(run(&script), (Some(78), "postgres a b\n".to_owned()));
        assert_eq!(run(&format!("PATH=/nonexistent\n{script}")), (Some(127), String::new()));
    }
}
