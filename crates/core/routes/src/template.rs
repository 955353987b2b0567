//! Texts with values of the request in them, in nginx's syntax: `https://$host$request_uri`.

use serde::{Deserialize, Serialize};

/// A text with variables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Template(pub Vec<Part>);

/// A part of a [`Template`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Part {
    Text(String),
    /// A group of the route's regular expression.
    Group(u8),
    Scheme,
    /// The name of the host.
    Host,
    /// That with the port, if the client has sent one.
    Authority,
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    PathAndQuery,
    /// The same, encoded as the value of a parameter.
    EscapedPathAndQuery,
    Method,
    ClientAddress,
    /// A colon and this port, or else the listener's. Nothing if it is the usual one of the scheme.
    Port(Option<u16>),
    /// The path, with this text instead of the prefix that the route has matched.
    PathWithPrefix(String),
}

impl Template {
    /// Parses a text with `$name`, `${name}` and `$1` to `$9`.
    ///
    /// # Errors
    /// When it has an unknown variable, or what a header cannot have.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.bytes().any(|byte| !(b' '..=b'~').contains(&byte)) {
            return Err("use printable ASCII, and percent-encode the rest".to_owned());
        }
        let mut pieces = text.split('$');
        let mut parts = Vec::from_iter(pieces.next().map(|text| Part::Text(text.to_owned())));
        for piece in pieces {
            let is_in_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
            let (name, rest) = match piece.strip_prefix('{').and_then(|rest| rest.split_once('}')) {
                Some(braced) => braced,
                None if piece.starts_with(|c: char| c.is_ascii_digit()) => piece.split_at(1),
                None => piece.split_at(piece.find(|c| !is_in_name(c)).unwrap_or(piece.len())),
            };
            parts.extend([variable(name)?, Part::Text(rest.to_owned())]);
        }
        parts.retain(|part| !matches!(part, Part::Text(text) if text.is_empty()));
        Ok(Self(parts))
    }
}

fn variable(name: &str) -> Result<Part, String> {
    Ok(match name {
        "scheme" | "pass_access_scheme" => Part::Scheme,
        "host" => Part::Host,
        "http_host" | "best_http_host" => Part::Authority,
        "uri" => Part::Path,
        "args" | "query_string" => Part::Query,
        "is_args" => Part::QueryMark,
        "request_uri" => Part::PathAndQuery,
        "escaped_request_uri" => Part::EscapedPathAndQuery,
        "request_method" => Part::Method,
        "remote_addr" => Part::ClientAddress,
        _ => Part::Group(name.parse().map_err(|_| format!("the variable ${name} is unknown"))?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_end_where_their_names_do() {
        let text = |text: &str| Part::Text(text.to_owned());
        assert_eq!(
            Template::parse("https://$host/$12${uri}x").unwrap().0,
            [
                text("https://"),
                Part::Host,
                text("/"),
                Part::Group(1),
                text("2"),
                Part::Path,
                text("x")
            ]
        );
        assert_eq!(Template::parse("/$secret").unwrap_err(), "the variable $secret is unknown");
        assert!(Template::parse("/a\r\nSet-Cookie: b").is_err());
    }
}
