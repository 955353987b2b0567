//! The options that choose a namespace.

use clap::Args;
use pontoon_model::validate::name::dns_label;

/// Which namespace a command is for.
#[derive(Args, Clone)]
pub struct NamespaceChoice {
    /// Namespace to use [default: your context's namespace, or `default`]
    #[arg(id = "namespace", long = "namespace", short = 'n', global = true, value_name = "NAMESPACE", value_parser = namespace)]
    pub(crate) given: Option<String>,
}

/// The namespaces to list.
#[derive(Args)]
pub struct NamespaceOptions {
    #[command(flatten)]
    pub namespace: NamespaceChoice,
    /// All namespaces
    #[arg(long, short = 'A')]
    pub all_namespaces: bool,
}

fn namespace(text: &str) -> Result<String, String> {
    dns_label(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}
