//! Sets of fields. A field can be in a set without those below it, and the other way round.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;

use serde::de::{Deserialize, Deserializer, IgnoredAny, MapAccess, Visitor};
use serde::ser::{Serialize, SerializeMap, Serializer};

use super::path::{self, ITSELF};

/// A set of fields by the first elements of their paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FieldSet(BTreeMap<String, FieldNode>);

/// A field that is in a set, or has fields below it that are.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct FieldNode {
    is_member: bool,
    below: FieldSet,
}

impl FieldSet {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds fields below `element`, and the field itself if `is_member`.
    pub(super) fn insert(&mut self, element: String, is_member: bool, below: FieldSet) {
        if !is_member && below.is_empty() {
            return;
        }
        match self.0.entry(element) {
            Entry::Vacant(vacant) => {
                vacant.insert(FieldNode { is_member, below });
            }
            Entry::Occupied(mut occupied) => {
                let node = occupied.get_mut();
                node.is_member |= is_member;
                node.below.add(below);
            }
        }
    }

    /// Adds an item of a list with the fields below it. Of items with the same keys nobody can own
    /// a part: only the item itself is added.
    pub(super) fn insert_item(&mut self, element: String, below: FieldSet) {
        match self.0.entry(element) {
            Entry::Vacant(vacant) => {
                vacant.insert(FieldNode { is_member: true, below });
            }
            Entry::Occupied(mut duplicate) => duplicate.get_mut().below = FieldSet::default(),
        }
    }

    /// Adds all fields of another set. Returns whether any is new.
    pub(super) fn add(&mut self, other: FieldSet) -> bool {
        if self.is_empty() {
            *self = other;
            return !self.is_empty();
        }
        let mut has_new = false;
        for (element, theirs) in other.0 {
            match self.0.entry(element) {
                Entry::Vacant(vacant) => {
                    vacant.insert(theirs);
                    has_new = true;
                }
                Entry::Occupied(mut occupied) => {
                    let node = occupied.get_mut();
                    has_new |= theirs.is_member && !node.is_member;
                    node.is_member |= theirs.is_member;
                    has_new |= node.below.add(theirs.below);
                }
            }
        }
        has_new
    }

    /// Removes the fields of another set, but not those below them. Returns whether it had any.
    pub(super) fn remove(&mut self, other: &FieldSet) -> bool {
        let mut had_any = false;
        for (element, theirs) in &other.0 {
            let Some(node) = self.0.get_mut(element) else { continue };
            had_any |= theirs.is_member && node.is_member;
            node.is_member &= !theirs.is_member;
            had_any |= node.below.remove(&theirs.below);
            if !node.is_member && node.below.is_empty() {
                self.0.remove(element);
            }
        }
        had_any
    }

    /// The set without the fields of another one.
    pub(super) fn without(mut self, other: &FieldSet) -> FieldSet {
        self.remove(other);
        self
    }

    /// The fields that both sets have.
    pub(super) fn common(&self, other: &FieldSet) -> FieldSet {
        let mut common = FieldSet::default();
        for (element, node) in &self.0 {
            if let Some(theirs) = other.0.get(element) {
                let is_member = node.is_member && theirs.is_member;
                common.insert(element.clone(), is_member, node.below.common(&theirs.below));
            }
        }
        common
    }

    /// The set with all fields that have members below them: who owns a part of a map owns the map.
    pub(super) fn with_parents(mut self) -> FieldSet {
        self.add_parents();
        self
    }

    fn add_parents(&mut self) {
        for (element, node) in &mut self.0 {
            node.is_member |= path::is_field(element);
            node.below.add_parents();
        }
    }

    /// Normalizes the encoding of the path elements in a set that a client has sent. Omits elements
    /// of unknown types. The error says which element is malformed.
    pub(super) fn normalized(self) -> Result<FieldSet, String> {
        let mut normalized = FieldSet::default();
        for (element, FieldNode { is_member, below }) in self.0 {
            if let Some(element) = path::normalize(element)? {
                normalized.insert(element, is_member, below.normalized()?);
            }
        }
        Ok(normalized)
    }

    /// Removes the top-level fields for which `is_kept` is false, with everything below them.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.0.retain(|element, _| element.strip_prefix("f:").is_none_or(&is_kept));
    }

    /// Whether the field with this path element is in the set, and the fields below it; `None` if
    /// neither.
    pub(super) fn get(&self, element: &str) -> Option<(bool, &FieldSet)> {
        self.0.get(element).map(|node| (node.is_member, &node.below))
    }

    /// The first elements of all paths.
    pub(super) fn first_elements(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    /// Calls `visit` with the path elements of each field.
    pub(super) fn each_path(&self, visit: &mut dyn FnMut(&[&str])) {
        self.each_path_below(&mut Vec::new(), visit);
    }

    fn each_path_below<'s>(&'s self, parents: &mut Vec<&'s str>, visit: &mut dyn FnMut(&[&str])) {
        for (element, node) in &self.0 {
            parents.push(element);
            if node.is_member {
                visit(parents);
            }
            node.below.each_path_below(parents, visit);
            parents.pop();
        }
    }

    /// Writes the set as `FieldsV1`. A field without others below it is always a member.
    fn serialize_below<S: Serializer>(
        &self,
        is_member: bool,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        if is_member && !self.is_empty() {
            map.serialize_entry(ITSELF, &FieldSet::default())?;
        }
        for (element, node) in &self.0 {
            map.serialize_entry(element, node)?;
        }
        map.end()
    }
}

impl Serialize for FieldSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let is_member = false;
        self.serialize_below(is_member, serializer)
    }
}

impl Serialize for FieldNode {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.below.serialize_below(self.is_member, serializer)
    }
}

impl<'de> Deserialize<'de> for FieldSet {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        FieldNode::deserialize(deserializer).map(|node| node.below)
    }
}

impl<'de> Deserialize<'de> for FieldNode {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FieldNodeVisitor)
    }
}

struct FieldNodeVisitor;

impl<'de> Visitor<'de> for FieldNodeVisitor {
    type Value = FieldNode;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of FieldsV1")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<FieldNode, A::Error> {
        let mut node = FieldNode::default();
        while let Some(element) = members.next_key::<String>()? {
            if element == ITSELF {
                members.next_value::<IgnoredAny>()?;
                node.is_member = true;
            } else {
                node.below.0.insert(element, members.next_value()?);
            }
        }
        node.is_member |= node.below.is_empty();
        Ok(node)
    }
}
