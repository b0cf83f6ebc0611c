//! Lists of all groups, encoded once for all clients that request one within a moment.
//!
//! Some client libraries fetch the whole list for every lookup, and with a thousand groups it is a megabyte.
//! What does not live here: the content of a list, and where it is kept.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::Naming;
use cfgserver_model::resp::Protocol;
use cfgserver_state::sentinel::{GroupLines, Layout};

use crate::view::View;

/// Makes a list that is not kept, or outdated.
pub type Make<'a, T> = Box<dyn FnOnce() -> T + 'a>;

/// Lists of all groups, by default made for each request.
pub trait Lists {
    /// The encoded entries of SENTINEL MASTERS.
    fn masters(&self, _kind: (Protocol, Naming), _view: &View<'_>, make: Make<'_, Bytes>) -> Bytes {
        make()
    }

    /// The lines of INFO about groups.
    fn lines(&self, _kind: (Layout, Naming), _view: &View<'_>, make: Make<'_, Arc<GroupLines>>) -> Arc<GroupLines> {
        make()
    }

    /// The picture of the whole fleet, with the names of users or without.
    fn status(&self, _names_users: bool, _view: &View<'_>, make: Make<'_, String>) -> String {
        make()
    }

    fn metrics(&self, _view: &View<'_>, make: Make<'_, String>) -> String {
        make()
    }

    /// Makes the metrics of the fleet in advance, where they are kept.
    fn renew_metrics(&self, _view: &View<'_>, _make: Make<'_, String>) {}
}

/// No list is kept.
pub struct NotKept;

impl Lists for NotKept {}
