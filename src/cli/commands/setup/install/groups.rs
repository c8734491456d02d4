//! Makes the agent a member of the groups of its files. A user without privileges can give a file
//! only to one of their own groups (chown(2)).

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail, ensure};

use super::config::HostConfig;
use super::{USER, files, system};

/// The only source from which the agent resolves the name of a group.
const GROUPS: &str = "/etc/group";
/// Groups whose members can become root, or read the secrets of other programs.
const PRIVILEGED: [&str; 9] =
    ["root", "sudo", "wheel", "admin", "adm", "disk", "shadow", "docker", "lxd"];

#[derive(Debug, PartialEq, Eq)]
enum Membership {
    Member,
    /// The group exists under this name, and the agent can join it.
    Outside(String),
    Missing,
    /// The agent and its commands must not get this group's rights.
    Privileged,
}

/// Looks up a group's name or number in the lines `NAME:PASSWORD:NUMBER:MEMBERS` (group(5)).
fn membership(user: &str, group: &str, table: &str) -> Membership {
    let number = group.parse::<u32>().ok();
    for line in table.lines() {
        let fields: Vec<&str> = line.split(':').collect();
        let [name, _, id, members] = fields[..] else { continue };
        let is_match =
            if number.is_some() { id.parse::<u32>().ok() == number } else { name == group };
        if !is_match {
            continue;
        }
        let is_primary = user == USER && name == USER;
        if is_primary || members.split(',').any(|member| member == user) {
            return Membership::Member;
        }
        if id == "0" || PRIVILEGED.contains(&name) {
            return Membership::Privileged;
        }
        return Membership::Outside(name.to_owned());
    }
    if number == Some(0) || PRIVILEGED.contains(&group) {
        return Membership::Privileged;
    }
    Membership::Missing
}

fn read_membership(group: &str) -> Result<Membership> {
    let table = fs::read(GROUPS).with_context(|| format!("cannot read {GROUPS}"))?;
    Ok(membership(system::agent_user(), group, &String::from_utf8_lossy(&table)))
}

pub(super) fn check(config: &HostConfig) -> Result<()> {
    for (group, destinations) in config.groups() {
        if read_membership(&group)? == Membership::Missing {
            check_new_group(&group, &destinations)?;
        }
    }
    Ok(())
}

fn check_new_group(group: &str, destinations: &[PathBuf]) -> Result<()> {
    let is_known = system::succeeds("getent", ["group", "--", group]);
    let Ok(number) = group.parse::<u32>() else {
        ensure!(
            !is_known,
            "nothing was installed, because the agent cannot resolve the group {group}, which is \
             not in {GROUPS}: pass its number to --group"
        );
        // A new group with the app's name would stop its package, or a unit with `DynamicUser=`.
        bail!(
            "nothing was installed, because this host has no group {group}: correct --group, or \
             install the app first. If its unit has DynamicUser=, create a group with another \
             name, and put that into SupplementaryGroups="
        );
    };
    if is_known {
        return Ok(());
    }
    // A new group has no members, so a mistyped one would lock a running app out of its file.
    let changes_group = |file: &Path| file.metadata().is_ok_and(|old| old.gid() != number);
    if let Some(file) = destinations.iter().find(|file| changes_group(file)) {
        bail!(
            "nothing was installed, because this host has no group {group}, and the app would lose \
             access to {}: correct --group, or create the group and add the app's user to it",
            file.display()
        );
    }
    Ok(())
}

pub(super) fn arrange(config: &HostConfig, installed: &HostConfig) -> Result<()> {
    // Another user reads the config through this group. If only the unit gave it, the commands that
    // the installer runs as that user would have fewer rights than the agent.
    if let Membership::Outside(name) = read_membership(USER)? {
        join(&name)?;
    }
    let former = installed.groups();
    for group in config.groups().keys() {
        match read_membership(group)? {
            Membership::Member if former.contains_key(group) => {}
            // The running agent may be older than its membership.
            Membership::Member => files::require_restart()?,
            Membership::Outside(name) => join(&name)?,
            Membership::Missing => join(&create(group)?)?,
            Membership::Privileged => note!(
                "remora: warning: the user {} is not added to the privileged group {group}, so \
                 the agent cannot give a file to it",
                system::agent_user()
            ),
        }
    }
    Ok(())
}

/// Gives a name to the number of a container's group, or of one in a directory service, and returns it.
fn create(number: &str) -> Result<String> {
    let name = format!("{USER}-{number}");
    system::run("groupadd", ["--non-unique", "--gid", number, "--", name.as_str()])?;
    Ok(name)
}

fn join(name: &str) -> Result<()> {
    // A process gets its groups when it starts.
    files::require_restart()?;
    system::run("usermod", ["--append", "--groups", name, system::agent_user()])
}

#[cfg(test)]
mod tests {
    use super::Membership::*;
    use super::*;

    #[test]
    fn the_agent_joins_only_groups_without_privileges() {
        let table = "root:x:0:\nsudo:x:27:ann\nwww-data:x:33:remora2\nremora:x:901:\n\
                     api:x:902:ann,remora\nadm:x:4:remora\nalias:x:0:\nbroken\n";
        for (group, expected) in [
            ("www-data", Outside("www-data".to_owned())),
            ("33", Outside("www-data".to_owned())),
            ("remora", Member),
            ("api", Member),
            ("adm", Member),
            ("www", Missing),
            ("1500", Missing),
            ("root", Privileged),
            ("0", Privileged),
            ("alias", Privileged),
            ("27", Privileged),
            ("docker", Privileged),
        ] {
            assert_eq!(membership(USER, group, table), expected, "{group}");
        }
        // The unit may have another user.
        assert_eq!(membership("remora2", "www-data", table), Member);
        for group in ["api", "remora"] {
            assert_eq!(membership("remora2", group, table), Outside(group.to_owned()));
        }
    }

    #[test]
    fn a_new_group_takes_no_file_from_an_app() {
        let dir = tempfile::tempdir().unwrap();
        let files = [dir.path().join("web.conf")];
        let error = check_new_group("no-such-group", &files).unwrap_err().to_string();
        assert!(error.contains("install the app first"), "{error}");
        check_new_group("987654", &files).unwrap();
        fs::write(&files[0], "").unwrap();
        let error = check_new_group("987654", &files).unwrap_err().to_string();
        assert!(error.contains("would lose access") && error.contains("--group"), "{error}");
        check_new_group(&files[0].metadata().unwrap().gid().to_string(), &files).unwrap();
    }
}
