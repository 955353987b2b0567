//! Verifies that a forge knows the secret of a webhook.

use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use http::HeaderMap;
use http_body_util::{BodyExt, Limited};
use jiff::Timestamp;
use pontoon_http::Body;
use ring::hmac;

/// GitHub sends no larger one.
const BODY_BYTES_MAX: usize = 25 << 20;
/// GitHub's, Forgejo's and Gitea's. GitLab sends its secret token itself.
const SIGNATURES: [&str; 3] = ["x-hub-signature-256", "x-forgejo-signature", "x-gitea-signature"];
const TOKEN: &str = "x-gitlab-token";
const STANDARD_SIGNATURE: &str = "webhook-signature";
const AGE_SECONDS_MAX: u64 = 300;

pub(super) async fn is_signed(
    secret: &[u8],
    headers: &HeaderMap,
    body: Body,
    now: Timestamp,
) -> Option<bool> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
    // Compared by their signatures, which takes the same time for any text.
    let is_same = |one: &[u8], other: &[u8]| {
        hmac::verify(&key, one, hmac::sign(&key, other).as_ref()).is_ok()
    };

    // Also with a token: an early answer resets an HTTP/2 stream, which fails some clients.
    let standard = standard_context(secret, headers, now);
    let is_standard = standard.is_some();
    let mut signature = standard.unwrap_or_else(|| hmac::Context::with_key(&key));
    let mut body = Limited::new(body, BODY_BYTES_MAX);
    while let Some(frame) = body.frame().await {
        signature.update(&frame.ok()?.into_data().unwrap_or_default());
    }

    if is_standard {
        let signature = signature.sign();
        let lists =
            headers.get_all(STANDARD_SIGNATURE).iter().filter_map(|list| list.to_str().ok());
        let mut sent = lists
            .flat_map(str::split_whitespace)
            .filter_map(|item| BASE64.decode(item.strip_prefix("v1,")?.as_bytes()).ok());
        return Some(sent.any(|sent| is_same(&sent, signature.as_ref())));
    }
    if let Some(token) = headers.get(TOKEN) {
        return Some(is_same(token.as_bytes(), secret));
    }

    let sent = SIGNATURES.iter().find_map(|name| headers.get(*name))?.as_bytes();
    let sent = HEXLOWER_PERMISSIVE.decode(sent.strip_prefix(b"sha256=").unwrap_or(sent)).ok()?;
    Some(is_same(&sent, signature.sign().as_ref()))
}

/// Begins the signature of the specification "Standard Webhooks", which GitLab's signing token
/// makes. `None` if the secret or the request is not of that kind, or the request is not recent.
fn standard_context(secret: &[u8], headers: &HeaderMap, now: Timestamp) -> Option<hmac::Context> {
    let key = BASE64.decode(secret.strip_prefix(b"whsec_")?).ok()?;
    let [id, time] =
        ["webhook-id", "webhook-timestamp"].map(|name| headers.get(name)?.to_str().ok());
    let age = time?.parse::<i64>().ok()?.abs_diff(now.as_second());

    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &key));
    context.update(format!("{}.{}.", id?, time?).as_bytes());
    (headers.contains_key(STANDARD_SIGNATURE) && age <= AGE_SECONDS_MAX).then_some(context)
}

#[cfg(test)]
mod tests {
    use pontoon_http::full;

    use super::*;

    /// The second case of RFC 4231.
    #[tokio::test]
    async fn only_the_secret_signs() {
        let (body, right) = (
            "what do ya want for nothing?",
            "5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843",
        );
        for (name, value, body, expected) in [
            ("x-hub-signature-256", format!("sha256={right}"), body, true),
            ("x-forgejo-signature", right.to_owned(), body, true),
            ("x-gitlab-token", "Jefe".to_owned(), "", true),
            ("x-forgejo-signature", right.to_owned(), "another body", false),
            ("x-gitea-signature", right[..32].to_owned(), body, false),
            ("x-gitea-signature", String::new(), body, false),
            ("x-gitlab-token", String::new(), "", false),
            ("x-hub-signature", right.to_owned(), body, false),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            let verdict = is_signed(b"Jefe", &headers, full(body), Timestamp::UNIX_EPOCH).await;
            assert_eq!(verdict == Some(true), expected, "{name}: {value}");
        }
    }

    /// The signature is from Python's `hmac`.
    #[tokio::test]
    async fn a_signing_token_signs_the_id_the_time_and_the_body() {
        let secret = b"whsec_YSBzaWduaW5nIHRva2VuIG9mIHRoaXJ0eS10d28gYi4=";
        let signatures = "v1,AAAA v1,c/pUvo8MBaCzp+bS2rX+HtmCpYakEks4D5Fc4bJ4Urg=";
        for (id, age, body, expected) in [
            ("id-1", 10, "{}", true),
            ("id-2", 10, "{}", false),
            ("id-1", 10, "[]", false),
            ("id-1", 301, "{}", false),
        ] {
            let sent = [
                ("webhook-id", id),
                ("webhook-timestamp", "1700000000"),
                (STANDARD_SIGNATURE, signatures),
            ];
            let headers = HeaderMap::from_iter(
                sent.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())),
            );
            let now = Timestamp::from_second(1_700_000_000 + age).unwrap();

            let verdict = is_signed(secret, &headers, full(body), now).await;
            assert_eq!(verdict == Some(true), expected, "{id} {age} {body}");
        }
    }
}
