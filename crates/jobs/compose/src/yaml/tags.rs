//! Finds the tags of nodes in the text, because the parser drops them.

use std::ops::RangeInclusive;

/// The tags of a text, each with the offsets at which its node can begin.
pub(super) struct Tags<'t>(Vec<(RangeInclusive<usize>, &'t str)>);

impl<'t> Tags<'t> {
    /// A tag belongs to the next word that is neither an anchor nor in a comment.
    pub(super) fn of(text: &'t str) -> Self {
        let words_of =
            |line: &'t str| line.split_whitespace().take_while(|word| !word.starts_with('#'));
        let is_anchor = |word: &&str| word.len() > 1 && word.starts_with('&');
        let offset = |word: &str| word.as_ptr().addr() - text.as_ptr().addr();
        let mut words = text.lines().flat_map(words_of).filter(|word| !is_anchor(word)).peekable();

        let mut tags = Vec::new();
        while let Some(word) = words.next() {
            if is_tag(word) {
                let next = words.peek().map_or(text.len(), |next| offset(next));
                tags.push((offset(word) + word.len()..=next, word));
            }
        }
        Self(tags)
    }

    /// The tag of the node that begins at this offset.
    pub(super) fn at(&self, start: usize) -> Option<&'t str> {
        let position = self.0.partition_point(|(offsets, _)| *offsets.end() < start);
        let (offsets, tag) = self.0.get(position)?;
        offsets.contains(&start).then_some(tag)
    }
}

fn is_tag(word: &str) -> bool {
    word.starts_with('!') && !word.contains([',', '[', ']', '{', '}']) && !word.ends_with(':')
}
