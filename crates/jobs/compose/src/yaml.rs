//! Parses a Compose file to a tree whose nodes have their position in the file.
//!
//! All scalars are strings, because the expansion of variables yields strings; the readers of
//! fields convert them. Numbers are kept as they are written, so that the version `1.10` does not
//! become `1.1`, nor `infinity` a number.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pontoon_yaml::{Node, Options, Value};

use crate::error::{ComposeError, ComposeResult};

/// The prefix of YAML's standard tags, such as `!!str`. The parser has already applied those.
const STANDARD_TAGS: &str = "tag:yaml.org,2002:";

/// A file whose nodes know it.
#[derive(Debug, PartialEq, Eq)]
struct YamlFile {
    /// Its name in messages.
    name: String,
    /// The directory of its relative paths.
    directory: PathBuf,
}

/// The position of a node: file and line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct YamlPosition {
    file: Arc<YamlFile>,
    line: u64,
    /// The text that stands there, if it has got the value of a variable.
    template: Option<Arc<str>>,
}

impl YamlPosition {
    pub(crate) fn template(&self) -> Option<&str> {
        self.template.as_deref()
    }

    /// The same position, for a value that is that of a variable.
    pub(crate) fn of_variable(&self) -> Self {
        Self { template: Some("".into()), ..self.clone() }
    }

    /// The directory of the relative paths in the file.
    pub(crate) fn directory(&self) -> &Path {
        &self.file.directory
    }
}

impl fmt::Display for YamlPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.name, self.line)
    }
}

/// A node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct YamlNode {
    pub place: YamlPosition,
    pub value: YamlValue,
    pub merging: Merging,
}

/// The content of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum YamlValue {
    Null,
    Text(String),
    List(Vec<YamlNode>),
    Map(YamlMap),
}

/// The fields of a mapping.
pub(crate) type YamlMap = BTreeMap<String, YamlNode>;

/// How a node is merged with the same node of an earlier file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Merging {
    /// Merges collections, and replaces scalars.
    #[default]
    Usual,
    /// The tag `!override`: also replaces collections.
    Override,
    /// The tag `!reset`: removes the field.
    Reset,
}

impl YamlNode {
    /// A node with another value at the same position.
    pub(crate) fn instead(&self, value: YamlValue) -> Self {
        Self { place: self.place.clone(), value, merging: self.merging }
    }

    /// About how much memory a copy takes.
    pub(crate) fn bytes(&self) -> usize {
        size_of::<Self>()
            + match &self.value {
                YamlValue::Null => 0,
                YamlValue::Text(text) => text.len(),
                YamlValue::List(items) => items.iter().map(Self::bytes).sum(),
                YamlValue::Map(map) => {
                    map.iter().map(|(name, node)| name.len() + node.bytes()).sum()
                }
            }
    }

    /// The fields; `None` if this is not a mapping.
    pub(crate) fn map(&self) -> Option<&YamlMap> {
        match &self.value {
            YamlValue::Map(map) => Some(map),
            _ => None,
        }
    }

    /// The string; `None` if this is null or not a scalar.
    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            YamlValue::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Replaces each string by the result of a function, which also says whether it has used the
    /// value of a variable. `path` is that of this node.
    ///
    /// # Errors
    /// The function's, with the place and the path of the string.
    pub(crate) fn map_texts(
        &mut self,
        path: &str,
        replace: &mut impl FnMut(&str) -> Result<(String, bool), String>,
    ) -> ComposeResult<()> {
        match &mut self.value {
            YamlValue::Null => Ok(()),
            YamlValue::Text(text) => {
                let path = path.trim_start_matches('.');
                let error = |why| ComposeError::new(format!("{}: {path}: {why}", self.place));
                let (replaced, has_variable) = replace(text).map_err(error)?;
                let written = std::mem::replace(text, replaced);
                if has_variable {
                    self.place.template = Some(written.into());
                }
                Ok(())
            }
            YamlValue::List(items) => items
                .iter_mut()
                .enumerate()
                .try_for_each(|(index, item)| item.map_texts(&format!("{path}[{index}]"), replace)),
            YamlValue::Map(map) => map
                .iter_mut()
                .try_for_each(|(name, node)| node.map_texts(&format!("{path}.{name}"), replace)),
        }
    }
}

/// Parses the documents of a file; one that is null if it has none. `name` is its name in error
/// messages, and `directory` that of its relative paths.
///
/// # Errors
/// If it is not valid YAML. The message has the position.
pub(crate) fn documents(name: &str, directory: &Path, text: &str) -> ComposeResult<Vec<YamlNode>> {
    let parsed = pontoon_yaml::documents(text, Options::default())
        .map_err(|error| ComposeError::new(format!("{name}:{}: {}", error.line, error.message)))?;
    let file = Arc::new(YamlFile { name: name.to_owned(), directory: directory.to_owned() });
    if parsed.is_empty() {
        let place = YamlPosition { file, line: 1, template: None };
        return Ok(vec![YamlNode { place, value: YamlValue::Null, merging: Merging::Usual }]);
    }
    parsed.into_iter().map(|document| convert(document, &file)).collect()
}

/// Parses a file with one document.
#[cfg(test)]
pub(crate) fn parse(name: &str, directory: &Path, text: &str) -> ComposeResult<YamlNode> {
    Ok(documents(name, directory, text)?.remove(0))
}

fn convert(node: Node, file: &Arc<YamlFile>) -> ComposeResult<YamlNode> {
    let place = YamlPosition { file: file.clone(), line: node.line, template: None };
    let merging = match node.tag.as_deref() {
        Some("!override") => Merging::Override,
        Some("!reset") => Merging::Reset,
        Some(tag) if !tag.starts_with(STANDARD_TAGS) => {
            let why = "the YAML tag is unknown; Compose supports !override and !reset";
            return Err(ComposeError::new(format!("{place}: {tag}: {why}")));
        }
        _ => Merging::Usual,
    };

    let value = match node.value {
        Value::Null => YamlValue::Null,
        Value::Bool(value) => YamlValue::Text(value.to_string()),
        Value::Number { written: text, .. } | Value::Text(text) => YamlValue::Text(text),
        Value::List(items) => {
            let items = items.into_iter().map(|item| convert(item, file));
            YamlValue::List(items.collect::<ComposeResult<_>>()?)
        }
        Value::Map(entries) => {
            let entry = |(name, node): (String, Node)| convert(node, file).map(|node| (name, node));
            YamlValue::Map(entries.into_iter().map(entry).collect::<ComposeResult<_>>()?)
        }
    };
    Ok(YamlNode { place, value, merging })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(text: &str, name: &str) -> YamlNode {
        parse("f.yaml", Path::new("/"), text).unwrap().map().unwrap()[name].clone()
    }

    #[test]
    fn scalars_are_the_text_that_users_write() {
        for (written, text) in [
            ("1.10", "1.10"),
            ("0755", "0755"),
            ("012345678901", "012345678901"),
            ("infinity", "infinity"),
            ("'.inf'", ".inf"),
            ("12e4567", "12e4567"),
            ("0x1F # a comment", "0x1F"),
            ("-5", "-5"),
            ("True", "true"),
            ("yes", "yes"),
            ("'true'", "true"),
            ("\"a\\tb\"", "a\tb"),
            ("22:22", "22:22"),
            ("2024-01-31", "2024-01-31"),
            ("\"\"", ""),
        ] {
            assert_eq!(
                field(&format!("é: ü\na: {written}\n"), "a").text(),
                Some(text),
                "{written}"
            );
        }
        for null in ["", "~", "null"] {
            assert_eq!(field(&format!("a: {null}\nb: 1"), "a").value, YamlValue::Null);
        }
    }

    #[test]
    fn anchors_and_merge_keys_are_resolved() {
        let text = "x-a: &a {n: 1.0, m: 2}\nb:\n  <<: *a\n  m: 3\nc: *a\n";
        let merged = field(text, "b");
        let merged = merged.map().unwrap();
        assert_eq!((merged["n"].text(), merged["m"].text()), (Some("1.0"), Some("3")));
        assert_eq!(field(text, "c").map().unwrap()["n"].text(), Some("1.0"));
    }

    #[test]
    fn a_merge_key_can_have_its_tag() {
        let merged = field("x-a: &a {n: 1}\nb:\n  !!merge <<: *a\n  m: '!!merge <<:'\n", "b");
        let merged = merged.map().unwrap();
        assert_eq!((merged["n"].text(), merged["m"].text()), (Some("1"), Some("!!merge <<:")));
    }

    #[test]
    fn an_anchor_can_be_used_often() {
        let text = format!("a: &a x\nb: [{}]", "*a, ".repeat(2000));
        let YamlValue::List(items) = field(&text, "b").value else { panic!("not a list") };
        assert!(items.len() == 2000 && items.iter().all(|item| item.text() == Some("x")));
    }

    #[test]
    fn white_space_may_be_as_compose_allows_it() {
        let texts = |text: &str| {
            let node = field(&format!("s:\n  a:{text}\n  z: 1\n"), "s").map().unwrap()["a"].clone();
            crate::fields::ComposeField::new("", &node).texts().unwrap().join("|")
        };
        for (written, expected) in [
            (" [\n  b,\n'c',\n]", "b|c"),
            (" [b\nc]", "b c"),
            (" \"b\nc\n  d\n\"", "b c d "),
            (" 'é'#c", "é"),
            (" [b]#c", "b"),
            ("\t1.10", "1.10"),
        ] {
            assert_eq!(texts(written), expected, "{written}");
        }
    }

    #[test]
    fn nodes_know_their_lines_and_tags() {
        let text = "a:\n  - x\nb: !override\n  c: d\ne: !reset null\nf: !override &f # why\n  # and\n  - g\n";
        assert_eq!(field(text, "b").place.to_string(), "f.yaml:3");
        let merging = |name| field(text, name).merging;
        assert_eq!([merging("a"), merging("e")], [Merging::Usual, Merging::Reset]);
        assert_eq!([merging("b"), merging("f")], [Merging::Override; 2]);
        let error =
            parse("f.yaml", Path::new("/"), "a: !include b.yaml\n").unwrap_err().to_string();
        assert!(error.contains("!include"), "{error}");
    }

    #[test]
    fn malformed_files_are_refused_with_their_place() {
        let bomb = "a: &a [x, x, x, x, x, x, x, x, x, x]\n".to_owned()
            + "b: &b [*a, *a, *a, *a, *a, *a, *a, *a, *a, *a]\n"
            + "c: &c [*b, *b, *b, *b, *b, *b, *b, *b, *b, *b]\n"
            + "d: &d [*c, *c, *c, *c, *c, *c, *c, *c, *c, *c]\n"
            + "e: [*d, *d, *d, *d, *d, *d, *d, *d, *d, *d]\n"
            + "f: [*d, *d, *d, *d, *d, *d, *d, *d, *d, *d, *d, *d, *d, *d, *d]\n";
        let long = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "*a, ".repeat(100));
        let deep = "[".repeat(1000);
        for text in ["a: [", "a: b: c", "a: 1\na: 2", "a: *b", "a: 'b\nc: d", &bomb, &long, &deep] {
            let error = parse("f.yaml", Path::new("/"), text).unwrap_err().to_string();
            assert!(error.starts_with("f.yaml:") && !error.starts_with("f.yaml: "), "{error}");
        }
    }
}
