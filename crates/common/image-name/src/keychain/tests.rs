//! Parsing Docker's credential files, and matching credentials to repositories.

use super::*;

/// A keychain with credentials for each of these scopes, whose username is the scope itself.
fn keychain(scopes: &[&str]) -> Keychain {
    let mut keychain = Keychain::default();
    for scope in scopes {
        let credentials = RegistryCredentials { username: (*scope).into(), password: "p".into() };
        keychain.add(scope, credentials);
    }
    keychain
}

/// Checks which of the `scopes` match a repository, in the order in which their credentials are
/// tried.
fn check(scopes: &[&str], registry: &str, repository: &str, expected: &[&str]) {
    let keychain = keychain(scopes);
    let credentials = keychain.matching(registry, repository);
    let matching_scopes: Vec<&str> = credentials.iter().map(|c| c.username.as_str()).collect();
    assert_eq!(matching_scopes, expected, "{registry}/{repository}");
}

#[test]
fn the_most_specific_scope_is_first() {
    let scopes = ["r.example", "https://r.example/team/app", "r.example/team", "other.example"];
    let (app, team, registry) = ("https://r.example/team/app", "r.example/team", "r.example");
    check(&scopes, "r.example", "team/app", &[app, team, registry]);
    // A path matches only whole components.
    check(&scopes, "r.example", "team/application", &[team, registry]);
    check(&scopes, "r.example", "teams/app", &[registry]);
    check(&scopes, "R.Example", "x", &[registry]);
    check(&scopes, "r.example.evil", "team/app", &[]);
}

#[test]
fn a_port_is_part_of_the_host() {
    check(&["r.example:5000"], "r.example:5000", "a", &["r.example:5000"]);
    check(&["r.example:5000"], "r.example", "a", &[]);
    check(&["r.example"], "r.example:5000", "a", &[]);
    check(&["[::1]:5000/a"], "[::1]:5000", "a", &["[::1]:5000/a"]);
}

#[test]
fn schemes_and_api_versions_are_not_part_of_the_scope() {
    for scope in ["http://r.example", "https://r.example/v2/", "r.example/v1", "r.example/"] {
        check(&[scope], "r.example", "a/b", &[scope]);
    }
    check(&["https://r.example/v2/team"], "r.example", "team/a", &["https://r.example/v2/team"]);
    check(&["https://r.example/v2/team"], "r.example", "a", &[]);
    let hub = "https://index.docker.io/v1/";
    check(&[hub], "docker.io", "library/a", &[hub]);
}

#[test]
fn a_wildcard_matches_within_one_label() {
    check(&["*.example"], "r.example", "a", &["*.example"]);
    check(&["*.example"], "a.r.example", "a", &[]);
    check(&["r*-e*t.example"], "registry-east.example", "a", &["r*-e*t.example"]);
    check(&["r*-e*t.example"], "registry-west.example", "a", &[]);
    // Both ends need a character of their own.
    check(&["a*a.example"], "a.example", "a", &[]);
    // With backtracking this would take forever.
    let stars = format!("{}b.example", "*a".repeat(500));
    check(&[&stars], &format!("{}.example", "a".repeat(60)), "a", &[]);
}

fn parse(json: &str) -> Result<Keychain, KeychainError> {
    Keychain::of_config_json(json.as_bytes())
}

#[test]
fn both_formats_of_dockers_file_are_parsed() {
    // `me:se:cret`, and the same padded with a NUL.
    for auth in ["bWU6c2U6Y3JldA==", "bWU6c2U6Y3JldA", "bWU6c2U6Y3JldAA="] {
        let entry = format!(r#"{{"r.example": {{"auth": "{auth}", "email": "e"}}}}"#);
        let old = Keychain::of_dockercfg(entry.as_bytes()).unwrap();
        let new = parse(&format!(r#"{{"auths": {entry}, "credsStore": "x"}}"#)).unwrap();
        assert_eq!(old, new);
        let expected = RegistryCredentials { username: "me".into(), password: "se:cret".into() };
        assert_eq!(new.matching("r.example", "a"), [&expected]);
    }
    let plain = parse(r#"{"auths": {"r.example": {"username": "u", "password": "p"}}}"#).unwrap();
    assert_eq!(plain.matching("r.example", "a")[0].username, "u");
    // With a credential helper, Docker's file has no passwords.
    for empty in ["{}", r#"{"auths": {}}"#, r#"{"auths": {"r.example": {}}}"#] {
        assert!(parse(empty).unwrap().is_empty(), "{empty}");
    }
}

#[test]
fn an_identity_token_takes_precedence_over_the_username() {
    // `az acr login` writes a username of zeros without a password, and a token.
    let auth = "MDAwMDAwMDAtMDAwMC0wMDAwLTAwMDAtMDAwMDAwMDAwMDAwOg==";
    let json = format!(r#"{{"auths": {{"r": {{"auth": "{auth}", "identitytoken": "t"}}}}}}"#);
    let expected = RegistryCredentials { username: IDENTITY_TOKEN.into(), password: "t".into() };
    assert_eq!(parse(&json).unwrap().matching("r", "a"), [&expected]);
}

#[test]
fn errors_do_not_contain_secrets() {
    // `aHVudGVyMg==` is `hunter2`, without a user.
    for (json, message) in [
        ("", "not JSON of the form"),
        (r#"{"auths": "hunter2"}"#, "not JSON of the form"),
        (r#"{"auths": {"r": {"password": 1}}}"#, "not JSON of the form"),
        (r#"{"auths": {"r": {"auth": "hunter2!"}}}"#, "`auth` of \"r\""),
        (r#"{"auths": {"r": {"auth": "aHVudGVyMg=="}}}"#, "`auth` of \"r\""),
        (r#"{"auths": {"r": {"registrytoken": "hunter2"}}}"#, "not supported"),
    ] {
        let error = parse(json).unwrap_err().to_string();
        assert!(error.contains(message) && !error.contains("hunter2"), "{error}");
    }
    // `bWU6c2VjcmV0` is `me:secret`.
    let debug_output =
        format!("{:?}", parse(r#"{"auths": {"r": {"auth": "bWU6c2VjcmV0"}}}"#).unwrap());
    assert!(debug_output.contains("me") && !debug_output.contains("secret"), "{debug_output}");
}
