//! Tests with an issuer on loopback.

use std::sync::Arc;

use futures::future::join_all;
use pontoon_model::settings::ANNOTATION_PREFIX;
use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};
use serde_json::{Value, json};

use crate::keys::KeySet;
use crate::provider::{FETCH_PAUSE, KEYS_AGE_MAX};
use crate::{CodeFlow, CurrentProvider, FakeIssuer, IdToken, OidcError, OidcSettings, Provider};

const NOW: i64 = 1_800_000_000;
const VERIFIER: &str = "0123456789012345678901234567890123456789012";
const BACK: &str = "https://page.example/ui/signed-in";

/// The provider of an issuer, with these settings besides.
fn provider(issuer: &FakeIssuer, settings: &[(&str, &str)]) -> Arc<Provider> {
    let mut annotations = issuer.annotations();
    for (name, value) in settings {
        annotations.insert(format!("{ANNOTATION_PREFIX}oidc-{name}"), (*value).to_owned());
    }
    CurrentProvider::default().get(&annotations).unwrap()
}

/// The user and the groups of a token, or `!` and why it has none.
async fn verdict(provider: &Arc<Provider>, token: &str, now: i64) -> String {
    let Some(token) = IdToken::parse(token) else { return "! malformed".to_owned() };
    match provider.verify(&token, now).await {
        Ok(user) => [vec![user.name], user.groups].concat().join(" "),
        Err(why) => format!("! {why}"),
    }
}

/// `expected` is a verdict, or `!` and some words of the reason.
#[track_caller]
fn check(verdict: &str, expected: &str) {
    match expected.strip_prefix('!') {
        Some(words) => assert!(verdict.starts_with('!') && verdict.contains(words), "{verdict}"),
        None => assert_eq!(verdict, expected),
    }
}

/// Changes of the claims, and their verdicts with the default settings.
fn claim_cases(now: i64) -> Vec<(Value, &'static str)> {
    vec![
        (json!({}), "oidc:eve"),
        (json!({"iss": "https://other.example"}), "!another issuer"),
        (json!({"iss": null}), "!another issuer"),
        (json!({"aud": ["other", "pontoon"]}), "oidc:eve"),
        (json!({"aud": "other"}), "!not for the client"),
        (json!({"aud": []}), "!not for the client"),
        (json!({"aud": null}), "!not for the client"),
        (json!({"aud": ["pontoon", 1]}), "!claim aud"),
        (json!({"exp": now - 1}), "!expired"),
        (json!({"exp": null}), "!expired"),
        (json!({"exp": 4e9}), "oidc:eve"),
        (json!({"exp": "4000000000"}), "oidc:eve"),
        (json!({"exp": "inf"}), "!not a time"),
        (json!({"nbf": now + 50}), "oidc:eve"),
        (json!({"nbf": now + 90}), "!not valid yet"),
        (json!({"nbf": true}), "!not a time"),
        (json!({"sub": null}), "!no name"),
        (json!({"sub": ""}), "!no name"),
        (json!({"sub": 7}), "!no name"),
        (json!({"sub": "eve "}), "!a space at one end"),
        (json!({"sub": "e\nve"}), "!control character"),
        (json!({"sub": "system:node:a"}), "oidc:system:node:a"),
        (json!({"email_verified": false}), "oidc:eve"),
        (json!({"groups": ["a", "system:masters"]}), "oidc:eve oidc:a oidc:system:masters"),
        (json!({"groups": "a"}), "oidc:eve oidc:a"),
        (json!({"groups": []}), "oidc:eve"),
        (json!({"groups": {"a": 1}}), "!claim groups"),
        (json!({"groups": ["a", 1]}), "!claim groups"),
        (json!({"groups": vec!["a"; 1001]}), "!more than 1000 groups"),
        (json!({"_claim_names": {"groups": "elsewhere"}}), "!distributed claim"),
        (json!({"name": "a".repeat(32 << 10)}), "!malformed"),
    ]
}

/// Headers, and the verdicts on their tokens.
fn header_cases() -> Vec<(Value, &'static str)> {
    vec![
        (json!({"alg": "ES256", "kid": "ec"}), "oidc:eve"),
        (json!({"alg": "ES256"}), "oidc:eve"),
        (json!({"alg": "RS256"}), "!none of the issuer's keys"),
        (json!({"alg": "RS256", "kid": "ec"}), "!none of the issuer's keys"),
        (json!({"alg": "ES256", "kid": "other"}), "!none of the issuer's keys"),
        (json!({"alg": "HS256", "kid": "ec"}), "!neither RS256 nor ES256"),
        (json!({"alg": "none"}), "!neither RS256 nor ES256"),
        (json!({"alg": "ES256", "crit": ["exp"]}), "!crit"),
    ]
}

/// Settings for users by their addresses, without prefixes.
const BY_EMAIL: &[(&str, &str)] = &[
    ("username-claim", "email"),
    ("username-prefix", ""),
    ("groups-prefix", ""),
    ("required-claims", "hd=example.com"),
];

/// Changes of the claims, and their verdicts with [`BY_EMAIL`].
fn email_cases() -> Vec<(Value, &'static str)> {
    let with = |name: &str, value: Value| {
        let mut claims = json!({"email": "eve@example.com", "hd": "example.com"});
        claims[name] = value;
        claims
    };
    vec![
        (with("groups", json!(["a"])), "eve@example.com a"),
        (with("email_verified", json!(true)), "eve@example.com"),
        (with("email_verified", json!(false)), "!not verified"),
        (with("email_verified", json!("true")), "!not verified"),
        (with("email", Value::Null), "!no name"),
        (with("hd", Value::Null), "!claim hd"),
        (with("hd", json!("other.example")), "!claim hd"),
        (with("hd", json!(["example.com"])), "!claim hd"),
        (with("email", json!("system:node:a")), "!reserved"),
        (with("groups", json!(["a", "system:masters"])), "!reserved"),
        (with("groups", json!([" system:masters"])), "!a space at one end"),
    ]
}

#[tokio::test]
async fn claims_headers_and_settings_decide_who_the_user_is() {
    let issuer = FakeIssuer::start().await;
    let (plain, by_email) = (provider(&issuer, &[]), provider(&issuer, BY_EMAIL));
    for (provider, cases) in [(&plain, claim_cases(NOW)), (&by_email, email_cases())] {
        for (changes, expected) in cases {
            check(&verdict(provider, &issuer.token(&changes), NOW).await, expected);
        }
    }
    for (header, expected) in header_cases() {
        check(&verdict(&plain, &issuer.sign(&header, &json!({})), NOW).await, expected);
    }
    let token = issuer.token(&json!({"groups": "tem:masters"}));
    check(
        &verdict(&provider(&issuer, &[("groups-prefix", "sys")]), &token, NOW).await,
        "!reserved",
    );
    check(&verdict(&provider(&issuer, &[("groups-claim", "")]), &token, NOW).await, "oidc:eve");
}

#[test]
fn a_token_with_any_change_is_invalid() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let issuer = runtime.block_on(FakeIssuer::start());
    let provider = provider(&issuer, &[]);
    let valid = issuer.token(&json!({}));
    let config = Config { rng_seed: RngSeed::Fixed(1), ..Config::default() };
    proptest!(config, |(at: prop::sample::Index, new in "[ -~]{0,2}")| {
        let mut token = valid.clone();
        let at = at.index(token.len());
        token.replace_range(at..=at, &new);
        let verdict = runtime.block_on(verdict(&provider, &token, NOW));
        prop_assert_eq!(verdict == "oidc:eve", token == valid, "{}", verdict);
        prop_assert!(verdict == "oidc:eve" || verdict.starts_with('!'));
    });
}

/// `ring` cannot make RSA keys. OpenSSL has signed this token, with a key that was not kept.
#[test]
fn an_rsa_key_verifies_only_what_it_has_signed() {
    let recorded: Value = serde_json::from_str(include_str!("../testdata/rs256.json")).unwrap();
    let (keys, valid) = (KeySet::parse(&recorded).unwrap(), recorded["token"].as_str().unwrap());
    for at in 0..valid.len() {
        let mut token = valid.to_owned();
        token.replace_range(at..=at, "A");
        let is_signed = IdToken::parse(&token).is_some_and(|token| keys.has_signed(&token));
        assert_eq!(is_signed, token == valid, "{token}");
    }
    assert!(keys.has_signed(&IdToken::parse(valid).unwrap()));
}

#[tokio::test]
async fn keys_are_fetched_again_for_an_unknown_one_but_not_at_once() {
    let issuer = FakeIssuer::start().await;
    let provider = provider(&issuer, &[]);
    let old = issuer.token(&json!({}));
    let new = issuer.sign(&json!({"alg": "ES256", "kid": "new"}), &json!({}));
    for verdict in join_all((0..20).map(|_| verdict(&provider, &old, NOW))).await {
        check(&verdict, "oidc:eve");
    }
    issuer.edit("/keys", |set| set["keys"][0]["kid"] = json!("new"));
    check(&verdict(&provider, &new, NOW + FETCH_PAUSE - 1).await, "!none of");
    check(&verdict(&provider, &old, NOW + FETCH_PAUSE).await, "oidc:eve");
    assert_eq!(issuer.requests(), 2, "the discovery and the keys");
    check(&verdict(&provider, &new, NOW + FETCH_PAUSE).await, "oidc:eve");
    check(&verdict(&provider, &old, NOW + FETCH_PAUSE).await, "!none of");
    assert_eq!(issuer.requests(), 4);
}

#[tokio::test]
async fn a_key_that_was_withdrawn_ends_without_another_token() {
    let issuer = FakeIssuer::start().await;
    let (provider, token) = (provider(&issuer, &[]), issuer.token(&json!({})));
    check(&verdict(&provider, &token, NOW).await, "oidc:eve");
    issuer.edit("/keys", |set| set["keys"][0]["use"] = json!("enc"));
    check(&verdict(&provider, &token, NOW + KEYS_AGE_MAX - 1).await, "oidc:eve");
    check(&verdict(&provider, &token, NOW + KEYS_AGE_MAX).await, "!none of");
}

#[tokio::test]
async fn known_keys_stay_while_the_issuer_is_down_and_nobody_waits_for_it() {
    let issuer = FakeIssuer::start().await;
    let (provider, token) = (provider(&issuer, &[]), issuer.token(&json!({})));
    check(&verdict(&provider, &token, NOW).await, "oidc:eve");
    issuer.edit("/keys", |set| *set = Value::Null);
    check(&verdict(&provider, &token, NOW + KEYS_AGE_MAX).await, "oidc:eve");
    let _hanging = issuer.hang().await;
    let later = NOW + KEYS_AGE_MAX + FETCH_PAUSE;
    let at_once = futures::FutureExt::now_or_never(verdict(&provider, &token, later));
    check(&at_once.unwrap(), "oidc:eve");
}

#[tokio::test]
async fn a_past_outage_does_not_keep_a_withdrawn_key() {
    let issuer = FakeIssuer::start().await;
    let (provider, token) = (provider(&issuer, &[]), issuer.token(&json!({})));
    check(&verdict(&provider, &token, NOW).await, "oidc:eve");
    let mut keys = Value::Null;
    issuer.edit("/keys", |set| keys = set.take());
    check(&verdict(&provider, &token, NOW + KEYS_AGE_MAX).await, "oidc:eve");
    keys["keys"][0]["use"] = json!("enc");
    issuer.edit("/keys", |set| *set = keys);
    check(&verdict(&provider, &token, NOW + 2 * KEYS_AGE_MAX).await, "!none of");
}

#[tokio::test]
async fn an_issuer_that_cannot_be_trusted_signs_nobody_in() {
    let other = FakeIssuer::start().await;
    let other_ca = &other.annotations()[&format!("{ANNOTATION_PREFIX}oidc-ca")];
    let token = |issuer: &FakeIssuer| issuer.token(&json!({}));
    let issuer = FakeIssuer::start().await;
    let distrustful = provider(&issuer, &[("ca", other_ca)]);
    check(&verdict(&distrustful, &token(&issuer), NOW).await, "!certificate");
    let key = json!({"kty": "RSA", "n": "AQ", "e": "AQ"});
    for (path, field, value, expected) in [
        (FakeIssuer::DISCOVERY, "issuer", json!("https://other.example"), "!names the issuer"),
        (FakeIssuer::DISCOVERY, "jwks_uri", json!("http://127.0.0.1/keys"), "!with https://"),
        (FakeIssuer::DISCOVERY, "jwks_uri", Value::Null, "!read https://"),
        ("/keys", "keys", Value::Null, "!no list"),
        ("/keys", "keys", json!(vec![key; 65]), "!more than 64 keys"),
        ("/keys", "padding", json!("a".repeat(1 << 20)), "!length limit"),
    ] {
        let issuer = FakeIssuer::start().await;
        issuer.edit(path, |document| document[field] = value);
        check(&verdict(&provider(&issuer, &[]), &token(&issuer), NOW).await, expected);
    }
}

#[tokio::test]
async fn the_provider_lasts_as_long_as_its_settings() {
    let (issuer, current) = (FakeIssuer::start().await, CurrentProvider::default());
    let mut annotations = issuer.annotations();
    let first = current.get(&annotations).unwrap();
    assert!(Arc::ptr_eq(&first, &current.get(&annotations).unwrap()));
    let required = format!("{ANNOTATION_PREFIX}oidc-required-claims");
    annotations.insert(required.clone(), "a=b".to_owned());
    let second = current.get(&annotations).unwrap();
    assert_ne!(first.settings.fingerprint(), second.settings.fingerprint());
    annotations.insert(required, "malformed".to_owned());
    assert!(current.get(&annotations).is_none());
    assert!(OidcSettings::of(&Default::default()).is_none());
}

/// Signs in as a browser would, and returns the user's name.
async fn sign_in(issuer: &FakeIssuer, secret: Option<&str>) -> Result<String, OidcError> {
    let provider = &provider(issuer, &[]);
    let flow = CodeFlow { provider, verifier: VERIFIER, redirect_uri: BACK };
    let (code, state) = issuer.authorize(&flow.url(NOW).await?);
    Ok(flow.finish(&code, &state, secret, NOW).await?.name)
}

#[tokio::test]
async fn a_code_signs_in_with_the_secret_that_the_client_has() {
    let issuer = FakeIssuer::start().await;
    assert_eq!(sign_in(&issuer, None).await.unwrap(), "oidc:eve");
    issuer.edit("/client", |client| client["secret"] = json!("a:b&c"));
    for secret in [None, Some("wrong")] {
        assert!(sign_in(&issuer, secret).await.unwrap_err().to_string().contains("invalid_client"));
    }
    assert_eq!(sign_in(&issuer, Some("a:b&c")).await.unwrap(), "oidc:eve");
    issuer.edit(FakeIssuer::DISCOVERY, |discovery| {
        discovery["token_endpoint_auth_methods_supported"] = json!(["client_secret_post"]);
    });
    assert_eq!(sign_in(&issuer, Some("a:b&c")).await.unwrap(), "oidc:eve");
}

#[tokio::test]
async fn a_code_is_for_one_sign_in() {
    let issuer = FakeIssuer::start().await;
    let provider = &provider(&issuer, &[("scopes", "groups,openid")]);
    let own = CodeFlow { provider, verifier: VERIFIER, redirect_uri: BACK };
    let other = CodeFlow { verifier: "another", ..own };
    let url = own.url(NOW).await.unwrap();
    assert!(url.contains("&scope=openid%20groups&") && !url.contains(VERIFIER), "{url}");
    let ((code, state), (other_code, other_state)) =
        (issuer.authorize(&url), issuer.authorize(&other.url(NOW).await.unwrap()));
    let refusal = async |code: &str, state: &str| {
        own.finish(code, state, None, NOW).await.unwrap_err().to_string()
    };
    assert!(refusal(&other_code, &other_state).await.contains("has not begun"));
    assert!(refusal(&other_code, &state).await.contains("invalid_grant"));
    own.finish(&code, &state, None, NOW).await.unwrap();
    assert!(refusal(&code, &state).await.contains("invalid_grant"));

    issuer.edit("/user", |user| user["nonce"] = json!("another"));
    assert!(sign_in(&issuer, None).await.unwrap_err().to_string().contains("another sign-in"));
    issuer.edit(FakeIssuer::DISCOVERY, |all| all["authorization_endpoint"] = json!("javascript:1"));
    assert!(sign_in(&issuer, None).await.unwrap_err().to_string().contains("with https://"));
}
