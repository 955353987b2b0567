//! The requests of `pontoon ui`. The dashboard asks for links in the same way.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use http::{Method, Request};
use jiff::Timestamp;
use pontoon_admin_types::services::dashboard::{
    ChangedHost, EndedSessions, NewHost, NewLink, SignInLink,
};
use pontoon_cluster::admins::AdminCertificates;
use pontoon_cluster::records::ClusterRecords;
use pontoon_cluster::rpc::{RpcError, read_json};
use pontoon_cluster::users::check_user;
use pontoon_config::is_host;
use pontoon_dialect::no_such_request;
use pontoon_http::Body;
use pontoon_rbac::{AUTHENTICATED, Identity, MASTERS};
use pontoon_store::Read;
use serde_json::{Value, json};

use super::backend::ManagerBackend;
use super::publish;
use crate::ledger::{Grant, LINK_SECONDS, Ledger};
use crate::login::revoke_certificates;
use crate::server::{DashboardBackend, link};
use crate::sessions::{Sessions, end_sessions, now};

const LINKS: &str = "/pontoon/v1/page-links";
const SESSIONS: &str = "/pontoon/v1/page-sessions";
const HOST: &str = "/pontoon/v1/page-host";
pub(super) const PATHS: &[&str] = &[LINKS, SESSIONS, HOST];
/// The user and the group of `--read-only`. Default bindings give the group its roles.
const VIEWER: (&str, &str) = ("pontoon:viewer", "pontoon:viewers");

pub(super) struct DashboardCommands {
    pub(super) sessions: Arc<Sessions>,
    pub(super) backend: Arc<ManagerBackend>,
}

impl DashboardCommands {
    /// `own` is where this manager serves the dashboard, or why it does not.
    pub(super) async fn run(
        &self,
        caller: &Identity,
        request: Request<Body>,
        own: Result<SocketAddr, String>,
    ) -> Result<Value, RpcError> {
        let store = &self.backend.manager.store;
        match (request.method(), request.uri().path()) {
            (&Method::POST, LINKS) => {
                let new = read_json(request.into_body()).await?;
                let records = ClusterRecords::new(store.clone());
                let certificates = records.admin_certificates(Read::Linearizable).await?;
                let new = with_listed_groups(new, &certificates, now());
                self.link(for_caller(new, caller)?, own).await
            }
            (&Method::DELETE, SESSIONS) => {
                let sessions = end_sessions(store, None).await?;
                let ledger = self.sessions.ledger(Read::Linearizable).await?;
                revoke_certificates(store, &ledger).await?;
                Ok(json!(EndedSessions { sessions }))
            }
            (&Method::PUT, HOST) => {
                let NewHost { host } = read_json(request.into_body()).await?;
                publish::publish(&self.backend, &host).await?;
                Ok(json!(ChangedHost { host: Some(host) }))
            }
            (&Method::DELETE, HOST) => {
                Ok(json!(ChangedHost { host: publish::withdraw(&self.backend).await? }))
            }
            _ => Err(no_such_request(&request)),
        }
    }

    async fn link(&self, new: NewLink, own: Result<SocketAddr, String>) -> Result<Value, RpcError> {
        let grant = grant_for(&new)?;
        let ledger = self.sessions.ledger(Read::Linearizable).await?;
        let authority = self.authority(&ledger, new.server.as_deref(), &own)?;
        let seconds = new.valid.map_or(LINK_SECONDS, i64::from);
        let once = self.sessions.create_link(&grant, seconds, &self.backend.ca()).await?;
        Ok(json!(SignInLink {
            url: link(&authority, &once),
            user: grant.user,
            groups: grant.groups,
            expires: Timestamp::from_second(Timestamp::now().as_second() + seconds).ok(),
            host: ledger.host.clone().filter(|host| *host == authority),
            warning: own.err()
        }))
    }

    /// The `HOST[:PORT]` of a link: the one that is asked for, the published one, this manager's,
    /// or another one's.
    fn authority(
        &self,
        ledger: &Ledger,
        server: Option<&str>,
        own: &Result<SocketAddr, String>,
    ) -> Result<String, RpcError> {
        let mut serving = self.backend.live_managers(ledger);
        serving.retain(|(name, _)| name != self.sessions.manager());
        serving.splice(..0, own.iter().map(|own| (self.sessions.manager().to_owned(), *own)));
        let Some((_, first)) = serving.first() else {
            let why = own.as_ref().err().cloned().unwrap_or_default();
            return Err(RpcError::conflict(format!("no manager serves the dashboard. {why}")));
        };
        let Some(server) = server else {
            return Ok(ledger.host.clone().unwrap_or_else(|| first.to_string()));
        };
        serving.extend(self.backend.managers(ledger));
        if let Some((_, address)) = serving.iter().find(|(name, _)| name == server) {
            return Ok(address.to_string());
        }
        if !server.contains(['.', ':']) || !is_host(server) {
            return Err(RpcError::not_found(format!(
                "--server {server:?} is neither a manager that serves the dashboard nor an \
                 address in the form HOST.DOMAIN[:PORT] or ADDR[:PORT]"
            )));
        }
        Ok(with_port(server, serving[0].1.port()))
    }
}

/// Gives a link for a named user the groups that `pontoon user ls` shows, unless it names its own.
fn with_listed_groups(new: NewLink, certificates: &AdminCertificates, now: i64) -> NewLink {
    if !new.groups.is_empty() {
        return new;
    }
    let holders = certificates.of_users(now).map(|(_, holder)| holder);
    let own = holders.filter(|holder| new.user.as_ref() == Some(&holder.name));
    let groups = BTreeSet::from_iter(own.filter_map(|holder| holder.group.clone()));
    NewLink { groups: Vec::from_iter(groups), ..new }
}

/// Makes a link without a user sign in as the caller. A link for the built-in administrator would
/// bypass RBAC, and would keep working after the caller is removed.
fn for_caller(new: NewLink, caller: &Identity) -> Result<NewLink, RpcError> {
    if caller.is_master() || new.user.is_some() || new.read_only || !new.groups.is_empty() {
        return Ok(new);
    }
    let groups = caller.groups.iter().filter(|group| *group != AUTHENTICATED);
    let groups = Vec::from_iter(groups.cloned());
    check_user(&caller.user, &groups).map_err(|_| {
        RpcError::bad_request(format!(
            "a link can't sign in as {}; sign in to the dashboard with single sign-on, or pass \
             --user NAME",
            caller.user
        ))
    })?;
    Ok(NewLink { user: Some(caller.user.clone()), groups, ..new })
}

fn grant_for(new: &NewLink) -> Result<Grant, RpcError> {
    let (user, groups) = match (&new.user, new.read_only, new.groups.is_empty()) {
        (Some(user), false, _) => {
            check_user(user, &new.groups)?;
            (user.as_str(), new.groups.clone())
        }
        (None, true, true) => (VIEWER.0, vec![VIEWER.1.to_owned()]),
        (None, false, true) => ("admin", vec![MASTERS.to_owned()]),
        _ => {
            return Err(RpcError::bad_request(
                "groups need a user, and a link for a user cannot be read-only",
            ));
        }
    };
    Ok(Grant { user: user.to_owned(), groups, lifetime: new.lifetime })
}

/// Adds a port to a name or address that has none.
fn with_port(server: &str, port: u16) -> String {
    match pontoon_config::parse_address(server, port) {
        Some(address) => address.to_string(),
        None if server.contains(':') => server.to_owned(),
        None => format!("{server}:{port}"),
    }
}

#[cfg(test)]
mod tests {
    use pontoon_cluster::admins::{AdminCertificate, CertificateUser};

    use super::*;

    #[test]
    fn a_link_keeps_the_groups_of_the_users_valid_certificates() {
        let mut certificates = AdminCertificates::default();
        for (name, group, expires) in
            [("gus", "devs", 60), ("gus", "devs", 90), ("gus", "former", 10), ("ann", "ops", 60)]
        {
            let user = CertificateUser { name: name.to_owned(), group: Some(group.to_owned()) };
            let user = Some(user);
            certificates.list.push(AdminCertificate { user, expires, ..Default::default() });
        }
        let groups = |options: Value| {
            with_listed_groups(serde_json::from_value(options).unwrap(), &certificates, 30).groups
        };
        assert_eq!(groups(json!({"user": "gus"})), ["devs"]);
        assert_eq!(groups(json!({"user": "gus", "groups": ["qa"]})), ["qa"]);
        for options in [json!({"user": "eve"}), json!({"readOnly": true}), json!({})] {
            assert!(groups(options).is_empty());
        }
    }

    #[test]
    fn only_a_link_without_options_is_an_administrators() {
        let groups = |options: Value| {
            let grant = grant_for(&serde_json::from_value(options).unwrap());
            grant.ok().map(|grant| grant.groups.join(","))
        };
        assert_eq!(groups(json!({})).unwrap(), MASTERS);
        assert_eq!(groups(json!({"readOnly": true})).unwrap(), VIEWER.1);
        assert_eq!(groups(json!({"user": "eve", "groups": ["a", "b"]})).unwrap(), "a,b");
        for refused in [
            json!({"groups": ["a"]}),
            json!({"user": "eve", "readOnly": true}),
            json!({"user": "eve", "groups": [MASTERS]}),
            json!({"user": "admin"}),
            json!({"user": "system:node:a"}),
        ] {
            assert_eq!(groups(refused.clone()), None, "{refused}");
        }
    }

    #[test]
    fn a_remote_user_gets_a_link_for_themselves() {
        let grant = |caller: &Identity| {
            grant_for(&for_caller(NewLink::default(), caller).unwrap()).unwrap()
        };
        let own = grant(&Identity::new("ann", ["ops".to_owned()]));
        assert_eq!((own.user.as_str(), own.groups), ("ann", vec!["ops".to_owned()]));
        assert_eq!(grant(&Identity::admin()).groups, [MASTERS]);
        assert!(for_caller(NewLink::default(), &Identity::new("oidc:ann", [])).is_err());
    }

    #[test]
    fn servers_without_a_port_get_that_of_the_dashboard() {
        for (server, expected) in [
            ("a.example", "a.example:6444"),
            ("localhost:1", "localhost:1"),
            ("::1", "[::1]:6444"),
            ("192.0.2.1", "192.0.2.1:6444"),
        ] {
            assert_eq!(with_port(server, 6444), expected);
        }
    }
}
