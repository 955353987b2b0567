//! Resolves an image's `USER` with the image's own `/etc/passwd` and `/etc/group`.

use pontoon_files::id_map::check_ids;

use crate::error::Refusal;
use crate::spec::User;

/// A resolved user: numeric ids and the home directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) groups: Vec<u32>,
    pub(super) home: Option<String>,
}

impl Account {
    /// Adds groups by name or number. `group` is the content of the image's `/etc/group`.
    pub(super) fn add_groups(&mut self, names: &[String], group: &str) -> Result<(), Refusal> {
        for name in names {
            let gid = group_id(name, group).ok_or_else(|| Refusal::NoSuchUser(name.clone()))?;
            if !self.groups.contains(&gid) {
                self.groups.push(gid);
            }
        }
        Ok(())
    }

    /// Checks that the user and all its groups exist in the node's user namespace.
    pub(super) fn check_ids(&self) -> Result<(), Refusal> {
        check_ids(Some(self.uid), Some(self.gid))
            .and_then(|()| self.groups.iter().try_for_each(|gid| check_ids(None, Some(*gid))))
            .map_err(|error| Refusal::InvalidSpec(error.to_string()))
    }
}

/// An entry of `/etc/passwd`.
struct PasswdEntry<'a> {
    name: &'a str,
    uid: u32,
    gid: u32,
    home: &'a str,
}

/// Resolves a user. `passwd` and `group` are the contents of the files, or empty if they are
/// missing.
pub(super) fn resolve(user: &User, passwd: &str, group: &str) -> Result<Account, Refusal> {
    match user {
        User::Ids { uid, gid, groups } => {
            let home = passwd_entries(passwd).find(|e| e.uid == *uid).map(|e| e.home.to_owned());
            Ok(Account { uid: *uid, gid: *gid, groups: groups.clone(), home })
        }
        User::Named { user, groups } => resolve_named(user, groups, passwd, group),
    }
}

/// Resolves a user as Docker does: with a group, it has none of the groups that list it as a
/// member.
pub(super) fn resolve_as_docker(
    user: &User,
    passwd: &str,
    group: &str,
) -> Result<Account, Refusal> {
    let mut account = resolve(user, passwd, group)?;
    if let User::Named { user, groups } = user
        && user.split_once(':').is_some_and(|(_, group)| !group.is_empty())
    {
        account.groups.clone_from(groups);
    }
    Ok(account)
}

/// Resolves `user`, `uid`, `user:group` or `uid:gid`.
fn resolve_named(
    text: &str,
    extra_groups: &[u32],
    passwd: &str,
    group: &str,
) -> Result<Account, Refusal> {
    let (user, group_name) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (text, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    // A user whose name is a number takes precedence over that uid, as in Docker.
    let entry = passwd_entries(passwd)
        .find(|e| e.name == user)
        .or_else(|| passwd_entries(passwd).find(|e| user.parse() == Ok(e.uid)));
    // `parse` also accepts a number after a `+`, which no user's name begins with.
    let uid = match (&entry, user.parse()) {
        (Some(entry), _) => entry.uid,
        (None, Ok(uid)) => uid,
        (None, Err(_)) => return Err(Refusal::NoSuchUser(text.to_owned())),
    };
    let gid = match group_name {
        Some(name) => group_id(name, group).ok_or_else(|| Refusal::NoSuchUser(text.to_owned()))?,
        None => entry.as_ref().map_or(0, |entry| entry.gid),
    };
    let mut groups =
        entry.as_ref().map_or_else(Vec::new, |user| supplementary_groups(user.name, group));
    groups.extend(extra_groups);
    Ok(Account { uid, gid, groups, home: entry.map(|entry| entry.home.to_owned()) })
}

/// Parses `/etc/passwd`: name:password:uid:gid:comment:home:shell.
fn passwd_entries(passwd: &str) -> impl Iterator<Item = PasswdEntry<'_>> {
    passwd.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let uid = fields.nth(1)?.parse().ok()?;
        let gid = fields.next()?.parse().ok()?;
        Some(PasswdEntry { name, uid, gid, home: fields.nth(1).unwrap_or("/") })
    })
}

/// Parses `/etc/group`: name:password:gid:member,member.
fn group_entries(group: &str) -> impl Iterator<Item = (&str, u32, &str)> {
    group.lines().filter_map(|line| {
        let mut fields = line.split(':');
        let name = fields.next()?;
        let gid = fields.nth(1)?.parse().ok()?;
        Some((name, gid, fields.next().unwrap_or("")))
    })
}

fn group_id(name: &str, group: &str) -> Option<u32> {
    group_entries(group)
        .find(|(entry, ..)| *entry == name)
        .map(|(_, gid, _)| gid)
        .or(name.parse().ok())
}

fn supplementary_groups(user: &str, group: &str) -> Vec<u32> {
    group_entries(group)
        .filter(|(_, _, members)| members.split(',').any(|member| member == user))
        .map(|(_, gid, _)| gid)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:101:102::/srv/web:/bin/false\nbroken\n500:x:7:8::/:/bin/sh\n";
    const GROUP: &str = "root:x:0:\nweb:x:102:\nlogs:x:200:other,web\n";

    /// The uid, the gid, the supplementary groups and the home directory, or an error.
    type Expected<'a> = Result<(u32, u32, &'a [u32], Option<&'a str>), ()>;

    fn check(user: &str, expected: Expected<'_>) {
        let user_spec = User::Named { user: user.into(), groups: vec![] };
        let account = resolve(&user_spec, PASSWD, GROUP);
        let account = account.as_ref().map_err(|_| ());
        let account = account.map(|a| (a.uid, a.gid, a.groups.as_slice(), a.home.as_deref()));
        assert_eq!(account, expected, "{user:?}");
    }

    #[test]
    fn users_are_resolved_like_in_containerd() {
        check("", Ok((0, 0, &[], Some("/root"))));
        check("web", Ok((101, 102, &[200], Some("/srv/web"))));
        check("101", Ok((101, 102, &[200], Some("/srv/web"))));
        check("web:root", Ok((101, 0, &[200], Some("/srv/web"))));
        check("web:7", Ok((101, 7, &[200], Some("/srv/web"))));
        check("+101:+7", Ok((101, 7, &[200], Some("/srv/web"))));
        // There is a user whose name is 500.
        check("500", Ok((7, 8, &[], Some("/"))));
        check("+500", Ok((500, 0, &[], None)));
        check("5000", Ok((5000, 0, &[], None)));
        check("5000:6000", Ok((5000, 6000, &[], None)));
        check("nobody", Err(()));
        check("web:nogroup", Err(()));
        check("-1", Err(()));
    }

    #[test]
    fn in_docker_a_named_group_replaces_those_of_the_image() {
        for (user, expected) in [("web", &[200, 9][..]), ("web:", &[200, 9]), ("web:root", &[9])] {
            let user = User::Named { user: user.into(), groups: vec![9] };
            assert_eq!(resolve_as_docker(&user, PASSWD, GROUP).unwrap().groups, expected);
        }
    }

    #[test]
    fn groups_are_added_by_name_and_number() {
        let names =
            |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let mut account = Account { groups: vec![200], ..Account::default() };
        account.add_groups(&names(&["logs", "web", "7"]), GROUP).unwrap();
        assert_eq!(account.groups, [200, 102, 7]);
        assert!(account.add_groups(&names(&["nogroup"]), GROUP).is_err());
    }

    #[test]
    fn numeric_ids_are_used_unchanged() {
        let ids = User::Ids { uid: 101, gid: 9, groups: vec![4] };
        let account = resolve(&ids, PASSWD, GROUP).unwrap();
        assert_eq!((account.gid, account.groups.as_slice()), (9, [4].as_slice()));
        assert_eq!(account.home.as_deref(), Some("/srv/web"));
    }
}
