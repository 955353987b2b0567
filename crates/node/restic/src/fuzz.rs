//! Fuzzes what a worker that has the repository's key can write: pack headers, indexes and trees.
//! The first byte of an input selects the parser.

use pontoon_test_support::fuzz_target;
use rustic_core::Id;
use serde_json::json;

use crate::cipher::Cipher;
use crate::index::{Index, IndexFile, IndexedBlob};
use crate::node::Node;
use crate::pack_header;
use crate::trees::Nodes;

const PACK_BYTES: u64 = 1 << 20;

fuzz_target!(restic, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let id = "ab".repeat(32);
    let blob =
        json!({"id": id, "type": "tree", "offset": 0, "length": 40, "uncompressed_length": 9});
    let nodes = [
        json!({"name": r"a\xff\u00e9\U0001f600\n", "type": "file", "size": 1, "content": [id]}),
        json!({"name": "b", "type": "dir", "mtime": "1969-12-31T23:59:59.5+01:00", "subtree": id}),
        json!({"name": "c", "type": "symlink", "linktarget_raw": "/w==", "links": 2, "inode": 3}),
        json!({"name": "d", "type": "chardev", "device": 259, "mode": 8_389_101,
            "extended_attributes": [{"name": "user.a", "value": "YQ=="}]}),
    ];

    let mut seeds = vec![
        [&b"h\x00\x28\0\0\0"[..], &[1; 32], b"\x03\x28\0\0\0\x09\0\0\0", &[2; 32]].concat(),
        format!("i{}", json!({"packs": [{"id": id, "blobs": [blob]}], "supersedes": []})).into(),
    ];
    seeds.extend(nodes.map(|node| format!("t{}", json!({"nodes": [node]})).into_bytes()));
    seeds
}

fn restic(input: &[u8]) -> bool {
    match input {
        [b'h', header @ ..] => read_pack_header(header).is_some(),
        [b'i', json @ ..] => read_index(json).is_some(),
        [b't', json @ ..] => read_tree(json).is_some(),
        _ => false,
    }
}

fn read_pack_header(header: &[u8]) -> Option<()> {
    let cipher = Cipher::new(&[1; 32], &[2; 16], &[4; 16]).unwrap();
    assert_eq!(pack_header::decode(&cipher, header), None, "it is not authenticated");

    let mut pack = cipher.seal(header.to_vec()).unwrap();
    pack.extend((pack.len() as u32).to_le_bytes());
    let blobs = pack_header::decode(&cipher, &pack)?;
    check_locations(&blobs);

    let written = pack_header::encode(&cipher, &blobs).unwrap();
    let data_bytes: u64 = blobs.iter().map(|blob| u64::from(blob.length)).sum();
    assert!(pack_header::fills(&blobs, data_bytes + written.len() as u64));
    assert_eq!(pack_header::decode(&cipher, &written), Some(blobs));
    Some(())
}

fn read_index(json: &[u8]) -> Option<()> {
    let file: IndexFile = serde_json::from_slice(json).ok()?;
    file.packs?.iter().for_each(|pack| check_locations(&pack.blobs));
    Some(())
}

/// An index never sends a reader beyond the end of a pack.
fn check_locations(blobs: &[IndexedBlob]) {
    let index = Index::of([(Id::default(), PACK_BYTES, blobs)].into_iter());
    for blob in blobs {
        for location in index.copies(blob.kind, blob.id) {
            assert!(location.id == blob.id && location.end() <= PACK_BYTES, "{location:?}");
        }
    }
}

/// A restored file keeps its name, kind and permissions in the next backup.
fn read_tree(json: &[u8]) -> Option<()> {
    let mut nodes = Nodes::parse(Id::default(), json.to_vec()).ok()?;
    while let Some(node) = nodes.next().ok()? {
        let name = node.name();
        let entry = node.entry(name.clone()).ok()??;

        let written = serde_json::to_vec(&Node::new(&name, &entry)).unwrap();
        let next: Node = serde_json::from_slice(&written).unwrap();
        let (before, after) = (entry.about, next.entry(next.name()).unwrap().unwrap().about);
        assert_eq!((before.path, before.kind), (after.path, after.kind));
        assert_eq!((before.mode, before.xattrs), (after.mode, after.xattrs));
    }
    Some(())
}
