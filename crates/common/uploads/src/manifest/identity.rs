//! The digest of a manifest, which is computed one entry at a time. Stacks store it.

use std::fmt;
use std::io::{self, Read};

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};
use serde::de::{Deserializer, MapAccess, Visitor};

use super::{Entry, Manifest};
use crate::digest::buffered;

impl Manifest {
    /// It is the same for two manifests unless there are changes between them.
    #[must_use]
    pub fn digest(&self) -> String {
        let mut identities = Identities::new();
        self.0.iter().for_each(|(path, entry)| identities.add(path, entry));
        identities.finish()
    }

    /// The [digest](Self::digest) of a serialized manifest, without loading that into memory.
    ///
    /// # Errors
    /// If it cannot be read or parsed.
    pub fn digest_of_json(reader: &mut dyn Read) -> io::Result<String> {
        let reader = buffered(reader.take(Self::BYTES_MAX as u64));
        let mut json = serde_json::Deserializer::from_reader(reader);
        Ok(json.deserialize_map(Identities::new())?)
    }
}

/// Hashes a JSON array that has the path and the identity of each entry.
struct Identities {
    context: Context,
    separator: &'static [u8],
}

impl Identities {
    fn new() -> Self {
        let mut context = Context::new(&SHA256);
        context.update(b"[");
        Self { context, separator: b"" }
    }

    fn add(&mut self, path: &str, entry: &Entry) {
        self.context.update(self.separator);
        self.context.update(&serde_json::to_vec(&(path, entry.identity())).unwrap_or_default());
        self.separator = b",";
    }

    fn finish(mut self) -> String {
        self.context.update(b"]");
        HEXLOWER.encode(self.context.finish().as_ref())
    }
}

impl<'de> Visitor<'de> for Identities {
    type Value = String;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a manifest")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut entries: A) -> Result<String, A::Error> {
        while let Some((path, entry)) = entries.next_entry::<String, Entry>()? {
            self.add(&path, &entry);
        }
        Ok(self.finish())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::digest_of;

    #[test]
    fn a_manifest_and_its_json_have_the_digest_that_stacks_have_stored() {
        let json = r#"{
            "": {"content": "directory", "mode": 493, "modified": 1},
            "a": {"content": {"file": {"size": 1, "digest": "d"}}, "mode": 420, "modified": 2}
        }"#;
        let stored =
            digest_of(br#"[["",["directory",0]],["a",[{"file":{"size":1,"digest":"d"}},4]]]"#);
        assert_eq!(serde_json::from_str::<Manifest>(json).unwrap().digest(), stored);
        assert_eq!(Manifest::digest_of_json(&mut json.as_bytes()).unwrap(), stored);
        assert!(Manifest::digest_of_json(&mut &json.as_bytes()[..80]).is_err());
    }
}
