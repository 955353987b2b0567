//! Lets a node that reconnects keep the Nodes, Services and EndpointSlices that it has. The objects
//! are spread over buckets by their names. The node sends a digest of each bucket, and a manager
//! lists only the buckets that differ from its own.
//!
//! How buckets and digests are computed is part of the protocol.

use std::collections::BTreeMap;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::{HeaderMap, HeaderName, HeaderValue};
use pontoon_agent_state::ObjectKey;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};

use crate::{AssignedKind, dns};

/// The request header with a node's [`BucketDigests`].
pub const HEADER: HeaderName = HeaderName::from_static("pontoon-digests");

const BUCKETS: usize = 1 << u8::BITS;

/// What a node says that it has from an earlier stream.
#[derive(Default)]
pub struct NodeDigests {
    pub(crate) buckets: Option<BucketDigests>,
    pub(crate) dns: Option<u64>,
}

impl NodeDigests {
    /// An invalid header counts as missing, so the node gets a full list.
    #[must_use]
    pub fn from_headers(headers: &HeaderMap) -> Self {
        Self {
            buckets: headers.get(HEADER).and_then(BucketDigests::from_header),
            dns: headers.get(dns::HEADER).and_then(|value| value.to_str().ok()?.parse().ok()),
        }
    }
}

/// For each bucket, the sum of the digests of its objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketDigests(Box<[u64; BUCKETS]>);

impl Default for BucketDigests {
    fn default() -> Self {
        Self(Box::new([0; BUCKETS]))
    }
}

impl BucketDigests {
    /// `None` if the header is not valid.
    fn from_header(header: &HeaderValue) -> Option<Self> {
        let bytes = BASE64_STANDARD.decode(header.as_bytes()).ok()?;
        let (digests, []) = bytes.as_chunks() else { return None };
        let digests: Vec<u64> = digests.iter().copied().map(u64::from_be_bytes).collect();
        digests.try_into().ok().map(Self)
    }

    #[must_use]
    pub fn to_header(&self) -> HeaderValue {
        let bytes: Vec<u8> = self.0.iter().flat_map(|digest| digest.to_be_bytes()).collect();
        HeaderValue::try_from(BASE64_STANDARD.encode(bytes)).expect("base64 is valid in a header")
    }

    /// Notes that an object was added, changed or removed, given its digests.
    pub(crate) fn replace(&mut self, bucket: u8, old: Option<u64>, new: Option<u64>) {
        let sum = &mut self.0[usize::from(bucket)];
        *sum = sum.wrapping_sub(old.unwrap_or(0)).wrapping_add(new.unwrap_or(0));
    }

    /// Whether a bucket has objects, and the same on both sides.
    pub(crate) fn agrees_with(&self, other: &Self, bucket: u8) -> bool {
        let sum = self.0[usize::from(bucket)];
        sum != 0 && sum == other.0[usize::from(bucket)]
    }
}

/// The bucket of an object. The namespace of a Node is empty.
pub(crate) fn bucket_of(namespace: &str, name: &str) -> u8 {
    Sha256::new().chain_update(namespace).chain_update("/").chain_update(name).finalize()[0]
}

/// The digest of an object as it is sent.
pub(crate) fn digest_of(json: &RawValue) -> u64 {
    let digest: [u8; 32] = Sha256::digest(json.get()).into();
    u64::from_be_bytes(*digest.first_chunk().expect("the digest is longer"))
}

/// The digests of the objects that a node has received, by their bucket, kind and key.
#[derive(Clone, Default)]
pub(crate) struct ReceivedDigests(BTreeMap<(u8, AssignedKind, ObjectKey), u64>);

impl ReceivedDigests {
    /// Notes an object, or without JSON its removal, if all nodes receive its kind.
    pub(crate) fn set(&mut self, kind: AssignedKind, key: ObjectKey, json: Option<&RawValue>) {
        if kind.is_for_all_nodes() {
            self.set_digest(kind, key, json.map(digest_of));
        }
    }

    pub(crate) fn set_digest(&mut self, kind: AssignedKind, key: ObjectKey, digest: Option<u64>) {
        let id = (bucket_of(&key.0, &key.1), kind, key);
        match digest {
            Some(digest) => self.0.insert(id, digest),
            None => self.0.remove(&id),
        };
    }

    pub(crate) fn sums(&self) -> BucketDigests {
        let mut sums = BucketDigests::default();
        for ((bucket, ..), digest) in &self.0 {
            sums.replace(*bucket, None, Some(*digest));
        }
        sums
    }

    /// Keeps only these buckets. Returns the objects of the others.
    pub(crate) fn keep(&mut self, buckets: &[u8]) -> Vec<(AssignedKind, ObjectKey)> {
        let others = self.0.extract_if(.., |(bucket, ..), _| !buckets.contains(bucket));
        others.map(|((_, kind, key), _)| (kind, key)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_must_have_a_digest_for_each_bucket() {
        let mut digests = BucketDigests::default();
        digests.replace(u8::MAX, None, Some(7));
        assert_eq!(BucketDigests::from_header(&digests.to_header()), Some(digests));

        for length in [0, 8, 8 * BUCKETS + 1, 8 * BUCKETS + 8] {
            let header = BASE64_STANDARD.encode(vec![1; length]).try_into().unwrap();
            assert_eq!(BucketDigests::from_header(&header), None, "{length}");
        }
        assert_eq!(BucketDigests::from_header(&HeaderValue::from_static("?")), None);
    }
}
