//! Where the parts of stored JSON are. An object remembers that, and so does its edited version,
//! which saves scanning a pod again at each step from the store to its node.

use std::ops::Range;

use super::encoding;
use super::scan::{MemberRange, after_separator, end_of_value, member};
use crate::resource::Resource;

/// The positions of the parts of an object's stored JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct JsonLayout {
    /// The value of `managedFields`, if they are the first member of the metadata.
    pub(super) managed_fields: Option<Range<usize>>,
    /// The index after the metadata.
    pub(super) metadata_end: usize,
    /// The members after the metadata.
    pub(super) members: Vec<MemberRange>,
}

impl JsonLayout {
    /// Scans stored JSON. `None` if it is malformed.
    pub(super) fn of(resource: &Resource, text: &[u8]) -> Option<Self> {
        let managed_fields = encoding::managed_fields(resource, text);
        let metadata_end = match &managed_fields {
            Some(first) => scan_members(text, first.end, drop)?,
            None => end_of_value(text, encoding::head_len(resource, text) - 1)?,
        };
        let mut members = Vec::with_capacity(2);
        scan_members(text, metadata_end, |member| members.push(member))?;
        Some(Self { managed_fields, metadata_end, members })
    }
}

/// Visits the remaining members of a JSON object, after the value that ends at `start`. Returns the
/// index after the object.
fn scan_members(text: &[u8], start: usize, mut visit: impl FnMut(MemberRange)) -> Option<usize> {
    let mut at = after_separator(text, start);
    while *text.get(at)? != b'}' {
        let found = member(text, at)?;
        at = after_separator(text, found.value.end);
        visit(found);
    }
    Some(at + 1)
}
