//! The reloads of all templates, taken together. The tools run one command at a time, in the order
//! of the config. Remora runs equal reloads once, and different ones concurrently.

use std::collections::BTreeMap;
use std::time::Duration;

use super::output::Migrated;
use super::yaml::Yaml;

const ORDER: &str = "different commands now run at the same time, not one after the other; if \
                     their order matters, put them into one entry of `reloads`, and name it as the \
                     `reload` of each template";
const LONGEST: &str = "its command now has the longest timeout of all templates with that \
                       command, so that it runs once for all of them";

/// The command of a template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Reload {
    pub(super) argv: Vec<String>,
    pub(super) timeout: Duration,
}

impl Reload {
    pub(super) const NO_TIMEOUT: Duration = Duration::MAX;

    pub(super) fn to_yaml(&self) -> Yaml {
        let timeout = match self.timeout {
            Reload::NO_TIMEOUT => Yaml::no_timeout(),
            timeout => Yaml::duration(timeout),
        };
        Yaml::map(vec![("command", Yaml::list(self.argv.clone())), ("timeout", timeout)])
    }
}

/// Makes the reloads of equal commands equal, and adds a note if there are different commands.
pub(super) fn reconcile(migrated: &mut Migrated) {
    let mut reloads = Vec::new();
    for template in &mut migrated.templates {
        for (_, value) in &mut template.options {
            if let Yaml::Reload(reload) = value {
                reloads.push((&template.place, reload));
            }
        }
    }
    let mut longest: BTreeMap<Vec<String>, Duration> = BTreeMap::new();
    for (_, reload) in &reloads {
        let timeout = longest.entry(reload.argv.clone()).or_default();
        *timeout = reload.timeout.max(*timeout);
    }
    if let Some((_, first)) = reloads.first()
        && let Some((place, _)) = reloads.iter().find(|(_, other)| other.argv != first.argv)
    {
        migrated.notes.push(place.note(ORDER));
    }
    for (place, reload) in reloads {
        if let Some(&timeout) = longest.get(&reload.argv).filter(|it| **it != reload.timeout) {
            reload.timeout = timeout;
            migrated.notes.push(place.note(LONGEST));
        }
    }
}
