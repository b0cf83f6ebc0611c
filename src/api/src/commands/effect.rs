//! What a request wants done.

use cfgserver_leader::messages::{Write, WriteError, WriteReply};
use cfgserver_model::access::Denial;
use cfgserver_model::resp::Reply;
use cfgserver_model::runtime_settings::RuntimeSetting;
use cfgserver_model::{Age, Instant};
use cfgserver_state::foreign_sentinels::Hello;
use cfgserver_state::proxies::ProxyReport;

use crate::status::Whole;
use crate::view::View;

/// What a request wants done. The pump carries it out, in the order of the requests.
pub enum Effect {
    Reply(Reply),
    /// Let the cluster carry out a write, then answer with what `render` makes of the result. Later requests of the same
    /// connection wait.
    Write {
        write: Write,
        render: Render,
    },
    /// Do something on this node, then go on.
    Local {
        act: Local,
        /// What follows.
        then: Box<Effect>,
    },
    /// Answer with what `render` makes of random bytes.
    Random(RenderRandom),
    /// Answer with everything that the node knows. It takes long to make: no other connection may wait for it.
    Survey(Survey),
    /// The same with a document, to which further requests of this client add what only the leader knows.
    Document {
        made: Survey,
        whole: Whole,
    },
    /// Answer, then close the connection.
    Close(Reply),
    /// Close the connection without an answer.
    Drop,
}

impl Effect {
    /// Do something on this node, then answer OK.
    pub(super) fn done(act: Local) -> Self {
        Self::then(act, Self::Reply(Reply::OK))
    }

    /// Do something on this node, then go on.
    pub(super) fn then(act: Local, then: Self) -> Self {
        let then = Box::new(then);
        Self::Local { act, then }
    }

    /// Whether it does more than to answer.
    pub(super) fn changes_something(&self) -> bool {
        matches!(self, Self::Write { .. } | Self::Local { .. })
    }

    /// The same without its reply. Messages to subscribers are kept.
    pub(super) fn unanswered(self) -> Self {
        match self {
            Self::Reply(reply) => Self::Reply(unanswered(reply)),
            Self::Close(_) => Self::Drop,
            Self::Drop => Self::Drop,
            Self::Random(_) | Self::Survey(_) | Self::Document { .. } => Self::Reply(Reply::NOTHING),
            Self::Local { act, then } => Self::then(act, then.unanswered()),
            Self::Write { write, render } => Self::Write {
                write,
                render: Box::new(move |result| unanswered(render(result))),
            },
        }
    }
}

fn unanswered(reply: Reply) -> Reply {
    match reply {
        Reply::Push(_) => reply,
        Reply::Many(replies) => Reply::Many(replies.into_iter().map(unanswered).collect()),
        _ => Reply::NOTHING,
    }
}

/// An action on this node alone. It cannot fail.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Local {
    /// `CLIENT KILL`: close these connections, by their numbers.
    Disconnect(Vec<u64>),
    /// `CLIENT PAUSE`: hold requests until then.
    Pause {
        /// Until when.
        until: Instant,
        held: Held,
    },
    /// `CLIENT UNPAUSE`
    Unpause,
    /// `SHUTDOWN`: end as SIGTERM does.
    ShutDown,
    /// `PUBLISH` of a hello: a foreign Sentinel watches one of our groups.
    Hello(Hello),
    /// Change runtime settings.
    Configure(Vec<RuntimeSetting>),
    /// Log that something was denied. After a wrong password the reply is held back for a moment.
    Denied(Box<Denial>),
    /// `ACL LOG RESET`
    ForgetDenials,
    /// `CFG PROXY REPORT`: note what an agent says of its proxy, and for how long that may not restart.
    Proxy(Box<ProxyReport>, Age),
}

/// Which requests CLIENT PAUSE holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Held {
    /// Those that a replica would get as well: PUBLISH.
    Publish,
    All,
}

/// Makes the reply of a write from its result.
pub type Render = Box<dyn FnOnce(Result<WriteReply, WriteError>) -> Reply + Send>;

/// Makes a reply from random bytes.
pub type RenderRandom = Box<dyn FnOnce(&[u8; RANDOM_BYTES]) -> Reply + Send>;

/// Makes a reply from what the node knows when its turn comes.
pub type Survey = Box<dyn FnOnce(&View<'_>) -> Reply + Send>;

/// How many random bytes a reply can be made of.
pub const RANDOM_BYTES: usize = 512;
