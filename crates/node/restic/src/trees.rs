//! Turns the trees of a snapshot into a list of entries, and such a list into trees.
//!
//! A tree is kept as its JSON, which takes less memory than its nodes would.

use std::ops::Range;
use std::vec;

use jiff::Timestamp;
use rustic_core::Id;
use rustic_core::repofile::BlobType;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::blobs::Blobs;
use crate::entry::{Entry, PATH_BYTES_MAX, Part, is_name, join, names};
use crate::error::{Error, Reason, Result, shortened, unless_damaged};
use crate::node::Node;
use crate::packer::{Packer, TREE_START};

/// The nodes of one tree.
pub(crate) struct Nodes {
    id: Id,
    json: Vec<u8>,
    ranges: vec::IntoIter<Range<usize>>,
}

impl Nodes {
    fn of(blobs: &Blobs<'_>, directory: &Node) -> Result<Self> {
        let id = directory.subtree.ok_or_else(|| Error::damaged("a directory has no tree"))?;
        Self::parse(id, blobs.read(BlobType::Tree, id)?)
    }

    pub(crate) fn parse(id: Id, json: Vec<u8>) -> Result<Self> {
        #[derive(Deserialize)]
        struct Tree<'a> {
            #[serde(borrow)]
            nodes: Option<Vec<&'a RawValue>>,
        }

        let tree: Tree<'_> = serde_json::from_slice(&json).map_err(|why| malformed(id, why))?;
        let range = |node: &RawValue| {
            let start = node.get().as_ptr().addr() - json.as_ptr().addr();
            start..start + node.get().len()
        };
        let ranges: Vec<_> = tree.nodes.into_iter().flatten().map(range).collect();
        Ok(Self { id, json, ranges: ranges.into_iter() })
    }

    pub(crate) fn next(&mut self) -> Result<Option<Node>> {
        let node = self.ranges.next().map(|range| serde_json::from_slice(&self.json[range]));
        node.transpose().map_err(|why| malformed(self.id, why))
    }
}

fn malformed(tree: Id, why: impl std::fmt::Display) -> Error {
    Error::damaged(format!("the tree {tree} is malformed: {why}"))
}

/// The node at a path of a snapshot. The root gets `time`.
pub(crate) fn find_node(blobs: &Blobs<'_>, root: Id, time: Timestamp, path: &str) -> Result<Node> {
    let missing =
        || Error::new(Reason::NotFound, format!("the snapshot has no {}", shortened(path)));
    let mut node = Node::directory(b"", time, Some(root));
    for name in names(path.as_bytes()) {
        node.subtree.ok_or_else(missing)?;
        let mut nodes = Nodes::of(blobs, &node)?;
        node = loop {
            let next = nodes.next()?.ok_or_else(missing)?;
            if next.name() == name {
                break next;
            }
        };
    }
    Ok(node)
}

/// The entries at and below a path of a snapshot. A file has no content if a blob is missing.
pub(crate) struct Listing<'a> {
    blobs: &'a Blobs<'a>,
    first: Option<Node>,
    /// The directories that are being listed, with their paths.
    open: Vec<(Vec<u8>, Nodes)>,
    is_shallow: bool,
    /// The directories whose trees are lost, if the listing passes over those.
    lost: Option<Vec<Vec<u8>>>,
}

impl<'a> Listing<'a> {
    pub(crate) fn new(blobs: &'a Blobs<'a>, root: Id, time: Timestamp, path: &str) -> Result<Self> {
        let first = Some(find_node(blobs, root, time, path)?);
        Ok(Self { blobs, first, open: Vec::new(), is_shallow: false, lost: None })
    }

    /// Does not enter the directories below the first entry.
    pub(crate) fn shallow(self) -> Self {
        Self { is_shallow: true, ..self }
    }

    /// Passes over lost directories below the first entry, instead of failing.
    pub(crate) fn skipping_lost(self) -> Self {
        Self { lost: Some(Vec::new()), ..self }
    }

    /// The paths of the directories that were passed over.
    pub(crate) fn into_lost(self) -> Vec<Vec<u8>> {
        self.lost.unwrap_or_default()
    }

    fn step(&mut self) -> Result<Option<Entry>> {
        if let Some(first) = self.first.take() {
            return self.visit(&first, Vec::new());
        }
        while let Some((directory, nodes)) = self.open.last_mut() {
            let Some(node) = nodes.next()? else {
                self.open.pop();
                continue;
            };
            let name = node.name();
            let path = join(directory, &name);
            if !is_name(&name) || path.len() > PATH_BYTES_MAX {
                return Err(malformed(nodes.id, "a name is not valid, or makes a path too long"));
            }
            if let Some(entry) = self.visit(&node, path)? {
                return Ok(Some(entry));
            }
        }
        Ok(None)
    }

    fn visit(&mut self, node: &Node, path: Vec<u8>) -> Result<Option<Entry>> {
        let entry = node.entry(path).map_err(|why| Error::damaged(format!("a node has {why}")))?;
        let Some(entry) = entry else { return Ok(None) };
        let is_first = entry.about.path.is_empty();
        if entry.is_directory() && (is_first || !self.is_shallow) {
            match (Nodes::of(self.blobs, node), &mut self.lost) {
                (Err(error), Some(lost)) if error.reason == Reason::Damaged && !is_first => {
                    lost.push(entry.about.path);
                    return Ok(None);
                }
                (nodes, _) => self.open.push((entry.about.path.clone(), nodes?)),
            }
        }
        if entry.file_size().is_none() {
            return Ok(Some(entry));
        }

        let part = |id: &Id| {
            let location = self.blobs.locate(BlobType::Data, *id)?;
            Ok(Part::Blob { id: *id, length: location.plain_length() })
        };
        Ok(Some(match unless_damaged(node.content.iter().flatten().map(part).collect())? {
            Some(parts) => entry.with_content(parts),
            None => entry,
        }))
    }
}

impl Iterator for Listing<'_> {
    type Item = Result<Entry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().inspect_err(|_| self.open.clear()).transpose()
    }
}

/// Saves the trees of a list of entries.
pub(crate) struct TreeBuilder<'a> {
    packer: &'a Packer<'a>,
    time: Timestamp,
    root: Vec<u8>,
    /// The directories above the next entry: the name, the node, and the JSON so far.
    open: Vec<(Vec<u8>, Node, Vec<u8>)>,
}

impl<'a> TreeBuilder<'a> {
    /// The directories above the sources get `time`.
    pub(crate) fn new(packer: &'a Packer<'a>, time: Timestamp) -> Self {
        Self { packer, time, root: empty_tree(), open: Vec::new() }
    }

    /// Adds an entry of the source that the snapshot shows under the path `source`.
    pub(crate) fn add(&mut self, source: &str, entry: &Entry) -> Result<()> {
        let path: Vec<&[u8]> = names(source.as_bytes()).chain(names(&entry.about.path)).collect();
        let (name, above) = path.split_last().ok_or_else(|| Error::crashed("a path is empty"))?;
        let shared = self.open.iter().zip(above).take_while(|((open, ..), name)| open == *name);
        let shared = shared.count();
        self.close_below(shared)?;
        for name in &above[shared..] {
            self.open.push((name.to_vec(), Node::directory(name, self.time, None), empty_tree()));
        }

        let node = Node::new(name, entry);
        if entry.is_directory() {
            self.open.push((name.to_vec(), node, empty_tree()));
            return Ok(());
        }
        self.append(&node)
    }

    /// Returns the id of the root.
    pub(crate) fn finish(mut self) -> Result<Id> {
        self.close_below(0)?;
        save(self.packer, self.root)
    }

    fn close_below(&mut self, depth: usize) -> Result<()> {
        while self.open.len() > depth
            && let Some((_, mut node, json)) = self.open.pop()
        {
            node.subtree = Some(save(self.packer, json)?);
            self.append(&node)?;
        }
        Ok(())
    }

    fn append(&mut self, node: &Node) -> Result<()> {
        let json = self.open.last_mut().map_or(&mut self.root, |(_, _, json)| json);
        if json.last() != Some(&b'[') {
            json.push(b',');
        }
        serde_json::to_writer(json, node).map_err(Error::crashed)
    }
}

fn empty_tree() -> Vec<u8> {
    [TREE_START, b"["].concat()
}

fn save(packer: &Packer<'_>, mut json: Vec<u8>) -> Result<Id> {
    json.extend_from_slice(b"]}\n");
    packer.save_tree(&json)
}
