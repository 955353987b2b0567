//! Reads the fields of a Compose file. Each has its path and its line for error messages. Fields
//! that were not read are reported as unknown.

use std::collections::BTreeMap;
use std::fmt::Display;

use pontoon_go_compat::size;

use crate::error::{ComposeError, ComposeResult};
use crate::short::{pair, words};
use crate::units;
use crate::yaml::{YamlNode, YamlValue};

/// The prefix of extension fields.
pub(crate) const EXTENSION: &str = "x-";

/// A field with its path, such as `services.web.ports`.
#[derive(Clone, Debug)]
pub(crate) struct ComposeField<'n> {
    pub path: String,
    pub node: &'n YamlNode,
}

impl<'n> ComposeField<'n> {
    pub(crate) fn new(path: impl Into<String>, node: &'n YamlNode) -> Self {
        Self { path: path.into(), node }
    }

    /// Its file, line and path, with which messages about it begin.
    pub(crate) fn place(&self) -> String {
        format!("{}: {}", self.node.place, self.path)
    }

    /// An error message about the field.
    pub(crate) fn message(&self, why: impl Display) -> String {
        format!("{}: {why}", self.place())
    }

    pub(crate) fn error(&self, why: impl Display) -> ComposeError {
        ComposeError::new(self.message(why))
    }

    pub(crate) fn text(&self) -> ComposeResult<String> {
        let text = self.node.text().map(str::to_owned);
        text.ok_or_else(|| self.error("must be a text"))
    }

    /// Converts the string. `expected` describes valid values in the error message.
    fn converted<T>(
        &self,
        expected: &str,
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> ComposeResult<T> {
        let converted = self.node.text().and_then(convert);
        let shown = || self.node.text().map_or_else(String::new, |text| format!("{text:?} "));
        converted.ok_or_else(|| self.error(format!("{}must be {expected}", shown())))
    }

    pub(crate) fn flag(&self) -> ComposeResult<bool> {
        self.converted("true or false", |text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "y" | "on" | "1" => Some(true),
            "false" | "no" | "n" | "off" | "0" => Some(false),
            _ => None,
        })
    }

    pub(crate) fn integer(&self) -> ComposeResult<i64> {
        self.converted("a whole number", units::integer)
    }

    /// A number that is not negative.
    pub(crate) fn count(&self) -> ComposeResult<u64> {
        let count = |text: &str| u64::try_from(units::integer(text)?).ok();
        self.converted("a whole number (0 or greater)", count)
    }

    /// A number of at most 32 bits that is not negative, such as the mode of a file.
    pub(crate) fn small(&self) -> ComposeResult<u32> {
        let small = |text: &str| u32::try_from(units::integer(text)?).ok();
        self.converted("a whole number (0 or greater)", small)
    }

    /// A duration in nanoseconds that is not negative.
    pub(crate) fn period(&self) -> ComposeResult<u64> {
        u64::try_from(self.duration()?).map_err(|_| self.error("must not be negative"))
    }

    /// A duration in nanoseconds.
    pub(crate) fn duration(&self) -> ComposeResult<i64> {
        self.converted("a duration with units, such as 1m30s", units::duration)
    }

    pub(crate) fn bytes(&self) -> ComposeResult<i64> {
        self.converted("a size such as 512m", size::parse_binary)
    }

    /// A number of CPUs in billionths.
    pub(crate) fn cpus(&self) -> ComposeResult<i64> {
        self.converted("a number of CPUs such as 0.5", units::cpus)
    }

    /// The entry of a mapping with this name.
    pub(crate) fn child(&self, name: &str) -> Option<Self> {
        Some(Self::new(format!("{}.{name}", self.path), self.node.map()?.get(name)?))
    }

    /// The items of a list.
    pub(crate) fn items(&self) -> ComposeResult<Vec<ComposeField<'n>>> {
        let YamlValue::List(items) = &self.node.value else {
            return Err(self.error("must be a list"));
        };
        let items = items.iter().enumerate();
        Ok(items.map(|(index, node)| Self::new(format!("{}[{index}]", self.path), node)).collect())
    }

    /// A list of strings, or a single string.
    pub(crate) fn texts(&self) -> ComposeResult<Vec<String>> {
        match &self.node.value {
            YamlValue::Text(text) => Ok(vec![text.clone()]),
            _ => self.items()?.iter().map(Self::text).collect(),
        }
    }

    /// A command: a list, or a string that is split as by a shell.
    pub(crate) fn command(&self, notices: &mut Vec<String>) -> ComposeResult<Vec<String>> {
        let Some(text) = self.node.text() else { return self.texts() };
        let (words, rest) =
            words(text).ok_or_else(|| self.error("has a quote that is not closed"))?;
        if !rest.is_empty() {
            let why = "is ignored, because the command doesn't run in a shell (as in Docker \
                Compose); to use shell syntax, wrap the command in `sh -c '…'`";
            notices.push(self.message(format!("{:?} {why}", rest.trim_end())));
        }
        Ok(words)
    }

    /// The entries of a mapping.
    pub(crate) fn entries(&self) -> ComposeResult<Vec<(&'n str, ComposeField<'n>)>> {
        match &self.node.value {
            YamlValue::Null => Ok(Vec::new()),
            YamlValue::Map(map) => {
                let entries = map.iter();
                let entry = |(name, node): (&'n String, &'n YamlNode)| {
                    (name.as_str(), Self::new(format!("{}.{name}", self.path), node))
                };
                Ok(entries.map(entry).collect())
            }
            _ => Err(self.error("must be a mapping")),
        }
    }

    /// Names with strings: a mapping, or a list of `NAME=VALUE`. Values are optional.
    pub(crate) fn pairs(&self) -> ComposeResult<BTreeMap<String, Option<String>>> {
        if matches!(self.node.value, YamlValue::List(_)) {
            let pairs = self.items()?.into_iter().map(|item| {
                let why = "must be a string such as NAME=VALUE";
                let (name, value) = pair(item.node.text().ok_or_else(|| item.error(why))?);
                ComposeResult::Ok((name.to_owned(), value.map(str::to_owned)))
            });
            return pairs.collect();
        }
        let pairs = self.entries()?.into_iter().map(|(name, field)| {
            let is_missing = field.node.value == YamlValue::Null;
            let value = if is_missing { None } else { Some(field.text()?) };
            ComposeResult::Ok((name.to_owned(), value))
        });
        pairs.collect()
    }

    /// Like [`Self::pairs`], but a missing value is an empty string.
    pub(crate) fn labels(&self) -> ComposeResult<BTreeMap<String, String>> {
        let pairs = self.pairs()?.into_iter();
        Ok(pairs.map(|(name, value)| (name, value.unwrap_or_default())).collect())
    }

    /// The fields of a mapping.
    pub(crate) fn reader(&self) -> ComposeResult<FieldReader<'n>> {
        let is_set = |(_, field): &(&str, ComposeField<'_>)| field.node.value != YamlValue::Null;
        let fields = self.entries()?.into_iter().filter(is_set).collect();
        Ok(FieldReader { fields })
    }
}

/// The fields of a mapping that are not read yet. Those without a value are left out.
#[derive(Default)]
pub(crate) struct FieldReader<'n> {
    fields: BTreeMap<&'n str, ComposeField<'n>>,
}

/// Fields without an effect here, each with a notice for the user. An empty notice is not printed.
pub(crate) type FieldsWithoutEffect = &'static [(&'static str, &'static str)];

impl<'n> FieldReader<'n> {
    pub(crate) fn take(&mut self, name: &str) -> Option<ComposeField<'n>> {
        self.fields.remove(name)
    }

    /// Takes a field, unless it is an empty string, as after a variable that is not set.
    pub(crate) fn take_filled(&mut self, name: &str) -> Option<ComposeField<'n>> {
        self.take(name).filter(|field| field.node.text() != Some(""))
    }

    /// Drops a field if it has this value.
    pub(crate) fn skip_value(&mut self, name: &str, value: &str) {
        self.fields.retain(|own, field| *own != name || field.node.text() != Some(value));
    }

    /// Takes a field, and converts it.
    pub(crate) fn read<T>(
        &mut self,
        name: &str,
        convert: impl FnOnce(&ComposeField<'n>) -> ComposeResult<T>,
    ) -> ComposeResult<Option<T>> {
        self.take(name).map(|field| convert(&field)).transpose()
    }

    /// Like [`Self::read`], but a missing field has the default value.
    pub(crate) fn value<T: Default>(
        &mut self,
        name: &str,
        convert: impl FnOnce(&ComposeField<'n>) -> ComposeResult<T>,
    ) -> ComposeResult<T> {
        Ok(self.read(name, convert)?.unwrap_or_default())
    }

    /// Refuses fields that were not read.
    ///
    /// # Errors
    /// For the first field.
    pub(crate) fn refuse_others(&self, why: &str) -> ComposeResult<()> {
        let mut fields = self.fields.iter();
        let other = fields.find(|(name, _)| !name.starts_with(EXTENSION));
        other.map_or(Ok(()), |(_, field)| Err(field.error(why)))
    }

    /// Checks the fields that were not read. Those without an effect are added to the notices. Call
    /// this before you refuse a mapping that lacks a field: its name may be misspelt.
    ///
    /// # Errors
    /// For any other field.
    pub(crate) fn finish(
        self,
        without_effect: &[(&str, &str)],
        notices: &mut Vec<String>,
    ) -> ComposeResult<()> {
        let fields = self.fields.into_iter().filter(|(name, _)| !name.starts_with(EXTENSION));
        for (name, field) in fields {
            match without_effect.iter().find(|(known, _)| *known == name) {
                Some((_, "")) => {}
                Some((_, why)) => notices.push(field.message(format!("has no effect: {why}"))),
                None => return Err(field.error("is unknown to Compose, or not supported")),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::yaml::parse;

    #[test]
    fn values_are_converted_or_refused_with_their_place() {
        let file = parse(
            "f.yaml",
            Path::new("/"),
            "a: x\nb: [1]\nc: {d: 1, e: }\nf: [g=1, h]\ng: [{h: 1}]\n",
        )
        .unwrap();
        let root = ComposeField::new("root", &file);
        let mut reader = root.reader().unwrap();
        let field = reader.take("a").unwrap();
        let error = field.flag().unwrap_err().to_string();
        assert_eq!(error, "f.yaml:1: root.a: \"x\" must be true or false");
        assert!(field.items().is_err() && field.entries().is_err() && field.count().is_err());
        assert_eq!(field.texts().unwrap(), ["x"]);
        let field = reader.take("b").unwrap();
        assert_eq!(field.items().unwrap()[0].path, "root.b[0]");
        assert!(field.text().is_err() && field.pairs().is_ok());
        let error = reader.take("g").unwrap().pairs().unwrap_err().to_string();
        assert_eq!(error, "f.yaml:5: root.g[0]: must be a string such as NAME=VALUE");
        for name in ["c", "f"] {
            let values: Vec<_> =
                reader.take(name).unwrap().pairs().unwrap().into_values().collect();
            assert_eq!(values, [Some("1".to_owned()), None]);
        }
    }

    #[test]
    fn fields_that_nobody_has_read_are_reported() {
        let read = |text: &str| {
            let file = parse("f.yaml", Path::new("/"), text).unwrap();
            let mut notices = Vec::new();
            let reader = ComposeField::new("web", &file).reader().unwrap();
            let known: FieldsWithoutEffect = &[("links", "names resolve anyway"), ("expose", "")];
            reader.finish(known, &mut notices).map(|()| notices)
        };
        assert_eq!(read("{x-mine: 1, expose: 1, nothing: }").unwrap(), [""; 0]);
        let notices = read("links: [a]").unwrap();
        assert_eq!(notices, ["f.yaml:1: web.links: has no effect: names resolve anyway"]);
        let error = read("lonks: [a]").unwrap_err().to_string();
        assert!(error.contains("web.lonks: is unknown"), "{error}");
    }
}
