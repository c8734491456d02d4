//! Keeps one file for each entry of a template's `for_each`.
//!
//! Entries often have different owners, so one that cannot be rendered keeps its old file, and delays
//! no other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use remora_lifecycle::Shutdown;
use remora_model::limits;
use remora_render::{Dependency, Error, ForEach, Host, Item, Outcome, Rendering, Template};
use remora_state::State;

use super::config::Attributes;
use super::directory_writer::{DirectoryWriter, and_more};
use super::guard::missing_instances;
use super::host::LocalHost;
use super::layout::{Layout, LayoutError, check_path};
use super::message::Message;
use super::template::{failure, missing, topics};
use super::watch_loop::{FileJob, RunReport, RunResult};
use super::{manifest, writers};

pub(super) struct ForEachJob {
    pub(super) templates: Templates,
    pub(super) writer: DirectoryWriter,
}

#[derive(Clone)]
pub(super) struct Templates {
    pub(super) each: Arc<ForEach>,
    pub(super) content: Arc<Template>,
    pub(super) environment: Arc<BTreeMap<String, String>>,
    pub(super) min_instances: usize,
}

/// What the renderings of one run have read, and why some have no text.
#[derive(Default)]
struct Batch {
    reads: BTreeSet<Dependency>,
    bytes: usize,
    endless: usize,
    failures: Vec<Message>,
    waits: Vec<Message>,
}

impl Batch {
    /// An endless loop in the template would otherwise use up its fuel for each entry.
    const MAX_ENDLESS: usize = 8;

    /// Records a rendering, and returns its text.
    fn add(&mut self, template: &Template, subject: &str, rendering: Rendering) -> Option<Vec<u8>> {
        self.reads.extend(rendering.reads);
        match rendering.outcome {
            Outcome::Text(text) => {
                self.bytes += text.len();
                return Some(text);
            }
            Outcome::Waiting(keys) => self.waits.push(missing(template, &keys).about(subject)),
            Outcome::Failed(error) => {
                self.endless += usize::from(matches!(error, Error::Endless { .. }));
                self.failures
                    .push(failure(template, &error, rendering.denied.as_ref()).about(subject));
            }
        }
        None
    }

    /// Returns none if the run has to end, and records why.
    fn check_limits(&mut self) -> Option<()> {
        let excess = if self.bytes > limits::RENDERED_DIRECTORY {
            format!("the files have more than {} bytes", limits::RENDERED_DIRECTORY)
        } else if self.reads.len() > limits::TEMPLATE_READS {
            format!(
                "the files read more than {} keys, prefixes and services",
                limits::TEMPLATE_READS
            )
        } else {
            return (self.endless < Self::MAX_ENDLESS).then_some(());
        };
        self.failures.insert(0, Message::public(excess));
        None
    }

    fn result(&self, of_writing: RunResult) -> RunResult {
        match (self.failures.first(), self.waits.first()) {
            _ if matches!(of_writing, RunResult::Failed(_)) => of_writing,
            (Some(first), _) => RunResult::Failed(and_more(first.clone(), self.failures.len())),
            (None, Some(first)) => RunResult::Waiting(and_more(first.clone(), self.waits.len())),
            (None, None) => of_writing,
        }
    }
}

impl Templates {
    /// Renders all files. Returns none if the whole directory has to stay as it is.
    fn render(
        &self,
        state: &Arc<State>,
        host: &Arc<dyn Host>,
        batch: &mut Batch,
    ) -> Option<Layout> {
        let (items, listing) = self.each.list(state, &self.environment, host);
        self.add_guarded(&self.each.list, "for_each", listing, state, batch)?;
        let entries = Some(items.iter().filter_map(Item::identity).collect());
        let mut layout = Layout { entries, ..Layout::default() };
        let mut named: BTreeMap<String, Vec<Item>> = BTreeMap::new();
        for item in items {
            let name = self.each.file_name.render_item(&item, state, &self.environment, host);
            match batch.add(&self.each.file_name, &item.label(), name).map(String::from_utf8) {
                Some(Ok(name)) => {
                    named.entry(name.trim_end_matches('\n').to_owned()).or_default().push(item)
                }
                Some(Err(_)) => _ = layout.refused.insert(item.label(), LayoutError::NotText),
                None => layout.is_partial = true,
            }
            batch.check_limits()?;
        }
        for (name, items) in named {
            if let Err(why) = check_path(&layout, &name) {
                layout.refused.insert(name, why);
            } else if let Some(text) = self.render_file(&name, &items, state, host, batch) {
                layout
                    .identities
                    .extend(items.first().and_then(Item::identity).map(|it| (name.clone(), it)));
                layout.files.insert(name, text.into());
            } else {
                layout.is_partial |= items.len() > 1;
                layout.held.insert(name);
            }
            batch.check_limits()?;
        }
        Some(layout)
    }

    fn render_file(
        &self,
        name: &str,
        items: &[Item],
        state: &Arc<State>,
        host: &Arc<dyn Host>,
        batch: &mut Batch,
    ) -> Option<Vec<u8>> {
        if let [first, second, ..] = items {
            let (first, second) = (first.label(), second.label());
            let detail = format!("{name:?} is the file name of both {first:?} and {second:?}");
            batch
                .failures
                .push(Message::public("two entries have the same file name").with_detail(detail));
            return None;
        }
        let rendering = self.content.render_item(items.first()?, state, &self.environment, host);
        self.add_guarded(&self.content, name, rendering, state, batch)
    }

    /// Like [`Batch::add`], but withholds a text that was rendered from too few instances.
    fn add_guarded(
        &self,
        template: &Template,
        name: &str,
        rendering: Rendering,
        state: &State,
        batch: &mut Batch,
    ) -> Option<Vec<u8>> {
        let shortage = missing_instances(template, self.min_instances, &rendering.reads, state);
        let text = batch.add(template, name, rendering)?;
        let Some(shortage) = shortage else { return Some(text) };
        batch.waits.push(shortage.about(name));
        None
    }
}

impl FileJob for ForEachJob {
    fn destinations(&self) -> (Vec<PathBuf>, Attributes) {
        self.writer.destinations()
    }

    fn writes_partially(&self) -> bool {
        true
    }

    fn may_name_instances(&self) -> bool {
        manifest::path(&self.writer.root).exists()
    }

    async fn act(&mut self, state: &Arc<State>, stop: &Shutdown) -> Option<RunReport> {
        let host = Arc::new(LocalHost::default());
        let shared_host: Arc<dyn Host> = host.clone();
        let (templates, snapshot) = (self.templates.clone(), state.clone());
        let rendered = writers::run(move || {
            let mut batch = Batch::default();
            (templates.render(&snapshot, &shared_host, &mut batch), batch)
        });
        let (layout, batch) = stop.or(rendered).await?.unwrap_or_else(|error| {
            (None, Batch { failures: vec![error.message()], ..Batch::default() })
        });
        let (written, result) = match layout {
            Some(layout) => self.writer.update(state, || layout, "file", stop).await?,
            None => (0, RunResult::Done),
        };
        let result = batch.result(result);
        let topics = batch.reads.into_iter().flat_map(topics).collect();
        Some(RunReport { topics, files: host.take_files(), result, written, digest: None })
    }
}
