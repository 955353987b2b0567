//! Asks a server for a branch.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use gix::credentials::helper::Action;
use gix::credentials::protocol::Outcome;
use gix::progress::Discard;
use gix::protocol::transport::client::blocking_io::http;
use gix::remote::Direction;
use gix::remote::fetch::{Shallow, Tags};
use gix::sec::identity::Credentials;
use pontoon_dial::tls::{Trust, client_config};

use crate::{Failure, GitCommit, GitRequest, checkout};

/// A fetch writes a reference, whose log needs a name.
const CONFIG: [&str; 2] = ["user.name=pontoon", "user.email=pontoon@localhost"];

pub(crate) fn read(request: &GitRequest) -> Result<GitCommit, Failure> {
    if !["https://", "http://"].iter().any(|scheme| request.url.starts_with(scheme)) {
        return Err("the URL must begin with https:// or http://".into());
    }
    if request.login.is_some() && request.url.starts_with("http://") {
        return Err("credentials are sent only to a URL with https://".into());
    }

    let host = reqwest::Url::parse(&request.url)?.host_str().unwrap_or_default().to_owned();
    host.trim_matches(['[', ']']).parse().map_or(Ok(()), check_address)?;

    let options = gix::open::Options::isolated().config_overrides(CONFIG);
    let (path, kind) = (request.directory.join("git"), gix::create::Kind::Bare);
    let repository = gix::ThreadSafeRepository::init_opts(path, kind, Default::default(), options)?;
    let repository = repository.to_thread_local();

    let name = match request.branch.as_str() {
        "" => "HEAD".to_owned(),
        branch => format!("refs/heads/{branch}"),
    };
    let remote = repository.remote_at(request.url.as_str())?.with_fetch_tags(Tags::None);
    let remote =
        remote.with_refspecs([format!("+{name}:refs/wanted").as_str()], Direction::Fetch)?;
    let connection = remote.connect(Direction::Fetch)?;
    let connection = connection.with_transport_options(Box::new(transport_options(&request.ca)?));
    let connection = connection.with_credentials(|action| credentials(request, action));

    let fetch = connection.prepare_fetch(Discard, Default::default())?;
    let id = fetch.ref_map().mappings.first().and_then(|found| found.remote.as_id());
    let id = id.ok_or_else(|| match request.branch.as_str() {
        "" => "the repository has no default branch; name one with --branch".to_owned(),
        branch => format!("branch {branch} not found; `--branch ''` follows the default one"),
    })?;

    let (id, mut submodules) = (id.to_owned(), Vec::new());
    if request.wants_files {
        let fetch = fetch.with_shallow(Shallow::DepthAtRemote(NonZeroU32::MIN));
        fetch.receive(Discard, &AtomicBool::new(false))?;
        let tree = repository.find_commit(id)?.tree_id()?.detach();
        submodules = checkout::write(&repository, tree, &request.work_tree())?;
    }
    Ok(GitCommit { id: id.to_string(), submodules })
}

/// Refuses what only this machine reaches, such as its cloud's metadata.
fn check_address(address: IpAddr) -> Result<(), Failure> {
    let address = address.to_canonical();
    let is_link_local = match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    };
    match address.is_loopback() || address.is_unspecified() || is_link_local {
        true => Err(format!(
            "{address} is a loopback or link-local address; use one that all managers reach"
        )
        .into()),
        false => Ok(()),
    }
}

struct OutsideNames;

impl reqwest::dns::Resolve for OutsideNames {
    fn resolve(&self, name: reqwest::dns::Name) -> reqwest::dns::Resolving {
        Box::pin(async move {
            let addresses = pontoon_dial::resolver::addresses(name.as_str()).await?;
            addresses.iter().copied().try_for_each(check_address)?;
            // reqwest replaces port 0 by that of the URL.
            let addresses = addresses.into_iter().map(|address| SocketAddr::new(address, 0));
            Ok(Box::new(addresses) as reqwest::dns::Addrs)
        })
    }
}

fn transport_options(ca: &[u8]) -> Result<http::Options, Failure> {
    let tls = client_config(Trust::system_and(&[ca.to_vec()])?)?;
    let backend = http::reqwest::Options {
        configure_client: Some(Box::new(move |client| {
            Ok(client
                .tls_backend_preconfigured(tls.clone())
                .dns_resolver(Arc::new(OutsideNames))
                .timeout(None))
        })),
        ..Default::default()
    };
    Ok(http::Options { backend: Some(Arc::new(Mutex::new(backend))), ..Default::default() })
}

/// The request's login. A server that a redirect has led to gets none.
fn credentials(request: &GitRequest, action: Action) -> gix::Result<Option<Outcome>> {
    let Action::Get(context) = action else { return Ok(None) };
    let server = |url: &[u8]| {
        let url = gix::Url::try_from(gix::bstr::BStr::new(url)).ok()?;
        Some((url.host()?.to_owned(), url.port_or_default()))
    };
    let is_own = context.url.as_ref().and_then(|url| server(url)) == server(request.url.as_bytes());

    let Some((username, password)) = request.login.clone().filter(|_| is_own) else {
        let why = "the repository needs credentials, or does not exist";
        return Err(gix::Error::from_error(std::io::Error::other(why)));
    };
    let credentials =
        Credentials::UsernamePassword { username, password, oauth_refresh_token: None };
    Ok(Some(Outcome { credentials, next: context.into() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_of_other_machines_are_asked() {
        for address in ["127.0.0.2", "0.0.0.0", "169.254.1.1", "::1", "::ffff:127.0.0.1", "fe80::1"]
        {
            assert!(check_address(address.parse().unwrap()).is_err(), "{address}");
        }
        assert!(check_address("10.0.0.1".parse().unwrap()).is_ok());
    }
}
