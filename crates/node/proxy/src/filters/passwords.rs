//! Basic authentication with the hashes of htpasswd files.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::{Arc, Weak};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderMap, HeaderValue, StatusCode};
use md5::{Digest, Md5};
use parking_lot::Mutex;
use pontoon_routes::table::BasicAuth;
use ring::{digest, hmac};
use sha_crypt::{PasswordVerifier, ShaCrypt};
use tokio::sync::Semaphore;

use super::edits::{is_same_name, remove_spellings};
use crate::client::subscriber;
use crate::refusal::Refusal;

/// The most passwords that are remembered as right, and the most checks that wait for their turn.
const REMEMBERED_MAX: usize = 4_096;
const WAITING_MAX: usize = 256;
/// Longer passwords are wrong: the time of SHA-crypt grows with the square of the length.
const PASSWORD_BYTES_MAX: usize = 256;

/// Verifies passwords one at a time on another thread, since that is slow by design, and remembers
/// the right ones.
pub(crate) struct PasswordChecker {
    /// A secret of this process, under which hash and password are remembered.
    key: hmac::Key,
    right: Mutex<HashSet<Vec<u8>>>,
    /// A client has one place in the queue, so that it cannot keep others out.
    clients: Mutex<HashMap<IpAddr, Weak<Semaphore>>>,
    queue: Semaphore,
    turn: Arc<Semaphore>,
}

impl Default for PasswordChecker {
    fn default() -> Self {
        Self {
            key: hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>()),
            right: Mutex::default(),
            clients: Mutex::default(),
            queue: Semaphore::new(WAITING_MAX),
            turn: Arc::new(Semaphore::new(1)),
        }
    }
}

impl PasswordChecker {
    /// Admits a request with the password of a user.
    pub(crate) async fn check(
        &self,
        auth: &BasicAuth,
        client: IpAddr,
        headers: &mut HeaderMap,
    ) -> Result<(), Refusal> {
        if let Some((user, password)) = headers.get(AUTHORIZATION).and_then(credentials)
            && let Some(hash) = auth.users.get(&user)
            && self.is_right(client, hash, password).await?
        {
            if !auth.keeps_header {
                headers.remove(AUTHORIZATION);
            }
            if let Some(header) = &auth.user_header {
                remove_spellings(headers, |name| is_same_name(name, header));
                super::set(headers, header, &user);
            }
            return Ok(());
        }
        let challenge =
            HeaderValue::from_bytes(format!("Basic realm=\"{}\"", auth.realm).as_bytes());
        let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
        Err(Refusal::new(StatusCode::UNAUTHORIZED, "no user's password")
            .with_header(WWW_AUTHENTICATE, challenge))
    }

    /// What the requests of a client wait at for its place.
    fn gate(&self, client: IpAddr) -> Arc<Semaphore> {
        let mut clients = self.clients.lock();
        clients.retain(|_, gate| gate.strong_count() > 0);
        let known = clients.entry(subscriber(client)).or_default();
        let gate = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(1)));
        *known = Arc::downgrade(&gate);
        gate
    }

    async fn is_right(
        &self,
        client: IpAddr,
        hash: &str,
        password: Vec<u8>,
    ) -> Result<bool, Refusal> {
        let tag =
            hmac::sign(&self.key, &[hash.as_bytes(), b":", &password].concat()).as_ref().to_vec();
        let right = || self.right.lock();
        if right().contains(&tag) {
            return Ok(true);
        }
        let busy = || Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many passwords to check");
        let _own = self.gate(client).acquire_owned().await.map_err(|_| busy())?;
        let _place = self.queue.try_acquire().map_err(|_| busy())?;
        let turn = self.turn.clone().acquire_owned().await.map_err(|_| busy())?;
        // A browser sends many requests at once.
        if right().contains(&tag) {
            return Ok(true);
        }
        let hash = hash.to_owned();
        let verifying = tokio::task::spawn_blocking(move || (verify(&hash, &password), turn));
        let Ok((true, _turn)) = verifying.await else { return Ok(false) };
        let mut right = right();
        if right.len() >= REMEMBERED_MAX {
            right.clear();
        }
        right.insert(tag);
        Ok(true)
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, Vec<u8>)> {
    let (scheme, encoded) = header.to_str().ok()?.split_once(' ')?;
    let decoded =
        STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let (user, password) = decoded.split_at(decoded.iter().position(|byte| *byte == b':')?);
    let user = String::from_utf8(user.to_vec()).ok()?;
    (password.len() <= PASSWORD_BYTES_MAX).then(|| (user, password[1..].to_vec()))
}

fn verify(hash: &str, password: &[u8]) -> bool {
    let sha256 = |text: &str| digest::digest(&digest::SHA256, text.as_bytes());
    // By their digests, so that the time tells nothing about the hash.
    let is_hash = |computed: String| sha256(&computed).as_ref() == sha256(hash).as_ref();
    match hash.split('$').collect::<Vec<_>>()[..] {
        ["", "2a" | "2b" | "2y", ..] => bcrypt::verify(password, hash).unwrap_or(false),
        ["", "5" | "6", ..] => ShaCrypt::default().verify_password(password, hash).is_ok(),
        ["", id @ ("1" | "apr1"), salt, _] => is_hash(md5_crypt(id, salt, password)),
        _ => {
            let sha1 = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, password);
            is_hash(format!("{{SHA}}{}", STANDARD.encode(sha1)))
        }
    }
}

/// MD5-crypt, and with the id `apr1` Apache's variant, which is the default of `htpasswd`.
fn md5_crypt(id: &str, salt: &str, password: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let mut hash = format!("${id}${salt}");
    let alternate = Md5::digest([password, salt.as_bytes(), password].concat());
    let mut input = [password, hash.as_bytes()].concat();
    input.extend(alternate.iter().cycle().take(password.len()));
    let mut bits = password.len();
    while bits > 0 {
        input.push(if bits & 1 == 1 { 0 } else { password[0] });
        bits >>= 1;
    }
    let mut sum = Md5::digest(input);
    for round in 0..1_000 {
        let (first, last) =
            if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let salt = if round % 3 == 0 { b"" } else { salt.as_bytes() };
        sum =
            Md5::digest([first, salt, if round % 7 == 0 { b"" } else { password }, last].concat());
    }
    hash.push('$');
    for group in [&[0, 6, 12][..], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]] {
        let number =
            group.iter().fold(0, |number, index: &usize| number << 8 | usize::from(sum[*index]));
        hash.extend((0..=group.len()).map(|digit| char::from(DIGITS[number >> (6 * digit) & 63])));
    }
    hash
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes are those of `openssl passwd` and the C library.
    #[test]
    fn all_hashes_of_htpasswd_are_verified() {
        for hash in [
            "$apr1$saltsalt$Sc9gzqsLIvcjoTFi00qPP/",
            "$1$saltsalt$jTBxon9yHl6ewNUV3sMD41",
            "$5$saltsalt$hBeBo/kXv64BWzXHobbii.AsuG17UHD4/gOPlM1C6yB",
            "$6$saltsalt$TK8tG1rCMB7NtIUkJUlRWWGXkOn/HDjPRJtLsek5rmyePMXw2elcc4YFyctyJgfZgKR.OKIq3.C302M0fJVti1",
            "$2y$04$abcdefghijklmnopqrstuu23pFNKj50qoiutqdoQ.swte9.Te/.Ai",
            "{SHA}yc2BJLiY4AXJMOfkIL7knjdYM5k=",
        ] {
            assert!(verify(hash, "a long, long pässword".as_bytes()), "{hash}");
            assert!(!verify(hash, b"another") && !verify(hash, b""), "{hash}");
        }
    }
}
