//! The troubleshooting page that alerts link to. Nodes serve it because the manual has no public
//! URL.

use pulldown_cmark::{Event, Options, Parser, Tag, html};

use super::{Format, HttpResponse};

const TROUBLE: &str = include_str!("../../../../docs/trouble.md");

impl HttpResponse {
    /// Returns the troubleshooting page.
    pub(super) fn trouble() -> Self {
        Self::file(Format::Html, page(TROUBLE).into())
    }
}

/// Adds `id` anchors to headings and to table rows that start with inline code.
fn with_targets(body: &str) -> String {
    let named = |line: &str| {
        if let Some(kind) = line
            .strip_prefix("<tr><td><code>")
            .and_then(|rest| rest.split('<').next())
        {
            // A row can be about several kinds.
            let others = line.split("</td>").next().unwrap_or_default().split("<code>").skip(2);
            let others = others.filter_map(|rest| Some(format!("<span id=\"{}\"></span>", rest.split('<').next()?)));
            let start = format!("<tr id=\"{kind}\"><td>{}", others.collect::<String>());
            return line.replacen("<tr><td>", &start, 1);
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
    // Alerts lead to the row of their kind, and links to a heading.
    let body = with_targets(&body);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" \
         content=\"width=device-width, initial-scale=1\">\n<title>Something is wrong - cfgserver</title>\n<link rel=\"stylesheet\" \
         href=\"../page/{}/style.css\">\n</head>\n<body class=\"manual\">\n<main>\n{body}</main>\n</body>\n</html>\n",
        super::page::version()
    )
}
