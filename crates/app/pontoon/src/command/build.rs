//! The builds of `pontoon compose up`.

use anyhow::Context;
use pontoon_client::command::build::{connect_to_node, order, parse_names};
use pontoon_compose::ImageBuild;
use pontoon_stacks::{SourceTree, build_of};

use crate::cli::Global;
use crate::output;

/// Builds the image of a service.
pub(super) async fn build_service(global: &Global, wanted: &ImageBuild) -> anyhow::Result<()> {
    let ImageBuild { service, image, build: from, .. } = wanted;
    output::note(&format!("building {image} for the service {service}"));
    from.notices.iter().for_each(|notice| output::note(&format!("warning: {notice}")));

    let mut build = build_of(&SourceTree::Local, wanted).map_err(anyhow::Error::msg)?;
    build.order.names = parse_names(&[std::slice::from_ref(image), &from.tags].concat())?;
    let built = order(connect_to_node(global).await?, build).await;
    built.map(drop).with_context(|| format!("build the service {service}"))
}
