//! Variables in Compose files: `$NAME`, `${NAME:-default}`, `${NAME:?why}`, `${NAME:+other}`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::password_hashes::split_hash;

/// The maximum nesting of variables in defaults.
const DEPTH_MAX: usize = 16;
/// The longest string after the expansion.
const BYTES_MAX: usize = 4 << 20;
/// Valid in most fields: as a port, a count, a tag or a part of a name.
const PLACEHOLDER: &str = "1";

/// Gets the name of each variable that a project looks up, whether it is set or not.
pub type VariableLookups = Arc<Mutex<BTreeSet<String>>>;

/// The variables of a project.
#[derive(Clone, Debug, Default)]
pub(crate) struct ComposeVariables {
    values: BTreeMap<String, String>,
    /// The names that were looked up, also in clones, and whether each had a value.
    read: Rc<RefCell<BTreeMap<String, bool>>>,
    pub lookups: Option<VariableLookups>,
    /// See [`Expander::fallbacks`].
    pub fallbacks: BTreeMap<String, String>,
}

impl ComposeVariables {
    /// The variables of the shell, which take precedence over those of files.
    pub(crate) fn new(environment: BTreeMap<String, String>) -> Self {
        Self { values: environment, ..Self::default() }
    }

    /// The value of a variable; `None` if it is not set.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        if let Some(lookups) = &self.lookups {
            lookups.lock().insert(name.to_owned());
        }

        let value = self.values.get(name).map(String::as_str);
        *self.read.borrow_mut().entry(name.to_owned()).or_default() |= value.is_some();
        value
    }

    pub(crate) fn was_read(&self, name: &str) -> bool {
        self.read.borrow().get(name) == Some(&true)
    }

    /// Like [`Self::was_read`], but also for a variable that isn't set.
    pub(crate) fn was_looked_up(&self, name: &str) -> bool {
        self.read.borrow().contains_key(name)
    }

    /// Sets a variable, whatever it was.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.values.insert(name.to_owned(), value.to_owned());
    }

    /// Adds variables. Keeps those that are already set.
    pub(crate) fn extend(&mut self, others: impl IntoIterator<Item = (String, String)>) {
        for (name, value) in others {
            self.values.entry(name).or_insert(value);
        }
    }
}

/// What to say about a variable that is not set.
pub(crate) fn unset_notice(name: &str) -> String {
    format!(
        "the variable {name} is not set, so it defaults to an empty string; write `$$` for a \
         dollar sign"
    )
}

/// Expands variables in strings, and records those that are not set.
pub(crate) struct Expander<'v> {
    find: &'v dyn Fn(&str) -> Option<String>,
    /// The variables with neither a value nor a default, which expand to an empty string.
    pub unset: BTreeSet<String>,
    /// Whether the last string has got the value of a variable.
    pub has_used_value: bool,
    /// Whether unset variables expand to [`PLACEHOLDER`] instead, even if they are required.
    pub fills_unset: bool,
    /// The values for variables that would otherwise expand to nothing: even a default comes first.
    pub fallbacks: &'v BTreeMap<String, String>,
}

impl<'v> Expander<'v> {
    pub(crate) fn new(find: &'v dyn Fn(&str) -> Option<String>) -> Self {
        let fallbacks = const { &BTreeMap::new() };
        Self { find, unset: BTreeSet::new(), has_used_value: false, fills_unset: false, fallbacks }
    }

    /// Expands the variables in a string.
    ///
    /// # Errors
    /// If the string is malformed, or a required variable is not set.
    pub(crate) fn expand(&mut self, text: &str) -> Result<String, String> {
        self.has_used_value = false;
        self.expand_at(text, 0)
    }

    fn expand_at(&mut self, text: &str, depth: usize) -> Result<String, String> {
        if depth > DEPTH_MAX {
            return Err("too many levels of nested variables".to_owned());
        }
        let mut expanded = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            expanded.push_str(before);
            if let Some(after) = after.strip_prefix('$') {
                expanded.push('$');
                rest = after;
            } else if before.ends_with(':')
                && let Some((hash, after)) = split_hash(after)
            {
                // Compose would drop parts of `USER:HASH`, and no password would match.
                expanded.extend(["$", hash]);
                rest = after;
            } else if let Some(after) = after.strip_prefix('{') {
                let end = closing_brace(after)
                    .or_else(|| after.rfind('}'))
                    .ok_or_else(|| format!("`${{{}` has no closing brace", first(after)))?;
                expanded.push_str(&self.braced(&after[..end], depth)?);
                rest = &after[end + 1..];
            } else {
                let (name, after) = split_name(after);
                // As in `$(date)` and `$1`, a dollar sign that names no variable is itself.
                expanded.push_str(&if name.is_empty() { "$".to_owned() } else { self.value(name) });
                rest = after;
            }
            if expanded.len() > BYTES_MAX {
                return Err("the text is too long after its variables are expanded".to_owned());
            }
        }
        expanded.push_str(rest);
        Ok(expanded)
    }

    /// Expands the part between the braces: a name, optionally with an operator such as `:-` and
    /// its operand.
    fn braced(&mut self, inner: &str, depth: usize) -> Result<String, String> {
        let (name, operation) = split_name(inner);
        if name.is_empty() {
            return Err(format!("`${{{}}}` does not name a variable", first(inner)));
        }
        // With a colon, an empty value is treated as unset.
        let (operation, counts_empty) = match operation.strip_prefix(':') {
            Some(operation) => (operation, false),
            None => (operation, true),
        };
        let value = (self.find)(name).filter(|value| counts_empty || !value.is_empty());
        let mut signs = operation.chars();
        let has_fallback = self.fallbacks.contains_key(name);
        match (signs.next(), value) {
            (None, _) if counts_empty => Ok(self.value(name)),
            (Some('-' | '?'), Some(value)) => {
                self.has_used_value |= !value.is_empty();
                Ok(value)
            }
            (Some(sign @ ('-' | '?')), None)
                if has_fallback && (sign == '?' || operation == "-") =>
            {
                self.has_used_value = true;
                Ok(self.fallbacks[name].clone())
            }
            (Some('-'), None) => self.expand_at(signs.as_str(), depth + 1),
            (Some('+'), Some(_)) => self.expand_at(signs.as_str(), depth + 1),
            (Some('+'), None) => Ok(String::new()),
            (Some('?'), None) if self.fills_unset => Ok(PLACEHOLDER.to_owned()),
            (Some('?'), None) => {
                let why = self.expand_at(signs.as_str(), depth + 1)?;
                let why = if why.is_empty() { "it is required".to_owned() } else { why };
                Err(format!("the variable {name} is not set: {why}"))
            }
            _ => Err(format!("`${{{}}}` is malformed; see `${{NAME:-default}}`", first(inner))),
        }
    }

    fn value(&mut self, name: &str) -> String {
        let value = (self.find)(name).or_else(|| self.fallbacks.get(name).cloned());
        let value = value.or_else(|| self.fills_unset.then(|| PLACEHOLDER.to_owned()));
        if value.is_none() {
            self.unset.insert(name.to_owned());
        }
        self.has_used_value |= value.as_ref().is_some_and(|value| !value.is_empty());
        value.unwrap_or_default()
    }
}

/// Splits a string after the name of the variable with which it begins. The name can be empty.
fn split_name(text: &str) -> (&str, &str) {
    let is_part = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let end = text.find(|c| !is_part(c)).unwrap_or(text.len());
    if text.starts_with(|c: char| c.is_ascii_digit()) { ("", text) } else { text.split_at(end) }
}

/// The position of the closing brace that matches the one before the string.
fn closing_brace(text: &str) -> Option<usize> {
    let mut open = 1_usize;
    text.bytes().position(|byte| {
        match byte {
            b'{' => open += 1,
            b'}' => open -= 1,
            _ => {}
        }
        open == 0
    })
}

/// The beginning of a string, for an error message.
fn first(text: &str) -> String {
    text.chars().take(40).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(name: &str) -> Option<String> {
        match name {
            "A" => Some("a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        }
    }

    #[test]
    fn an_htpasswd_entry_keeps_its_dollar_signs() {
        for hash in [
            format!("$2y$05${}", "A.".repeat(26) + "b"),
            format!("$apr1$A/salt${}", "A".repeat(22)),
            format!("$6$rounds=9000$salt${}", "b".repeat(86)),
        ] {
            let expected = format!("ann:{hash},a:{hash}");
            for written in [hash.clone(), hash.replace('$', "$$")] {
                let mut expander = Expander::new(&find);
                assert_eq!(
                    expander.expand(&format!("ann:{written},$A:{written}")).unwrap(),
                    expected
                );
                assert!(expander.unset.is_empty());
            }
        }
        assert_eq!(Expander::new(&find).expand("x:$1$A$A").unwrap(), "x:$1aa");
    }

    #[test]
    fn variables_are_expanded_as_in_compose() {
        for (text, expanded) in [
            ("x $A ${A}b $Ab", "x a ab "),
            ("$$A $${A}", "$A ${A}"),
            ("${A:-b}${EMPTY:-b}${NO:-b}", "abb"),
            ("${A-b}${EMPTY-b}${NO-b}", "ab"),
            ("${A:+b}${EMPTY:+b}${NO:+b}", "b"),
            ("${A+b}${EMPTY+b}${NO+b}", "bb"),
            ("${NO:-${EMPTY:-${A}}}", "a"),
            ("${NO:-{\"a\": 1}}", "{\"a\": 1}"),
            ("${NO:-}", ""),
            ("${A:?why}${EMPTY?why}", "a"),
            ("ü$A", "üa"),
            ("$(date) $1 ($|/) $ü 5 $", "$(date) $1 ($|/) $ü 5 $"),
            ("$2y$05$7abc ${NO:-$}", "$2y$05$7abc $"),
            ("${NO:-{}", "{"),
        ] {
            assert_eq!(Expander::new(&find).expand(text).as_deref(), Ok(expanded), "{text}");
        }
    }

    #[test]
    fn variables_that_are_not_set_are_remembered() {
        let mut expander = Expander::new(&find);
        expander.expand("$NO ${EMPTY} ${NEVER} ${MAYBE:-}").unwrap();
        assert_eq!(expander.unset.into_iter().collect::<Vec<_>>(), ["NEVER", "NO"]);
    }

    #[test]
    fn malformed_texts_are_refused() {
        let deep = "${A:+".repeat(100) + &"}".repeat(100);
        for (text, message) in [
            ("${NO:?set it}", "NO is not set: set it"),
            ("${NO?}", "required"),
            ("${A", "closing brace"),
            ("${}", "does not name"),
            ("${A:b}", "malformed"),
            ("${A:}", "malformed"),
            ("${A b}", "malformed"),
            (deep.as_str(), "too many"),
        ] {
            let error = Expander::new(&find).expand(text).unwrap_err();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
