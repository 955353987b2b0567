//! The options of an instruction, and the fields of `--mount`. Each is taken once, and what remains
//! is refused.

use crate::statement::Statement;

/// Names with their values. A name without `=` has none.
pub(crate) struct Flags {
    /// Completes "… has no option NAME", with what precedes the name.
    owner: String,
    pairs: Vec<(String, Option<String>)>,
}

impl Flags {
    pub(crate) fn of(statement: &Statement) -> Self {
        let pairs = statement.flags.iter().map(|flag| pair(flag)).collect();
        Self { owner: format!("{} has no option --", statement.keyword), pairs }
    }

    /// The fields of a mount, which are separated by commas outside double quotes.
    pub(crate) fn of_mount(text: &str) -> Self {
        let mut is_quoted = false;
        let fields = text.split(|character| {
            is_quoted ^= character == '"';
            character == ',' && !is_quoted
        });
        let unquoted = |field: &'_ str| {
            let inner = field.strip_prefix('"').and_then(|field| field.strip_suffix('"'));
            let (name, value) = pair(inner.unwrap_or(field));
            (name.to_ascii_lowercase(), value)
        };
        Self {
            owner: "this type of mount has no field ".to_owned(),
            pairs: fields.map(unquoted).collect(),
        }
    }

    /// Takes all values of an option, which may have several names.
    pub(crate) fn all(&mut self, names: &[&str]) -> Result<Vec<String>, String> {
        let taken = self.pairs.extract_if(.., |(name, _)| names.contains(&name.as_str()));
        taken.map(|(name, value)| value.ok_or_else(|| format!("{name} needs a value"))).collect()
    }

    /// Takes the last value of an option; `None` if that is empty.
    pub(crate) fn text(&mut self, names: &[&str]) -> Result<Option<String>, String> {
        Ok(self.all(names)?.pop().filter(|value| !value.is_empty()))
    }

    /// Takes an option that is true without a value.
    pub(crate) fn switch(&mut self, names: &[&str]) -> Result<Option<bool>, String> {
        let taken = self.pairs.extract_if(.., |(name, _)| names.contains(&name.as_str()));
        let Some((name, value)) = taken.last() else { return Ok(None) };

        match value.unwrap_or_default().to_ascii_lowercase().as_str() {
            "" | "true" | "t" | "1" => Ok(Some(true)),
            "false" | "f" | "0" => Ok(Some(false)),
            other => Err(format!("{name} must be true or false, not {other:?}")),
        }
    }

    /// Fails if an option was not taken.
    pub(crate) fn finish(self) -> Result<(), String> {
        self.pairs.first().map_or(Ok(()), |(name, _)| Err(format!("{}{name}", self.owner)))
    }
}

fn pair(text: &str) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}
