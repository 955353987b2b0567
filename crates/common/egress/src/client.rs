//! The rules for clients of `reqwest`.

use std::net::SocketAddr;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::redirect::Policy;
use reqwest::{ClientBuilder, NoProxy, Proxy};

use crate::proxy::Proxies;
use crate::reach::Reach;

/// A client that uses the proxy, and checks the addresses of names. `reqwest` has no hook for the
/// address in a URL, so callers pass each one to [`Reach::check_url`]. They also follow redirects
/// themselves, with [`follow_redirect`](crate::follow_redirect).
pub fn client_builder(reach: Reach) -> ClientBuilder {
    let mut builder = ClientBuilder::new()
        .no_proxy()
        .redirect(Policy::none())
        .dns_resolver(CheckedNames(reach))
        .user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION")));

    let Proxies { http, https, exempt } = Proxies::current();
    for proxy in [Proxy::http(http), Proxy::https(https)].into_iter().flatten() {
        builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&exempt)));
    }
    builder
}

/// Looks up names without the C library, whose resolver does not work in a static binary.
struct CheckedNames(Reach);

impl Resolve for CheckedNames {
    fn resolve(&self, name: Name) -> Resolving {
        let reach = self.0;
        Box::pin(async move {
            let addresses = pontoon_dial::resolver::addresses(name.as_str()).await?;
            addresses.iter().try_for_each(|address| reach.check(*address))?;

            // reqwest replaces port 0 by that of the URL.
            let addresses = addresses.into_iter().map(|address| SocketAddr::new(address, 0));
            Ok(Box::new(addresses) as Addrs)
        })
    }
}
