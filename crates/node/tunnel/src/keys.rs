//! This node's private key, which never leaves it.
//!
//! A new key is saved, then offered, and used once the managers have recorded it. So the node and
//! its peers switch at the same time, and a crash between the steps loses nothing.

use std::path::Path;
use std::{fs, io};

use gotatun::x25519;
use jiff::{SignedDuration, Timestamp};
use pontoon_model::tunnel::PublicKey;
use pontoon_network::wireguard::Key;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyPair {
    pub(crate) private: Key,
    pub(crate) public: PublicKey,
    created: Timestamp,
}

impl KeyPair {
    fn new(now: Timestamp) -> Self {
        let private: Key = rand::random();
        let public = x25519::PublicKey::from(&x25519::StaticSecret::from(private));
        Self { private, public: PublicKey(public.to_bytes()), created: now }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Keys {
    pub(crate) current: KeyPair,
    next: Option<KeyPair>,
}

impl Keys {
    /// Reads the keys, or creates them. A damaged file is replaced: a key protects no stored data.
    pub(crate) fn load(path: &Path, now: Timestamp) -> io::Result<Self> {
        match fs::read(path).map(|bytes| serde_json::from_slice(&bytes)) {
            Ok(Ok(keys)) => return Ok(keys),
            Ok(Err(error)) => tracing::warn!(%error, "replacing the tunnel's damaged key"),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }

        let keys = Self { current: KeyPair::new(now), next: None };
        keys.save(path).map(|()| keys)
    }

    /// Durable when this returns.
    pub(crate) fn save(&self, path: &Path) -> io::Result<()> {
        pontoon_files::write_private(path, &serde_json::to_vec(self)?)
    }

    /// The key that the node's record should have.
    pub(crate) fn offered(&self) -> PublicKey {
        self.next.unwrap_or(self.current).public
    }

    /// The keys after the next step of a rotation, if one is due.
    pub(crate) fn advance(
        &self,
        now: Timestamp,
        lifetime: SignedDuration,
        recorded: Option<PublicKey>,
    ) -> Option<Self> {
        if recorded != Some(self.offered()) {
            return None;
        }
        if let Some(next) = self.next {
            return Some(Self { current: KeyPair { created: now, ..next }, next: None });
        }

        // Keys that were made together are not replaced together. One from the future was made
        // under a wrong clock.
        let lifetime = lifetime - lifetime / 2048 * i32::from(self.current.public.0[0]);
        let is_old = now.duration_since(self.current.created).abs() >= lifetime;
        is_old.then(|| Self { next: Some(KeyPair::new(now)), ..*self })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIFETIME: SignedDuration = SignedDuration::from_hours(1);
    const START: Timestamp = Timestamp::UNIX_EPOCH;

    #[test]
    fn a_new_key_is_used_once_it_is_recorded() {
        let first = Keys { current: KeyPair::new(START), next: None };
        let (old, later) = (Some(first.offered()), START + LIFETIME);
        assert!(first.advance(START, LIFETIME, old).is_none());
        assert!(first.advance(later, LIFETIME, None).is_none(), "the first is not recorded yet");

        let offering = first.advance(later, LIFETIME, old).unwrap();
        let new = offering.offered();
        assert!(Some(new) != old && offering.current == first.current);
        assert!(offering.advance(later + LIFETIME, LIFETIME, old).is_none());

        let rotated = offering.advance(later, LIFETIME, Some(new)).unwrap();
        assert_eq!((rotated.current.public, rotated.offered()), (new, new));
        assert!(rotated.advance(later, LIFETIME, Some(new)).is_none());
    }

    #[test]
    fn a_key_is_kept_unless_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key");
        let load = || Keys::load(&path, START).unwrap().offered();
        let first = load();
        assert_eq!(load(), first);

        fs::write(&path, "{").unwrap();
        let second = load();
        assert!(second != first && load() == second);
    }
}
