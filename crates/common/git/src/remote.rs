//! Asks a server for a branch.

use std::num::NonZeroU32;
use std::sync::atomic::AtomicBool;

use gix::credentials::helper::Action;
use gix::credentials::protocol::Outcome;
use gix::progress::Discard;
use gix::protocol::transport::client::blocking_io::http;
use gix::remote::Direction;
use gix::remote::fetch::{Shallow, Tags};
use gix::sec::identity::Credentials;
use pontoon_egress::Reach;

use crate::transport::Forge;
use crate::{Failure, GitCommit, GitRequest, checkout};

/// A fetch writes a reference, whose log needs a name.
const CONFIG: [&str; 2] = ["user.name=pontoon", "user.email=pontoon@localhost"];

pub(crate) fn read(request: &GitRequest, forge: Forge) -> Result<GitCommit, Failure> {
    if !["https://", "http://"].iter().any(|scheme| request.url.starts_with(scheme)) {
        return Err("the URL must begin with https:// or http://".into());
    }
    if request.login.is_some() && request.url.starts_with("http://") {
        return Err("credentials are sent only to a URL with https://".into());
    }
    Reach::OtherMachines.check_url(&request.url)?;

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
    let (url, version) = remote.sanitized_url_and_version(Direction::Fetch)?;
    let traces_packets = false;
    let transport = http::Transport::new_http(forge, url, version, traces_packets);
    let connection = remote.to_connection_with_transport(transport);
    // Without any options, `gix` would read those for its own client from the configuration.
    let connection = connection.with_transport_options(Box::new(()));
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
