//! Placeholders such as `{{.Task.Slot}}` in variables, host names and mounts. The agent replaces
//! them, so only those that it knows are accepted.

use crate::error::{DockerResult, invalid};

/// Stands for `{{` itself, as in any template of Go.
const BRACES: &str = "\"{{\"";
const FIELDS: &[&str] = &[
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Name",
    ".Task.Slot",
];

/// Checks the placeholders in `text`, and returns whether there are any. `what` names the option in
/// the error.
///
/// # Errors
/// 400 for a placeholder that is malformed or unknown.
pub(super) fn check(what: &str, text: &str) -> DockerResult<bool> {
    let mut rest = text;
    while let Some((_, after)) = rest.split_once("{{") {
        let Some((field, after)) = after.split_once("}}") else {
            return Err(invalid(format!(
                "expanding {what} failed: {text:?} has no }}}} after {{{{"
            )));
        };
        let field = field.trim();
        if !FIELDS.contains(&field) && field != BRACES {
            return Err(invalid(format!(
                "expanding {what} failed: {{{{{field}}}}} is not supported; use one of {}",
                FIELDS.join(", ")
            )));
        }
        rest = after;
    }
    Ok(rest.len() < text.len())
}

/// Replaces each placeholder by a letter, so that the result can be validated, for example as a
/// name.
pub(super) fn filled(text: &str) -> String {
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, (_, after))) =
        rest.split_once("{{").and_then(|(before, field)| Some((before, field.split_once("}}")?)))
    {
        filled.push_str(before);
        filled.push('x');
        rest = after;
    }
    filled + rest
}

#[cfg(test)]
mod tests {
    use super::{check, filled};

    #[test]
    fn only_known_placeholders_are_accepted() {
        assert_eq!(check("hostname", "web"), Ok(false));
        assert_eq!(check("hostname", "{{.Node.Hostname}}-{{ .Task.Slot }}"), Ok(true));
        assert_eq!(filled("data-{{.Task.Slot}}.{{.Node.ID}}"), "data-x.x");
        for text in ["{{.Nonsense}}", "{{.Task.Slot", "{{}}", "{{.Task.Slot}}{{x}}"] {
            assert!(check("hostname", text).unwrap_err().message.contains("hostname"), "{text}");
        }
    }
}
