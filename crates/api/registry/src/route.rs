//! The paths of the API.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route<'p> {
    Base,
    Catalog,
    Repository(&'p str, Part<'p>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part<'p> {
    Tags,
    /// By a tag or a digest.
    Manifest(&'p str),
    Blob(&'p str),
    /// By its ID, which a new one lacks.
    Upload(&'p str),
}

impl<'p> Route<'p> {
    /// Reads a path from its end, because a name can have the same words.
    pub(crate) fn parse(path: &'p str) -> Option<Self> {
        let (front, last) = match path.strip_prefix("/v2/")? {
            "" => return Some(Self::Base),
            "_catalog" => return Some(Self::Catalog),
            rest => rest.rsplit_once('/')?,
        };
        let (name, part) = match (front.rsplit_once('/')?, last) {
            ((name, "tags"), "list") => (name, Part::Tags),
            ((name, "manifests"), _) => (name, Part::Manifest(last)),
            ((name, "blobs"), "uploads") => (name, Part::Upload("")),
            ((name, "blobs"), _) => (name, Part::Blob(last)),
            ((name, "uploads"), _) => (name.strip_suffix("/blobs")?, Part::Upload(last)),
            _ => return None,
        };
        Some(Self::Repository(name, part))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_can_have_the_words_of_the_api() {
        for (path, expected) in [
            ("/v2/a/manifests/blobs/manifests/1", Some(("a/manifests/blobs", Part::Manifest("1")))),
            ("/v2/blobs/uploads/blobs/uploads/", Some(("blobs/uploads", Part::Upload("")))),
            ("/v2/tags/list/tags/list", Some(("tags/list", Part::Tags))),
            ("/v2/a/blobs/sha256:0", Some(("a", Part::Blob("sha256:0")))),
            ("/v2/a/referrers/sha256:0", None),
            ("/v2/manifests/1", None),
        ] {
            let expected = expected.map(|(name, part)| Route::Repository(name, part));
            assert_eq!(Route::parse(path), expected, "{path}");
        }
    }
}
