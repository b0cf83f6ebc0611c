//! The connections of a probe, and what is unanswered on them.

use cfgserver_model::Instant;

/// A place for a connection to the instance. The connection in one of the two is the main one, whichever that is; the other
/// one is opened while the main one is silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Slot {
    /// The main connection goes here at first.
    A,
    /// And the one beside it here.
    B,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Ping,
    Info,
    /// `CLIENT SETNAME`: for people; the answer is of no interest.
    Name,
    /// `PUBSUB NUMSUB`: how many Sentinels listen on the instance.
    Sentinels,
    /// `CLIENT LIST`: which ones.
    SentinelList,
    /// `CONFIG GET save`: INFO does not show whether the instance takes snapshots.
    SavePoints,
    /// `SCRIPT KILL`; only what the next `PING` is answered with is of interest.
    ScriptKill,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// What the failure means for the instance.
    pub kind: FailureKind,
    /// The error, for people.
    pub text: String,
}

/// What a failed connection means for an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// The instance, or its host, refused it.
    Refused,
    Closed,
    /// The instance refused the user or the password.
    Login,
    /// One side does not accept the certificate of the other.
    Certificate,
    /// Nothing: this node cannot open connections, for this reason.
    OwnWant(String),
    Other,
}

/// A connection, or none.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Connection {
    #[default]
    None,
    Awaited,
    /// It can be used, as far as the probe knows.
    Open(Open),
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Open {
    pub(super) opened_at: Instant,
    /// When the unanswered PING was sent.
    pub(super) ping_sent_at: Option<Instant>,
    /// Unanswered requests, of any kind.
    pub(super) pending: u32,
    /// Unanswered INFOs.
    pub(super) infos: u8,
    /// The instance has answered something.
    pub(super) heard: bool,
    /// The number of Sentinels was requested and not answered yet.
    pub(super) counts_sentinels: bool,
    /// The instance refuses to list its clients.
    pub(super) hides_sentinels: bool,
    /// When its save points were requested.
    pub(super) save_points_asked_at: Option<Instant>,
}

impl Slot {
    pub(super) fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

impl Connection {
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn open(&mut self) -> Option<&mut Open> {
        match self {
            Self::Open(open) => Some(open),
            _ => None,
        }
    }
}

impl Open {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            opened_at: now,
            ..Self::default()
        }
    }

    /// A request goes out.
    pub(super) fn sent(&mut self, request: Request, now: Instant) {
        self.pending += 1;
        match request {
            Request::Ping => self.ping_sent_at = Some(now),
            Request::Info => self.infos += 1,
            Request::Sentinels => self.counts_sentinels = true,
            Request::SavePoints => self.save_points_asked_at = Some(now),
            _ => {}
        }
    }

    pub(super) fn answered(&mut self, request: Request) {
        self.heard = true;
        self.pending = self.pending.saturating_sub(1);
        match request {
            Request::Ping => self.ping_sent_at = None,
            Request::Info => self.infos = self.infos.saturating_sub(1),
            Request::Sentinels => self.counts_sentinels = false,
            _ => {}
        }
    }
}
