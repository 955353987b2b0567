//! The namespace of an image in the cluster's own registry. Such an image has the name under which
//! it was pushed: `MANAGER:API_PORT/REPOSITORY:TAG`.

use crate::names::NAMESPACE_DEFAULT;

/// The namespace of an image of the cluster's registry; `None` for other images. `api_port` is that
/// of the Kubernetes API. The name must have its registry, if that is the nodes' default one.
///
/// Any host with that port counts, because an image keeps its name when its manager has left.
#[must_use]
pub fn registry_namespace(image: &str, api_port: u16) -> Option<&str> {
    let (host, path) = image.split_once('/')?;
    let port: u16 = host.rsplit_once(':')?.1.parse().ok()?;
    (port == api_port).then(|| repository_namespace(path))
}

/// The namespace whose roles apply to a repository of the cluster's registry.
#[must_use]
pub fn repository_namespace(repository: &str) -> &str {
    repository.split_once('/').map_or(NAMESPACE_DEFAULT, |(first, _)| first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_on_the_port_of_the_api_belongs_to_the_first_part_of_its_path() {
        for (image, expected) in [
            ("192.0.2.1:6443/shop/web:1", Some("shop")),
            ("localhost:6443/shop/a/b@sha256:00", Some("shop")),
            ("[2001:db8::1]:6443/shop/web", Some("shop")),
            ("Former-Manager:06443/shop/web", Some("shop")),
            ("n1:6443/web:1", Some("default")),
            ("192.0.2.1:5000/shop/web:1", None),
            ("[2001:db8::6443]/shop/web", None),
            ("shop/web:6443", None),
            ("web:6443", None),
        ] {
            assert_eq!(registry_namespace(image, 6443), expected, "{image}");
        }
    }
}
