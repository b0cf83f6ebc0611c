//! All that an instance holds, in a form in which two instances can be compared; and writes that make them differ.

use std::collections::BTreeMap;

use super::client::Client;

const SCRIPT: &str = "
local lines = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
  local kind, parts = redis.call('TYPE', key).ok, {}
  if kind == 'string' then parts = {redis.call('GET', key)}
  elseif kind == 'list' then parts = redis.call('LRANGE', key, 0, -1)
  elseif kind == 'zset' then parts = redis.call('ZRANGE', key, 0, -1, 'WITHSCORES')
  elseif kind == 'set' then parts = redis.call('SMEMBERS', key) table.sort(parts)
  elseif kind == 'stream' then parts = {cjson.encode(redis.call('XRANGE', key, '-', '+'))}
  elseif kind == 'hash' then
    local all = redis.call('HGETALL', key)
    for place = 1, #all, 2 do parts[#parts + 1] = all[place] .. '=' .. all[place + 1] end
    table.sort(parts)
  end
  local text = table.concat(parts, ' ')
  if #text > 200 or string.find(text, '[^ -~]') then text = redis.sha1hex(text) end
  if kind ~= 'none' and string.sub(key, 1, 10) ~= 'cfgserver:' then
    lines[#lines + 1] = key
    lines[#lines + 1] = string.format('%s until %.0f: %s', kind, redis.call('PEXPIRETIME', key), text)
  end
end
return lines";

/// The type, the end and the value of each key of clients.
pub type Contents = BTreeMap<String, String>;

/// `None` if it does not tell.
pub fn contents(client: &mut Client) -> Option<Contents> {
    let lines = client.try_call(&["EVAL_RO", SCRIPT, "0"]).ok().filter(|lines| !lines.is_error())?;
    let pairs = lines.items().chunks(2);
    Some(pairs.map(|pair| (pair[0].text().to_owned(), pair[1].text().to_owned())).collect())
}

/// A line for each key that differs.
pub fn differences(one: &Contents, other: &Contents) -> Vec<String> {
    let keys = one.keys().chain(other.keys().filter(|key| !one.contains_key(*key)));
    let differing = keys.filter(|key| one.get(*key) != other.get(*key));
    differing.map(|key| format!("{key}: {:?} and {:?}", one.get(key), other.get(key))).collect()
}

/// `K` is one of a few keys of its type, `M` a member, `V` a value. twemproxy passes all of them on.
const WRITES: [&str; 22] = [
    "SET text:K V",
    "SET text:K V PX 40",
    "SET text:K V EX 600",
    "SETNX text:K V",
    "APPEND text:K M",
    "DEL text:K",
    "PEXPIRE text:K 900000",
    "PERSIST text:K",
    "INCRBYFLOAT float:K 0.25",
    "HSET hash:K M V",
    "HINCRBY hash:K count 2",
    "HDEL hash:K M",
    "SADD set:K M",
    "SREM set:K M",
    "SPOP set:K",
    "ZADD sorted:K V M",
    "ZINCRBY sorted:K 1 M",
    "ZREM sorted:K M",
    "RPUSH list:K V",
    "LPOP list:K",
    "LTRIM list:K -20 -1",
    "EVAL redis.call('HSET',KEYS[1],'by','V');redis.call('PEXPIRE',KEYS[1],60000);return(1) 1 script:K",
];

/// One of many kinds of writes to few keys, with spaces between its words. The same number gives the same one.
pub fn conflicting_write(number: u64) -> String {
    let mixed = (number ^ number >> 29).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let part = |shift: u64, choices: u64| (mixed >> shift) % choices;
    WRITES[part(48, WRITES.len() as u64) as usize]
        .replace(":K", &format!(":{}", part(40, 5)))
        .replace(" M", &format!(" {}", part(32, 7)))
        .replace(" V", &format!(" {}", part(20, 1_000)))
        .replace("'V'", &format!("'{}'", part(20, 1_000)))
}
