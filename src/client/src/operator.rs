//! The operator who runs a tool: nodes keep the author of every change.

use cfgserver_model::Author;

use crate::ask::request;

/// By whom a tool is run, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operator {
    /// User and machine: `admin1@laptop`.
    pub name: String,
    pub reason: String,
}

impl Operator {
    /// For a change that no connection carries.
    pub fn author(&self) -> Author {
        Author {
            operator: self.name.as_str().into(),
            reason: self.reason.as_str().into(),
            ..Author::default()
        }
    }

    /// Names the operator on a connection, before the first change. Nodes of earlier versions refuse the request, and carry
    /// out the changes all the same.
    pub async fn introduce(&self, link: &mut cfgserver_redis::Link, limit: std::time::Duration) {
        let mut words = vec!["CFG", "BY", &self.name];
        if !self.reason.is_empty() {
            words.extend(["REASON", &self.reason]);
        }
        // After a broken connection the change itself fails.
        _ = link.call(&[request(&words)], limit).await;
    }
}
