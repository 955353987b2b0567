//! Splits the arguments of an instruction.

/// The first word, and the rest without the space around it.
pub(crate) fn split_first(text: &str) -> (&str, &str) {
    let text = text.trim();
    let (first, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (first, rest.trim_start())
}

/// The length of the first word. Space in quotes or after `escape` does not end a word.
pub(crate) fn word_length(text: &str, escape: char) -> usize {
    let mut quote = None;
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match quote {
            Some(open) if character == open => quote = None,
            Some('\'') => {}
            _ if character == escape => drop(characters.next()),
            None if matches!(character, '"' | '\'') => quote = Some(character),
            None if character.is_whitespace() => return at,
            _ => {}
        }
    }
    text.len()
}

/// The words of a text, with their quotes and escapes.
pub(crate) fn quoted_words(text: &str, escape: char) -> Vec<&str> {
    let (mut words, mut rest) = (Vec::new(), text.trim());
    while !rest.is_empty() {
        let (word, after) = rest.split_at(word_length(rest, escape));
        words.push(word);
        rest = after.trim_start();
    }
    words
}

/// Removes the quotes and escapes of a word.
pub(crate) fn unquote(word: &str, escape: char) -> String {
    let (mut plain, mut quote) = (String::new(), None);
    let mut characters = word.chars();
    while let Some(character) = characters.next() {
        match quote {
            Some(open) if character == open => quote = None,
            None if matches!(character, '"' | '\'') => quote = Some(character),
            _ if character == escape => plain.extend(characters.next()),
            _ => plain.push(character),
        }
    }
    plain
}

/// The items of a list in JSON; `None` if the text is anything else.
pub(crate) fn json_list(text: &str) -> Result<Option<Vec<String>>, String> {
    let Ok(items) = serde_json::from_str::<Vec<serde_json::Value>>(text) else { return Ok(None) };

    let texts = items.iter().map(|item| item.as_str().map(str::to_owned));
    let texts: Option<Vec<String>> = texts.collect();
    texts.map(Some).ok_or_else(|| "every item of the list must be in double quotes".to_owned())
}

/// The items of a list in JSON, or else the parts between spaces.
pub(crate) fn list(text: &str) -> Result<Vec<String>, String> {
    Ok(json_list(text)?.unwrap_or_else(|| text.split_whitespace().map(str::to_owned).collect()))
}

/// Pairs of the form `NAME=VALUE`, or the one pair of `NAME VALUE`.
pub(crate) fn pairs(text: &str, escape: char) -> Result<Vec<(&str, &str)>, String> {
    let words = quoted_words(text, escape);
    if words.first().is_some_and(|first| !first.contains('=')) {
        return match split_first(text) {
            (name, "") => Err(format!("{name} has no value; write {name}=VALUE")),
            pair => Ok(vec![pair]),
        };
    }

    let pair = |word| match str::split_once(word, '=') {
        Some(("", _)) => Err(format!("{word:?} has no name")),
        Some(pair) => Ok(pair),
        None => Err(format!("can't find = in {word:?}; put a value with spaces in quotes")),
    };
    words.into_iter().map(pair).collect()
}
