//! The fields of a check definition that say what is checked.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::ser::SerializeMap;

use remora_go::duration;
use remora_model::{CheckKind, HttpTarget, Target, TlsTarget};

use crate::http::decode::{DecodeError, Fields};

/// The kind and target of a check, without its interval.
pub enum CheckRequest {
    /// The agent runs nothing: the app reports the status, or a client writes it to the catalog.
    Nothing,
    Probe(Target),
    Alias {
        node: Option<Arc<str>>,
        service: Option<Arc<str>>,
    },
    /// A kind of check that Consul runs and Remora does not.
    Unsupported(&'static str),
}

impl CheckRequest {
    /// Reads all fields that say what is checked. If they name several kinds, Consul's order
    /// decides.
    pub fn read(fields: &mut Fields) -> Result<CheckRequest, DecodeError> {
        let tls = TlsTarget {
            server_name: some(fields.string(&["TLSServerName"])?),
            skip_verify: fields.boolean(&["TLSSkipVerify"])?,
        };
        let with = |wanted: bool| wanted.then(|| tls.clone());
        let http = HttpTarget {
            url: fields.string(&["HTTP"])?,
            method: fields.string(&["Method"])?,
            headers: fields.map_of_lists(&["Header"])?,
            body: fields.string(&["Body"])?,
            redirects: !fields.boolean(&["DisableRedirects"])?,
            tls: tls.clone(),
        };
        let grpc = fields.string(&["GRPC"])?;
        let grpc_tls = with(fields.boolean(&["GRPCUseTLS"])?);
        let tcp = fields.string(&["TCP"])?;
        let tcp_tls = with(fields.boolean(&["TCPUseTLS"])?);
        let udp = fields.string(&["UDP"])?;
        let ping = fields.string(&["H2PING"])?;
        // The only kind that uses TLS by default.
        let ping_tls = with(fields.boolean_if_given(&["H2PingUseTLS"])?.unwrap_or(true));
        let argv = match fields.strings(&["Args"])? {
            none if none.is_empty() => fields.strings(&["ScriptArgs"])?,
            argv => argv,
        };
        let docker = fields.string(&["DockerContainerID"])?;
        let system = fields.string(&["OSService"])?;
        let alias = [fields.string(&["AliasNode"])?, fields.string(&["AliasService"])?];
        fields.skip(&["Shell"]);
        Ok(if !grpc.is_empty() {
            let (address, service) = grpc.split_once('/').unwrap_or((&grpc, ""));
            let (address, service) = (address.to_owned(), service.to_owned());
            CheckRequest::Probe(Target::Grpc { address, service, tls: grpc_tls })
        } else if !http.url.is_empty() {
            CheckRequest::Probe(Target::Http(http))
        } else if !tcp.is_empty() {
            CheckRequest::Probe(Target::Tcp { address: tcp, tls: tcp_tls })
        } else if !udp.is_empty() {
            CheckRequest::Probe(Target::Udp { address: udp })
        } else if alias.iter().any(|name| !name.is_empty()) {
            let [node, service] = alias.map(|name| some(name).map(Arc::from));
            CheckRequest::Alias { node, service }
        } else if !docker.is_empty() {
            CheckRequest::Unsupported("Docker")
        } else if !argv.is_empty() {
            CheckRequest::Probe(Target::Exec { argv })
        } else if !ping.is_empty() {
            CheckRequest::Probe(Target::H2Ping { address: ping, tls: ping_tls })
        } else if !system.is_empty() {
            CheckRequest::Unsupported("OSService")
        } else {
            CheckRequest::Nothing
        })
    }
}

/// A serializer of the fields that say what is checked. Unset fields are omitted, as in Consul.
pub struct CheckFieldsWriter<M>(pub M);

impl<M: SerializeMap> CheckFieldsWriter<M> {
    pub fn span(&mut self, name: &str, span: Duration) -> Result<(), M::Error> {
        self.put(name, !span.is_zero(), duration::format(span))
    }

    pub fn asked(&mut self, kind: &CheckKind) -> Result<(), M::Error> {
        match kind {
            CheckKind::Probe { target, .. } => self.target(target),
            CheckKind::Session { name } => self.text("SessionName", name),
            CheckKind::Alias { node, service } => {
                self.text("AliasNode", node.as_deref().unwrap_or_default())?;
                self.text("AliasService", service.as_deref().unwrap_or_default())
            }
            _ => Ok(()),
        }
    }

    fn target(&mut self, target: &Target) -> Result<(), M::Error> {
        match target {
            Target::Http(http) => self.http(http),
            Target::Tcp { address, tls } => {
                self.text("TCP", address)?;
                self.tls("TCPUseTLS", tls.as_ref())
            }
            Target::Udp { address } => self.text("UDP", address),
            Target::H2Ping { address, tls } => {
                self.text("H2PING", address)?;
                self.tls("H2PingUseTLS", tls.as_ref())
            }
            Target::Grpc { address, service, tls } => {
                let whole = [&**address, service].join("/");
                self.text("GRPC", if service.is_empty() { address } else { &whole })?;
                self.tls("GRPCUseTLS", tls.as_ref())
            }
            Target::Exec { argv } => self.put("ScriptArgs", true, argv),
            Target::PodReadiness { .. } => Ok(()),
        }
    }

    fn http(&mut self, http: &HttpTarget) -> Result<(), M::Error> {
        self.text("HTTP", &http.url)?;
        self.text("Method", &http.method)?;
        self.put("Header", !http.headers.is_empty(), &http.headers)?;
        self.text("Body", &http.body)?;
        self.put("DisableRedirects", !http.redirects, true)?;
        self.trust(&http.tls)
    }

    fn tls(&mut self, name: &str, tls: Option<&TlsTarget>) -> Result<(), M::Error> {
        let Some(tls) = tls else { return Ok(()) };
        self.put(name, true, true)?;
        self.trust(tls)
    }

    fn trust(&mut self, tls: &TlsTarget) -> Result<(), M::Error> {
        self.text("TLSServerName", tls.server_name.as_deref().unwrap_or_default())?;
        self.put("TLSSkipVerify", tls.skip_verify, true)
    }

    fn text(&mut self, name: &str, text: &str) -> Result<(), M::Error> {
        self.put(name, !text.is_empty(), text)
    }

    fn put(&mut self, name: &str, is_set: bool, value: impl Serialize) -> Result<(), M::Error> {
        if is_set { self.0.serialize_entry(name, &value) } else { Ok(()) }
    }
}

fn some(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}
