//! Parses users' YAML files to a tree, within limits.
//!
//! A generic value such as JSON's would lose what readers need: each node's line and tag, repeated
//! keys, and how a number is written. The version `1.10` isn't `1.1`, and the commit `12e4567`
//! isn't infinity.

mod node;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::{panic, thread};

use serde::de::DeserializeOwned;
use serde_saphyr::granit_parser::{self, ErrorKind, Parser};
use serde_saphyr::{
    DuplicateKeyPolicy, ExternalMessageSource, NonFiniteFloatPolicy, UserMessageFormatter,
};

use crate::node::ParsedNode;
pub use crate::node::{Node, Value};

/// The parser is recursive, and a deep document would overflow the 2 MiB stack of a usual thread.
const STACK_BYTES_PER_LEVEL: usize = 128 << 10;

const TAG_BYTES_MAX: usize = 128;

/// The limits count each use of an anchor in full.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether `yes` and `off` are booleans and `0644` is octal, as they are for kubectl.
    pub is_yaml_1_1: bool,
    /// Whether a mapping can repeat a key. It then has all the entries.
    pub allows_duplicate_keys: bool,
    pub depth_max: usize,
    pub documents_max: usize,
    pub nodes_max: usize,
    /// The total size of all scalars.
    pub text_bytes_max: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            is_yaml_1_1: false,
            allows_duplicate_keys: false,
            depth_max: 64,
            documents_max: 100,
            nodes_max: 250_000,
            text_bytes_max: 32 << 20,
        }
    }
}

/// The text isn't valid YAML, or exceeds a limit.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {message}")]
pub struct YamlError {
    pub line: u64,
    pub message: String,
}

/// Parses the documents that aren't empty.
///
/// # Errors
/// If the text isn't valid YAML, or exceeds a limit.
pub fn documents(text: &str, options: Options) -> Result<Vec<Node>, YamlError> {
    parse(text, options, |text| {
        let documents: Vec<ParsedNode> =
            serde_saphyr::from_multiple_with_options(text, parser_options(options))?;
        Ok(documents.into_iter().map(|document| Node::new(document, text)).collect())
    })
}

/// Parses a file with one document into a struct.
///
/// # Errors
/// If the text isn't valid YAML, exceeds a limit, or doesn't match the struct.
pub fn from_str<T: DeserializeOwned + Send>(text: &str, options: Options) -> Result<T, YamlError> {
    parse(text, options, |text| serde_saphyr::from_str_with_options(text, parser_options(options)))
}

/// Calls the library on a thread with a large stack.
fn parse<T: Send>(
    text: &str,
    options: Options,
    deserialize: impl Fn(&str) -> Result<T, serde_saphyr::Error> + Send,
) -> Result<T, YamlError> {
    let run = move || parse_here(text, options, deserialize);
    thread::scope(|scope| {
        let builder = thread::Builder::new().stack_size(options.depth_max * STACK_BYTES_PER_LEVEL);
        let parser = builder.spawn_scoped(scope, run).map_err(|error| YamlError {
            line: 1,
            message: format!("can't start the parser: {error}"),
        })?;
        parser.join().unwrap_or_else(|payload| panic::resume_unwind(payload))
    })
}

fn parse_here<T>(
    text: &str,
    options: Options,
    deserialize: impl Fn(&str) -> Result<T, serde_saphyr::Error>,
) -> Result<T, YamlError> {
    let mut text = Cow::Borrowed(pontoon_text::without_byte_order_mark(text));
    let mut parsed_bytes = 0;
    loop {
        check_tags(&text)?;
        let error = match deserialize(&text) {
            Ok(parsed) => return Ok(parsed),
            Err(error) => error,
        };

        // Docker and kubectl accept `"value"# comment`, and the parser has no option for that.
        parsed_bytes += text.len();
        match unseparated_comment(&error) {
            Some(offset) if parsed_bytes <= options.text_bytes_max => {
                text.to_mut().insert(offset, ' ');
            }
            _ => return Err(describe(&error, &text)),
        }
    }
}

/// Parses a configuration file with kubectl's rules. An empty file is null.
///
/// # Errors
/// If the text isn't one valid YAML document.
pub fn to_json(text: &str) -> Result<serde_json::Value, YamlError> {
    let documents = documents(text, Options { is_yaml_1_1: true, ..Options::default() })?;
    match documents.as_slice() {
        [] => Ok(serde_json::Value::Null),
        [only] => Ok(only.to_json()),
        [_, second, ..] => {
            Err(YamlError { line: second.line, message: "expected only one document".to_owned() })
        }
    }
}

/// Each use of an anchor copies its tags, and the library's limits don't count those copies. It
/// buffers some of them before we see a node, so this check comes first.
fn check_tags(text: &str) -> Result<(), YamlError> {
    if !text.contains('!') {
        return Ok(());
    }

    // With the options of `parser_options`, both passes stop at the same syntax error.
    let options = granit_parser::options! { bom_inside_document_as_content: true };
    for (event, span) in Parser::new_from_str_with_options(text, options).map_while(Result::ok) {
        let Some((prefix, suffix)) = event.tag().map(granit_parser::Tag::parts) else { continue };
        if prefix.len() + suffix.len() > TAG_BYTES_MAX {
            let message = format!("a tag is longer than {TAG_BYTES_MAX} bytes");
            return Err(YamlError { line: span.start.line() as u64, message });
        }
    }
    Ok(())
}

fn parser_options(options: Options) -> serde_saphyr::Options {
    let duplicate_keys = match options.allows_duplicate_keys {
        true => DuplicateKeyPolicy::PassThrough,
        false => DuplicateKeyPolicy::Error,
    };
    serde_saphyr::options! {
        strict_booleans: !options.is_yaml_1_1,
        legacy_octal_numbers: options.is_yaml_1_1,
        duplicate_keys: duplicate_keys,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        bom_inside_document_as_content: true,
        // For the number fields of a struct. In a tree, quoted scalars stay strings.
        coerce_quoted_scalars: true,
        // Snippets could show secrets.
        with_snippet: false,
        budget: serde_saphyr::budget! {
            max_depth: options.depth_max,
            max_documents: options.documents_max,
            max_nodes: options.nodes_max,
            max_total_scalar_bytes: options.text_bytes_max,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: options.nodes_max },
    }
}

/// The offset of the `#`, if the error is a comment without a space before it.
fn unseparated_comment(error: &serde_saphyr::Error) -> Option<usize> {
    let serde_saphyr::Error::ExternalMessage { source, .. } = error.original_error() else {
        return None;
    };
    let ExternalMessageSource::Parser(error) = source.as_ref() else { return None };
    error.marker().byte_offset().filter(|_| matches!(error.kind(), ErrorKind::CommentNotSeparated))
}

fn describe(error: &serde_saphyr::Error, text: &str) -> YamlError {
    let mut message = error.render_with_formatter(&UserMessageFormatter);
    // Text from web pages has these, and editors don't show them.
    if let Some(index) = text.lines().position(|line| line.contains('\u{a0}')) {
        message += &format!(
            "; line {} has a no-break space, which YAML doesn't treat as whitespace; replace it \
             with a regular space",
            index + 1
        );
    }
    YamlError { line: error.location().map_or(1, |location| location.line()), message }
}
