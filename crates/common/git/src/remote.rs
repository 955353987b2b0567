//! Connects to a repository, and says why the connection has failed.

use gix::protocol::transport::Protocol;
use gix::protocol::transport::client::blocking_io::http::{self, Http};
use gix::protocol::transport::client::git::ConnectMode;
use gix::protocol::transport::client::git::blocking_io::Connection;
use reqwest::Url;

use crate::Failure;
use crate::access::Access;
use crate::location::Location;
use crate::protocol::{Conversation, TRACES_PACKETS};
use crate::transport::Forge;

/// Talks to a repository. Also returns where it is after any redirect.
pub(crate) fn talk<T>(
    access: &Access,
    location: &Location,
    ask: impl FnOnce(&mut Conversation) -> Result<T, Failure>,
) -> Result<(T, Location), Failure> {
    match location {
        Location::Http(url, own_login) => {
            let (forge, base) = (Forge::new(access.web.clone()), gix::Url::try_from(url.as_str())?);
            let transport =
                http::Transport::new_http(forge.clone(), base, Protocol::V2, TRACES_PACKETS);
            let answer = Conversation::begin(Box::new(transport), access.login(location, url))
                .and_then(|mut conversation| ask(&mut conversation))
                .map_err(|error| forge.take_failure().map_or(error, Failure::from))?;

            let now = Url::parse(&forge.redirected_base_url().unwrap_or_else(|| url.to_string()))?;
            let login = own_login.clone().filter(|_| now.origin() == url.origin());
            Ok((answer, Location::Http(now, login)))
        }
        Location::Ssh(url) => {
            let command = format!("git-upload-pack {}", url.quoted_path());
            let answer = access.ssh(url)?.run(url, &command, |output, input| {
                let (path, no_host) = (url.path.as_str(), None::<(&str, Option<u16>)>);
                let (version, mode) = (Protocol::V2, ConnectMode::Process);
                let transport =
                    Connection::new(output, input, version, path, no_host, mode, TRACES_PACKETS);
                ask(&mut Conversation::begin(Box::new(transport), None)?)
            })?;
            Ok((answer, location.clone()))
        }
    }
}
