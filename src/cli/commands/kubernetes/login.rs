//! `remora kubernetes login`: maintains the auth method, rules and policies with which sidecars join.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::anyhow;
use serde_json::{Value, json};

use remora_client::{Client, Object, ObjectKind};
use remora_kubernetes::{ALL_NAMESPACES, parse_namespace};
use remora_model::Namespace;
use remora_model::limits::ACL_POLICY_NAME;

use super::parse_qualified_name;
use crate::cli::commands::acl::presets::policy;
use crate::cli::connection::ApiArgs;
use crate::cli::console::output;
use crate::cli::polling::retry;
use crate::cli::{CliError, Result};

/// The name of the auth method and of the policy for the catalog.
const NAME: &str = "remora-sidecars";
/// Marks the rules and policies that this command replaces. Others stay.
const DESCRIPTION: &str = "Managed by `remora kubernetes login`";
const CATALOG_RULES: &str = r#"service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
"#;

#[derive(clap::Args)]
pub(in crate::cli) struct Args {
    /// Namespace in which each service account may look up all services, and register the one with
    /// its own name; `*` for all; may be repeated
    #[arg(long = "namespace", value_name = "NAME", value_parser = parse_namespace)]
    namespaces: Vec<String>,
    /// Let each account register ACCOUNT--NAMESPACE instead, except in the namespace `default`; for
    /// sidecars that run with --namespace
    #[arg(long)]
    separate_namespaces: bool,
    /// Keys that the sidecars of a service account may read; may be repeated
    #[arg(long, value_name = "NAMESPACE/ACCOUNT=PREFIX", value_parser = parse_keys)]
    keys: Vec<((String, String), String)>,
    /// Retry for this long, while the servers start or are updated
    #[arg(long, value_name = "TIME", value_parser = crate::cli::flags::duration)]
    wait: Option<Duration>,
    #[command(flatten)]
    api: ApiArgs,
}

fn parse_keys(text: &str) -> std::result::Result<((String, String), String), &'static str> {
    let (account, prefix) = text.split_once('=').ok_or("expected NAMESPACE/ACCOUNT=PREFIX")?;
    // `web` would also grant `webhooks/`.
    if !prefix.ends_with('/') {
        return Err("the prefix must end with a slash");
    }
    Ok((parse_qualified_name(account)?, prefix.to_owned()))
}

/// The objects that the cluster should have.
struct Plan {
    /// The rules of each policy, by its name.
    policies: BTreeMap<String, String>,
    /// The selector, bind type and bind name of each binding rule.
    rules: BTreeSet<[String; 3]>,
}

fn plan(args: &Args) -> Result<Plan> {
    let mut policies = BTreeMap::from([(NAME.to_owned(), CATALOG_RULES.to_owned())]);
    let mut rules = BTreeSet::new();
    for namespace in &args.namespaces {
        let selector = match namespace.as_str() {
            ALL_NAMESPACES => r#"value.namespace != """#.to_owned(),
            _ => format!("value.namespace == {namespace:?}"),
        };
        // `consul` is the service of the servers, and a service identity cannot have a dot.
        let named = format!(r#"{selector} and value.name != "consul" and "." not in value.name"#);
        if args.separate_namespaces {
            rules.extend(qualified_service_rules(namespace, &named));
        } else {
            rules.insert([named, "service".into(), "${value.name}".into()]);
        }
        rules.insert([selector, "policy".into(), NAME.into()]);
    }
    for ((namespace, account), prefix) in &args.keys {
        if !args.namespaces.iter().any(|it| it == namespace || it == ALL_NAMESPACES) {
            return Err(CliError::usage(anyhow!("--keys: no --namespace lists {namespace}")));
        }
        let name = format!("{NAME}_{namespace}_{account}").replace('.', "_");
        if name.len() > ACL_POLICY_NAME {
            return Err(CliError::usage(anyhow!(
                "--keys: {namespace}/{account} is too long for the name of its policy, which has at \
                 most {ACL_POLICY_NAME} bytes: {name}"
            )));
        }
        let selector = format!("value.namespace == {namespace:?} and value.name == {account:?}");
        let rule = format!("key_prefix {} {{ policy = \"read\" }}\n", json!(prefix));
        policies.entry(name.clone()).or_insert_with(|| CATALOG_RULES.to_owned()).push_str(&rule);
        rules.insert([selector, "policy".into(), name]);
    }
    Ok(Plan { policies, rules })
}

/// Returns the rules by which the accounts that `selector` matches in `namespace` register their
/// names as [`Namespace::qualify`] writes them.
fn qualified_service_rules(namespace: &str, selector: &str) -> Vec<[String; 3]> {
    let (separator, default) = (Namespace::SEPARATOR, Namespace::DEFAULT);
    // The account `web--a` in `b` would get the name of the account `web` in `a--b`.
    let selector = format!("{selector} and {separator:?} not in value.name");
    let rule = |comparison: &str, name: String| {
        [format!("{selector} and value.namespace {comparison} {default:?}"), "service".into(), name]
    };
    let plain = rule("==", "${value.name}".into());
    let qualified = rule("!=", format!("${{value.name}}{separator}${{value.namespace}}"));
    match namespace {
        ALL_NAMESPACES => vec![plain, qualified],
        Namespace::DEFAULT => vec![plain],
        _ => vec![qualified],
    }
}

pub(super) async fn run(args: &Args) -> Result {
    let plan = plan(args)?;
    let apply = async |api: &Client| {
        put_policies(api, &plan.policies).await?;
        put_method(api).await?;
        put_rules(api, &plan.rules).await
    };
    retry(&args.api, args.wait.unwrap_or_default(), apply).await?;
    output::print(&format!("auth method {NAME} admits the namespaces {:?}", args.namespaces))
}

fn field<'a>(object: &'a Object, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap_or_default()
}

async fn managed(api: &Client, kind: ObjectKind) -> Result<Vec<Object>> {
    let mut objects = api.objects(kind).await?;
    objects.retain(|object| field(object, "Description") == DESCRIPTION);
    Ok(objects)
}

/// Running sidecars refer to their policies by id. So an unlisted policy is emptied rather than
/// deleted, and a rollback returns their rights.
async fn put_policies(api: &Client, wanted: &BTreeMap<String, String>) -> Result {
    let kind = ObjectKind::Policy;
    let mut missing = wanted.clone();
    for old in managed(api, kind).await? {
        let (id, name) = (field(&old, "ID"), field(&old, "Name"));
        missing.remove(name);
        // A restore appends the id to a policy in use, if the backup has another with its name.
        let rules = wanted.get(name.trim_end_matches(&format!("-{id}"))).map_or("", String::as_str);
        api.update_object(kind, id, &policy(name, DESCRIPTION, rules)).await?;
    }
    for (name, rules) in missing {
        api.create_object(kind, &policy(&name, DESCRIPTION, &rules)).await?;
    }
    Ok(())
}

/// An existing method stays as it is: an operator may have given it another source of keys.
async fn put_method(api: &Client) -> Result {
    if api.objects(ObjectKind::Method).await?.iter().any(|method| field(method, "Name") == NAME) {
        return Ok(());
    }
    let config = json!({
        "AllowJoin": true,
        "JWKSURL": "https://kubernetes.default.svc/openid/v1/jwks",
        "JWKSUseServiceAccount": true,
        "BoundAudiences": ["remora-join"],
        "ClaimMappings": {
            "/kubernetes.io/namespace": "namespace",
            "/kubernetes.io/serviceaccount/name": "name",
        },
    });
    let method =
        json!({ "Name": NAME, "Type": "jwt", "Description": DESCRIPTION, "Config": config });
    api.create_object(ObjectKind::Method, &serde_json::from_value(method)?).await?;
    Ok(())
}

async fn put_rules(api: &Client, wanted: &BTreeSet<[String; 3]>) -> Result {
    let kind = ObjectKind::Rule;
    let mut missing = wanted.clone();
    for old in managed(api, kind).await? {
        if !missing
            .remove(&["Selector", "BindType", "BindName"].map(|name| field(&old, name).to_owned()))
        {
            api.delete_object(kind, field(&old, "ID")).await?;
        }
    }
    // A waiting pod joins as soon as one rule matches, so the rules for its keys come first.
    let mut missing = Vec::from_iter(missing);
    missing.sort_by_key(|[_, bind_type, name]| (bind_type == "service", name == NAME));
    for [selector, bind_type, bind_name] in missing {
        let rule = json!({
            "AuthMethod": NAME,
            "Description": DESCRIPTION,
            "Selector": selector,
            "BindType": bind_type,
            "BindName": bind_name,
        });
        api.create_object(kind, &serde_json::from_value(rule)?).await?;
    }
    Ok(())
}
