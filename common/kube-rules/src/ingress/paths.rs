//! Paths as regular expressions, and what `rewrite-target` makes of them.

use k8s_openapi::api::networking::v1::HTTPIngressPath;
use regex::bytes::{Regex, RegexBuilder};

use super::annotations::{Parsed, Reader};
use super::{Ingress, Settings, Template};
use crate::network::limits::{
    INGRESS_PATTERN_LENGTH_MAX, INGRESS_PATTERN_SIZE_MAX, INGRESS_PATTERNS_MAX,
};

#[derive(Debug, Clone, Default)]
pub struct Paths {
    uses_regex: bool,
    /// As written, even if it is invalid.
    target: Option<String>,
    rewrite: Option<Rewrite>,
}

#[derive(Debug, Clone)]
pub struct Rewrite {
    /// A whole URL if it redirects.
    pub path: Template,
    pub query: Option<Template>,
    /// A final `?` in the target drops the client's query.
    pub keeps_query: bool,
    pub is_redirect: bool,
}

impl Paths {
    pub(super) fn read(reader: &mut Reader<'_>) -> Self {
        let target = reader.peek("rewrite-target").map(str::to_owned);
        // Without its rewrite, clients could reach other paths of the backend than the author has
        // published.
        Self {
            uses_regex: reader.flag("use-regex"),
            target,
            rewrite: reader.guard("rewrite-target", Rewrite::parse),
        }
    }

    /// Whether this path of the Ingress is a regular expression.
    pub fn is_regex(&self, path: &str) -> bool {
        self.uses_regex || self.is_rewritten(path)
    }

    /// The rewrite for this path of the Ingress.
    pub fn rewrite(&self, path: &str) -> Option<&Rewrite> {
        if !self.is_rewritten(path) {
            return None;
        }
        self.rewrite.as_ref()
    }

    /// Many charts have `/` as both path and target, which ingress-nginx takes as no rewrite.
    fn is_rewritten(&self, path: &str) -> bool {
        self.target.as_ref().is_some_and(|target| target != path)
    }
}

impl Rewrite {
    fn parse(target: &str) -> Parsed<Self> {
        let shortened = target.strip_suffix('?');
        let target = shortened.unwrap_or(target);
        let (path, query) = target
            .split_once('?')
            .map_or((target, None), |(path, query)| (path, Some(query)));
        Ok(Self {
            path: Template::url(path)?,
            query: query.map(Template::url).transpose()?,
            keeps_query: shortened.is_none(),
            is_redirect: ["http://", "https://", "$scheme"]
                .iter()
                .any(|start| target.starts_with(start)),
        })
    }
}

/// All paths with their hosts, in the order of the Ingress.
pub fn paths(ingress: &Ingress) -> impl Iterator<Item = (Option<&str>, &HTTPIngressPath)> {
    let rules = ingress
        .spec
        .iter()
        .flat_map(|spec| spec.rules.iter().flatten());
    rules.flat_map(|rule| {
        rule.http
            .iter()
            .flat_map(|http| &http.paths)
            .map(|path| (rule.host.as_deref(), path))
    })
}

/// Only paths of the type `ImplementationSpecific` may be missing.
pub fn path_text(path: &HTTPIngressPath) -> &str {
    path.path
        .as_deref()
        .filter(|text| !text.is_empty())
        .unwrap_or("/")
}

/// Whether ingress-nginx would read any of the paths as a regular expression.
pub fn has_regex_paths(ingress: &Ingress) -> bool {
    let settings = Settings::of(ingress);
    paths(ingress).any(|(_, path)| settings.paths.is_regex(path_text(path)))
}

/// Compiles the path at `index` of [`paths`]. It matches the start of a decoded path, in any case.
///
/// # Errors
/// It is invalid, needs backtracking, or is past a limit.
pub fn path_pattern(path: &str, index: usize) -> Result<Regex, String> {
    if index >= INGRESS_PATTERNS_MAX {
        return Err(format!(
            "only the first {INGRESS_PATTERNS_MAX} paths may be regular expressions"
        ));
    }
    if path.len() > INGRESS_PATTERN_LENGTH_MAX {
        return Err("it is too long".to_owned());
    }

    let mut builder = RegexBuilder::new(&format!("^{path}"));
    // A `%0A` in a request must not end the match of a protected path.
    builder
        .unicode(false)
        .case_insensitive(true)
        .dot_matches_new_line(true);
    builder
        .size_limit(INGRESS_PATTERN_SIZE_MAX)
        .dfa_size_limit(INGRESS_PATTERN_SIZE_MAX);

    // The last line has the reason, the others draw the pattern.
    builder.build().map_err(|error| {
        error
            .to_string()
            .lines()
            .last()
            .unwrap_or_default()
            .replace("error: ", "")
    })
}

/// One for the first path that cannot be compiled.
pub(super) fn warning(ingress: &Ingress, settings: &Paths) -> Option<String> {
    let texts = paths(ingress).map(|(_, path)| path_text(path)).enumerate();
    texts.filter(|(_, text)| settings.is_regex(text)).find_map(|(index, text)| {
        let why = path_pattern(text, index).err()?;
        Some(format!("the path {text:?} is not served, since it is not a supported regular expression: {why}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ingress::annotation_warnings;
    use crate::ingress::annotations::tests::ingress;

    #[test]
    fn a_path_that_cannot_be_compiled_gets_a_warning() {
        for (path, expected) in [
            (r"/api(/|$)(.*)", None),
            (r"/v\d+\/[\w\-]{1,64}/ä", None),
            ("/(?!api)", Some("look-around")),
            ("/(a", Some("unclosed group")),
            ("/(a{100}){100}", Some("size limit")),
        ] {
            let mut ingress = ingress(&[("use-regex", "true")]);
            let rule = &mut ingress.spec.as_mut().unwrap().rules.as_mut().unwrap()[0];
            rule.http.as_mut().unwrap().paths[0].path = Some(path.to_owned());
            let found = annotation_warnings(&ingress).pop();
            assert_eq!(found.is_some(), expected.is_some(), "{path}: {found:?}");
            assert!(
                found
                    .iter()
                    .zip(expected)
                    .all(|(found, part)| found.contains(part)),
                "{found:?}"
            );
        }
        let surplus = path_pattern("/", INGRESS_PATTERNS_MAX).unwrap_err();
        assert!(surplus.starts_with("only the first"), "{surplus}");
    }
}
