//! Formats a file as ext4. Not every system has `mkfs.ext4`, and a new sparse file needs only a
//! part of what it does: inode tables and free blocks are zero already.
//!
//! Each group of blocks has, in some groups after a copy of the superblock and of the group
//! descriptors, its two bitmaps and its inodes. The first group also has the root directory,
//! `lost+found` and the journal.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const BLOCK_BYTES: u32 = 4096;
/// A bitmap is one block, so this is its number of bits.
const GROUP_BLOCKS: u32 = 8 * BLOCK_BYTES;
const GROUP_INODES: u32 = 8192;
const INODE_BYTES: u32 = 256;
const INODE_TABLE_BLOCKS: u32 = GROUP_INODES * INODE_BYTES / BLOCK_BYTES;
const DESCRIPTOR_BYTES: u32 = 32;
const JOURNAL_BLOCKS: u32 = 8192;

const ROOT: u32 = 2;
const JOURNAL: u32 = 8;
/// `lost+found`, the last inode in use.
const LOST_AND_FOUND: u32 = 11;

/// `has_journal`, `ext_attr`, `dir_index`
const COMPATIBLE: u32 = 0x4 | 0x8 | 0x20;
/// `filetype`, `extents`
const INCOMPATIBLE: u32 = 0x2 | 0x40;
/// `sparse_super`, `large_file`, `huge_file`, `dir_nlink`, `extra_isize`
const READ_ONLY_COMPATIBLE: u32 = 0x1 | 0x2 | 0x8 | 0x20 | 0x40;
/// The bytes of an inode beyond the first 128 that have a meaning.
const EXTRA_INODE_BYTES: u16 = 32;

/// Formats an empty file of this size, at least 64 MiB and less than 16 TiB. `now` is the time in
/// seconds since 1970.
///
/// # Errors
/// If the file cannot be written.
pub(crate) fn format(file: &File, mebibytes: u32, uuid: [u8; 16], now: u32) -> io::Result<()> {
    let layout = Ext4Layout::new(mebibytes * ((1 << 20) / BLOCK_BYTES));
    let write = |block: u32, offset: u32, bytes: &[u8]| {
        let start = u64::from(block) * u64::from(BLOCK_BYTES) + u64::from(offset);
        file.write_all_at(bytes, start)
    };
    let mut descriptors = Vec::new();
    let mut free_blocks = 0;
    for group in 0..layout.groups {
        let (used, blocks) = (layout.used_blocks(group), layout.blocks_of(group));
        let (inodes, directories) = if group == 0 { (LOST_AND_FOUND, 2_u16) } else { (0, 0) };
        let bitmaps = layout.bitmaps(group);
        write(bitmaps, 0, &bitmap(used, blocks))?;
        write(bitmaps + 1, 0, &bitmap(inodes, GROUP_INODES))?;
        free_blocks += blocks - used;
        let mut descriptor = [0; DESCRIPTOR_BYTES as usize];
        put(&mut descriptor, 0, &[bitmaps, bitmaps + 1, bitmaps + 2]);
        // Each of these fits into 16 bits; the upper half of the second number has the other one.
        put(&mut descriptor, 12, &[(blocks - used) | ((GROUP_INODES - inodes) << 16)]);
        descriptor[16..18].copy_from_slice(&directories.to_le_bytes());
        descriptors.extend(descriptor);
    }
    for group in (0..layout.groups).filter(|group| has_superblock(*group)) {
        // The first 1024 bytes of the disk are for boot loaders.
        let offset = if group == 0 { 1024 } else { 0 };
        let superblock = layout.superblock(group, free_blocks, uuid, now);
        write(group * GROUP_BLOCKS, offset, &superblock)?;
        write(group * GROUP_BLOCKS + 1, 0, &descriptors)?;
    }
    let [root, lost_and_found, journal] = layout.first_files();
    for (number, mode, links, start, length) in [
        (ROOT, 0o40_755, 3, root, 1),
        (LOST_AND_FOUND, 0o40_700, 2, lost_and_found, 1),
        (JOURNAL, 0o100_600, 1, journal, JOURNAL_BLOCKS),
    ] {
        let inode = inode(mode, links, extent(start, length), now);
        write(layout.bitmaps(0) + 2, (number - 1) * INODE_BYTES, &inode)?;
    }
    let parent = [(ROOT, "."), (ROOT, ".."), (LOST_AND_FOUND, "lost+found")];
    write(root, 0, &directory(&parent))?;
    write(lost_and_found, 0, &directory(&[(LOST_AND_FOUND, "."), (ROOT, "..")]))?;
    write(journal, 0, &journal_superblock(uuid))
}

/// The positions of the metadata.
struct Ext4Layout {
    blocks: u32,
    groups: u32,
    descriptor_blocks: u32,
}

impl Ext4Layout {
    fn new(blocks: u32) -> Self {
        let groups = blocks.div_ceil(GROUP_BLOCKS);
        let descriptor_blocks = (groups * DESCRIPTOR_BYTES).div_ceil(BLOCK_BYTES);
        let layout = Self { blocks, groups, descriptor_blocks };
        let last = groups - 1;
        // A short last group may have no room for its own metadata.
        if last > 0 && layout.blocks_of(last) <= layout.used_blocks(last) {
            return Self::new(last * GROUP_BLOCKS);
        }
        layout
    }

    /// The number of blocks of a group; the last one may be shorter.
    fn blocks_of(&self, group: u32) -> u32 {
        GROUP_BLOCKS.min(self.blocks - group * GROUP_BLOCKS)
    }

    /// The first bitmap of a group. The second one and the inodes follow.
    fn bitmaps(&self, group: u32) -> u32 {
        let copies = if has_superblock(group) { 1 + self.descriptor_blocks } else { 0 };
        group * GROUP_BLOCKS + copies
    }

    /// The first blocks of the root directory, of `lost+found` and of the journal.
    fn first_files(&self) -> [u32; 3] {
        let root = self.bitmaps(0) + 2 + INODE_TABLE_BLOCKS;
        [root, root + 1, root + 2]
    }

    /// The number of blocks in use, which are the first ones of the group.
    fn used_blocks(&self, group: u32) -> u32 {
        let files = if group == 0 { 2 + JOURNAL_BLOCKS } else { 0 };
        self.bitmaps(group) - group * GROUP_BLOCKS + 2 + INODE_TABLE_BLOCKS + files
    }

    /// The superblock, or its copy in another group (`struct ext4_super_block`).
    fn superblock(&self, group: u32, free_blocks: u32, uuid: [u8; 16], now: u32) -> Vec<u8> {
        let mut block = vec![0; 1024];
        let inodes = self.groups * GROUP_INODES;
        put(&mut block, 0, &[inodes, self.blocks, 0, free_blocks, inodes - LOST_AND_FOUND, 0]);
        // The sizes of blocks are 1024 << 2.
        put(&mut block, 24, &[2, 2, GROUP_BLOCKS, GROUP_BLOCKS, GROUP_INODES, 0, now]);
        // Checked after no number of mounts; the magic number; clean; errors do not unmount it.
        put(&mut block, 52, &[0xffff << 16, 0xef53 | (1 << 16), 1, now, 0, 0, 1]);
        put(&mut block, 84, &[LOST_AND_FOUND, INODE_BYTES]);
        // A copy has the number of its group, as far as that fits.
        block[90..92].copy_from_slice(&(group as u16).to_le_bytes());
        put(&mut block, 92, &[COMPATIBLE, INCOMPATIBLE, READ_ONLY_COMPATIBLE]);
        block[104..120].copy_from_slice(&uuid);
        put(&mut block, 224, &[JOURNAL]);
        // The seed and the kind of the hashes in directories, and that the journal's inode is here.
        block[236..252].copy_from_slice(&uuid);
        block[252..254].copy_from_slice(&[1, 1]);
        // Mounted with `user_xattr` and `acl`.
        put(&mut block, 256, &[0xc, 0, now]);
        let [_, _, journal] = self.first_files();
        put(&mut block, 268, &extent(journal, JOURNAL_BLOCKS));
        put(&mut block, 268 + 64, &[JOURNAL_BLOCKS * BLOCK_BYTES]);
        let extra = u32::from(EXTRA_INODE_BYTES);
        // Hashes of names take bytes as signed.
        put(&mut block, 348, &[extra | (extra << 16), 1]);
        block
    }
}

/// Whether a group has a copy of the superblock: 0, 1, and the powers of 3, 5 and 7.
fn has_superblock(group: u32) -> bool {
    let is_power = |base: u32| {
        let mut rest = group;
        while rest > 1 && rest.is_multiple_of(base) {
            rest /= base;
        }
        rest == 1
    };
    group == 0 || [3, 5, 7].into_iter().any(is_power)
}

/// Writes numbers, one after the other.
fn put(block: &mut [u8], offset: usize, numbers: &[u32]) {
    for (target, number) in block[offset..].as_chunks_mut().0.iter_mut().zip(numbers) {
        *target = number.to_le_bytes();
    }
}

/// A bitmap in which the first `used` bits are set, and the padding from `end` on.
fn bitmap(used: u32, end: u32) -> Vec<u8> {
    let mut bits = vec![0_u8; BLOCK_BYTES as usize];
    for bit in (0..used).chain(end..GROUP_BLOCKS) {
        bits[bit as usize / 8] |= 1 << (bit % 8);
    }
    bits
}

/// The part of an inode that says where its blocks are: a header, and the only extent.
fn extent(start: u32, length: u32) -> [u32; 6] {
    [0xf30a | (1 << 16), 4, 0, 0, length, start]
}

/// An inode (`struct ext4_inode`).
fn inode(mode: u16, links: u16, extent: [u32; 6], now: u32) -> Vec<u8> {
    let mut inode = vec![0; INODE_BYTES as usize];
    let blocks = extent[4];
    inode[0..2].copy_from_slice(&mode.to_le_bytes());
    put(&mut inode, 4, &[blocks * BLOCK_BYTES, now, now, now]);
    inode[26..28].copy_from_slice(&links.to_le_bytes());
    // The size in sectors of 512 bytes, and the flag for extents.
    put(&mut inode, 28, &[blocks * (BLOCK_BYTES / 512), 0x8_0000]);
    put(&mut inode, 40, &extent);
    inode[128..130].copy_from_slice(&EXTRA_INODE_BYTES.to_le_bytes());
    inode
}

/// The block of a directory that has only directories. The last entry fills it.
fn directory(entries: &[(u32, &str)]) -> Vec<u8> {
    /// The file type of a directory.
    const DIRECTORY: u8 = 2;
    let mut block = Vec::new();
    for (index, (inode, name)) in entries.iter().enumerate() {
        let rest = BLOCK_BYTES as usize - block.len();
        let length =
            if index + 1 == entries.len() { rest } else { 8 + name.len().next_multiple_of(4) };
        let end = block.len() + length;
        block.extend(inode.to_le_bytes());
        block.extend((length as u16).to_le_bytes());
        block.extend([name.len() as u8, DIRECTORY]);
        block.extend(name.as_bytes());
        block.resize(end, 0);
    }
    block
}

/// The first block of an empty journal (`struct journal_superblock_s`), whose numbers are
/// big-endian.
fn journal_superblock(uuid: [u8; 16]) -> Vec<u8> {
    let header = [0xc03b_3998, 4, 0, BLOCK_BYTES, JOURNAL_BLOCKS, 1, 1, 0, 0, 0, 0, 0];
    let mut block: Vec<u8> = header.into_iter().flat_map(u32::to_be_bytes).collect();
    block.extend(uuid);
    // The number of its users.
    block.extend(1_u32.to_be_bytes());
    block
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn e2fsck_finds_no_fault() {
        let Some(e2fsck) = pontoon_test_support::find_program("e2fsck") else { return };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("disk");
        // One group; a short last group, which is left out; and groups with several blocks of
        // descriptors.
        for mebibytes in [64, 129, 1000, 20_000, 40_000] {
            let file = File::create(&path).unwrap();
            file.set_len(u64::from(mebibytes) << 20).unwrap();
            format(&file, mebibytes, [7; 16], 1_700_000_000).unwrap();
            let check = Command::new(&e2fsck).args(["-f", "-n"]).arg(&path).output().unwrap();
            let report = String::from_utf8_lossy(&check.stdout);
            assert!(check.status.success(), "{mebibytes} MiB: {report}");
        }
    }
}
