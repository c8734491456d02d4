//! Resolves the names of users and groups to their ids.

use std::{fs, io};

use super::config::{Account, Attributes};
use super::error::WriteError;

/// The configured owner and group of a file. `None` leaves them as they are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Owner {
    pub(super) user: Option<u32>,
    pub(super) group: Option<u32>,
}

impl Owner {
    /// Looks up the names in the system's files. Accounts of a directory service are not there, and
    /// have to be given as numbers: a static binary cannot load the system's modules for them.
    pub(super) fn find(attributes: &Attributes) -> Result<Owner, WriteError> {
        let id = |account: &Option<Account>, kind, file| match account {
            None => Ok(None),
            Some(Account::Id(id)) => Ok(Some(*id)),
            Some(Account::Name(name)) => id_of(name, kind, file).map(Some),
        };
        Ok(Owner {
            user: id(&attributes.owner, "user", "/etc/passwd")?,
            group: id(&attributes.group, "group", "/etc/group")?,
        })
    }
}

fn id_of(name: &str, kind: &'static str, file: &'static str) -> Result<u32, WriteError> {
    match fs::read(file) {
        Ok(accounts) => find(name, &String::from_utf8_lossy(&accounts)),
        // An image with a single binary has no such file.
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(WriteError::io("read", file.as_ref())(error)),
    }
    .ok_or_else(|| WriteError::NoAccount { kind, name: name.to_owned(), file })
}

/// Returns the number in the line of an account: `NAME:PASSWORD:NUMBER:…` (passwd(5), group(5)).
fn find(name: &str, accounts: &str) -> Option<u32> {
    accounts.lines().find_map(|line| {
        let mut fields = line.split(':');
        (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok()).flatten()
    })
}

#[cfg(test)]
mod tests {
    use crate::accounts::*;

    #[test]
    fn an_account_name_must_match_exactly() {
        let accounts = "root:x:0:0:root:/root:/bin/sh\n# www:x:1:\nwww-data:x:33:33::/:\nbad:x\n";
        assert_eq!(find("root", accounts), Some(0));
        assert_eq!(find("www-data", accounts), Some(33));
        for name in ["www", "data", "x", "bad", ""] {
            assert_eq!(find(name, accounts), None, "{name}");
        }
    }

    #[test]
    fn a_name_that_is_not_there_is_an_error_with_its_file() {
        let owner = Some(Account::Name("no-such-user".to_owned()));
        let error = Owner::find(&Attributes { owner, ..Attributes::default() }).unwrap_err();
        assert_eq!(error.to_string(), "/etc/passwd has no user \"no-such-user\"");
    }
}
