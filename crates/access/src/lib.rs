//! Authorization: users and roles, ACL tokens and policies, and the permission that each call
//! requires.
//!
//! This crate has no I/O, knows no protocol, and compares no passwords or secrets.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod acl;
mod acl_commands;
mod acl_error;
mod auth_methods;
mod authorizer;
mod catalog_rights;
mod comparison;
mod effective_rules;
mod etcd_permissions;
pub mod footprint;
pub mod hcl;
mod initial_access;
mod key_parts;
mod policy;
mod policy_check;
mod range_coverage;
mod route_permission;
mod rule;
pub mod table_diff;
mod templates;
#[cfg(test)]
mod tests;
mod user_commands;
mod users;
mod visibility;

pub use acl::{
    ANONYMOUS, ANONYMOUS_SECRET, Acl, AclChange, AclPolicy, AclRole, AclSwitch, AclToken,
    DefaultPolicy, Links, MANAGEMENT, NodeIdentity, READ_ONLY, ServiceIdentity, WallClock,
};
pub use acl_commands::{
    AclCommand, AclDecision, AclRow, AclTokenPut, EncryptedSecret, PolicyPut, RolePut, SecretId,
    When, is_plain as is_name, is_policy_name,
};
pub use acl_error::AclError;
pub use auth_methods::{
    AuthMethod, AuthMethodChange, AuthMethodCommand, AuthMethodPut, AuthMethods, BindType,
    BindingRule, BindingRulePut,
};
pub use authorizer::{Authorizer, Caller, Denied, MissingPermission, RequiredPermission, Scope};
pub use catalog_rights::CatalogRights;
pub use comparison::Grants;
pub use etcd_permissions::{Call, CallPermission};
pub use initial_access::{AccessMismatch, InitialAccess, InitialAcl};
pub use policy::{RulesError, parse as parse_rules};
pub use policy_check::check_rules;
pub use route_permission::{Area, NameSource, RoutePermission};
pub use rule::{Level, Resource, Rules};
pub use templates::Template;
pub use user_commands::{BCRYPT_COST_MAX, PasswordHash, UserCommand, UserDecision, UserError};
pub use users::{AuthSwitch, Kind, Permission, ROOT, Role, User, UserChange, UserTable};
pub use visibility::Visibility;
