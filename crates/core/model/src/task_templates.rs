//! Secrets and configs with `--template-driver golang`. Of Go's template language, they have text,
//! comments, trimming, the [placeholders of services](crate::task_placeholders), and the functions
//! `env`, `secret` and `config`.

use crate::task_placeholders::{PlaceholderError, PlaceholderValues};

/// The name of the driver.
pub const DRIVER: &str = "golang";
/// The size of the largest file that a template may yield.
const EXPANDED_MAX: usize = 4 << 20;
/// How much of an action an error shows.
const SHOWN_CHARS: usize = 60;
/// White space in Go's templates.
const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

/// A call of a function, with the name of a variable or the target of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TemplateCall<'a> {
    Env(&'a str),
    Secret(&'a str),
    Config(&'a str),
}

enum Piece<'a> {
    Text(&'a str),
    Field(&'a str),
    Call(TemplateCall<'a>),
}

/// The fields that [`PlaceholderValues`] has.
const FIELDS: [&str; 9] = [
    ".Service.ID",
    ".Service.Name",
    ".Node.ID",
    ".Node.Hostname",
    ".Node.Platform.OS",
    ".Node.Platform.Architecture",
    ".Task.ID",
    ".Task.Slot",
    ".Task.Name",
];

/// Checks that a template has only what is supported.
///
/// # Errors
/// The first action that is malformed or not supported.
pub fn check(template: &[u8]) -> Result<(), String> {
    parse(template).map(drop)
}

/// The file that a template yields for a task. `call` returns `None` for a missing file.
///
/// # Errors
/// If the template is invalid, names a file that the task lacks, or yields too much.
pub fn expand(
    template: &[u8],
    values: &PlaceholderValues<'_>,
    call: &dyn Fn(TemplateCall<'_>) -> Option<Vec<u8>>,
) -> Result<Vec<u8>, PlaceholderError> {
    let mut file = Vec::new();
    for piece in parse(template).map_err(PlaceholderError::Invalid)? {
        match piece {
            Piece::Text(text) => file.extend(text.bytes()),
            Piece::Field(field) => file.extend(values.value(field)?.bytes()),
            Piece::Call(wanted) => match (call(wanted), wanted) {
                (Some(value), _) => file.extend(value),
                (None, TemplateCall::Env(_)) => {}
                (None, TemplateCall::Secret(target)) => return Err(missing("secret", target)),
                (None, TemplateCall::Config(target)) => return Err(missing("config", target)),
            },
        }
        if file.len() > EXPANDED_MAX {
            let why = format!("the template yields more than {EXPANDED_MAX} bytes");
            return Err(PlaceholderError::Invalid(why));
        }
    }
    Ok(file)
}

fn missing(kind: &str, target: &str) -> PlaceholderError {
    PlaceholderError::Invalid(format!("{kind} target {} not found", shown(target)))
}

fn shown(text: &str) -> String {
    text.chars().take(SHOWN_CHARS).collect()
}

fn parse(template: &[u8]) -> Result<Vec<Piece<'_>>, String> {
    let mut rest = std::str::from_utf8(template).map_err(|_| "the template is not UTF-8")?;
    let mut pieces = Vec::new();
    while let Some((mut before, mut after)) = rest.split_once("{{") {
        if let Some(trimmed) = after.strip_prefix('-').filter(|text| text.starts_with(SPACE)) {
            (before, after) = (before.trim_end_matches(SPACE), trimmed);
        }
        let unsupported = || {
            let action = shown(after.split("}}").next().unwrap_or_default());
            format!(
                "the action {{{{{action}}}}} is not supported; use env, secret, config, or a \
                 placeholder such as .Task.Slot"
            )
        };
        let (piece, end) = action(after.trim_start_matches(SPACE)).ok_or_else(unsupported)?;
        pieces.extend([Piece::Text(before), piece]);

        let end = end.trim_start_matches(SPACE);
        let trimmed = end.strip_prefix("-}}").map(|text| text.trim_start_matches(SPACE));
        rest = trimmed.or_else(|| end.strip_prefix("}}")).ok_or_else(unsupported)?;
    }
    pieces.push(Piece::Text(rest));
    Ok(pieces)
}

/// Parses the action at the start of a text, and returns it with what follows.
fn action(text: &str) -> Option<(Piece<'_>, &str)> {
    if let Some(comment) = text.strip_prefix("/*") {
        return Some((Piece::Text(""), comment.split_once("*/")?.1));
    }
    if let Some((literal, rest)) = string(text) {
        return Some((Piece::Text(literal), rest));
    }

    let (word, rest) = text.split_at(text.find(|c: char| !c.is_ascii_alphabetic() && c != '.')?);
    if FIELDS.contains(&word) {
        return Some((Piece::Field(word), rest));
    }
    let (argument, rest) = string(rest.trim_start_matches(SPACE))?;
    let call = match word {
        "env" => TemplateCall::Env(argument),
        "secret" => TemplateCall::Secret(argument),
        "config" => TemplateCall::Config(argument),
        _ => return None,
    };
    Some((Piece::Call(call), rest))
}

/// Parses a string without escapes at the start of a text.
fn string(text: &str) -> Option<(&str, &str)> {
    if let Some(raw) = text.strip_prefix('`') {
        return raw.split_once('`');
    }
    text.strip_prefix('"')?.split_once('"').filter(|(quoted, _)| !quoted.contains(['\\', '\n']))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::{ANNOTATION_SERVICE_UID, ANNOTATION_SLOT};

    fn expanded(template: &str) -> Result<String, PlaceholderError> {
        let uid = "f81d4fae-7dec-41d0-a765-00a0c91e6bf6";
        let annotations = json!({ANNOTATION_SLOT: "3", ANNOTATION_SERVICE_UID: uid});
        let pod = serde_json::from_value(json!({"uid": uid, "annotations": annotations})).unwrap();
        let values = PlaceholderValues {
            pod: &pod,
            restarts: 0,
            node_name: "n1",
            node_id: Some("id"),
            architecture: "x86_64",
        };
        let call = |call: TemplateCall<'_>| match call {
            TemplateCall::Env("A") => Some(b"a".to_vec()),
            TemplateCall::Secret("key") => Some(b"{{.Task.Slot}}".to_vec()),
            TemplateCall::Config("/large") => Some(vec![b'x'; EXPANDED_MAX]),
            _ => None,
        };
        expand(template.as_bytes(), &values, &call).map(|file| String::from_utf8(file).unwrap())
    }

    #[test]
    fn actions_are_replaced() {
        for (template, expected) in [
            ("plain }} text", "plain }} text"),
            ("{{.Task.Slot}} on {{ .Node.Hostname }}", "3 on n1"),
            (r#"{{ env "A" }}{{env `A`}}[{{ env "UNSET" }}]"#, "aa[]"),
            (r#"{{ secret "key" }}"#, "{{.Task.Slot}}"),
            ("a \n{{- .Task.Slot -}}\n b", "a3b"),
            (r#"{{/* }} */}}{{"{{"}}x{{"}}"}}"#, "{{x}}"),
        ] {
            assert_eq!(expanded(template).as_deref(), Ok(expected), "{template}");
        }
        for field in FIELDS {
            expanded(&format!("{{{{{field}}}}}")).unwrap();
        }
    }

    #[test]
    fn other_actions_are_refused_by_name() {
        for action in ["if .Task.Slot", ".Service.Labels", r#"env "A" | printf"#, "env", ""] {
            let error = check(format!("x {{{{{action}}}}}").as_bytes()).unwrap_err();
            assert!(error.starts_with(&format!("the action {{{{{action}}}}} is not")), "{error}");
        }
        assert!(check(b"{{ .Task.Slot").is_err() && check(b"\xff").is_err());
    }

    #[test]
    fn missing_and_huge_files_are_errors() {
        let invalid = |why: &str| Err(PlaceholderError::Invalid(why.to_owned()));
        assert_eq!(expanded(r#"{{secret "other"}}"#), invalid("secret target other not found"));
        let too_large = invalid("the template yields more than 4194304 bytes");
        assert_eq!(expanded(r#"x{{config "/large"}}"#), too_large);
    }
}
