//! Rewrites the links of an HTML page.

/// Elements with attributes that are links, as in Kubernetes.
const LINKS: [(&str, &[&str]); 25] = [
    ("a", &["href"]),
    ("applet", &["codebase"]),
    ("area", &["href"]),
    ("audio", &["src"]),
    ("base", &["href"]),
    ("blockquote", &["cite"]),
    ("body", &["background"]),
    ("button", &["formaction"]),
    ("command", &["icon"]),
    ("del", &["cite"]),
    ("embed", &["src"]),
    ("form", &["action"]),
    ("frame", &["longdesc", "src"]),
    ("head", &["profile"]),
    ("html", &["manifest"]),
    ("iframe", &["longdesc", "src"]),
    ("img", &["longdesc", "src", "usemap"]),
    ("input", &["src", "usemap", "formaction"]),
    ("ins", &["cite"]),
    ("link", &["href"]),
    ("object", &["classid", "codebase", "data", "usemap"]),
    ("q", &["cite"]),
    ("script", &["src"]),
    ("source", &["src"]),
    ("video", &["poster", "src"]),
];

/// Applies `rewrite` to each link. Everything else stays as it is, byte by byte.
pub(crate) fn rewrite(page: &str, rewrite: impl Fn(&str) -> String) -> String {
    let mut out = String::with_capacity(page.len());
    let mut rest = page;
    while let Some(at) = rest.find('<') {
        let (text, tag) = rest.split_at(at);
        out.push_str(text);

        let name = &tag[1..];
        let name = &name[..name
            .find(|c: char| !c.is_ascii_alphanumeric())
            .unwrap_or(name.len())];
        let lower = name.to_ascii_lowercase();
        let length = match lower.as_str() {
            _ if tag.starts_with("<!--") => tag.find("-->").map_or(tag.len(), |end| end + 3),
            "" => 1,
            _ => attributes(tag, 1 + name.len(), &lower, &rewrite, &mut out),
        };
        if lower.is_empty() || tag.starts_with("<!--") {
            out.push_str(&tag[..length]);
        }
        rest = &tag[length..];

        // The content of these is no HTML.
        if let "script" | "style" = lower.as_str() {
            let closes = |at: usize| {
                rest[at + 2..]
                    .get(..lower.len())
                    .is_some_and(|n| n.eq_ignore_ascii_case(&lower))
            };
            let end = rest
                .match_indices("</")
                .map(|(at, _)| at)
                .find(|at| closes(*at))
                .unwrap_or(rest.len());
            out.push_str(&rest[..end]);
            rest = &rest[end..];
        }
    }
    out.push_str(rest);
    out
}

/// Copies a tag to `out`, with its links rewritten. `at` is the end of its name. Returns the tag's
/// length.
fn attributes(
    tag: &str,
    mut at: usize,
    element: &str,
    rewrite: &impl Fn(&str) -> String,
    out: &mut String,
) -> usize {
    let links = LINKS
        .iter()
        .find(|(name, _)| *name == element)
        .map_or(&[][..], |(_, links)| links);
    let mut copied = 0;
    loop {
        let skip = |at: usize, accept: &dyn Fn(char) -> bool| {
            tag[at..]
                .find(|c: char| !accept(c))
                .map_or(tag.len(), |length| at + length)
        };
        at = skip(at, &|c| c.is_ascii_whitespace() || c == '/');
        if at == tag.len() || tag[at..].starts_with('>') {
            let end = (at + 1).min(tag.len());
            out.push_str(&tag[copied..end]);
            return end;
        }

        // A name may start with `=`, but not contain one.
        let first = tag[at..].chars().next().map_or(1, char::len_utf8);
        let name_end = skip(at + first, &|c| {
            !c.is_ascii_whitespace() && !matches!(c, '/' | '>' | '=')
        });
        let name = tag[at..name_end].to_ascii_lowercase();
        let equals = skip(name_end, &|c| c.is_ascii_whitespace());
        at = name_end;
        if !tag[equals..].starts_with('=') {
            continue;
        }

        let start = skip(equals + 1, &|c| c.is_ascii_whitespace());
        let quote = tag[start..]
            .chars()
            .next()
            .filter(|c| matches!(c, '"' | '\''));
        let (start, end) = match quote {
            Some(quote) => (start + 1, skip(start + 1, &|c| c != quote)),
            None => (
                start,
                skip(start, &|c| !c.is_ascii_whitespace() && c != '>'),
            ),
        };

        if links.contains(&name.as_str()) {
            out.push_str(&tag[copied..start]);
            out.push_str(&rewrite(&tag[start..end]));
            copied = end;
        }
        at = if quote.is_some() {
            (end + 1).min(tag.len())
        } else {
            end
        };
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_links_are_rewritten() {
        let table = [
            (r#"<a href="/x">/x</a>"#, r#"<a href="P/x">/x</a>"#),
            (
                r#"<A class=b HREF = '/x' title="/y">"#,
                r#"<A class=b HREF = 'P/x' title="/y">"#,
            ),
            ("<img src=/x alt=/y><br/>", "<img src=P/x alt=/y><br/>"),
            ("<img alt src=/x/>", "<img alt src=P/x/>"),
            (
                r#"<!-- <a href="/x"> --><a href="/x">"#,
                r#"<!-- <a href="/x"> --><a href="P/x">"#,
            ),
            (
                r#"<script src="/x">"<a href='/y'>"</script>"#,
                r#"<script src="P/x">"<a href='/y'>"</script>"#,
            ),
            (
                "1 < 2 <é> <p title='a>b'> <a href",
                "1 < 2 <é> <p title='a>b'> <a href",
            ),
            ("<a href=\"/x", "<a href=\"P/x"),
            ("<a ==é='/x' é=>", "<a ==é='/x' é=>"),
        ];
        for (page, expected) in table {
            assert_eq!(super::rewrite(page, |link| format!("P{link}")), expected);
        }
    }
}
