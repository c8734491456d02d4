//! Checks that no lease ended before its TTL.

use super::Micros;

/// A lease that no client revoked.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lease {
    pub name: String,
    pub ttl: Micros,
    /// When the acknowledged grant and keep-alives were *called*, not when they returned.
    pub renewed: Vec<Micros>,
    /// When a client first saw that the lease had expired.
    pub gone: Option<Micros>,
}

impl Lease {
    pub(super) fn check(&self) -> Option<String> {
        let gone = self.gone?;
        let renewed = self.renewed.iter().filter(|called| **called < gone).max()?;
        let lived = gone.saturating_sub(*renewed);
        (lived < self.ttl).then(|| {
            let Lease { name, ttl, .. } = self;
            format!("lease {name} of {ttl} us ended {lived} us after it was renewed at {renewed}")
        })
    }
}
