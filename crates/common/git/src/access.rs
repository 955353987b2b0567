//! The clients of a request, and which servers get its login and its key.

use pontoon_egress::Reach;
use reqwest::Url;

use crate::location::{Location, Login, SshUrl};
use crate::ssh::Ssh;
use crate::web::Web;
use crate::{Failure, GitRequest};

pub(crate) struct Access {
    /// The request's repository, with its login.
    pub(crate) home: Location,
    pub(crate) web: Web,
    ssh: Option<Ssh>,
}

impl Access {
    pub(crate) fn new(request: &GitRequest, reach: Reach) -> Result<Self, Failure> {
        let mut home = Location::parse(&request.url)?;
        if let Location::Http(url, login) = &mut home {
            *login = request.login.clone().or(login.take());
            if login.is_some() && url.scheme() != "https" {
                return Err("credentials are sent only to a URL with https://".into());
            }
        }

        let ssh = match request.ssh_key.trim() {
            "" => None,
            key => Some(Ssh::new(key, &request.known_hosts, reach)?),
        };
        Ok(Self { home, web: Web::new(&request.ca, reach)?, ssh })
    }

    /// The same clients without the request's login and key.
    pub(crate) fn anonymous(request: &GitRequest, reach: Reach) -> Result<Self, Failure> {
        let mut home = Location::parse(&request.url)?;
        if let Location::Http(_, login) = &mut home {
            *login = None;
        }
        Ok(Self { home, web: Web::new(&request.ca, reach)?, ssh: None })
    }

    /// The login for a URL that is asked on behalf of a repository.
    pub(crate) fn login(&self, repository: &Location, url: &Url) -> Option<Login> {
        [repository, &self.home].into_iter().find_map(|location| match location {
            Location::Http(own, login) if own.origin() == url.origin() => {
                login.clone().filter(|_| url.scheme() == "https")
            }
            _ => None,
        })
    }

    /// The client with the key, if this host may see it.
    pub(crate) fn ssh(&self, url: &SshUrl) -> Result<&Ssh, Failure> {
        let (ssh, host) = (self.ssh.as_ref().ok_or("an SSH URL needs a key")?, self.home.host());
        if url.host != host {
            return Err(format!("the SSH key is only for {host}, not for {}", url.host).into());
        }
        Ok(ssh)
    }

    /// A location that a commit names. No forge serves SSH without a key, so HTTPS replaces that.
    pub(crate) fn usable(&self, location: Location) -> Result<Location, Failure> {
        match location {
            Location::Ssh(url) if self.ssh(&url).is_err() => url.over_https(),
            location => Ok(location),
        }
    }

    /// The keys of SSH servers that were accepted unchecked.
    pub(crate) fn new_host_keys(&self) -> Result<String, Failure> {
        Ok(self.ssh.as_ref().map(Ssh::new_host_keys).transpose()?.unwrap_or_default())
    }
}
