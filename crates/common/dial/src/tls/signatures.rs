//! The signatures that a client accepts of a server that a user has configured: ring's, and those
//! of ECDSA that Go's clients accept besides, with the curve P-521 or with SHA-512.

use std::sync::LazyLock;

use p521::ecdsa::signature::Error;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use rustls::SignatureScheme;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm};
use sha2::{Digest, Sha256, Sha384, Sha512};

/// Verifies a signature in DER, given a public key and the message's digest.
type Verify = fn(&[u8], &[u8], &[u8]) -> Result<(), Error>;
/// Hashes a message.
type Hash = fn(&[u8]) -> Vec<u8>;

/// ECDSA with one curve and one hash function.
#[derive(Debug)]
struct Ecdsa {
    curve: (AlgorithmIdentifier, Verify),
    hash: (AlgorithmIdentifier, Hash),
}

macro_rules! verify_with {
    ($curve:ident) => {
        |key, digest, signature| {
            let signature = $curve::ecdsa::Signature::from_der(signature)?;
            $curve::ecdsa::VerifyingKey::from_sec1_bytes(key)?.verify_prehash(digest, &signature)
        }
    };
}

const P256: (AlgorithmIdentifier, Verify) = (ECDSA_P256, verify_with!(p256));
const P384: (AlgorithmIdentifier, Verify) = (ECDSA_P384, verify_with!(p384));
const P521: (AlgorithmIdentifier, Verify) = (ECDSA_P521, verify_with!(p521));
const SHA256: (AlgorithmIdentifier, Hash) = (ECDSA_SHA256, |text| Sha256::digest(text).to_vec());
const SHA384: (AlgorithmIdentifier, Hash) = (ECDSA_SHA384, |text| Sha384::digest(text).to_vec());
const SHA512: (AlgorithmIdentifier, Hash) = (ECDSA_SHA512, |text| Sha512::digest(text).to_vec());

/// For the signature of a handshake. In TLS 1.2, its scheme fixes only the hash. In TLS 1.3, it
/// also fixes the curve, and rustls tries only the first of these.
static WITH_SHA512: [&dyn SignatureVerificationAlgorithm; 3] = [
    &Ecdsa { curve: P521, hash: SHA512 },
    &Ecdsa { curve: P384, hash: SHA512 },
    &Ecdsa { curve: P256, hash: SHA512 },
];
/// For the signatures of certificates only.
static OTHERS: [&dyn SignatureVerificationAlgorithm; 2] =
    [&Ecdsa { curve: P521, hash: SHA256 }, &Ecdsa { curve: P521, hash: SHA384 }];

/// All accepted algorithms. Servers prefer ring's, which come first.
pub(super) static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = super::provider().signature_verification_algorithms;
    let scheme = (SignatureScheme::ECDSA_NISTP521_SHA512, &WITH_SHA512[..]);
    WebPkiSupportedAlgorithms {
        all: [ring.all, &WITH_SHA512, &OTHERS].concat().leak(),
        mapping: [ring.mapping, &[scheme]].concat().leak(),
    }
});

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let ((_, verify), (_, hash)) = (self.curve, self.hash);
        verify(public_key, &hash(message), signature).map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.curve.0
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.hash.0
    }
}
