//! The header `X-Registry-Auth`, in which clients send the credentials for a registry.

use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use http::HeaderMap;
use pontoon_image::{DefaultRegistry, ImageReference, Keychain};
use serde_json::{Map, Value, json};

use crate::error::{DockerError, DockerResult};

const HEADER: &str = "x-registry-auth";

/// The credentials for the registry of an image, as Docker's `config.json` has them. `None` if the
/// client sends none.
///
/// # Errors
/// 400 if the header is malformed.
pub fn config_json(headers: &HeaderMap, image: &ImageReference) -> DockerResult<Option<Value>> {
    let Some(header) = headers.get(HEADER) else { return Ok(None) };
    let malformed =
        |why: &str| DockerError::bad_request(format!("invalid X-Registry-Auth header: {why}"));
    // Clients use either alphabet, with and without padding.
    let text = header.to_str().map_err(|_| malformed("it is not text"))?;
    let text = text.trim().trim_end_matches('=').replace('-', "+").replace('_', "/");
    if text.is_empty() {
        return Ok(None);
    }
    let json = STANDARD_NO_PAD.decode(text).map_err(|_| malformed("it is not base64"))?;
    let sent: Map<String, Value> =
        serde_json::from_slice(&json).map_err(|_| malformed("it is not a JSON object"))?;
    // Other fields only say where the credentials come from.
    let names = ["username", "password", "auth", "identitytoken", "registrytoken"];
    let entry: Map<String, Value> = sent
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .filter(|(name, value)| {
            names.contains(&name.as_str()) && value.as_str().is_some_and(|text| !text.is_empty())
        })
        .collect();
    if entry.is_empty() {
        return Ok(None);
    }
    let image = image.fully_qualified(&DefaultRegistry::default());
    Ok(Some(json!({"auths": {image.registry().unwrap_or_default(): entry}})))
}

/// Converts the header for a request to the registry.
pub fn keychain(headers: &HeaderMap, image: &ImageReference) -> DockerResult<Keychain> {
    match config_json(headers, image)? {
        None => Ok(Keychain::default()),
        Some(config) => Keychain::of_config_json(config.to_string().as_bytes())
            .map_err(|error| DockerError::bad_request(format!("X-Registry-Auth: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use base64::engine::general_purpose::{STANDARD, URL_SAFE};

    use super::*;

    fn config(header: &str, image: &str) -> DockerResult<Option<Value>> {
        let headers = HeaderMap::from_iter([(HEADER.parse().unwrap(), header.parse().unwrap())]);
        config_json(&headers, &image.parse().unwrap())
    }

    #[test]
    fn credentials_are_those_of_the_images_registry() {
        // Both alphabets differ for this password.
        let sent =
            json!({"Username": "u", "password": "?>~\u{fc}", "serveraddress": "x"}).to_string();
        let entry = json!({"username": "u", "password": "?>~\u{fc}"});
        for text in [URL_SAFE.encode(&sent), STANDARD.encode(&sent)] {
            let config = config(&text, "r.example:5000/a/b:1").unwrap().unwrap();
            assert_eq!(config, json!({"auths": {"r.example:5000": entry}}));
        }
        let hub = config(&URL_SAFE.encode(&sent), "nginx").unwrap().unwrap();
        assert_eq!(hub, json!({"auths": {"docker.io": entry}}));
    }

    #[test]
    fn empty_headers_have_no_credentials_and_malformed_ones_are_refused() {
        for text in ["", "e30=", "e30", &URL_SAFE.encode(r#"{"username": ""}"#)] {
            assert_eq!(config(text, "nginx"), Ok(None), "{text}");
        }
        for text in ["%%", "bm8=", "W10="] {
            assert_eq!(config(text, "nginx").unwrap_err().status, http::StatusCode::BAD_REQUEST);
        }
    }
}
