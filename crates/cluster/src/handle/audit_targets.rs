//! Names what a command changes apart from keys, for the audit log. Pure.

use remora_access::{AclCommand, AuthMethodCommand, UserCommand};
use remora_state::names::NameCommand;
use remora_state::rotation::RotationCommand;
use remora_state::{CatalogOp, Command, ConsulTxnOp};

/// Returns each target as `KIND:NAME`.
pub(super) fn targets(command: &Command) -> Vec<String> {
    match command {
        Command::Catalog(ops) => ops.iter().map(catalog_target).collect(),
        Command::ConsulTxn(ops) => ops.iter().filter_map(txn_target).collect(),
        Command::Account(command) => user_targets(command),
        Command::Acl(command) => acl_target(command).into_iter().collect(),
        Command::SessionCreate(def) => vec![format!("session:{}", def.id)],
        Command::QueryPut { def, .. } => vec![format!("query:{}", def.id)],
        Command::TokenPut(token)
        | Command::PolicyTokenPut(token, _)
        | Command::Name(NameCommand::TokenPut { token, .. }) => {
            vec![format!("join-token:{}", token.def.id)]
        }
        Command::Name(NameCommand::NamedTokenPut(named)) => {
            vec![format!("join-token:{}", named.token.def.id)]
        }
        Command::TokenRetire(id) => vec![format!("join-token:{id}")],
        Command::Rotation(RotationCommand::Begin(root) | RotationCommand::Finish(root)) => {
            vec![format!("agent-ca:{root}")]
        }
        _ => Vec::new(),
    }
}

pub(super) fn catalog_target(op: &CatalogOp) -> String {
    let node = op.node();
    match op {
        CatalogOp::PutNode(_) | CatalogOp::RemoveNode(_) => format!("node:{node}"),
        CatalogOp::PutInstance { def, .. } => format!("instance:{node}/{}", def.id),
        CatalogOp::RemoveInstance { id, .. } => format!("instance:{node}/{id}"),
        CatalogOp::PutCheck { def, .. } => format!("check:{node}/{}", def.id),
        CatalogOp::Report { check: id, .. } | CatalogOp::RemoveCheck { id, .. } => {
            format!("check:{node}/{id}")
        }
    }
}

fn txn_target(op: &ConsulTxnOp) -> Option<String> {
    match op {
        ConsulTxnOp::Key(..) => None,
        ConsulTxnOp::Node(node, _) => Some(format!("node:{node}")),
        ConsulTxnOp::Instance(key, _) => Some(format!("instance:{}/{}", key.node, key.id)),
        ConsulTxnOp::Check(key, _) => Some(format!("check:{}/{}", key.node, key.id)),
    }
}

fn user_targets(command: &UserCommand) -> Vec<String> {
    match command {
        UserCommand::Enable | UserCommand::Disable => Vec::new(),
        UserCommand::UserAdd { name, .. }
        | UserCommand::UserDelete(name)
        | UserCommand::ChangePassword { name, .. } => vec![format!("user:{name}")],
        UserCommand::GrantRole { user, role } | UserCommand::RevokeRole { user, role } => {
            vec![format!("user:{user}"), format!("user-role:{role}")]
        }
        UserCommand::RoleAdd(role)
        | UserCommand::RoleDelete(role)
        | UserCommand::GrantPermission { role, .. }
        | UserCommand::RevokePermission { role, .. } => vec![format!("user-role:{role}")],
    }
}

fn acl_target(command: &AclCommand) -> Option<String> {
    use AuthMethodCommand as Method;
    Some(match command {
        AclCommand::Enable { .. }
        | AclCommand::Disable
        | AclCommand::Expire
        | AclCommand::KeyListPolicy(_)
        | AclCommand::BeginImport(_) => return None,
        AclCommand::NamedTokenPut { token, .. } | AclCommand::ImportToken { token, .. } => {
            format!("token:{}", token.accessor)
        }
        AclCommand::Bootstrap(token) | AclCommand::TokenPut(token) | AclCommand::Reset(token) => {
            format!("token:{}", token.accessor)
        }
        AclCommand::TokenDelete(id)
        | AclCommand::WithdrawToken(id)
        | AclCommand::AuthMethod(Method::Logout(id)) => {
            format!("token:{id}")
        }
        AclCommand::PolicyPut(policy) => format!("policy:{}", policy.id),
        AclCommand::PolicyDelete(id) => format!("policy:{id}"),
        AclCommand::RolePut(role) => format!("role:{}", role.id),
        AclCommand::RoleDelete(id) => format!("role:{id}"),
        AclCommand::AuthMethod(Method::Put(method)) => format!("auth-method:{}", method.name),
        AclCommand::AuthMethod(Method::Delete(name) | Method::Login { method: name, .. }) => {
            format!("auth-method:{name}")
        }
        AclCommand::AuthMethod(Method::RulePut(put)) => format!("binding-rule:{}", put.rule.id),
        AclCommand::AuthMethod(Method::RuleDelete(id)) => format!("binding-rule:{id}"),
    })
}
