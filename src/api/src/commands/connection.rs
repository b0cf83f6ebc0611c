//! Connection commands: PING, HELLO, AUTH, QUIT, RESET.

use std::sync::Arc;

use bytes::Bytes;
use cfgserver_model::access::{AuthState, DenialReason, User, UserIdentity, UserName, Users};
use cfgserver_model::resp::{Protocol, Reply};
use cfgserver_state::sentinel::{REDIS_VERSION, errors};

use crate::commands::client::{self, ClientTextError};
use crate::commands::spec::ChangeScope;
use crate::commands::{Effect, Session};
use crate::view::View;

pub(super) fn ping(session: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    if args.len() > 2 {
        return Err(errors::arity("ping"));
    }
    let argument = args.get(1).cloned();
    if session.protocol == Protocol::Resp2 && session.subscribed() {
        let text = Reply::Bulk(argument.unwrap_or_default());
        return Ok(Effect::Reply(Reply::Array(vec![Reply::bulk("pong"), text])));
    }
    Ok(Effect::Reply(argument.map_or(Reply::Simple("PONG".into()), Reply::Bulk)))
}

pub(super) fn echo(_: &mut Session, _: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Reply(Reply::Bulk(args.get(1).cloned().unwrap_or_default())))
}

/// Parsed arguments of HELLO.
#[derive(Default)]
struct Hello<'a> {
    protocol: Option<Protocol>,
    name: Option<String>,
    login: Option<(&'a Bytes, &'a Bytes)>,
}

/// Classifies HELLO: with AUTH it changes the login.
pub(super) fn changes_of_hello(args: &[Bytes]) -> ChangeScope {
    match parse_hello(args) {
        Ok(Hello { login: Some(_), .. }) => ChangeScope::Login,
        _ => ChangeScope::Nothing,
    }
}

pub(super) fn hello(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let hello = parse_hello(args)?;
    if let Some((user, password)) = hello.login
        && let Err(refusal) = log_in(session, view, &args[0], (user, password))
    {
        return Ok(*refusal);
    }
    if session.login() == Some(&AuthState::Required) {
        return Err(Reply::error(errors::HELLO_LOGIN_REQUIRED));
    }
    if let Some(protocol) = hello.protocol {
        session.protocol = protocol;
    }
    if let Some(name) = hello.name {
        session.name = name;
    }
    Ok(Effect::Reply(introduction(session)))
}

fn parse_hello(args: &[Bytes]) -> Result<Hello<'_>, Reply> {
    let mut hello = Hello::default();
    let Some(version) = args.get(1) else {
        return Ok(hello);
    };
    hello.protocol = Some(match client::parse_integer(version) {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        Some(_) => return Err(Reply::error(errors::NO_PROTOCOL)),
        None => return Err(Reply::error(errors::HELLO_VERSION)),
    });
    let mut rest = &args[2..];
    while let [option, ..] = rest {
        match (option.to_ascii_lowercase().as_slice(), rest) {
            (b"auth", [_, user, password, after @ ..]) => {
                hello.login = Some((user, password));
                rest = after;
            }
            (b"setname", [_, name, after @ ..]) => {
                hello.name = Some(client_name(name)?);
                rest = after;
            }
            _ => return Err(errors::hello_option(option)),
        }
    }
    Ok(hello)
}

/// Validates a client name.
pub(super) fn client_name(name: &[u8]) -> Result<String, Reply> {
    client::plain_text(name).map_err(|fault| match fault {
        ClientTextError::Character => Reply::error(errors::INVALID_CLIENT_NAME),
        ClientTextError::TooLong => Reply::error(errors::CLIENT_TEXT_TOO_LONG),
    })
}

fn introduction(session: &Session) -> Reply {
    Reply::map([
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(session.protocol.version())),
        ("id", Reply::Integer(session.id as i64)),
        ("mode", Reply::bulk("sentinel")),
        ("modules", Reply::Array(Vec::new())),
    ])
}

pub(super) fn auth(session: &mut Session, view: &View<'_>, args: &[Bytes]) -> Result<Effect, Reply> {
    let default = Bytes::from_static(UserName::DEFAULT.as_bytes());
    let login = match args {
        [_, _] if known_users(session, view).default_user().nopass => {
            return Err(Reply::error(errors::NO_PASSWORD_SET));
        }
        [_, password] => (&default, password),
        [_, user, password] => (user, password),
        _ => return Err(Reply::error(errors::SYNTAX)),
    };
    Ok(match log_in(session, view, &args[0], login) {
        Ok(()) => Effect::Reply(Reply::OK),
        Err(refusal) => *refusal,
    })
}

/// Returns the users that can authenticate on this connection. The legacy proxy port has only the
/// passwordless default user.
fn known_users(session: &Session, view: &View<'_>) -> Arc<Users> {
    match session.login() {
        Some(_) => view.state.users().clone(),
        None => Arc::default(),
    }
}

/// Authenticates the client, or returns the effect that rejects and logs the attempt. `command` is
/// the command name as sent.
fn log_in(
    session: &mut Session,
    view: &View<'_>,
    command: &[u8],
    (name, password): (&Bytes, &Bytes),
) -> Result<(), Box<Effect>> {
    let users = known_users(session, view);
    let user = UserName::new(name).ok().and_then(|name| {
        let user = users.get(name.as_str())?;
        Some((name, user))
    });
    // Check the password for an unknown user too, so that timing does not reveal which users exist.
    let unknown = User::default();
    let accepted = user.as_ref().map_or(&unknown, |(_, user)| user.as_ref()).accepts_password(password);
    let wrong = || Reply::error(errors::WRONG_PASSWORD);
    match user.filter(|_| accepted) {
        Some(_) if session.login().is_none() => Ok(()),
        Some((name, user)) => {
            session.log_in(AuthState::User(UserIdentity::new(name, user)));
            Ok(())
        }
        None if session.login().is_none() => Err(Box::new(Effect::Reply(wrong()))),
        None => Err(Box::new(session.denied(view, DenialReason::Login, command, name, wrong()))),
    }
}

pub(super) fn quit(_: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    Ok(Effect::Close(Reply::OK))
}

pub(super) fn reset(session: &mut Session, _: &View<'_>, _: &[Bytes]) -> Result<Effect, Reply> {
    session.reset();
    Ok(Effect::Reply(Reply::Simple("RESET".into())))
}
