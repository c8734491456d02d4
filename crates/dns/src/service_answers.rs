//! Shows operators the current DNS answer for a service.

use std::fmt;

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::BinDecodable as _;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;

use remora_access::Visibility;
use remora_cluster::OwnToken;

use super::DnsContext;
use super::responder::{Channel, Responder};

/// A handle that queries the records of services in-process, without a socket.
#[derive(Clone)]
pub struct ServiceAnswers(pub(super) DnsContext);

impl fmt::Debug for ServiceAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServiceAnswers").finish_non_exhaustive()
    }
}

impl ServiceAnswers {
    /// Returns the SRV records as `dig +short` prints them. Empty: there are none, or the name is
    /// too long. Instances that `reader` hides are left out.
    pub fn records(&self, service: &str, reader: Visibility) -> Vec<String> {
        let Some(packet) = self.query(service) else { return Vec::new() };
        let ServiceAnswers(context) = self;
        let state = context.cluster.lookup_snapshot();
        let mut responder = Responder::new(context.zone.clone());
        responder.set_caller(&state, || context.cluster.own_token_caller(OwnToken::Dns));
        responder.visibility.limit_to(reader);
        let (mut rng, mut answer) = (SmallRng::seed_from_u64(rand::random()), Vec::new());
        let age = context.state_age(&state);
        responder.answer(&packet, age, Channel::Tcp, &mut rng, &mut answer);
        let Ok(answer) = Message::from_bytes(&answer) else { return Vec::new() };
        let mut records: Vec<_> = answer.answers.iter().map(|it| it.data.to_string()).collect();
        records.sort_unstable();
        records
    }

    fn query(&self, service: &str) -> Option<Vec<u8>> {
        let domain = &self.0.zone.domains.first()?.name;
        let name =
            Name::from_bytes(domain.below(service.split('.').chain(["service"]))?.as_bytes())
                .ok()?;
        let mut query = Message::query();
        query.add_query(Query::query(name, RecordType::SRV));
        query.to_vec().ok()
    }
}
