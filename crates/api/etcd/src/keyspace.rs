//! Hides the cluster's internal keys from clients. They are below `/pontoon/`, and one of them has
//! the private key of the cluster's CA.

use bytes::Bytes;

/// The prefix of the internal keys.
const INTERNAL: &[u8] = b"/pontoon/";
/// The first key after the internal keys: in ASCII, `0` follows `/`.
const INTERNAL_END: &[u8] = b"/pontoon0";
/// The prefixes of all keys that the cluster and its other APIs use.
const OF_CLUSTER: [&[u8]; 5] =
    [INTERNAL, b"/registry/", b"/consul/", b"/consul-acl/", b"/consul-restore/"];
/// The `range_end` of a range without an upper bound.
const NO_END: &[u8] = b"\0";

/// One key, or a range of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) key: Bytes,
    /// The first key after the range. `None` for a single key; `\0` for no upper bound.
    pub(crate) end: Option<Bytes>,
}

impl KeyRange {
    /// The keys of a request, in which an empty `range_end` means a single key.
    pub(crate) fn new(key: Bytes, range_end: Bytes) -> KeyRange {
        KeyRange { key, end: (!range_end.is_empty()).then_some(range_end) }
    }

    /// A range without keys: its end, which is excluded, is its start.
    pub(crate) fn empty() -> KeyRange {
        let internal = Bytes::from_static(INTERNAL);
        KeyRange { key: internal.clone(), end: Some(internal) }
    }

    /// The parts of the range before and after the internal keys, in order; `None` for a part
    /// without keys. A range that has no internal keys is returned whole, as the first part.
    pub(crate) fn visible_parts(self) -> [Option<KeyRange>; 2] {
        let KeyRange { key, end } = self;
        let Some(end) = end else {
            return [(!is_internal_key(&key)).then_some(KeyRange { key, end: None }), None];
        };
        let ends_before = |bound: &[u8]| end != NO_END && end <= bound;
        let has_no_internal_keys = key >= INTERNAL_END || ends_before(INTERNAL);
        if has_no_internal_keys {
            return [Some(KeyRange { key, end: Some(end) }), None];
        }
        let after = (!ends_before(INTERNAL_END))
            .then_some(KeyRange { key: Bytes::from_static(INTERNAL_END), end: Some(end) });
        let before =
            (key < INTERNAL).then_some(KeyRange { key, end: Some(Bytes::from_static(INTERNAL)) });
        [before, after]
    }

    /// Whether internal keys are in this range.
    pub(crate) fn overlaps_internal(&self) -> bool {
        match &self.end {
            None => is_internal_key(&self.key),
            Some(end) => self.key < INTERNAL_END && (end == NO_END || end > INTERNAL),
        }
    }
}

/// Whether the key is one of the cluster's own.
pub(crate) fn is_internal_key(key: &[u8]) -> bool {
    key.starts_with(INTERNAL)
}

/// Whether the key means nothing to the cluster, and neither do the keys of a lock with this name.
pub(crate) fn is_user_key(key: &[u8]) -> bool {
    let covers = |prefix: &&[u8]| key.starts_with(prefix) || prefix.strip_suffix(b"/") == Some(key);
    !OF_CLUSTER.iter().any(covers)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates keys: internal ones, their neighbours and others.
    fn any_key() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            Just(b"/pontoon".to_vec()),
            Just(INTERNAL.to_vec()),
            Just(INTERNAL_END.to_vec()),
            "/pontoon[./0].?".prop_map(String::into_bytes),
            "/[a-z]{0,3}".prop_map(String::into_bytes),
            prop::collection::vec(any::<u8>(), 0..4),
        ]
    }

    fn contains(range: &KeyRange, key: &[u8]) -> bool {
        match range.end.as_deref() {
            None => key == range.key,
            Some(NO_END) => key >= &range.key[..],
            Some(end) => key >= &range.key[..] && key < end,
        }
    }

    proptest! {
        #[test]
        fn visible_parts_have_all_keys_except_internal_ones(
            key in any_key(),
            range_end in any_key(),
            samples in prop::collection::vec(any_key(), 1..32),
        ) {
            let range = KeyRange::new(key.into(), range_end.into());
            let visible = range.clone().visible_parts();
            let parts: Vec<&KeyRange> = visible.iter().flatten().collect();
            prop_assert!(parts.windows(2).all(|pair| pair[0].key <= pair[1].key), "in order");
            for sample in samples {
                let is_visible = contains(&range, &sample) && !sample.starts_with(INTERNAL);
                // A visible key is in exactly one of the parts, any other key in none.
                let parts_with_key = parts.iter().filter(|part| contains(part, &sample)).count();
                prop_assert_eq!(parts_with_key, usize::from(is_visible), "{:?}", sample);
                if contains(&range, &sample) && sample.starts_with(INTERNAL) {
                    prop_assert!(range.overlaps_internal());
                }
                prop_assert!(!contains(&KeyRange::empty(), &sample));
            }
        }
    }
}
