//! Git's protocol, in versions 0 to 2, for a client that has no objects yet.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::rc::Rc;

use gix::ObjectId;
use gix::progress::Discard;
use gix::protocol::fetch::{Arguments, Response};
use gix::protocol::handshake::{Ref, refs};
use gix::protocol::ls_refs::RefPrefixes;
use gix::protocol::transport::client::blocking_io::Transport;
use gix::protocol::transport::client::{self, Capabilities, Credentials};
use gix::protocol::transport::{Protocol, Service};
use gix::protocol::{Command, LsRefsCommand, indicate_end_of_interaction};

use crate::location::Login;
use crate::objects::Objects;
use crate::{Failure, pack};

pub(crate) const TRACES_PACKETS: bool = false;
/// Some servers tell a client of Git by this beginning.
const AGENT: &str = concat!("git/pontoon-", env!("CARGO_PKG_VERSION"));
const HEADS: &str = "refs/heads/";
/// The most branches in a listing.
const BRANCHES_MAX: usize = 5_000;

pub(crate) struct Conversation {
    transport: Box<dyn Transport>,
    greeting: Greeting,
    /// Before version 2, the server ends after a pack.
    is_over: bool,
}

struct Greeting {
    version: Protocol,
    capabilities: Capabilities,
    /// Before version 2, it has all references.
    references: Option<Vec<Ref>>,
}

impl Conversation {
    /// Greets the server, with the login only if it asks for one.
    pub(crate) fn begin(
        mut transport: Box<dyn Transport>,
        login: Option<Login>,
    ) -> Result<Self, Failure> {
        let greeting = match (greet(&mut *transport)?, login) {
            (Some(greeting), _) => greeting,
            (None, None) => {
                return Err("the repository needs credentials, or does not exist".into());
            }
            (None, Some((username, password))) => {
                let login =
                    Credentials::UsernamePassword { username, password, oauth_refresh_token: None };
                transport.set_credentials(login)?;
                greet(&mut *transport)?.ok_or("the credentials were not accepted by the server")?
            }
        };
        Ok(Self { transport, greeting, is_over: false })
    }

    /// The newest commit of a branch, or of the default one if the name is empty.
    pub(crate) fn tip(&mut self, branch: &str) -> Result<ObjectId, Failure> {
        let name =
            if branch.is_empty() { "HEAD".to_owned() } else { format!("refs/heads/{branch}") };
        let references = self.references(&[name.as_str()])?;

        let found = references.iter().map(Ref::unpack).find(|(each, ..)| *each == name.as_str());
        let id = found.and_then(|(_, id, _)| id).ok_or_else(|| match branch {
            "" => "the repository has no default branch; name a branch".to_owned(),
            branch => format!("branch {branch} not found; an empty name follows the default one"),
        })?;
        Ok(id.to_owned())
    }

    /// The newest commit of each branch but this one, which is the default if the name is empty.
    pub(crate) fn other_branches(
        &mut self,
        own: &str,
    ) -> Result<BTreeMap<String, String>, Failure> {
        let references = self.references(&["HEAD", HEADS])?;
        let short = |name: &[u8]| Some(str::from_utf8(name).ok()?.strip_prefix(HEADS)?.to_owned());
        let all = references.iter().map(Ref::unpack);
        let mut branches: BTreeMap<String, String> =
            all.filter_map(|(name, id, _)| Some((short(name)?, id?.to_string()))).collect();
        if branches.len() > BRANCHES_MAX {
            return Err(format!("the repository has more than {BRANCHES_MAX} branches").into());
        }

        let default = references.iter().find_map(|reference| match reference {
            Ref::Symbolic { full_ref_name, target, .. } if full_ref_name == "HEAD" => short(target),
            _ => None,
        });
        branches.remove(default.as_deref().filter(|_| own.is_empty()).unwrap_or(own));
        Ok(branches)
    }

    /// At least the references whose names begin with one of these.
    fn references(&mut self, beginnings: &[&str]) -> Result<Vec<Ref>, Failure> {
        if let Some(all) = &self.greeting.references {
            return Ok(all.clone());
        }

        let mut prefixes = RefPrefixes::new();
        prefixes.extend(beginnings.iter().map(|&beginning| beginning.into()));
        let agent = ("agent", Some(AGENT.to_owned()));
        let command = LsRefsCommand::new(Some(prefixes), &self.greeting.capabilities, agent);
        Ok(command.invoke_blocking(&mut self.transport, &mut Discard, TRACES_PACKETS)?)
    }

    /// Gets a commit with its files.
    pub(crate) fn receive(
        &mut self,
        commit: ObjectId,
        objects: &mut Objects,
    ) -> Result<(), Failure> {
        let (version, mut arguments) = (self.greeting.version, self.greeting.ask_for(commit)?);
        self.is_over = version != Protocol::V2;
        let (is_done, negotiates) = (true, false);
        let mut reader = arguments.send(&mut self.transport, is_done)?;
        let response =
            Response::from_line_reader(version, commit.kind(), &mut reader, is_done, negotiates)?;
        if !response.has_pack() {
            return Err(format!("the server does not send the commit {commit}").into());
        }

        let complaint = Rc::new(RefCell::new(None));
        let noted = Rc::clone(&complaint);
        reader.set_progress_handler(Some(Box::new(move |is_error: bool, text: &[u8]| {
            if !is_error {
                return ControlFlow::Continue(());
            }
            noted.replace(Some(format!("the server says: {}", String::from_utf8_lossy(text))));
            ControlFlow::Break(())
        })));

        let unpacked = pack::unpack(&mut reader, objects);
        unpacked.map_err(|error| complaint.take().map_or(error, Failure::from))?;
        io::copy(&mut reader, &mut io::sink())?;
        Ok(())
    }
}

impl Drop for Conversation {
    fn drop(&mut self) {
        if !self.is_over {
            drop(indicate_end_of_interaction(&mut self.transport, TRACES_PACKETS));
        }
    }
}

impl Greeting {
    fn ask_for(&self, commit: ObjectId) -> Result<Arguments, Failure> {
        let mut features = Command::Fetch.default_features(self.version, &self.capabilities);
        features.retain(|(name, _)| !["sideband-all", "packfile-uris"].contains(name));
        features.push(("agent", Some(AGENT.to_owned())));
        Response::check_required_features(self.version, &features)?;

        let mut arguments = Arguments::new(self.version, features, TRACES_PACKETS);
        if let Some(tips) = self.tips_instead_of(commit) {
            if tips.is_empty() {
                return Err("the repository is empty".into());
            }
            tips.into_iter().for_each(|tip| arguments.want(tip));
        } else {
            arguments.want(commit);
            if arguments.can_use_deepen() {
                arguments.deepen(1);
            }
        }
        Ok(arguments)
    }

    /// The branches and tags, if the server gives this commit only as a part of their history.
    fn tips_instead_of(&self, commit: ObjectId) -> Option<Vec<ObjectId>> {
        let references = self.references.as_ref()?.iter().map(Ref::unpack);
        let references = references.filter_map(|(name, id, _)| Some((name, id?.to_owned())));
        if self.capabilities.contains("allow-reachable-sha1-in-want")
            || references.clone().any(|(_, id)| id == commit)
        {
            return None;
        }

        let is_tip =
            |name: &[u8]| name.starts_with(b"refs/heads/") || name.starts_with(b"refs/tags/");
        Some(references.filter(|(name, _)| is_tip(name)).map(|(_, id)| id).collect())
    }
}

/// The server's greeting, or none if it wants a login.
fn greet(transport: &mut dyn Transport) -> Result<Option<Greeting>, Failure> {
    let answer = match transport.handshake(Service::UploadPack, &[]) {
        Err(client::Error::Io(error)) if error.kind() == io::ErrorKind::PermissionDenied => {
            return Ok(None);
        }
        answer => answer?,
    };

    let (version, capabilities) = (answer.actual_protocol, answer.capabilities);
    let format = capabilities.capability("object-format").and_then(|format| format.value());
    if format.is_some_and(|format| format == "sha256") {
        return Err("the repository names its objects by SHA-256, which is not supported; \
                    use one with Git's default, SHA-1"
            .into());
    }

    let mut references = None;
    if let Some(mut lines) = answer.refs {
        let read = refs::from_v1_refs_received_as_part_of_handshake_and_capabilities;
        references = Some(read(&mut lines, capabilities.iter())?.0);
    }
    Ok(Some(Greeting { version, capabilities, references }))
}
