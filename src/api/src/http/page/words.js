// Numbers and times in words, as the command line has them.

const KIND = {
  automatic: 'the primary was down',
  emptied: 'the primary came back without its data',
  planned: 'planned',
  coordinated: 'switchover without write loss',
  adopted: 'performed outside this cluster',
  readdressed: 'the primary has a new address',
};

export const HEALTH = { ok: 'ok', 'one-copy': 'no healthy replica', 'no-primary': 'no primary', unknown: 'unknown' };

// Records of the kind `stray` report a loss without a switch. Only some of those instances were a second primary.
export const wasSecondPrimary = ({ kind, from, to, lost }) =>
  kind === 'stray' && address(from) !== address(to) && !lost?.loss.unknown?.why.startsWith('it was a replica with');

export function kindOfSwitch(switched) {
  const { kind, from, to } = switched;
  if (kind !== 'stray') return KIND[kind] ?? kind;
  if (wasSecondPrimary(switched)) return 'it was a second primary and is a replica again';
  return address(from) === address(to) ? 'it stays the primary' : 'it resyncs from the primary';
}

// `350 ms`, `3.1 s`, `12 s`, `2 min 55 s`, `3 h 5 min`, `4 d 2 h`
export function span(ms) {
  const seconds = Math.floor(ms / 1000);
  const two = (larger, unit, smaller, its) => `${larger} ${unit}` + (smaller ? ` ${smaller} ${its}` : '');
  if (seconds < 1) return `${Math.max(0, Math.round(ms))} ms`;
  if (seconds < 10 && ms % 1000 >= 100) return `${seconds}.${Math.floor((ms % 1000) / 100)} s`;
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return two(minutes, 'min', seconds % 60, 's');
  const hours = Math.floor(minutes / 60);
  return hours < 24 ? two(hours, 'h', minutes % 60, 'min') : two(Math.floor(hours / 24), 'd', hours % 24, 'h');
}

// A moment of a failover: `3.04 s`. The steps are milliseconds apart.
export const moment = (ms) => (ms < 60_000 ? `${(ms / 1000).toFixed(2)} s` : span(ms));

// `2 min ago`: one unit, because the exact time is beside it.
export function ago(ms) {
  const units = [
    [86_400_000, 'd'],
    [3_600_000, 'h'],
    [60_000, 'min'],
    [1000, 's'],
  ];
  const [length, unit] = units.find(([length]) => ms >= length) ?? [1, ''];
  return unit ? `${Math.floor(ms / length)} ${unit} ago` : 'now';
}

// `2026-03-14 02:41:07 UTC`
export const utc = (ms) => new Date(ms).toISOString().slice(0, 19).replace('T', ' ') + ' UTC';

// `, 03:41 local`, where that differs.
export function local(ms) {
  const date = new Date(ms);
  const two = (number) => String(number).padStart(2, '0');
  return date.getTimezoneOffset() === 0 ? '' : `, ${two(date.getHours())}:${two(date.getMinutes())} local`;
}

// `02:41:07 UTC`, with the date unless that is today's.
export const timeOfDay = (ms, now) => utc(ms).slice(utc(ms).startsWith(utc(now).slice(0, 10)) ? 11 : 0);

// `02:41:07 UTC, 03:41 local`
export const clockTime = (ms, now) => timeOfDay(ms, now) + local(ms);

// How long the subject of a row has been down: `23 s`, or `at least 1.5 s` if the node has not seen it up.
export const downtime = (row) => `${row['never-seen-up'] ? 'at least ' : ''}${span(row['down-ms'] ?? 0)}`;

// `s1, s2`. A ketama pool has eight servers for each group.
export const serverNames = (names) => (names.length > 3 ? `${names[0]}, ${names[1]} and ${names.length - 2} more` : names.join(', '));

// `3 groups`, or `3 servers, 2 groups` if servers of the pool share a group.
export const poolSize = ({ servers, groups }) =>
  groups === undefined ? count(servers, 'group') : `${count(servers, 'server')}, ${count(groups, 'group')}`;

// `1.2 TiB`, `900 KiB`
export function size(bytes) {
  const units = [
    [2 ** 40, 'TiB'],
    [2 ** 30, 'GiB'],
    [2 ** 20, 'MiB'],
    [2 ** 10, 'KiB'],
  ];
  const [unit, name] = units.find(([unit]) => bytes >= unit) ?? [1, 'B'];
  const number = bytes / unit;
  return `${unit > 1 && number < 100 ? (Math.floor(number * 10) / 10).toFixed(1) : Math.floor(number)} ${name}`;
}

// The replication lag in a row of the node: `12.0 MiB, 20 s`. Empty if unknown.
export const lag = ({ 'behind-bytes': bytes, 'behind-ms': ms }) =>
  bytes === null ? '' : size(bytes) + (ms > 0 ? `, ${span(ms)}` : '');

export const percent = (part, whole) => (whole > 0 ? Math.floor((part * 100) / whole) : 0);

// `1 host`, `20 hosts`, `2 proxies`
export function count(number, noun) {
  if (number === 1) return `1 ${noun}`;
  return `${number} ${/[^aeou]y$/.test(noun) ? noun.slice(0, -1) + 'ies' : noun + 's'}`;
}

// An address of the history as `ip:port`. Those of the status have that form already.
export function address(place) {
  if (typeof place === 'string') return place;
  return place.ip.includes(':') ? `[${place.ip}]:${place.port}` : `${place.ip}:${place.port}`;
}

// The host of `ip:port`, as the list of hosts has it.
export const hostOf = (address) => address.replace(/:\d+$/, '').replace(/^\[(.*)\]$/, '$1');

// A Unix time in a setting as a date.
export const readable = (value) => value.replace(/\buntil (\d{10,11})\b/, (_, seconds) => `until ${utc(seconds * 1000)}`);

// `983`, `80.9k`, `1.2M`
export function short(number) {
  const [unit, name] = [
    [1e9, 'G'],
    [1e6, 'M'],
    [1e3, 'k'],
  ].find(([unit]) => number >= unit) ?? [1, ''];
  const part = number / unit;
  return `${unit > 1 && part < 100 ? part.toFixed(1) : Math.floor(part)}${name}`;
}
