//! The troubleshooting page that alerts link to. Nodes serve it because the manual has no public
//! URL.

use pulldown_cmark::{Event, Options, Parser, Tag, html};

use super::{Format, HttpResponse};

const TROUBLE: &str = include_str!("../../../../docs/operations/troubleshooting.md");

impl HttpResponse {
    /// Returns the troubleshooting page.
    pub(super) fn trouble() -> Self {
        Self::file(Format::Html, page(TROUBLE).into())
    }
}

/// Adds `id` anchors to headings, and to list items that start with one or more kinds of problems.
fn with_targets(body: &str) -> String {
    let named = |line: &str| {
        if let Some((kinds, _)) = line.strip_prefix("<li><code>").and_then(|rest| rest.split_once("</code>: ")) {
            let mut kinds = kinds.split("</code>, <code>");
            let first = kinds.next().unwrap_or_default();
            let others: String = kinds.map(|kind| format!("<span id=\"{kind}\"></span>")).collect();
            if !first.contains('<') {
                return line.replacen("<li>", &format!("<li id=\"{first}\">{others}"), 1);
            }
        }
        let heading = line.strip_prefix("<h2>").and_then(|rest| rest.strip_suffix("</h2>"));
        match heading {
            Some(text) => format!("<h2 id=\"{}\">{text}</h2>", text.to_lowercase().replace(' ', "-")),
            None => line.to_owned(),
        }
    };
    body.lines().map(named).collect::<Vec<_>>().join("\n")
}

/// Renders a manual page as HTML. Links to other pages are dropped, because nodes do not serve
/// them.
fn page(text: &str) -> String {
    let mut is_in_link = false;
    let events = Parser::new_ext(text, Options::ENABLE_TABLES).filter(|event| match event {
        Event::Start(Tag::Link { dest_url, .. }) => {
            is_in_link = !dest_url.starts_with('#');
            !is_in_link
        }
        Event::End(pulldown_cmark::TagEnd::Link) => !std::mem::take(&mut is_in_link),
        _ => true,
    });
    let mut body = String::new();
    html::push_html(&mut body, events);
    // Alerts link to the entry for their kind of problem, so the entries need anchors.
    let body = with_targets(&body);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\">\n<title>Troubleshooting - cfgserver</title>\n<link rel=\"stylesheet\" \
         href=\"../page/{}/style.css\">\n</head>\n<body class=\"manual\">\n<main>\n{body}</main>\n</body>\n</html>\n",
        super::page::version()
    )
}
