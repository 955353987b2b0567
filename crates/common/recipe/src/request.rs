//! The inputs of a build that all recipes share, and the revisions of the recipes.
//!
//! Upgrading Pontoon must not change what an unchanged project is built from. Revision 2 adds steps
//! to projects that already built without them, such as installing an `Aptfile`. So a stack that was
//! built by revision 1 stays there for as long as revision 2 would give it another Dockerfile.

/// The [revision](RecipeId::revision) that stands for [`Revision::Second`].
pub(crate) const SECOND_REVISION: u32 = 2;

/// What a stack remembers of a build, so that the next build uses the same steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecipeId {
    /// The kind and version, such as `node 24`. Empty if no Dockerfile was generated.
    pub name: String,
    /// `None` for the first revision.
    pub revision: Option<u32>,
}

impl RecipeId {
    /// A recipe of the first revision.
    #[must_use]
    pub fn named(name: &str) -> Self {
        Self { name: name.to_owned(), revision: None }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Revision {
    First,
    Second,
}

#[derive(Clone, Copy)]
pub(crate) struct Request<'r> {
    /// The language version of the last build, or empty.
    pub remembered: &'r str,
    /// The Procfile's `web` command.
    pub web: Option<&'r str>,
    /// The Debian packages in the project's `Aptfile`.
    pub packages: &'r [String],
    pub revision: Revision,
}

impl Request<'_> {
    pub(crate) fn is_latest(&self) -> bool {
        self.revision == Revision::Second
    }

    /// The project's own packages, followed by those that the recipe needs.
    pub(crate) fn packages_with<'p>(&'p self, needed: &[&'p str]) -> Vec<&'p str> {
        self.packages.iter().map(String::as_str).chain(needed.iter().copied()).collect()
    }
}
