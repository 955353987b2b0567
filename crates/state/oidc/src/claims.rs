//! From the claims of a token with a valid signature to its user, by the rules of kube-apiserver.

use serde_json::{Map, Value};

use crate::error::{OidcError, invalid};
use crate::settings::OidcSettings;

/// How long before its beginning a token is accepted, in seconds: the issuer's clock may be ahead.
const BEGINNING_LEEWAY: i64 = 60;
/// The most groups of a user.
const GROUPS_MAX: usize = 1000;
/// The prefix of the users and groups that only the cluster gives out.
const RESERVED: &str = "system:";

type Claims = Map<String, Value>;

/// The user of a valid token. The names have their prefixes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcUser {
    pub name: String,
    pub groups: Vec<String>,
    /// The claim `jti`.
    pub token_id: Option<String>,
}

/// The user that these claims name, if they are valid now.
pub(crate) fn user_of(
    settings: &OidcSettings,
    claims: &Claims,
    now: i64,
) -> Result<OidcUser, OidcError> {
    if !strings(claims, "aud")?.contains(&settings.client_id.as_str()) {
        return Err(invalid(format!("the token is not for the client {:?}", settings.client_id)));
    }
    if time(claims, "exp")?.is_none_or(|end| end < now) {
        return Err(invalid("the token has expired"));
    }
    if time(claims, "nbf")?.is_some_and(|beginning| now + BEGINNING_LEEWAY < beginning) {
        return Err(invalid("the token is not valid yet"));
    }
    for (name, value) in &settings.required_claims {
        if text(claims, name) != Some(value.as_str()) {
            return Err(invalid(format!("the token lacks the required value of the claim {name}")));
        }
    }
    let token_id = text(claims, "jti").filter(|id| !id.is_empty()).map(str::to_owned);
    Ok(OidcUser { name: name(settings, claims)?, groups: groups(settings, claims)?, token_id })
}

fn name(settings: &OidcSettings, claims: &Claims) -> Result<String, OidcError> {
    let claim = &settings.username_claim;
    let name = text(claims, claim).filter(|name| !name.is_empty());
    let name =
        name.ok_or_else(|| invalid(format!("the token has no name in the claim {claim}")))?;
    if claim == "email" && claims.get("email_verified").is_some_and(|verified| verified != true) {
        return Err(invalid("the issuer has not verified the email address"));
    }
    prefixed(&settings.username_prefix, name)
}

fn groups(settings: &OidcSettings, claims: &Claims) -> Result<Vec<String>, OidcError> {
    let claim = &settings.groups_claim;
    if claim.is_empty() {
        return Ok(Vec::new());
    }
    let is_elsewhere = claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some());
    if is_elsewhere && !claims.contains_key(claim) {
        return Err(invalid(format!("{claim} is a distributed claim, which is not supported")));
    }
    let groups = strings(claims, claim)?;
    if groups.len() > GROUPS_MAX {
        return Err(invalid(format!("the token has more than {GROUPS_MAX} groups")));
    }
    groups.into_iter().map(|group| prefixed(&settings.groups_prefix, group)).collect()
}

fn prefixed(prefix: &str, name: &str) -> Result<String, OidcError> {
    let name = format!("{prefix}{name}");
    if name.starts_with(RESERVED) {
        return Err(invalid(format!("the token names {name:?}, but {RESERVED} is reserved")));
    }
    // An aggregated API gets the names in headers, where ` system:masters` would lose its space.
    if name.trim() != name || name.contains(char::is_control) {
        return Err(invalid(format!("{name:?} has a control character, or a space at one end")));
    }
    Ok(name)
}

fn text<'c>(claims: &'c Claims, name: &str) -> Option<&'c str> {
    claims.get(name)?.as_str()
}

/// A claim that is a string, a list of them, or absent.
fn strings<'c>(claims: &'c Claims, name: &str) -> Result<Vec<&'c str>, OidcError> {
    let all = match claims.get(name) {
        None | Some(Value::Null) => Some(Vec::new()),
        Some(Value::Array(list)) => list.iter().map(Value::as_str).collect(),
        Some(one) => one.as_str().map(|one| vec![one]),
    };
    all.ok_or_else(|| invalid(format!("the claim {name} is neither a string nor a list of them")))
}

/// A claim that is a time, or absent. Some issuers put the number into a string.
fn time(claims: &Claims, name: &str) -> Result<Option<i64>, OidcError> {
    let Some(value) = claims.get(name).filter(|value| !value.is_null()) else { return Ok(None) };
    let seconds = value.as_f64().or_else(|| serde_json::from_str(value.as_str()?).ok());
    let seconds = seconds.ok_or_else(|| invalid(format!("the claim {name} is not a time")))?;
    Ok(Some(seconds as i64))
}
