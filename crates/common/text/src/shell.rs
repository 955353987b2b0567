//! Quotes words for a POSIX shell.

use std::borrow::Cow;

use shlex::Quoter;

/// Quotes a word, if a shell would otherwise change it.
#[must_use]
pub fn quote(word: &str) -> Cow<'_, str> {
    Quoter::new().allow_nul(true).quote(word).expect("only NUL is an error, and it is allowed")
}

/// Whether a word needs no quotes as an argument. [`quote`] also quotes `=`, `,` and `%`, which
/// only matter in a command's name or in braces.
#[must_use]
pub fn is_plain(word: &str) -> bool {
    !word.is_empty()
        && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./:=@+,%".contains(&byte))
}

/// Joins arguments as a person would type them: `--port=80 'a b'`.
pub fn join(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let quoted = words.into_iter().map(|word| match word.as_ref() {
        word if is_plain(word) => word.to_owned(),
        word => quote(word).into_owned(),
    });
    Vec::from_iter(quoted).join(" ")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_the_same_words() {
        let words = ["", "a b", "it's", "$HOME `id` \"x\" \\", "a\nb", "{a,b}", "*", "~", "a=1,2%"];
        for line in [join(words), words.map(quote).join(" ")] {
            let script = format!("printf '<%s>' {line}");
            let printed = Command::new("bash").args(["-c", &script]).output().unwrap().stdout;
            assert_eq!(String::from_utf8(printed).unwrap(), format!("<{}>", words.join("><")));
        }
    }

    #[test]
    fn options_stay_readable() {
        assert_eq!(join(["--port=80,443", "a b"]), "--port=80,443 'a b'");
    }
}
