//! The hostnames and paths by which the proxy reaches a service.

use pontoon_model::ingress_label::{self, LabelRoute};
use serde::{Deserialize, Serialize};

/// The routes of a service. They keep their text, because clients expect to read it back.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "Option<String>", into = "Option<String>")]
pub struct Routes {
    text: Option<String>,
    routes: Vec<LabelRoute>,
}

impl Routes {
    /// Parses `HOST[/PATH]:PORT[/SCHEME]`, or several of those with commas.
    ///
    /// # Errors
    /// If a route is malformed, or two routes conflict.
    pub fn parse(text: &str) -> Result<Self, String> {
        Ok(Self { routes: ingress_label::parse(text)?, text: Some(text.to_owned()) })
    }

    /// Adds more routes.
    ///
    /// # Errors
    /// As for [`Self::parse`].
    pub fn add(&mut self, text: &str) -> Result<(), String> {
        *self = match &self.text {
            Some(earlier) => Self::parse(&format!("{earlier},{text}"))?,
            None => Self::parse(text)?,
        };
        Ok(())
    }

    pub(crate) fn text(&self) -> Option<String> {
        self.text.clone()
    }
}

impl std::ops::Deref for Routes {
    type Target = [LabelRoute];

    fn deref(&self) -> &[LabelRoute] {
        &self.routes
    }
}

impl PartialEq for Routes {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl TryFrom<Option<String>> for Routes {
    type Error = String;

    fn try_from(text: Option<String>) -> Result<Self, String> {
        text.map_or(Ok(Self::default()), |text| Self::parse(&text))
    }
}

impl From<Routes> for Option<String> {
    fn from(routes: Routes) -> Self {
        routes.text
    }
}
