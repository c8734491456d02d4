//! Lets an operator eject an instance from the upstreams of this agent, and readmit it.

use std::sync::Arc;
use std::time::Duration;

use super::Proxy;
use crate::upstream::Upstream;
use crate::upstream::endpoint::EndpointTarget;

/// An instance, and the upstream that it belongs to.
type Member = (Arc<Upstream>, Arc<EndpointTarget>);

/// Why an operator's ejection or readmission was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EjectionError {
    #[error("no upstream of this agent has a healthy instance {id:?} of the service {service:?}")]
    NoInstance { service: String, id: String },
    #[error("{id:?} is the last instance, so it would get requests even if ejected")]
    LastInstance { id: String },
}

impl Proxy {
    /// Ejects an instance: it gets no new requests for `period`, and open requests may finish.
    /// `service` is an upstream's service, or `tag.service`. `node`: none for any.
    pub fn eject(
        &self,
        (service, id, node): (&str, &str, Option<&str>),
        period: Duration,
    ) -> Result<(), EjectionError> {
        let found = self.find(service, id, node)?;
        let is_last = |(upstream, target): &Member| {
            let others = upstream.targets();
            let mut others = others.iter().filter(|other| !Arc::ptr_eq(other, target));
            !others.any(|other| other.health.ejected_until(upstream.now()).is_none())
        };
        if found.iter().any(is_last) {
            return Err(EjectionError::LastInstance { id: id.to_owned() });
        }
        for (upstream, target) in found {
            target.health.hold(upstream.now() + period);
            target.set_ejection_reason("an operator has ejected it");
            let instance = target.address();
            tracing::info!(service, %instance, ?period, "instance ejected by an operator");
        }
        Ok(())
    }

    /// Ends the ejection of an instance, whatever its reason was.
    pub fn readmit(
        &self,
        (service, id, node): (&str, &str, Option<&str>),
    ) -> Result<(), EjectionError> {
        for (upstream, target) in self.find(service, id, node)? {
            target.health.readmit(upstream.now());
            let instance = target.address();
            tracing::info!(service, %instance, "instance readmitted by an operator");
        }
        Ok(())
    }

    fn find(
        &self,
        service: &str,
        id: &str,
        node: Option<&str>,
    ) -> Result<Vec<Member>, EjectionError> {
        let upstreams = self.upstreams().into_iter().map(|(_, upstream)| upstream);
        let targets = upstreams.filter(|upstream| upstream.label == service).flat_map(|upstream| {
            upstream.targets().into_iter().map(move |target| (upstream.clone(), target))
        });
        let is_wanted = |target: &EndpointTarget| {
            &*target.endpoint.id == id
                && node.is_none_or(|node| &*target.endpoint.qualified_node() == node)
        };
        let found: Vec<_> = targets.filter(|(_, target)| is_wanted(target)).collect();
        if found.is_empty() {
            let (service, id) = (service.to_owned(), id.to_owned());
            return Err(EjectionError::NoInstance { service, id });
        }
        Ok(found)
    }
}
