//! Service names that are qualified by a Kubernetes namespace.
//!
//! The catalog has no namespaces. The service `web` of `team-a` is simply named `web--team-a`, which
//! is one DNS label and a valid name in ACL rules. So servers, links and agents of earlier releases
//! need to know nothing of this. Only an agent that has a namespace translates the names that its
//! app uses.
//!
//! Services of the namespace `default` have no suffix. That makes it the namespace of all hosts
//! outside Kubernetes, whose service `db` a pod calls as `db--default`.

use std::borrow::Cow;
use std::sync::Arc;

/// The key in the metadata of a synced instance, or of a sidecar's node, that has its namespace.
pub const NAMESPACE_META: &str = "kubernetes-namespace";
/// The id and name of the service whose instances are the servers. It has this name in every namespace.
pub const SERVERS: &str = "consul";

/// The namespace in which an agent resolves service names. By default it has none, and uses the
/// names of the catalog.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Namespace(Option<Arc<str>>);

impl Namespace {
    /// Separates a service from its namespace. A namespace may contain it too, so the first one
    /// counts, and a service of a namespace must not contain it.
    pub const SEPARATOR: &str = "--";
    /// The namespace whose services have no suffix.
    pub const DEFAULT: &str = "default";

    /// An empty name means no namespace.
    pub fn new(name: &str) -> Namespace {
        Namespace((!name.is_empty()).then(|| name.into()))
    }

    pub fn name(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Returns the catalog's name of the service that an app in this namespace calls `name`.
    ///
    /// Apply it only once: `db--default` becomes `db`, which would then become `db--team-a`.
    pub fn qualify<'a>(&self, name: &'a str) -> Cow<'a, str> {
        let Some(own) = self.name() else { return name.into() };
        match name.split_once(Namespace::SEPARATOR) {
            Some((service, Namespace::DEFAULT)) => service.into(),
            Some(_) => name.into(),
            None if own == Namespace::DEFAULT || is_global(name) => name.into(),
            None => format!("{name}{}{own}", Namespace::SEPARATOR).into(),
        }
    }

    /// Returns the shortest name by which an app in this namespace calls a service of the catalog.
    /// It is the inverse of [`Namespace::qualify`].
    pub fn localize(&self, name: &Arc<str>) -> Arc<str> {
        let Some(own) = self.name().filter(|own| *own != Namespace::DEFAULT) else {
            return name.clone();
        };
        match name.split_once(Namespace::SEPARATOR) {
            Some((service, namespace)) if namespace == own && !is_global(service) => service.into(),
            None if !is_global(name) => {
                format!("{name}{}{}", Namespace::SEPARATOR, Namespace::DEFAULT).into()
            }
            _ => name.clone(),
        }
    }
}

/// Returns whether a name means the same in all namespaces: the servers, the wildcard of an
/// upstream, or the empty name, which stays an error.
fn is_global(name: &str) -> bool {
    name.eq_ignore_ascii_case(SERVERS) || matches!(name, "*" | "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_means_the_service_of_the_own_namespace_unless_it_is_qualified() {
        for (own, name, in_catalog) in [
            ("team-a", "web", "web--team-a"),
            ("team-a", "web--team-a", "web--team-a"),
            ("team-a", "web--staging", "web--staging"),
            ("team-a", "db--default", "db"),
            ("team-a", "web--x--default", "web--x--default"),
            ("team-a", "consul", "consul"),
            ("team-a", "*", "*"),
            ("a--b", "web", "web--a--b"),
            ("default", "web", "web"),
            ("default", "web--default", "web"),
            ("default", "web--team-a", "web--team-a"),
            ("", "web", "web"),
            ("", "web--default", "web--default"),
        ] {
            let namespace = Namespace::new(own);
            assert_eq!(namespace.qualify(name), in_catalog, "{name} in {own:?}");
            let local = namespace.localize(&in_catalog.into());
            assert_eq!(namespace.qualify(&local), in_catalog, "{local} in {own:?}");
        }
        assert_eq!(&*Namespace::new("team-a").localize(&"web--team-a".into()), "web");
    }
}
