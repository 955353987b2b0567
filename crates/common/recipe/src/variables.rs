//! Environment variables that an app depends on, and what to tell the user about them.

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NeededVariables {
    /// The advice names the variable to set.
    AnyOf {
        names: &'static [&'static str],
        advice: String,
    },
    /// The image only protects the app while this variable isn't set.
    Unset {
        name: &'static str,
        advice: String,
    },
    AllOf {
        names: Vec<String>,
        advice: String,
    },
}

impl NeededVariables {
    pub(crate) fn any_of(names: &'static [&'static str], advice: &str) -> Self {
        Self::AnyOf { names, advice: advice.to_owned() }
    }

    /// `None` if the service has the variables.
    pub fn warning(&self, is_set: impl Fn(&str) -> bool) -> Option<String> {
        match self {
            Self::AnyOf { names, advice } => {
                (!names.iter().any(|name| is_set(name))).then(|| advice.clone())
            }
            Self::Unset { name, advice } => is_set(name).then(|| advice.clone()),
            Self::AllOf { names, advice } => {
                let missing = names.iter().map(String::as_str).filter(|name| !is_set(name));
                let missing = Vec::from_iter(missing).join(", ");
                (!missing.is_empty()).then(|| format!("no value is set for {missing}; {advice}"))
            }
        }
    }
}
