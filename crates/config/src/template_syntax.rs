//! The language of a template: its engine, by name or by the file's extension, and its delimiters.

use remora_render::{Delimiters, Engine, Syntax};

use super::error::{ConfigError, Result};
use super::schema::{TemplateEngine, TemplateSection};

/// Returns a template's engine and delimiters. `key` names the template in errors.
pub(super) fn resolve(key: &str, section: &TemplateSection) -> Result<Syntax> {
    let fail =
        |name: &str, message: &str| Err(ConfigError::setting(format!("{key}.{name}"), message));
    let prefix = section.prefix.clone();
    if prefix.is_some() && section.engine != Some(TemplateEngine::Confd) {
        return fail("prefix", "needs `engine: confd`: only confd's templates have a prefix");
    }
    let engine = match (section.engine, &section.source) {
        (Some(TemplateEngine::Jinja), _) | (None, None) => Engine::Jinja,
        (Some(TemplateEngine::ConsulTemplate), _) => Engine::ConsulTemplate,
        (Some(TemplateEngine::Confd), _) => Engine::Confd { prefix: prefix.unwrap_or_default() },
        (None, Some(path)) => Engine::of_file(path),
    };
    let mut delimiters = Delimiters::default();
    let given = [
        ("left_delimiter", &section.left_delimiter, &mut delimiters.left),
        ("right_delimiter", &section.right_delimiter, &mut delimiters.right),
    ];
    for (name, text, place) in given {
        let Some(text) = text else { continue };
        if engine == Engine::Jinja {
            return fail(name, "needs `engine: consul-template` or `engine: confd`");
        }
        if text.is_empty() {
            return fail(name, "must not be empty");
        }
        place.clone_from(text);
    }
    Ok(Syntax { engine, delimiters, strict: section.strict })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn syntax(keys: &str) -> Result<Syntax> {
        let section = serde_saphyr::from_str(&format!("{{ destination: out, {keys} }}")).unwrap();
        resolve("templates[0]", &section)
    }

    #[test]
    fn the_engine_comes_from_the_extension_or_the_setting() {
        for (keys, engine) in [
            ("source: a.ctmpl", Engine::ConsulTemplate),
            ("source: A.CTMPL", Engine::ConsulTemplate),
            ("source: a.conf.tmpl", Engine::ConsulTemplateOrJinja),
            ("source: a.j2", Engine::Jinja),
            ("contents: x", Engine::Jinja),
            ("source: a.ctmpl, engine: jinja", Engine::Jinja),
            ("contents: x, engine: consul-template", Engine::ConsulTemplate),
            ("source: a.tmpl, engine: confd, prefix: /a", Engine::Confd { prefix: "/a".into() }),
        ] {
            assert_eq!(syntax(keys).unwrap().engine, engine, "{keys}");
        }
    }

    #[test]
    fn a_template_is_strict_only_on_request() {
        assert!(!syntax("source: a.ctmpl").unwrap().strict);
        assert!(syntax("source: a.ctmpl, strict: true").unwrap().strict);
    }

    #[test]
    fn keys_that_would_do_nothing_are_refused() {
        let own = syntax("source: a.ctmpl, left_delimiter: '[[', right_delimiter: ']]'").unwrap();
        assert_eq!((own.delimiters.left.as_str(), own.delimiters.right.as_str()), ("[[", "]]"));
        for (keys, expected) in [
            ("source: a.j2, left_delimiter: '[['", "templates[0].left_delimiter"),
            ("source: a.ctmpl, right_delimiter: ''", "must not be empty"),
            ("source: a.ctmpl, prefix: /a", "needs `engine: confd`"),
        ] {
            let error = syntax(keys).unwrap_err().to_string();
            assert!(error.contains(expected), "{keys}: {error}");
        }
    }
}
