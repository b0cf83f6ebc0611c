//! The web UI: static files embedded in the binary. They contain no data and need no
//! authentication. The scripts fetch their data from `/v1`.

use bytes::Bytes;

use super::{Format, HttpResponse};
use crate::status::Kind;

const PAGE: &str = include_str!("page/index.html");

macro_rules! files {
    ($($format:ident $name:literal)*) => {
        &[$(($name, Format::$format, include_str!(concat!("page/", $name)))),*]
    };
}

const FILES: &[(&str, Format, &str)] = files! {
    Style "style.css" Style "console.css" Style "map.css"
    Script "advice.js" Script "commands.js" Script "details.js" Script "elements.js" Script "findings.js" Script "fleet.js"
    Script "headline.js" Script "history.js" Script "load.js" Script "main.js" Script "map.js"
    Script "map_cells.js" Script "map_input.js" Script "map_layout.js" Script "map_lines.js" Script "map_model.js"
    Script "node.js" Script "panel.js" Script "redis_clusters.js" Script "strip.js" Script "urgent.js"
    Script "groups.js" Script "incidents.js" Script "joined.js" Script "proxies.js" Script "words.js"
    Script "freshness.js" Script "reboot.js"
};

/// Security headers: no external resources, no inline scripts or styles, no framing. `Vary` is set
/// because other clients get a list of paths instead.
pub(super) const HEADERS: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'\r\n\
    Referrer-Policy: no-referrer\r\nVary: Accept\r\n";

/// Returns a checksum of the UI files. It is part of their paths, so that a page never runs scripts
/// of another version.
pub(super) fn version() -> String {
    let kinds = Kind::script();
    let texts = FILES.iter().map(|(_, _, text)| *text).chain([PAGE, &kinds]);
    let sum = texts.fold(0, |sum, text| crc32c::crc32c_append(sum, text.as_bytes()));
    format!("{sum:08x}")
}

impl HttpResponse {
    /// Returns the HTML page of the web UI.
    pub fn page() -> Self {
        Self::file(Format::Html, PAGE.replace("{version}", &version()).into())
    }

    /// Returns a script or stylesheet of the web UI, or 404 for another version or an unknown name.
    pub(super) fn page_file(version_wanted: &[u8], name: &[u8]) -> Result<Self, Self> {
        if version().as_bytes() != version_wanted {
            return Err(Self::not_found());
        }
        if name == b"kinds.js" {
            return Ok(Self::file(Format::Script, Kind::script().into()));
        }
        let found = FILES.iter().find(|(known, ..)| known.as_bytes() == name);
        let (_, format, text) = found.ok_or_else(Self::not_found)?;
        Ok(Self::file(*format, Bytes::from_static(text.as_bytes())))
    }
}
