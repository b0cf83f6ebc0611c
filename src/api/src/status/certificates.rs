//! Findings about certificates that expire: those of this node, and those that instances present.

use std::ops::Range;

use cfgserver_model::text::{count_with_verb, format_duration};
use cfgserver_model::{Address, CertificateExpiry, DurationMs, Timestamp};

use super::findings::finding;
use super::{Finding, StatusInput};

/// The remaining lifetimes that are a problem. An expired certificate has 0.
pub(super) const URGENT: Range<DurationMs> = 0..CertificateExpiry::URGENT_MS;
/// The remaining lifetimes that get a note.
pub(super) const SOON: Range<DurationMs> = CertificateExpiry::URGENT_MS..CertificateExpiry::SOON_MS;

fn remaining_ms(sources: &StatusInput<'_>, end: Timestamp) -> DurationMs {
    end.0.saturating_sub(sources.times.wall.0)
}

fn describe(left_ms: DurationMs) -> String {
    match left_ms {
        0 => "has expired".to_owned(),
        left_ms => format!("expires in {}", format_duration(left_ms)),
    }
}

/// Reports this node's certificates whose remaining lifetime is within `range`.
pub(super) fn of_node(sources: &StatusInput<'_>, range: Range<DurationMs>) -> Vec<Finding> {
    let certificates = sources.node.certificates.all().into_iter();
    let left = certificates.map(|(option, end)| (option, remaining_ms(sources, end)));
    let found = left.filter(|(_, left)| range.contains(left)).map(|(option, left)| Finding {
        kind: "certificate".to_owned(),
        what: format!("node {}", sources.node.id),
        text: format!("the certificate in {option} {}", describe(left)),
        brief: format!("a certificate {}", describe(left)),
        count: 1,
        names: vec![option.to_owned()],
    });
    found.collect()
}

/// Reports the instances whose certificates have a remaining lifetime within `range`.
pub(super) fn of_instances(
    sources: &StatusInput<'_>,
    ends: &[(Address, Timestamp)],
    range: Range<DurationMs>,
) -> Option<Finding> {
    let left = ends.iter().map(|(address, end)| (address, remaining_ms(sources, *end)));
    let left = Vec::from_iter(left.filter(|(_, left)| range.contains(left)));
    let first = describe(left.iter().map(|(_, left)| *left).min()?);
    let which = if left.len() == 1 { "its certificate" } else { "the first of their certificates" };
    let text = format!("{which} {first}: renew it, and reload it with CONFIG SET tls-cert-file");
    let verbs = ["has a certificate that expires", "have certificates that expire"];
    let addresses = left.iter().map(|(address, _)| address);
    finding("instance-certificate", "instance", addresses, text, |number| count_with_verb(number, "instance", verbs))
}
