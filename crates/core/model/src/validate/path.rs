//! The path of a field, for error messages.

use std::fmt;

/// The path of a field, such as `spec.containers[0].name`. Each part refers to its parent, so that
/// nothing is allocated unless there is an error to format.
#[derive(Clone, Copy, Debug)]
pub struct FieldPath<'p> {
    parent: Option<&'p FieldPath<'p>>,
    step: PathElement<'p>,
}

#[derive(Clone, Copy, Debug)]
enum PathElement<'p> {
    Whole,
    Field(&'p str),
    Index(usize),
    Key(&'p str),
}

pub const SPEC: FieldPath<'static> = FieldPath::root("spec");

impl<'p> FieldPath<'p> {
    /// The path of a whole object, which is empty.
    pub const WHOLE: FieldPath<'static> = FieldPath { parent: None, step: PathElement::Whole };

    /// A top-level field: `spec`.
    pub const fn root(field: &'p str) -> Self {
        Self { parent: None, step: PathElement::Field(field) }
    }

    /// A field of this object: `spec.containers`.
    pub const fn child(&'p self, field: &'p str) -> Self {
        Self { parent: Some(self), step: PathElement::Field(field) }
    }

    /// An item of this list: `spec.containers[0]`.
    pub const fn index(&'p self, index: usize) -> Self {
        Self { parent: Some(self), step: PathElement::Index(index) }
    }

    /// An entry of this map: `data[tls.crt]`.
    pub const fn key(&'p self, key: &'p str) -> Self {
        Self { parent: Some(self), step: PathElement::Key(key) }
    }
}

impl fmt::Display for FieldPath<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(parent) = self.parent {
            parent.fmt(f)?;
        }
        let is_top_level =
            self.parent.is_none_or(|parent| matches!(parent.step, PathElement::Whole));
        match self.step {
            PathElement::Whole => Ok(()),
            PathElement::Field(name) if is_top_level => f.write_str(name),
            PathElement::Field(name) => write!(f, ".{name}"),
            PathElement::Index(index) => write!(f, "[{index}]"),
            PathElement::Key(key) => write!(f, "[{key}]"),
        }
    }
}
