//! Keeps the lists in plans and messages short.

use pontoon_stack_types::plan::PlannedChange;

/// The most services or nodes that a line names.
const NAMES_MAX: usize = 5;

pub(crate) fn list<'n>(names: impl IntoIterator<Item = &'n String>) -> String {
    let mut names = names.into_iter().map(String::as_str);
    let first = Vec::from_iter(names.by_ref().take(NAMES_MAX)).join(", ");
    match names.count() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}

/// A plan has at most this many lines of one action and kind, and then one that counts the rest.
pub(crate) const LINES_MAX: usize = 30;
const TEXT_BYTES_MAX: usize = 120;

/// Sorts the lines, and keeps a plan small enough to be stored beside the largest version.
pub(crate) fn shorten(mut changes: Vec<PlannedChange>) -> Vec<PlannedChange> {
    changes.sort_by_key(|change| (change.kind, change.action));

    let mut lines = Vec::new();
    for group in changes.chunk_by(|a, b| (a.kind, a.action) == (b.kind, b.action)) {
        let (shown, rest) = group.split_at(group.len().min(LINES_MAX));
        lines.extend(shown.iter().map(|change| PlannedChange {
            name: cut(&change.name),
            detail: cut(&change.detail),
            ..*change
        }));
        lines.extend(rest.first().map(|first| PlannedChange {
            gap: rest.iter().any(|change| change.gap),
            ..PlannedChange::new(first.action, first.kind, &format!("{} more", rest.len()), "")
        }));
    }
    lines
}

pub(crate) fn cut(text: &str) -> String {
    match text.len() > TEXT_BYTES_MAX {
        true => format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
        false => text.to_owned(),
    }
}
