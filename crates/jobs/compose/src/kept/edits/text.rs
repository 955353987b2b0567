//! Changes one entry in the text of a Compose file, and keeps the rest with its comments.
//!
//! The parser says where each node is. An anchor can make a change reach other services, and a
//! merge key can make it miss, so the caller must load the result and check it.

use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, Span, StructureStyle};

/// The tree is dropped recursively.
const DEPTH_MAX: usize = 64;
const ENVIRONMENT: &str = "environment";

struct Node {
    range: Range<usize>,
    kind: Kind,
    is_flow: bool,
    /// The items of a list, or the keys and values of a mapping in turn.
    children: Vec<Node>,
}

#[derive(PartialEq, Eq)]
enum Kind {
    /// A value that is left out, as in `KEY:`.
    Empty,
    Scalar(String),
    Alias,
    List,
    Map,
}

/// An entry of a mapping, or an item such as `NAME=VALUE`.
struct Entry<'n> {
    name: &'n str,
    value: &'n str,
    range: Range<usize>,
    /// `None` for an item.
    pair: Option<(&'n Node, &'n Node)>,
}

impl Node {
    fn text(&self) -> &str {
        match &self.kind {
            Kind::Scalar(text) => text,
            _ => "",
        }
    }

    fn get(&self, key: &str) -> Option<&Self> {
        let mut pairs = self.children.as_chunks::<2>().0.iter().filter(|_| self.kind == Kind::Map);
        pairs.find(|[name, _]| name.text() == key).map(|[_, value]| value)
    }

    fn entries(&self) -> Vec<Entry<'_>> {
        let mut entries = Vec::new();
        if self.kind == Kind::List {
            for item in &self.children {
                let (name, value) = item.text().split_once('=').unwrap_or((item.text(), ""));
                entries.push(Entry { name, value, range: item.range.clone(), pair: None });
            }
            return entries;
        }
        for [key, value] in self.children.as_chunks::<2>().0 {
            let range = key.range.start..value.range.end;
            let pair = Some((key, value));
            entries.push(Entry { name: key.text(), value: value.text(), range, pair });
        }
        entries
    }

    fn push(&mut self, mut child: Self, text: &str) {
        // The parser's position of an empty value may be anywhere after its key.
        if let Some(previous) = self.children.last().filter(|_| child.kind == Kind::Empty) {
            let rest = &text[previous.range.end..];
            let after_colon = rest.trim_start_matches([' ', '\t']).strip_prefix(':');
            let end = text.len() - after_colon.unwrap_or(rest).len();
            child.range = end..end;
        }
        self.range.end = child.range.end;
        self.children.push(child);
    }
}

/// The bytes of a span, without the whitespace at its end.
fn range_of(span: Span, text: &str) -> Option<Range<usize>> {
    let range = span.byte_range()?;
    let written = text.get(range.clone())?.trim_end_matches([' ', '\t', '\r', '\n']);
    Some(range.start..range.start + written.len())
}

/// The first document. `None` if it is invalid.
fn parse(text: &str) -> Option<Node> {
    let mut open = Vec::<Node>::new();
    for next in Parser::new_from_str(text) {
        let (event, span) = next.ok()?;
        let node = |kind: Kind, is_flow: bool| {
            Some(Node { range: range_of(span, text)?, kind, is_flow, children: Vec::new() })
        };
        let finished = match &event {
            Event::Scalar { value, .. } => {
                let is_empty = matches!(&text[range_of(span, text)?], "" | ":" | "-");
                node(if is_empty { Kind::Empty } else { Kind::Scalar(value.to_string()) }, false)?
            }
            Event::Alias { .. } => node(Kind::Alias, false)?,
            Event::SequenceStart { style, .. } | Event::MappingStart { style, .. } => {
                let is_list = matches!(event, Event::SequenceStart { .. });
                let kind = if is_list { Kind::List } else { Kind::Map };
                open.push(node(kind, matches!(style, StructureStyle::Flow))?);
                if open.len() > DEPTH_MAX {
                    return None;
                }
                continue;
            }
            Event::SequenceEnd { .. } | Event::MappingEnd { .. } => {
                let mut collection = open.pop()?;
                let start = span.start.byte_offset()?;
                if collection.is_flow && text.get(start..)?.starts_with([']', '}']) {
                    collection.range.end = start + 1;
                }
                collection
            }
            _ => continue,
        };
        match open.last_mut() {
            Some(parent) => parent.push(finished, text),
            None => return Some(finished),
        }
    }
    None
}

/// A text as a scalar that can't be taken for anything but that text.
fn scalar(text: &str, is_flow: bool) -> String {
    let is_safe = |c: char| {
        c.is_ascii_alphanumeric() || "_$=./@-".contains(c) || (!is_flow && ":{}".contains(c))
    };
    let is_keyword = ["null", "true", "false", "yes", "no", "on", "off", "y", "n"]
        .iter()
        .any(|word| text.eq_ignore_ascii_case(word));
    let starts_well = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '$' || c == '_');
    if starts_well && text.chars().all(is_safe) && !text.ends_with(':') && !is_keyword {
        return text.to_owned();
    }

    // JSON leaves these as they are, and YAML forbids them or takes them for line breaks.
    let escape = |c: char| match c {
        '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
            format!("\\u{:04x}", u32::from(c))
        }
        _ => c.to_string(),
    };
    serde_json::json!(text).to_string().chars().map(escape).collect()
}

fn pair(key: &str, value: &str, is_flow: bool) -> String {
    format!("{}: {}", scalar(key, is_flow), scalar(value, is_flow))
}

/// A Compose file. Its methods return the changed text, or `None` if they can't make the change.
pub(super) struct ComposeText<'t> {
    text: &'t str,
    root: Node,
}

impl<'t> ComposeText<'t> {
    pub(super) fn parse(text: &'t str) -> Option<Self> {
        Some(Self { text, root: parse(text)? })
    }

    fn service(&self, name: &str) -> Option<&Node> {
        self.root.get("services")?.get(name).filter(|service| service.kind == Kind::Map)
    }

    /// The names and the written values in a service's own `environment`.
    pub(super) fn environment(&self, service: &str) -> Vec<(&str, &str)> {
        let environment = self.service(service).and_then(|service| service.get(ENVIRONMENT));
        let entries = environment.map(Node::entries).unwrap_or_default();
        entries.iter().map(|entry| (entry.name, entry.value)).collect()
    }

    pub(super) fn with_image(&self, service: &str, image: &str) -> Option<String> {
        self.set(self.service(service)?, "image", image)
    }

    /// Compose interpolates the `value`.
    pub(super) fn with_variable(&self, service: &str, name: &str, value: &str) -> Option<String> {
        let service = self.service(service)?;
        let in_flow = pair(name, value, true);
        let entries = service.entries();
        let own = entries.iter().find(|entry| entry.name == ENVIRONMENT);
        let Some((key, environment)) = own.and_then(|entry| entry.pair) else {
            if service.is_flow {
                return self.append(service, &format!("{ENVIRONMENT}: {{{in_flow}}}"));
            }
            let start = self.line_start_of(service)?;
            let entry = pair(name, value, false);
            return self.append(service, &format!("{ENVIRONMENT}:{start}  {entry}"));
        };

        let entries = match environment.kind {
            Kind::List | Kind::Map => return self.set(environment, name, value),
            Kind::Alias => format!("<<: {}, {in_flow}", &self.text[environment.range.clone()]),
            Kind::Empty | Kind::Scalar(_) => in_flow,
        };
        Some(self.replace(key.range.end..environment.range.end, &format!(": {{{entries}}}")))
    }

    pub(super) fn without_variable(&self, service: &str, name: &str) -> Option<String> {
        let service = self.service(service)?;
        let environment = service.get(ENVIRONMENT)?;
        match environment.entries().as_slice() {
            [only] if only.name == name => self.remove(service, ENVIRONMENT),
            _ => self.remove(environment, name),
        }
    }

    fn set(&self, collection: &Node, name: &str, value: &str) -> Option<String> {
        let is_flow = collection.is_flow;
        let written = match collection.kind {
            Kind::List => scalar(&format!("{name}={value}"), is_flow),
            _ => pair(name, value, is_flow),
        };
        match collection.entries().into_iter().rfind(|entry| entry.name == name) {
            Some(old) => Some(self.replace(old.range, &written)),
            None => self.append(collection, &written),
        }
    }

    fn append(&self, collection: &Node, entry: &str) -> Option<String> {
        let (at, separator) = match (collection.children.last(), collection.is_flow) {
            (None, _) => (collection.range.end.checked_sub(1)?, String::new()),
            (Some(last), true) => (last.range.end, ", ".to_owned()),
            (Some(last), false) => (self.line_end(last.range.end), self.line_start_of(collection)?),
        };
        self.text.is_char_boundary(at).then(|| self.replace(at..at, &(separator + entry)))
    }

    fn remove(&self, collection: &Node, name: &str) -> Option<String> {
        let entries = collection.entries();
        let position = entries.iter().position(|entry| entry.name == name)?;
        let Range { start, end } = entries[position].range;
        let range = match (collection.is_flow, entries.get(position + 1)) {
            (true, Some(next)) => start..next.range.start,
            (true, None) => entries.get(position.checked_sub(1)?)?.range.end..end,
            (false, _) => {
                let previous = &self.text[..self.text[..start].rfind('\n')?];
                previous.strip_suffix('\r').unwrap_or(previous).len()..self.line_end(end)
            }
        };
        Some(self.replace(range, ""))
    }

    /// What begins a line of a block collection: the line break, the indentation, and any dash.
    fn line_start_of(&self, collection: &Node) -> Option<String> {
        let before = &self.text[..collection.children.first()?.range.start];
        let line_break = if self.text.contains("\r\n") { "\r\n" } else { "\n" };
        Some(format!("{line_break}{}", before.rsplit_once('\n')?.1))
    }

    fn line_end(&self, from: usize) -> usize {
        self.text[from..].find(['\r', '\n']).map_or(self.text.len(), |length| from + length)
    }

    fn replace(&self, range: Range<usize>, with: &str) -> String {
        [&self.text[..range.start], with, &self.text[range.end..]].concat()
    }
}
