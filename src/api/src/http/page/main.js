// Puts the page together: which view an address stands for, what it needs of the node, and where its parts are drawn.
//
//   node.js -> answers, map_model.js -> headline.js, urgent.js (both with incidents.js), map.js, panel.js, strip.js, and the tables: fleet.js, details.js

import { withNode } from './commands.js';
import { STATES, about, change, find, group, host, matches, only, place, pool } from './details.js';
import { h, measureRoom, onChange, update, wantsMoreOf } from './elements.js';
import { allGroups, fleet } from './fleet.js';
import { staleness } from './freshness.js';
import { headline } from './headline.js';
import { drawMap } from './map.js';
import { listen } from './map_input.js';
import { answers, contact, follow, isLarge, map, mapAge, now, statusNeed, wake } from './node.js';
import { PANELS, absent } from './panel.js';
import { isUnknownHost, rebootNeeds } from './reboot.js';
import { strip, stripNeed } from './strip.js';
import { urgent } from './urgent.js';

const often = (key) => ({ key, every: 2_000, stamp: map.news });
// For these the node looks at every group.
const listed = (key) => ({ ...often(key), every: isLarge() ? 10_000 : 2_000, isCostly: true });
const recorded = (key) => ({ key, stamp: map.source.revision });
const load = (kind, name) => ({ key: about.load(kind, name), every: isLarge() ? 10_000 : 2_000 });

const zonesOf = (region) => [...map.zones.keys()].filter((zone) => map.regionOf(zone) === region);
const groupsIn = (path) => answers.get(path)?.value?.groups.map((row) => row.name);
const changedBy = ({ what }) => what.switched?.group ?? what.changed.values.flatMap((value) => value.names);

// `#group/NAME` and the like: its tables, what it needs besides what all need, and the groups that stand in front on the map.
// `isValid` and `isUnknown` tell a name that stands for nothing, before and after the node is asked.
const VIEWS = {
  fleet: { tables: fleet, needs: () => [recorded('v1/history?count=20')] },
  group: {
    tables: group,
    needs: (name) => [often(about.group(name)), recorded(about.past(name)), load('group', name)],
    groups: (name) => [name],
  },
  host: {
    tables: host,
    needs: (name) => [listed(about.host(name)), recorded(about.past(name)), load('host', name), ...rebootNeeds(name)],
    isUnknown: isUnknownHost,
    hasAllRows: true,
  },
  pool: {
    tables: pool,
    needs: (name) => [listed(about.pool(name)), load('pool', name)],
    groups: (name) => groupsIn(about.pool(name)),
  },
  zone: {
    tables: (answers, _, name) => place('Zone', answers, name, [name]),
    needs: (name) => [load('zone', name)],
    hasAllRows: true,
  },
  region: {
    tables: (answers, _, name) => place('Region', answers, name, zonesOf(name)),
    needs: (name) => [load('region', name)],
    hasAllRows: true,
  },
  change: {
    tables: change,
    isValid: (range) => /^\d{1,15}(-\d{1,15})?$/.test(range),
    needs: (range) => [recorded(about.changes(range))],
    groups: (range) => answers.get(about.changes(range))?.value?.flatMap(changedBy),
  },
  find: {
    tables: find,
    needs: (text) => [listed(about.text(text))],
    groups: (text) => text && groupsIn(about.text(text)),
    hasAllRows: true,
  },
  only: {
    tables: only,
    noun: 'state',
    isValid: (state) => Object.hasOwn(STATES, state),
    needs: (state) => [listed(about.state(state))],
    groups: (state) => groupsIn(about.state(state)),
  },
};

const positions = new Map();
const at = (id) => document.getElementById(id);
let hash = location.hash;

function view() {
  const [, kind, name] = /^#(group|host|pool|zone|region|change|find|only)\/(.*)$/s.exec(hash) ?? [];
  try {
    return kind ? { kind, name: decodeURIComponent(name) } : { kind: 'fleet', name: '' };
  } catch {
    return { kind: 'find', name };
  }
}

const isValid = ({ kind, name }) => VIEWS[kind].isValid?.(name) ?? true;

// Each view of a thing with a name asks for its load.
const isAbsent = ({ kind, name }) =>
  !isValid({ kind, name }) || answers.get(about.load(kind, name))?.status === 404 || VIEWS[kind].isUnknown?.(name);

function needs() {
  const { kind, name } = view();
  const ofAll = [often('v1/changes'), load('fleet'), stripNeed(answers, map, now())];
  const own = isValid({ kind, name }) ? VIEWS[kind].needs(name) : [];
  return [statusNeed(Boolean(VIEWS[kind].hasAllRows) || wantsMoreOf(['hosts', 'pools', 'replicas'])), ...own, ...ofAll];
}

function showMap() {
  const { kind, name } = view();
  const names = new Set(VIEWS[kind].groups?.(name) || []);
  const isOnMap = names.size > 0 && map.cellsOf(names).length > 0;
  drawMap(map, answers.get('v1/status')?.value, { kind, name, names: isOnMap ? names : undefined });
}

// Draws the page, and asks at once for what is needed now.
function renew() {
  draw();
  wake();
}

function draw() {
  measureRoom();
  const { kind, name } = view();
  const { level, words, line, title = words } = headline();
  document.body.className = `${level} view-${kind}`;
  document.body.classList.toggle('old', staleness() !== null);
  document.title = `${title} - cfgserver`;
  update(at('health'), [h('span', null, words)]);
  const source = [line, contact.needsLogin && h('button', { type: 'button', onclick: wake }, 'Log in')];
  at('main').hidden = !map.source;
  const isMissing = isAbsent({ kind, name });
  const panel = () => (isMissing ? absent(VIEWS[kind].noun ?? kind, name) : PANELS[kind]({ answers, map, now: now(), name }));
  const parts = [
    () => update(at('urgent'), urgent(answers, map, now())),
    () => update(at('groups'), kind === 'fleet' ? allGroups(answers, now()) : []),
    () => update(at('panel'), [h('div', { key: hash }, panel())]),
    () => update(at('time'), strip(answers, now(), kind === 'change' && name, renew)),
    () => update(at('tables'), isMissing ? [] : [h('div', { key: hash }, VIEWS[kind].tables(answers, now(), name))]),
    showMap,
    openOnlyMatch,
  ];
  for (const part of map.source ? parts : []) {
    try {
      part();
    } catch (error) {
      // Better than a picture that looks new and is old.
      source[0] = `Part of this page cannot be displayed (${error.message}). ${withNode('Instead, run: cfgserver status')}`;
      document.body.classList.add('old');
    }
  }
  update(at('source'), source.filter(Boolean));
}

// Several replies often arrive together.
let isDrawingDue = false;
function drawSoon() {
  if (isDrawingDue) return;
  isDrawingDue = true;
  setTimeout(() => {
    isDrawingDue = false;
    draw();
  });
}

// Back and forward lead to where the reader was.
history.scrollRestoration = 'manual';
let scrolled = 0;
addEventListener(
  'scroll',
  () => {
    scrolled = scrollY;
  },
  { passive: true },
);
const showSearch = () => {
  at('find').value = view().kind === 'find' ? view().name : '';
};
addEventListener('hashchange', () => {
  positions.set(hash, scrolled);
  hash = location.hash;
  const needed = new Set(map.source ? needs().map(({ key }) => key) : []);
  for (const key of answers.keys()) if (!needed.has(key) && key !== 'v1/history?count=20') answers.delete(key);
  const isTyping = document.activeElement === at('find');
  // A step back leaves the search: then the box is empty again.
  if (!isTyping || view().kind !== 'find') showSearch();
  renew();
  if (!isTyping) at(view().kind === 'fleet' ? 'main' : 'panel').focus({ preventScroll: true });
  scrollTo(0, positions.get(hash) ?? 0);
});

at('find').addEventListener('input', (event) => {
  const text = event.target.value.trim();
  const target = text ? `#find/${encodeURIComponent(text)}` : '#';
  // One step back leaves the search, however many letters it had.
  if (view().kind === 'find') location.replace(target);
  else location.hash = target;
});
// Enter opens the only match, or the one with exactly this name, as soon as it is known.
let opened = null;
function openOnlyMatch() {
  const { kind, name } = view();
  const found = kind === 'find' && opened === name ? matches(answers, name) : null;
  if (!found) return;
  opened = null;
  const one = found.length === 1 ? found[0] : found.find(([, own]) => own === name);
  if (one) location.hash = `#${one[0]}/${encodeURIComponent(one[1])}`;
}
at('search').addEventListener('submit', (event) => {
  event.preventDefault();
  opened = at('find').value.trim();
  // Names can have a slash, so `/` starts a new search only outside the box.
  at('panel').focus({ preventScroll: true });
  openOnlyMatch();
});
addEventListener('keydown', (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.key === 'Escape' && view().kind !== 'fleet') location.hash = '#';
  if (event.key !== '/' || event.target === at('find')) return;
  event.preventDefault();
  at('find').select();
  at('find').focus();
});
addEventListener('resize', drawSoon);
document.addEventListener('visibilitychange', () => {
  if (document.hidden) return;
  // What a hidden tab has is old: it must look so before the node replies.
  draw();
  if (!contact.needsLogin) wake();
});
// While the node is silent, no reply draws the page.
setInterval(() => {
  if (!document.hidden && (!map.source || mapAge() > 1_500)) draw();
}, 1_000);
onChange(renew);
listen(showMap);
showSearch();
follow(needs, drawSoon);
