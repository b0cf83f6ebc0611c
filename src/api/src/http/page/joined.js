// Joined pools: how far the other region is behind, and what is not settled.

import { link, section, state, table } from './elements.js';
import { count, size, span } from './words.js';

function behind(row) {
  const stopped = row.pairs - row.running - row.starting;
  if (stopped > 0) return state('bad', `${stopped} of ${row.pairs} stopped`);
  if (row.faults) return state('bad', 'blocked');
  if (row.starting > 0) return state('warn', 'starting');
  if (row.filling > 0) return state('warn', 'initial sync');
  const bytes = row['behind-bytes'] > 0 && `, ${size(row['behind-bytes'])}`;
  return state(row['behind-ms'] > 10_000 ? 'bad' : 'good', row['behind-ms'] < 1_000 ? `${row['behind-ms']} ms` : span(row['behind-ms']), bytes);
}

function compared(row, now) {
  if (row.defects > 0) return state('bad', `${count(row.defects, 'key')} diverged`);
  if (row['compared-at'] === null) return 'not yet';
  const settled = row.skipped > 0 ? `${count(row.skipped, 'key')} skipped, the others equal` : 'all keys equal';
  return `${row.unsettled > 0 ? 'some keys unsettled' : settled}, ${span(Math.max(0, now - row['compared-at']))} ago`;
}

export function joined(status, now) {
  // Only the leader knows the relays, as it does the proxies.
  const rows = (status.proxies ? (status.joined ?? []) : []).map((row) => [
    row.name,
    row.name,
    link('pool', row.pools[0], row.regions[0]),
    link('pool', row.pools[1], row.regions[1]),
    behind(row),
    row['conflicts-today'],
    row.held > 0 ? state('bad', String(row.unsettled)) : row.unsettled,
    compared(row, now),
  ]);
  const columns = [
    ['Name'],
    ['Authoritative'],
    ['Other', 'wide'],
    ['Lag'],
    ['Conflicts today', 'number wide'],
    ['Unsettled', 'number'],
    ['Compared', 'wide'],
  ];
  return rows.length > 0 && section('Joined pools', table('joined', columns, rows, 10));
}
