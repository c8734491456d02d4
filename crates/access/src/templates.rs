//! Consul's templated policies.
//!
//! The encoding of [`Links`](super::Links) is frozen, so a link to a template is stored among the
//! service identities, as `builtin/dns` or `builtin/service:web`. No service identity has a slash.

use super::acl_commands::is_plain;
use super::rule::Level::{self, Read, Write};
use super::rule::{Resource as R, Rules};

pub struct Template {
    pub name: &'static str,
    pub id: u128,
    /// Write access to the variable with each suffix.
    own: &'static [(R, &'static str)],
    /// Access to all names.
    all: &'static [(R, Level)],
}

pub(super) const SERVICE: Template = Template {
    name: "builtin/service",
    id: 3,
    own: &[(R::Service, ""), (R::Service, "-sidecar-proxy")],
    all: &[(R::Service, Read), (R::Node, Read)],
};
pub(super) const NODE: Template =
    Template { name: "builtin/node", id: 4, own: &[(R::Node, "")], all: &[(R::Service, Read)] };

impl Template {
    pub const ALL: &[Template] = &[
        SERVICE,
        NODE,
        Template {
            name: "builtin/dns",
            id: 5,
            own: &[],
            all: &[(R::Node, Read), (R::Service, Read), (R::Query, Read)],
        },
        Template {
            name: "builtin/nomad-server",
            id: 6,
            own: &[],
            all: &[(R::Acl, Write), (R::Agent, Read), (R::Node, Read), (R::Service, Write)],
        },
        Template {
            name: "builtin/api-gateway",
            id: 8,
            own: &[(R::Service, "")],
            all: &[(R::Mesh, Read), (R::Node, Read), (R::Service, Read)],
        },
        Template {
            name: "builtin/nomad-client",
            id: 9,
            own: &[],
            all: &[(R::Agent, Read), (R::Node, Read), (R::Service, Write), (R::Key, Read)],
        },
    ];

    pub fn named(name: &str) -> Option<&'static Template> {
        Template::ALL.iter().find(|template| template.name == name)
    }

    /// Returns the template and the variable of a stored link.
    pub fn of_link(link: &str) -> Option<(&'static Template, &str)> {
        let (name, variable) = link.split_once(':').unwrap_or((link, ""));
        Some((Template::named(name)?, variable))
    }

    pub fn link(&self, variable: &str) -> String {
        if self.has_variable() { format!("{}:{variable}", self.name) } else { self.name.to_owned() }
    }

    pub fn has_variable(&self) -> bool {
        !self.own.is_empty()
    }

    pub fn accepts(&self, variable: &str) -> bool {
        !self.has_variable() || is_plain(variable) && !variable.contains(char::is_uppercase)
    }

    pub(super) fn rules(&self, variable: &str) -> Rules {
        let mut rules = Rules::default();
        for (resource, suffix) in self.own {
            rules.add(*resource, &format!("{variable}{suffix}"), Write);
        }
        self.all.iter().for_each(|(resource, level)| rules.add_prefix(*resource, "", *level));
        rules
    }

    /// Returns the rules as the text of a policy.
    pub fn text(&self, variable: &str) -> String {
        let own = self.own.iter().map(|(resource, suffix)| {
            format!("{} \"{variable}{suffix}\" {{ policy = \"write\" }}\n", resource.name())
        });
        let all = self.all.iter().map(|(resource, level)| match resource.name() {
            name if resource.is_whole() => format!("{name} = \"{level}\"\n"),
            name => format!("{name}_prefix \"\" {{ policy = \"{level}\" }}\n"),
        });
        own.chain(all).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_of_each_template_states_its_rules() {
        for template in Template::ALL {
            assert_eq!(crate::parse_rules(&template.text("web")), Ok(template.rules("web")));
        }
    }
}
