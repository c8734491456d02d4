//! Tests of rendering, on states built by commands.

mod binary;
mod bounds;
mod doc_examples;
mod failures;
mod formats;
mod functions;
mod go;
mod includes;
mod key_paths;
mod lines;
mod namespaces;
mod nesting;
mod patterns;
mod reads;
mod recorded;
mod strict;
mod wrong_engine;

use std::collections::BTreeMap;
use std::sync::Arc;

use remora_model::{
    Applied, CheckDef, CheckKind, ClusterTime, Folded, Health, NodeName, ServiceDef, Source,
};
use remora_state::{
    CatalogOp, ClusterBootstrap, Command, KvCommand, NodeDef, Outcome as Applying, Proposal,
    SnapshotScope, State,
};

use super::{Host, NoHost, Outcome, Rendering, Syntax, Template};

fn no_host() -> Arc<dyn Host> {
    Arc::new(NoHost)
}

/// A state that is built command by command.
struct World {
    state: State,
    host: Arc<dyn Host>,
    environment: BTreeMap<String, String>,
}

impl World {
    fn new() -> World {
        let state = State::new(SnapshotScope::Server);
        let mut world = World { state, host: no_host(), environment: BTreeMap::new() };
        let founding = ClusterBootstrap::unshared(NodeName::new("n1").expect("a name"));
        world.run(Command::Bootstrap(founding));
        world
    }

    fn run(&mut self, command: Command) {
        let index = self.state.applied().index + 1;
        let proposal = Proposal { stamp: ClusterTime(index), command };
        let (outcome, changes) = self.state.apply(Applied { term: 1, index }, &proposal);
        assert!(!matches!(outcome, Applying::Refused(_)), "{outcome:?}");
        self.state.apply_changes(&changes);
    }

    fn put(&mut self, key: &str, value: impl AsRef<[u8]>) {
        let value = value.as_ref().to_vec().into();
        let key = key.as_bytes().to_vec().into();
        self.run(Command::Kv(KvCommand::Set { key, value, flags: 0, cas: None }));
    }

    fn node(&mut self, name: &str, address: &str) {
        self.run(Command::Catalog(vec![CatalogOp::PutNode(NodeDef {
            name: name.into(),
            agent: None,
            uuid: Box::default(),
            address: address.into(),
            tagged_addresses: Default::default(),
            meta: Default::default(),
            presence_ttl: std::time::Duration::from_secs(10),
        })]));
    }

    fn instance(&mut self, node: &str, id: &str, health: Health, change: impl Fn(&mut ServiceDef)) {
        let mut def = ServiceDef::new(id, "web");
        def.port = 80;
        change(&mut def);
        let node = Folded::new(node);
        let mut check = CheckDef::new(&format!("c-{id}"), "c", CheckKind::Static);
        check.service_id = Some(id.into());
        self.run(Command::Catalog(vec![
            CatalogOp::PutInstance { node: node.clone(), def, source: Source::Catalog },
            CatalogOp::PutCheck {
                node,
                def: check,
                status: health,
                output: String::new(),
                source: Source::Catalog,
            },
        ]));
    }

    fn render(&self, source: &str) -> Rendering {
        let template = Template::compile("app.conf.j2", source).expect("it compiles");
        let (state, environment) = (self.state.clone(), self.environment.clone());
        template.render(&Arc::new(state), &Arc::new(environment), &self.host)
    }

    /// Compiles and renders the template `t`. Returns its bytes, or the error of either step.
    fn run_template(&self, source: &[u8], syntax: &Syntax) -> Result<Vec<u8>, String> {
        let template =
            Template::compile_as("t", source, syntax).map_err(|error| error.to_string())?;
        let state = Arc::new(self.state.clone());
        match template.render(&state, &Arc::new(self.environment.clone()), &self.host).outcome {
            Outcome::Text(bytes) => Ok(bytes),
            Outcome::Failed(error) => Err(error.to_string()),
            Outcome::Waiting(keys) => panic!("waiting for {keys:?}"),
        }
    }

    fn text(&self, source: &str) -> String {
        match self.render(source).outcome {
            Outcome::Text(text) => String::from_utf8(text).expect("UTF-8"),
            other => panic!("no text: {other:?}"),
        }
    }

    fn error(&self, source: &str) -> String {
        match self.render(source).outcome {
            Outcome::Failed(error) => error.to_string(),
            other => panic!("no error: {other:?}"),
        }
    }
}
