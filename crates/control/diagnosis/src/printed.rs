//! Picks the line of an app's last output that most likely says why it has failed.

use pontoon_model::text::cut_at;

const LINE_MAX: usize = 200;
const ERROR_WORDS: [&str; 4] = ["error", "exception", "fatal", "panic"];

/// `cause` is that of a deployment: one line, and then the output, indented by two spaces. Python
/// ends with its error, while other runtimes follow it with indented stack frames and a footer.
pub(crate) fn error_line(cause: &str) -> Option<String> {
    let output = cause.lines().skip(1).map_while(|line| line.strip_prefix("  "));
    let mut lines = Vec::from_iter(output.map(without_controls));
    lines.retain(|line| !line.trim().is_empty());

    let names_error = |line: &&String| {
        let line = line.to_lowercase();
        !line.starts_with(' ') && ERROR_WORDS.iter().any(|word| line.contains(word))
    };
    let line = lines.iter().rfind(names_error).or(lines.last())?;
    Some(cut_at(line.trim(), LINE_MAX))
}

/// Removes colors, and replaces other control characters with spaces.
fn without_controls(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once(char::is_alphabetic).map_or("", |(_, text)| text));
    String::from_iter(std::iter::once(first).chain(rest)).replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_is_found_among_stack_frames() {
        for (output, expected) in [
            ("Traceback:\n  File \"errors.py\"\nImportError: no flask", "ImportError: no flask"),
            ("Error: no express\n    at onError (a.js:1)\n}\n\nNode.js v26", "Error: no express"),
            ("panic: no port\n\ngoroutine 1:\n\t/app/errors.go:9", "panic: no port"),
            ("starting\n\x1b[31mno paper\x1b[0m\n", "no paper"),
        ] {
            let indented = String::from_iter(output.lines().map(|line| format!("\n  {line}")));
            let cause = format!("web failed, after printing:{indented}\nThe disk is full");
            assert_eq!(error_line(&cause).as_deref(), Some(expected));
        }
        assert_eq!(error_line("web failed\nthe rollback also failed"), None);
    }
}
