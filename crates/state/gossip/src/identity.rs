//! The identity of members in the SWIM protocol.

use std::fmt;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;

use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, Serializer};

/// A node's name. foca compares each update with all members, so names are compared by a digest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(from = "String")]
pub(crate) struct MemberName {
    pub(crate) digest: u128,
    text: Arc<str>,
}

impl From<&str> for MemberName {
    fn from(text: &str) -> Self {
        let digest = digest(&SHA256, text.as_bytes());
        let half = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
        Self { digest: u128::from_le_bytes(*half), text: text.into() }
    }
}

impl From<String> for MemberName {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl Deref for MemberName {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl fmt::Display for MemberName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self)
    }
}

impl Serialize for MemberName {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self)
    }
}

/// The identity of a node. Of several with the same name, the one with the highest generation wins.
/// The generation rises with each start or rejoin. A node starts with the time of day in
/// milliseconds, so it supersedes its previous identity without storing anything.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Id {
    pub(crate) name: MemberName,
    pub(crate) generation: u64,
    pub(crate) address: SocketAddr,
}

impl Id {
    /// A new identity of the same node, with a higher generation than this one and `generation`.
    pub(crate) fn renewed_after(&self, generation: u64) -> Self {
        Self { generation: self.generation.max(generation).saturating_add(1), ..self.clone() }
    }
}

impl foca::Identity for Id {
    /// What foca calls the address is what all identities of a node have in common: its name.
    type Addr = u128;

    fn renew(&self) -> Option<Self> {
        let any_generation = 0;
        Some(self.renewed_after(any_generation))
    }

    fn addr(&self) -> u128 {
        self.name.digest
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        (self.generation, self.address) > (adversary.generation, adversary.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_plain_text_on_the_wire() {
        let (name, text) = (MemberName::from("a"), postcard::to_vec("a").unwrap());
        assert_eq!(postcard::to_vec(&name).unwrap(), text);
        assert_eq!(postcard::from_bytes::<MemberName>(&text).unwrap(), name);
    }
}
