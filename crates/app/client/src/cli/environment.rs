//! Defaults of `--data-dir` and `--run-dir` from the environment. `pontoon-pods.service` runs
//! `pontoon stop-pods` without options, so only the variables in the units' environment file tell
//! it where the daemon's socket is.

use std::env;
use std::path::PathBuf;

/// The variable with the daemon's options, which `pontoon install` writes to the units' environment
/// file: `PONTOON_OPTIONS="--node-name=a --data-dir=/srv/pontoon"`.
pub const OPTIONS: &str = "PONTOON_OPTIONS";

/// The default of a directory option: its value among the daemon's options in [`OPTIONS`], else
/// that of its own `variable`, else `default`. clap's `env` attribute would add the option to every
/// usage line.
pub(crate) fn dir(option: &str, variable: &str, default: &str) -> PathBuf {
    let options = env::var(OPTIONS).unwrap_or_default();
    let from_variable =
        || env::var_os(variable).filter(|value| !value.is_empty()).map(PathBuf::from);
    option_value(&split_words(&options), option)
        .map(PathBuf::from)
        .or_else(from_variable)
        .unwrap_or_else(|| default.into())
}

/// The value of an option, as `OPTION VALUE` or `OPTION=VALUE`. The last occurrence wins.
pub fn option_value<'w>(words: &'w [String], option: &str) -> Option<&'w str> {
    let mut indexes = (0..words.len()).rev();
    indexes.find_map(|index| match words[index].strip_prefix(option)? {
        "" => words.get(index + 1).map(String::as_str),
        value => value.strip_prefix('='),
    })
}

/// Splits text as systemd does: at white space outside of quotes.
pub fn split_words(text: &str) -> Vec<String> {
    // `quote` is the quote that is open. `word` is `None` between words; a quoted one can be empty.
    let (mut words, mut quote, mut word) = (Vec::new(), None, None::<String>);
    for c in text.chars() {
        match (quote, c) {
            (Some(open), _) if c == open => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, _) if c.is_whitespace() => words.extend(word.take()),
            _ => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}
