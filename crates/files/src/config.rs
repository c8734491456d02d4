//! The validated configuration of `templates:` and `files:`.

use std::path::PathBuf;
use std::time::Duration;

use remora_lifecycle::Signal;
use remora_render::Syntax;

/// A program and its arguments, run without a shell. Never empty.
pub type Argv = Vec<String>;

/// The templates and key prefixes that an agent writes to files.
#[derive(Debug, Clone, Default)]
pub struct Config {
    pub templates: Vec<TemplateSpec>,
    pub files: Vec<PrefixSpec>,
    /// Directory for new content that waits for its check, if that cannot be beside its file.
    /// `None` uses the system's directory for temporary files, which an image with a single binary
    /// lacks.
    pub data_dir: Option<PathBuf>,
    /// The name of this datacenter, as templates see it. `None` is the cluster's.
    pub datacenter: Option<String>,
    /// The namespace of the services that templates do not qualify.
    pub namespace: remora_model::Namespace,
}

/// A template, and the file that is kept up to date with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TemplateSpec {
    pub source: TemplateSource,
    pub syntax: Syntax,
    /// A directory if `for_each` is set.
    pub destination: PathBuf,
    pub for_each: Option<ForEachSpec>,
    pub attributes: Attributes,
    /// Create missing parent directories. Otherwise they are an error.
    pub create_dirs: bool,
    /// Keep the text that is replaced, in a file beside it with the ending `.bak`.
    pub backup: bool,
    pub guard: Guard,
    /// Command that runs before the new content replaces the file. `{staged}` in it is replaced by
    /// the path of the new content. Any exit status but 0 keeps the old file.
    pub check: Option<Argv>,
    /// Runs after the file has changed.
    pub reload: Option<ReloadSpec>,
    pub wait: Wait,
}

/// Makes a template write one file for each entry of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForEachSpec {
    /// A Jinja expression.
    pub list: String,
    /// A Jinja template of the path below the destination.
    pub file_name: String,
}

/// Owner, group and permission bits of a written file. `None` keeps those of an existing file. A
/// new file then belongs to the agent's user and has mode 0644 less the umask.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Attributes {
    pub mode: Option<u32>,
    pub owner: Option<Account>,
    pub group: Option<Account>,
}

/// A user or a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Account {
    Id(u32),
    /// Looked up at each write: the account may be created later.
    Name(String),
}

/// Conditions under which a new text does not replace the old one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Guard {
    /// The least number of healthy instances of each service that the template reads.
    pub min_instances: usize,
    pub shrink: Option<ShrinkLimit>,
}

/// Protects a file against a text that is much smaller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ShrinkLimit {
    /// How much smaller a new text may be, in percent of the old one. Below 100.
    pub percent: u8,
    /// The new text is written once it has been too small for so long.
    pub wait: Duration,
}

impl ShrinkLimit {
    /// `wait` where none is configured.
    pub const WAIT: Duration = Duration::from_secs(5 * 60);
}

/// The text of a template: in a file, or inline in the configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TemplateSource {
    /// Read at the start, and at each reload of the configuration.
    Path(PathBuf),
    Contents(String),
}

/// Keys below a prefix. Each is written to a file in a directory, under its relative name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PrefixSpec {
    pub prefix: String,
    pub directory: PathBuf,
    pub attributes: Attributes,
    /// As for a template. Runs once for every file that changed.
    pub check: Option<Argv>,
    /// As for a template, but without `rollback`.
    pub reload: Option<ReloadSpec>,
    pub wait: Wait,
}

/// The action that runs after a file has changed, and its timing. Files with equal specs share the
/// runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReloadSpec {
    /// The name in `reloads:`, or `None` if the reload is defined within an entry.
    pub name: Option<String>,
    pub action: ReloadAction,
    /// After this time a command is killed.
    pub timeout: Duration,
    /// Minimum time between the starts of two runs.
    pub min_interval: Duration,
    /// A run is delayed by a random time up to this one.
    pub splay: Duration,
    /// Limits how many agents of the cluster run the reload at the same time. `None`: no limit.
    pub slots: Option<Slots>,
    /// True to restore the old files if the reload fails.
    pub rollback: bool,
}

/// The command or signal that makes an app reload its files.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ReloadAction {
    Command(Argv),
    /// Sends a signal to the process whose id is in a file.
    Signal {
        signal: Signal,
        pid_file: PathBuf,
    },
}

/// A cluster-wide semaphore: a lock that several agents may hold at the same time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slots {
    /// The lock's name, as for `remora lock`.
    pub lock: String,
    pub count: usize,
}

/// Debounces a burst of changes. A change after `min` of quiet takes effect at once. A change that
/// follows sooner waits for `min` of quiet, but never longer than `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Wait {
    pub min: Duration,
    pub max: Duration,
}

impl Default for Wait {
    fn default() -> Self {
        Wait { min: Duration::from_millis(100), max: Duration::from_secs(1) }
    }
}
