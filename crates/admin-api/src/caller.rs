//! `/status/caller`: who the caller is, and what it may do.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize)]
pub struct CallerInfo {
    /// True if neither ACLs nor users are enabled, so that every request is allowed.
    pub open: bool,
    pub acls: bool,
    pub users: bool,
    /// False if the credential is unknown or has expired.
    pub valid: bool,
    /// The user's name, or the token's description.
    pub name: Option<String>,
    pub accessor: Option<String>,
    /// For each resource, whether the caller may read all of it.
    #[serde(default)]
    pub reads_all: BTreeMap<String, bool>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Permission {
    /// A resource of ACL rules, `key_prefix` or `management`.
    pub resource: String,
    #[serde(default)]
    pub name: String,
    pub level: String,
}
