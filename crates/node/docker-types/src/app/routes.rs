//! The hostnames and paths by which the proxy reaches a service.

use pontoon_model::ingress_label::{self, LabelRoute, ROUTES_MAX};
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
        let all = self.text.as_ref().map_or_else(|| text.to_owned(), |it| format!("{it},{text}"));
        // A file adds its routes one by one, and one with a new place needs no look at the others.
        if all.split(',').count() <= ROUTES_MAX
            && let Ok([new]) = ingress_label::parse(text).as_deref()
            && let Err(index) =
                self.routes.binary_search_by_key(&(&new.host, &new.path), |it| (&it.host, &it.path))
        {
            self.routes.insert(index, new.clone());
            self.text = Some(all);
        } else {
            *self = Self::parse(&all)?;
        }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adding_routes_is_like_parsing_them_together() {
        let numbered = (0..ROUTES_MAX).map(|number| format!("n{number}.test:80"));
        let first =
            ["b.test:80", "a.test/x:81", "B.test:80/http", "b.test:81", "a.test:1,c.test:2", "x"];
        let mut routes = Routes::default();
        for text in first.map(str::to_owned).into_iter().chain(numbered) {
            let all = Vec::from_iter(routes.text().into_iter().chain([text.clone()])).join(",");
            let added = routes.add(&text).map(|()| &routes);
            assert_eq!(format!("{added:?}"), format!("{:?}", Routes::parse(&all)));
        }
    }
}
