//! Compose's parser takes some white space that YAML forbids, and real files have it: lines in
//! brackets or quotes that are not indented, a tab after a colon, a comment right after a quote.
//! Where our parser stops for such a reason, this adds spaces, which change no value and no line.

/// The most bytes that are parsed in all attempts together.
const WORK_MAX: usize = 32 << 20;
/// What is added to a line that is not indented enough, again if need be.
const INDENTATION: usize = 16;

/// Why the parser has stopped, and where; lines and columns count from 1.
pub(super) struct SyntaxError {
    pub(super) line: u64,
    pub(super) column: u64,
    pub(super) message: String,
}

/// Parses a text, which is mended on the way. The error has the line and the message.
pub(super) fn parse<T>(
    text: &mut String,
    strictly: impl Fn(&str) -> Result<T, SyntaxError>,
) -> Result<T, (u64, String)> {
    // The same place is mended only a few times.
    let (mut work, mut place, mut repeats) = (0, (0, 0), 0);
    loop {
        let error = match strictly(text) {
            Ok(parsed) => return Ok(parsed),
            Err(error) => error,
        };
        work += text.len();
        repeats = if place == (error.line, error.message.len()) { repeats + 1 } else { 0 };
        place = (error.line, error.message.len());
        if work > WORK_MAX || repeats > INDENTATION || mend(text, &error).is_none() {
            return Err((error.line, error.message + &hint(text).unwrap_or_default()));
        }
    }
}

/// `yq` writes a merge key as `!!merge <<`, which our parser takes for an ordinary key.
pub(super) fn without_merge_tags(text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        match line.trim_start_matches([' ', '-']).starts_with("!!merge <<:") {
            true => plain.push_str(&line.replacen("!!merge ", "", 1)),
            false => plain.push_str(line),
        }
    }
    plain
}

/// Names a no-break space, which text from web pages has, and which editors do not show.
fn hint(text: &str) -> Option<String> {
    let line = text.lines().position(|line| line.contains('\u{a0}'))? + 1;
    Some(format!(
        "; line {line} has a no-break space, which YAML doesn't treat as whitespace; replace it \
         with a regular space"
    ))
}

/// `None` if the error is of another kind.
fn mend(text: &mut String, error: &SyntaxError) -> Option<()> {
    let index = |number: u64| usize::try_from(number.checked_sub(1)?).ok();
    let start: usize = text.split_inclusive('\n').take(index(error.line)?).map(str::len).sum();
    let line = text[start..].lines().next()?;
    let message = error.message.as_str();
    if message.starts_with("invalid indentation") {
        text.insert_str(start, &" ".repeat(INDENTATION));
        return Some(());
    }
    let (at, _) = line.char_indices().nth(index(error.column)?)?;
    let at = if message.starts_with("comments must be separated") {
        at + line[at..].find('#')?
    } else if message.starts_with("':' must be followed by") {
        line[..at].rfind(":\t")? + 1
    } else {
        return None;
    };
    text.insert(start + at, ' ');
    Some(())
}
