//! Bounds what a caller can store without the right to use it.
//!
//! etcd lets every user grant leases, and Consul lets everyone who knows a session create queries.
//! Rows have no owner, so such callers only get the first few of a table.

use remora_access::{Caller, Denied, Level, Resource};
use remora_model::{Feature, limits};

use super::State;
use super::command::{Command, CommandRejected};
use super::mvcc::quota_usage::LEASE;

impl State {
    /// Returns whether a command is that of a caller who may write nothing.
    pub fn is_unprivileged(&self, command: &Command) -> bool {
        let Command::OnBehalfOf(delegated) = command else { return false };
        !self.has_any_right(&delegated.caller, &Resource::ALL, Level::Write)
    }

    /// Checks that the caller has the permissions for a command, and stays within these bounds.
    pub(crate) fn admits(&self, caller: &Caller, command: &Command) -> Result<(), CommandRejected> {
        self.permits(caller, command)?;
        let (is_full, rights): (bool, &[Resource]) = match command {
            _ if !self.supports(Feature::Rights) => return Ok(()),
            Command::LeaseGrant { .. } => {
                let without_keys = self.leases.len().saturating_sub(self.lease_keys.len());
                // Readers need leases to observe elections, so callers without rights get fewer.
                let max = if self.has_any_right(caller, &[Resource::Key], Level::Read) {
                    limits::READER_LEASES
                        .min((self.identity.settings.max_quota() / 8 / LEASE) as usize)
                } else {
                    limits::UNPRIVILEGED_LEASES
                };
                (without_keys >= max, &[Resource::Key])
            }
            Command::QueryPut { new: true, .. } => {
                let is_full = self.queries.rows.len() >= limits::UNPRIVILEGED_QUERIES;
                (is_full, &[Resource::Query, Resource::Session])
            }
            // Roles of etcd's users do not mention sessions, and a single one can be large.
            Command::SessionCreate(_)
                if !self.has_any_right(caller, &[Resource::Session], Level::Write) =>
            {
                return Err(Denied::Permission.into());
            }
            _ => return Ok(()),
        };
        if is_full && !self.has_any_right(caller, rights, Level::Write) {
            return Err(CommandRejected::UnprivilegedLimit);
        }
        Ok(())
    }
}
