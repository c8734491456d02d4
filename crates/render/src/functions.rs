//! Template functions: services, instances, keys, environment.

use std::sync::Arc;

use minijinja::value::Kwargs;
use minijinja::{Environment, Error, State as Engine, Value};

use remora_model::{Folded, Health, KeyPath, NamedKey, PathDialect};
use remora_state::{InstanceView, KeyRow};

use super::binary::key_value;
use super::dependencies::{Dependency, Session};
use super::error::fail;
use super::folder::Folder;
use super::objects::{Instance, Node, Pair, Service};

/// The variable with the name of the agent's own node.
pub const OWN_NODE: &str = "REMORA_NODE";

/// Registers the functions as globals, all with the same session.
pub(super) fn install(engine: &mut Environment<'static>, session: &Arc<Session>) {
    let s = session.clone();
    engine.add_function("services", move |e: &Engine, options: Kwargs| services(&s, e, &options));
    let s = session.clone();
    engine.add_function("service", move |e: &Engine, name: &str, options: Kwargs| {
        service(&s, e, name, &options)
    });
    let s = session.clone();
    engine.add_function("key", move |path: &str| key(&s, path));
    let s = session.clone();
    engine.add_function("key_or", move |path: &str, default: Value| key_or(&s, path, default));
    let s = session.clone();
    engine.add_function("key_exists", move |path: &str| find_key(&s, path).map(|it| it.is_some()));
    let s = session.clone();
    engine.add_function("ls", move |e: &Engine, prefix: &str| pairs(&s, e, prefix, Depth::One));
    let s = session.clone();
    engine.add_function("tree", move |e: &Engine, prefix: &str, options: Kwargs| {
        let pairs = pairs(&s, e, prefix, Depth::All)?;
        required(&s, prefix, &options, pairs)
    });
    let s = session.clone();
    engine.add_function("explode", move |e: &Engine, prefix: &str, options: Kwargs| {
        let keys = explode(&s, e, prefix)?;
        required(&s, prefix, &options, keys)
    });
    let s = session.clone();
    engine.add_function("folders", move |e: &Engine, prefix: &str| folders(&s, e, prefix));
    let s = session.clone();
    engine.add_function("nodes", move |e: &Engine, options: Kwargs| nodes(&s, e, &options));
    let s = session.clone();
    engine
        .add_function("node", move |name: Option<&str>, options: Kwargs| node(&s, name, &options));
    let s = session.clone();
    engine.add_function("env", move |name: &str, default: Option<Value>| env(&s, name, default));
}

/// Returns the option `datacenter`, which must be the last unused one.
fn datacenter(options: &Kwargs) -> Result<Option<&str>, Error> {
    let datacenter = options.get("datacenter")?;
    options.assert_all_used()?;
    Ok(datacenter)
}

/// Returns all services with the tags of their instances, sorted by name.
fn services(session: &Session, engine: &Engine, options: &Kwargs) -> Result<Value, Error> {
    let services = session.services(datacenter(options)?).map_err(fail)?;
    engine.consume_fuel(services.len() as u64)?;
    let rows = services.into_iter().map(|(name, tags)| Value::from_object(Service { name, tags }));
    Ok(Value::from(rows.collect::<Vec<_>>()))
}

/// Returns the instances of `service("web", tag="v1", health="passing")`. Without `health` these
/// are the ones that DNS returns.
fn service(
    session: &Session,
    engine: &Engine,
    name: &str,
    options: &Kwargs,
) -> Result<Value, Error> {
    let tag: Option<&str> = options.get("tag")?;
    let health: Option<&str> = options.get("health")?;
    let namespace = session.namespace();
    let name = &*namespace.qualify(name);
    let read = Dependency::Service(Folded::new(name));
    let state = session.read(datacenter(options)?, read).map_err(fail)?;
    let health_filter = HealthFilter::parse(health)?;
    let chosen: Vec<Value> = state
        .instances(name)
        .filter(|view| tag.is_none_or(|tag| view.instance.def.has_tag(tag)))
        .filter(|view| health_filter.matches(view))
        .map(|view| Value::from_object(Instance::new(&view, &namespace)))
        .collect();
    engine.consume_fuel(chosen.len() as u64)?;
    Ok(Value::from(chosen))
}

/// Returns all nodes, sorted by name.
fn nodes(session: &Session, engine: &Engine, options: &Kwargs) -> Result<Value, Error> {
    let state = session.read(datacenter(options)?, Dependency::Nodes).map_err(fail)?;
    let nodes = state.nodes().map(|(_, row)| Value::from_object(Node(row.clone())));
    let nodes: Vec<Value> = nodes.collect();
    engine.consume_fuel(nodes.len() as u64)?;
    Ok(Value::from(nodes))
}

/// Returns a node by its name, or the agent's own one.
fn node(session: &Session, name: Option<&str>, options: &Kwargs) -> Result<Value, Error> {
    let own = session.environment.get(OWN_NODE).map(String::as_str);
    let name = name.or(own).unwrap_or_default();
    match session.read_node(datacenter(options)?, name).map_err(fail)?.node(name) {
        Some(row) => Ok(Value::from_object(Node(row.clone()))),
        None => Err(fail(format!("there is no node {name:?}"))),
    }
}

/// The instances that a template asks for.
enum HealthFilter {
    /// Instances that may receive traffic: those that aren't critical.
    Healthy,
    Any,
    Exactly(Health),
}

impl HealthFilter {
    fn parse(health: Option<&str>) -> Result<HealthFilter, Error> {
        match health {
            None | Some("healthy") => Ok(HealthFilter::Healthy),
            Some("any") => Ok(HealthFilter::Any),
            Some(word) => word.parse().map(HealthFilter::Exactly).map_err(|_| {
                fail(format!(
                    "health={word:?}: use \"healthy\", \"any\", \"passing\", \"warning\" or \
                     \"critical\""
                ))
            }),
        }
    }

    fn matches(&self, view: &InstanceView<'_>) -> bool {
        match self {
            HealthFilter::Healthy => view.health() != Health::Critical,
            HealthFilter::Any => true,
            HealthFilter::Exactly(health) => view.health() == *health,
        }
    }
}

/// Returns a key's value. While the key is missing, the whole template waits.
fn key(session: &Session, path: &str) -> Result<Value, Error> {
    let found = find_key(session, path)?;
    if found.is_none() {
        session.miss(path);
    }
    Ok(found.map_or_else(|| Value::from(""), |found| key_value(&found.key, &found.row.value)))
}

fn key_or(session: &Session, path: &str, default: Value) -> Result<Value, Error> {
    Ok(find_key(session, path)?.map_or(default, |found| key_value(&found.key, &found.row.value)))
}

fn find_key(session: &Session, path: &str) -> Result<Option<NamedKey<Arc<KeyRow>>>, Error> {
    let mut listing = session.keys(&KeyPath::key(path, PathDialect::Native)).map_err(fail)?;
    Ok(listing.keys.pop())
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Depth {
    One,
    All,
}

/// Returns the keys below `prefix/` with their values, named relative to it.
fn pairs(session: &Session, engine: &Engine, prefix: &str, depth: Depth) -> Result<Value, Error> {
    let keys = keys_below(session, engine, prefix, depth)?.into_iter();
    let keys = keys.filter(|found| depth == Depth::All || !found.name.contains(&b'/'));
    let pairs = keys.map(|NamedKey { name, key, row }| {
        Value::from_object(Pair { folder: key.len() - name.len(), path: key, row })
    });
    Ok(Value::from(pairs.collect::<Vec<_>>()))
}

/// Returns the keys below `prefix/` as nested maps.
fn explode(session: &Session, engine: &Engine, prefix: &str) -> Result<Value, Error> {
    let mut keys = Folder::default();
    for found in keys_below(session, engine, prefix, Depth::All)? {
        keys.insert(&found).map_err(fail)?;
    }
    Ok(Value::from_object(keys))
}

/// Makes the template wait if there are no keys and `required=true`.
fn required(
    session: &Session,
    prefix: &str,
    options: &Kwargs,
    keys: Value,
) -> Result<Value, Error> {
    let required: Option<bool> = options.get("required")?;
    options.assert_all_used()?;
    if required.unwrap_or_default() && keys.len() == Some(0) {
        session.miss(KeyPath::folder(prefix, PathDialect::Native).name());
    }
    Ok(keys)
}

/// Returns the names of the folders directly below `prefix/`.
fn folders(session: &Session, engine: &Engine, prefix: &str) -> Result<Value, Error> {
    let mut folders = Vec::new();
    let mut last = None;
    for found in keys_below(session, engine, prefix, Depth::One)? {
        let Some(slash) = found.name.iter().position(|byte| *byte == b'/') else { continue };
        let folder = found.name.slice(..slash);
        // The keys of a folder follow each other.
        if last.as_ref() != Some(&folder) {
            folders.push(key_value(&found.key, &folder));
            last = Some(folder);
        }
    }
    Ok(Value::from(folders))
}

/// Returns the keys below `prefix/`, sorted by their relative names. With `Depth::One`, each
/// subfolder is represented by its first key.
fn keys_below(
    session: &Session,
    engine: &Engine,
    prefix: &str,
    depth: Depth,
) -> Result<Vec<NamedKey<Arc<KeyRow>>>, Error> {
    let folder = KeyPath::folder(prefix, PathDialect::Native);
    let folder = if depth == Depth::One { folder.to_depth(1) } else { folder };
    let listing = session.keys(&folder).map_err(fail)?;
    engine.consume_fuel(listing.scanned as u64)?;
    Ok(listing.keys)
}

/// Returns a variable of the agent's environment. Without a default it must be set.
fn env(session: &Session, name: &str, default: Option<Value>) -> Result<Value, Error> {
    match (session.environment.get(name), default) {
        (Some(value), _) => Ok(Value::from(value.as_str())),
        (None, Some(default)) => Ok(default),
        (None, None) => Err(fail(format!(
            "the environment variable {name} is not set: set it, or give a default: \
             env({name:?}, \"…\")"
        ))),
    }
}
