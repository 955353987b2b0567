//! The files in a directory that a service binds.

pub(crate) use pontoon_build_wire::FileDetails;
use pontoon_build_wire::{Content, Entry, Manifest, Owner};
use pontoon_model::docker::{CopiedEntries, CopiedEntry, CopiedKind};

/// The files below a directory by their paths, or a single file under the empty path.
pub type DetailedListing = std::collections::BTreeMap<String, FileDetails>;

/// What a copy keeps of a manifest. Files without an owner belong to root.
#[must_use]
pub fn copied_entries(manifest: Manifest) -> CopiedEntries {
    let copied = |Entry { content, mode, owner, .. }| {
        let kind = match content {
            Content::Directory => CopiedKind::Directory,
            Content::File { .. } => CopiedKind::File,
            Content::Symlink { target } => CopiedKind::Symlink(target),
        };
        let Owner { uid, gid } = owner.unwrap_or(Owner { uid: 0, gid: 0 });
        CopiedEntry { kind, mode, uid, gid }
    };
    manifest.0.into_iter().map(|(path, entry)| (path, copied(entry))).collect()
}
