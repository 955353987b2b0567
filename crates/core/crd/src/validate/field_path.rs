//! The paths by which a rule's `fieldPath` and a selectable field name a part of a schema:
//! `.spec.size`, or `.labels['a.b']`.

use crate::schema::Schema;

const UNEXPECTED_END: &str = "unexpected end of JSON path";

/// The path as in a cause, such as `labels[a.b]`, and the schema there.
pub(crate) fn resolve<'s>(
    mut schema: &'s Schema,
    mut rest: &str,
    allows_brackets: bool,
) -> Result<(String, &'s Schema), String> {
    let mut path = String::new();
    while !rest.is_empty() {
        let name;
        (name, rest) = match (rest.strip_prefix('.'), rest.strip_prefix('[')) {
            (Some(""), _) => return Err(UNEXPECTED_END.to_owned()),
            (Some(after), _) => {
                let (name, after) = split_name(after);
                (name.to_owned(), after)
            }
            (_, Some(after)) if allows_brackets => split_quoted(after)?,
            (_, Some(_)) => return Err("array notation is not allowed".to_owned()),
            _ => return Err(format!("expected [ or . but got: {}", split_name(rest).0)),
        };
        if schema.properties.is_empty() {
            path = format!("{path}[{name}]");
        } else {
            path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        }
        schema = schema.member(&name).ok_or("does not refer to a valid field")?;
    }
    Ok((path, schema))
}

fn split_name(text: &str) -> (&str, &str) {
    text.split_at(text.find(['.', '[', ']']).unwrap_or(text.len()))
}

/// Reads `'name']`.
fn split_quoted(text: &str) -> Result<(String, &str), String> {
    let mut rest = text.strip_prefix('\'').ok_or("expected single quoted string")?.chars();
    let mut name = String::new();
    loop {
        match rest.next().ok_or(UNEXPECTED_END)? {
            '\'' => return Ok((name, rest.as_str().strip_prefix(']').ok_or("expected ]")?)),
            '\\' => name.push(match rest.next().ok_or(UNEXPECTED_END)? {
                c @ ('\'' | '\\') => c,
                'a' => '\x07',
                'b' => '\x08',
                'f' => '\x0c',
                'n' => '\n',
                'r' => '\r',
                't' => '\t',
                'v' => '\x0b',
                c => return Err(format!("invalid escape char \\{c}")),
            }),
            c => name.push(c),
        }
    }
}
