//! Parses SENTINEL SET options into settings, driven by the settings table.

use bytes::Bytes;
use cfgserver_model::OutsideAddresses;
use cfgserver_model::Setting;
use cfgserver_model::resp::Reply;
use cfgserver_model::settings::{self, SettingSpec, SettingValueKind};
use cfgserver_state::sentinel::errors;

use crate::commands::client::parse_unsigned;
use crate::commands::maintenance;
use crate::view::View;

/// Maximum length of a script path or command name, in bytes.
const TEXT_BYTES_MAX: usize = 1024;

/// Parses options left to right. The first invalid one rejects them all.
pub(super) fn parse(view: &View<'_>, mut words: &[Bytes]) -> Result<Vec<Setting>, Reply> {
    let mut settings = Vec::new();
    while let [option, values @ ..] = words {
        let row = settings::find(option).ok_or_else(|| errors::unknown_option("SET", option))?;
        let (setting, rest) = read(Some(view), row, option, values)?;
        settings.push(setting);
        words = rest;
    }
    Ok(settings)
}

/// Parses a setting as far as that needs no node, for a dry run. Returns the error reply that a node would give.
pub fn check_setting(option: &str, values: &[Bytes]) -> Result<Setting, Reply> {
    let option = option.as_bytes();
    let row = settings::find(option).ok_or_else(|| errors::unknown_option("SET", option))?;
    read(None, row, option, values).map(|(setting, _)| setting)
}

/// Parses one setting and returns it with the remaining arguments. `option` is its name as the
/// client wrote it.
fn read<'a>(
    view: Option<&View<'_>>,
    row: &SettingSpec,
    option: &[u8],
    values: &'a [Bytes],
) -> Result<(Setting, &'a [Bytes]), Reply> {
    let [value, rest @ ..] = values else {
        return Err(errors::unknown_option("SET", option));
    };
    let wrong = || errors::wrong_value(value, "SET", option);
    // `inherit` is a valid value of a free-text setting, so only CFG INHERIT can reset such a setting.
    let has_words =
        !matches!(row.kind, SettingValueKind::Text(_) | SettingValueKind::Program { .. } | SettingValueKind::Renamed);
    if has_words && value.eq_ignore_ascii_case(settings::INHERIT.as_bytes()) {
        return Ok((Setting::Inherit(row.name.into()), rest));
    }
    let number = |least: u64| {
        let number = parse_unsigned(value).filter(|number| *number >= least);
        number.ok_or_else(wrong)
    };
    let setting = match &row.kind {
        SettingValueKind::Ms { least, set } => match number(1.min(*least))? {
            ms if ms < *least => return Err(errors::too_few_ms(value, "SET", option)),
            ms => set(ms),
        },
        SettingValueKind::MsOrNever(set) if value.eq_ignore_ascii_case(settings::NEVER.as_bytes()) => set(None),
        SettingValueKind::MsOrNever(set) => set(Some(number(0)?)),
        SettingValueKind::Count { least, set } => set(u32::try_from(number((*least).into())?).map_err(|_| wrong())?),
        SettingValueKind::Text(set) => set(String::from_utf8(value.to_vec()).map_err(|_| wrong())?),
        SettingValueKind::Choice(words) => {
            let chosen = words.iter().find(|(word, _)| value.eq_ignore_ascii_case(word.as_bytes()));
            chosen.map(|(_, setting)| setting.clone()).ok_or_else(wrong)?
        }
        SettingValueKind::Program { set, missing } => match view {
            Some(view) => set(program(view, option, value, missing)?),
            None => set(String::new()),
        },
        SettingValueKind::Renamed => {
            let [command, to, rest @ ..] = values else {
                return Err(errors::unknown_option("SET", option));
            };
            return Ok((rename(option, command, to)?, rest));
        }
        SettingValueKind::Outside if value.is_empty() => Setting::Outside(OutsideAddresses::default()),
        SettingValueKind::Outside => {
            let change = OutsideAddresses::parse(&String::from_utf8_lossy(value));
            Setting::SomeOutside(change.map_err(|why| errors::refused(format!("{}: {why}", row.name)))?)
        }
        SettingValueKind::Automatic => match view {
            Some(view) => return maintenance::parse(view, option, values),
            None => Setting::Inherit(row.name.into()),
        },
    };
    Ok((setting, rest))
}

/// Parses a command rename. Renaming a command to itself restores its default name.
fn rename(option: &[u8], command: &[u8], to: &[u8]) -> Result<Setting, Reply> {
    let text = |value: &[u8]| {
        let text = String::from_utf8(value.to_vec()).ok();
        let text = text.filter(|text| (1..=TEXT_BYTES_MAX).contains(&text.len()));
        text.ok_or_else(|| errors::wrong_value(value, "SET", option))
    };
    Ok(Setting::RenameCommand { command: text(command)?, to: text(to)? })
}

/// Validates a script path. Clients must not be able to run programs on the nodes unless the
/// operator allows it. The file must be executable on this node; other nodes find out only when
/// they run it.
fn program(view: &View<'_>, option: &[u8], path: &[u8], missing: &'static str) -> Result<String, Reply> {
    if view.node.denies_scripts {
        return Err(Reply::error(errors::SCRIPTS_DENIED));
    }
    let text = std::str::from_utf8(path).ok();
    let text = text.filter(|text| text.len() <= TEXT_BYTES_MAX);
    let text = text.ok_or_else(|| errors::wrong_value(path, "SET", option))?;
    if !text.is_empty() && !view.files.is_executable(text) {
        return Err(Reply::error(missing));
    }
    Ok(text.to_owned())
}
