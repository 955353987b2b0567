//! Fuzzes what a Git server sends: packs, deltas, submodule settings and LFS pointers. The first
//! byte of an input selects the parser.

use std::io::Write;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use gix::objs::Kind;
use gix::odb::pack::data::entry::Header;
use gix::odb::pack::data::{Version, header};
use pontoon_test_support::fuzz_target;

use crate::lfs::pointer::Pointer;
use crate::location::Location;
use crate::objects::{HASH, Objects};
use crate::{pack, settings};

const BASE: &[u8] = b"abcdef";
const DELTA: &[u8] = b"\x06\x05\x91\x02\x03\x02xy";

fuzz_target!(git, seeds());

fn seeds() -> Vec<Vec<u8>> {
    let oid = "a".repeat(64);
    vec![
        [b"p", &pack_with(DELTA)[..]].concat(),
        [b"d", DELTA].concat(),
        b"s[submodule \"a\"]\n\tpath = a\n\turl = ../b.git\n\tupdate = merge".to_vec(),
        b"s[submodule \"a\"]\npath=a\nurl=\"ssh://git@[::1]:2222/~a%20b\"".to_vec(),
        b"s[lfs]\nurl = https://a:b@git.example/c\n[remote \"origin\"]\nlfsurl = a@b:c".to_vec(),
        format!("lversion https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize 1\n").into(),
    ]
}

fn git(input: &[u8]) -> bool {
    match input {
        [b'p', bytes @ ..] => pack::unpack(bytes, &mut no_objects()).is_ok(),
        // Random changes to a pack rarely get past zlib's checksum.
        [b'd', delta @ ..] => pack::unpack(&pack_with(delta)[..], &mut no_objects()).is_ok(),
        [b's', text @ ..] => read_settings(text),
        [b'l', text @ ..] => Pointer::parse(text).is_ok(),
        _ => false,
    }
}

fn no_objects() -> Objects {
    Objects::new(tempfile::tempdir_in("/dev/shm").unwrap().path()).unwrap()
}

fn pack_with(delta: &[u8]) -> Vec<u8> {
    let base_id = gix::objs::compute_hash(HASH, Kind::Blob, BASE).unwrap();
    let mut pack = header::encode(Version::V2, 2).to_vec();
    for (header, content) in [(Header::Blob, BASE), (Header::RefDelta { base_id }, delta)] {
        header.write_to(content.len() as u64, &mut pack).unwrap();
        ZlibEncoder::new(&mut pack, Compression::none()).write_all(content).unwrap();
    }
    pack
}

fn read_settings(text: &[u8]) -> bool {
    let mut objects = no_objects();
    let id = objects.add(Kind::Blob, text.len() as u64, text).ok();
    let Ok(submodules) = settings::submodule_urls(&objects, id) else { return false };

    for url in submodules.into_values().chain(settings::lfs_url(&objects, id).unwrap()) {
        for parent in ["https://git.example/a/b.git", "git@git.example:a/b.git"] {
            match Location::parse(parent).unwrap().join(&url) {
                Ok(Location::Http(url, _)) => assert_eq!(url.password(), None),
                Ok(Location::Ssh(url)) => {
                    let arguments = [url.user, url.host, url.path];
                    assert!(!arguments.iter().any(|word| word.starts_with('-')), "{arguments:?}");
                }
                Err(_) => {}
            }
        }
    }
    true
}
