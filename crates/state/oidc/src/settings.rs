//! The cluster's settings that say whose tokens it accepts, and who their users are.

use std::collections::BTreeMap;

use pontoon_model::settings::{
    OIDC_CA, OIDC_CLIENT_ID, OIDC_GROUPS_CLAIM, OIDC_GROUPS_PREFIX, OIDC_ISSUER_URL,
    OIDC_REQUIRED_CLAIMS, OIDC_SCOPES, OIDC_USERNAME_CLAIM, OIDC_USERNAME_PREFIX, Setting, pairs,
};

use crate::token::digest;

/// The values of the settings `oidc-…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcSettings {
    pub issuer: String,
    pub(crate) client_id: String,
    /// In PEM. Without it the machine's roots are trusted.
    pub(crate) ca: String,
    pub(crate) username_claim: String,
    pub(crate) username_prefix: String,
    /// Empty if users have no groups.
    pub(crate) groups_claim: String,
    pub(crate) groups_prefix: String,
    pub(crate) required_claims: Vec<(String, String)>,
    pub(crate) scopes: String,
}

impl OidcSettings {
    /// The settings in the annotations of `kube-system`. `None` without an issuer or a client, and
    /// if one is invalid: its default could let more users in.
    #[must_use]
    pub fn of(annotations: &BTreeMap<String, String>) -> Option<Self> {
        let text = |setting: Setting| setting.text(annotations).map(str::to_owned);
        let given = |setting: Setting| text(setting).filter(|text| !text.is_empty());
        let required = pairs(OIDC_REQUIRED_CLAIMS.text(annotations)?)?;
        Some(Self {
            issuer: given(OIDC_ISSUER_URL)?,
            client_id: given(OIDC_CLIENT_ID)?,
            ca: text(OIDC_CA)?,
            username_claim: given(OIDC_USERNAME_CLAIM)?,
            username_prefix: text(OIDC_USERNAME_PREFIX)?,
            groups_claim: text(OIDC_GROUPS_CLAIM)?,
            groups_prefix: text(OIDC_GROUPS_PREFIX)?,
            required_claims: required.into_iter().map(|(k, v)| (k.into(), v.into())).collect(),
            scopes: text(OIDC_SCOPES)?,
        })
    }

    /// A digest of the settings that decide who is let in, and as whom.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let names = [&self.username_claim, &self.username_prefix];
        let groups = [&self.groups_claim, &self.groups_prefix];
        let all = (&self.issuer, &self.client_id, names, groups, &self.required_claims);
        digest(&serde_json::to_string(&all).expect("plain data becomes JSON"))
    }
}
