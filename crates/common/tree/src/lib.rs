//! Confined file trees: pack, unpack, diff and copy.
//!
//! The trees are volumes, image layers and the files of containers. Their content is untrusted, and
//! a program may change a tree while it is read or written. So the kernel resolves every path
//! inside the tree's root, and a file is opened for reading only once it is known to be regular.
//!
//! A copy keeps owners, modes, times, links, holes and extended attributes. Its source may be on
//! another node. A copy can be repeated, and then transfers only what differs, down to the blocks
//! of large files. For a volume, memory grows only with the size of its largest directory.
//!
//! Nothing here syncs the disk: callers do that before they publish a tree.

// Layers, `docker cp` and backups share this code, so that each confinement fix is needed once.
// Neither `pathrs` nor `cap-std` can refuse mount points or has all our symlink modes, and the
// `tar` crate checks a path before it uses it, which is a race in a running container. Unpacking
// rules only choose what is written. The kernel confines the write, so a wrong rule can't escape.
// This needs `openat2` and `/proc`, and has no fallback.

mod attributes;
mod blocks;
mod content;
mod copier;
mod entry;
mod error;
mod graft;
mod handle;
mod overlay;
mod pack;
mod receiver;
mod root;
mod source;
mod tar_reader;
mod tar_writer;
mod unpack;
mod walker;
mod wire;
mod writer;

pub use blocks::{BlockDigest, WINDOW};
pub use copier::{BasisTree, CopyJob, copy_tree, missing_bytes};
pub use entry::{CopyTotals, EntryKind, InodeId, TreeEntry, TreeItem};
pub use graft::Graft;
pub use handle::{describe_for_layer, describe_handle, open_handle, set_handle_attributes};
pub use overlay::{ChangeKind, ChangedFile, layer_changes, remove_mount_point};
pub use pack::{pack_container_files, pack_layer, pack_volume};
pub use receiver::TreeReceiver;
pub use root::{Confinement, FileTree, open_in, path_of, read_text};
pub use source::{FileRange, LocalSource, SourceUser, TreeItems, TreeSource};
pub use tar_reader::{TarEntry, TarEntryKind, TarReader};
pub use tar_writer::{Member, TarFormat, TarWriter};
pub use unpack::container::{ExtractOptions, unpack_into_container};
pub use unpack::layer::{DeviceNodes, UnpackError, unpack_layer};
pub use unpack::volume::unpack_volume;
pub use walker::walk_files;
pub use wire::{ItemReader, decode, encode, write_item};

#[cfg(test)]
mod tests;
