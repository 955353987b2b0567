//! The secret of a link. Both nodes derive it from keys that are made for that one link, so it is
//! in no store, and no other copy can ever have it.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use pontoon_model::replicated::Offer;
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;

pub(crate) struct LinkKey {
    pub offer: Offer,
    /// `None` once the secret was derived.
    private: Option<EphemeralPrivateKey>,
}

impl LinkKey {
    pub(crate) fn new(link: u64, port: u16) -> io::Result<Self> {
        let failed = |_| io::Error::other("cannot make a key");
        let private =
            EphemeralPrivateKey::generate(&X25519, &SystemRandom::new()).map_err(failed)?;
        let key = STANDARD.encode(private.compute_public_key().map_err(failed)?);
        Ok(Self { offer: Offer { link, port, key }, private: Some(private) })
    }

    pub(crate) fn is_used(&self) -> bool {
        self.private.is_none()
    }

    pub(crate) fn secret(&mut self, peer: &Offer) -> io::Result<String> {
        let invalid = || io::Error::other("the other node has offered an invalid key");
        let theirs =
            UnparsedPublicKey::new(&X25519, STANDARD.decode(&peer.key).map_err(|_| invalid())?);
        let private = self.private.take().ok_or_else(|| io::Error::other("the key is used up"))?;
        let encode = |shared: &[u8]| URL_SAFE_NO_PAD.encode(digest(&SHA256, shared));
        agree_ephemeral(private, &theirs, encode).map_err(|_| invalid())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_two_offers_give_the_secret_and_only_once() {
        let [mut a, mut b, mut c] = [(); 3].map(|()| LinkKey::new(2, 17_800).unwrap());
        let secret = a.secret(&b.offer).unwrap();
        assert_eq!(b.secret(&a.offer).unwrap(), secret);
        assert_ne!(c.secret(&a.offer).unwrap(), secret);

        // DRBD takes 63 bytes.
        assert!(secret.len() < 64);
        assert!(a.secret(&b.offer).is_err());
    }
}
