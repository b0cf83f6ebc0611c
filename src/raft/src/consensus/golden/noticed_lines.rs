//! Fixed values of the lines that an import records on a group.

use cfgserver_model::{NoticedLine, NoticedLines};

pub(super) fn all() -> NoticedLines {
    NoticedLines::from([
        NoticedLine::ResolveHostnames,
        NoticedLine::AnnounceHostnames,
        NoticedLine::AnnounceAddresses,
        NoticedLine::AnnounceIp("sentinel-1.example".to_owned()),
        NoticedLine::AnnouncePort(26_400),
        NoticedLine::NotificationScript("/bin/tell".to_owned()),
        NoticedLine::ClientReconfigScript("/bin/move".to_owned()),
        NoticedLine::TlsPort,
        NoticedLine::ClientCertificatesRequired,
        NoticedLine::ClientCertificatesOptional,
        NoticedLine::TlsReplication,
        NoticedLine::MissingUser("app".to_owned()),
        NoticedLine::DifferentUser("admin".to_owned()),
        NoticedLine::Unsupported("unixsocket".to_owned()),
    ])
}
