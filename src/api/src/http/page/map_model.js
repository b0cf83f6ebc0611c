// The map as the node has sent it, part by part.

import { address } from './words.js';

// The node lists splits and slots only while they move. They stay for so long afterwards.
const TRACE = 60_000;
const NO_LINKS = {};

/**
 * @typedef {{ ip: string, port: number }} Address
 * @typedef {Address & { name: string, state: string, links: { copies?: Address, feeds?: Address, shard?: number } }} Cell
 * @typedef {{ host: string, zone: string, drained: boolean, cells: Cell[], room: number }} Host
 * @typedef {{ name: string, kind: string, from: Address, to: Address, running?: boolean }} Move
 * @typedef {{ name: string, shard?: number, primary: Address, blocker?: string, 'silent-ms': number, downAt: number }} Suspect
 */

export class FleetMap {
  picture = '';
  // The head of the last reply: node, time, leader.
  source = null;
  // Another one whenever the status may be another one.
  news = '';
  // The same without the instances.
  clusterNews = '';
  // Rises with each change of what is drawn.
  version = 0;
  instances = 0;
  /** A host that has gone stays without cells, so that the others keep their places. @type {Map<string, Host>} */
  hosts = new Map();
  // The region of each zone.
  zones = new Map();
  keepers = [];
  /** @type {Move[]} */
  moves = [];
  /** Primaries that do not reply and are not yet considered down. @type {Suspect[]} */
  suspects = [];
  // The suspects by the labels of their groups or shards.
  #suspected = new Map();
  #listed = [];
  #traces = [];

  take(reply) {
    const { picture, whole, hosts, places, moves, suspects = [], ...source } = reply;
    if (whole && this.source?.cluster !== source.cluster) this.hosts.clear();
    if (whole) this.#forgetAllBut(new Set(hosts.map(({ host }) => host)));
    for (const { host, zone = '', drained = false, cells } of hosts) {
      const room = Math.max(cells.length, this.hosts.get(host)?.room ?? 0);
      const cell = ([port, name, state, links = NO_LINKS]) => ({ ip: host, port, name, state, links });
      this.hosts.set(host, { host, zone, drained, cells: cells.map(cell), room });
    }
    if (places) [this.zones, this.keepers] = [new Map(places.zones), places.keepers];
    const hasOtherSuspects = this.#takeSuspects(suspects, source['time-ms']);
    if (this.#takeMoves(moves) || hasOtherSuspects || picture !== this.picture) {
      this.version += 1;
      this.instances = [...this.hosts.values()].reduce((sum, host) => sum + host.cells.length, 0);
    }
    this.clusterNews = [source.revision, source.leader, hasLeader(source), source['nodes-down']].join();
    this.news = `${picture} ${this.clusterNews}`;
    [this.picture, this.source] = [picture, source];
  }

  #forgetAllBut(present) {
    const gone = [...this.hosts.values()].filter(({ host }) => !present.has(host));
    for (const host of gone) {
      if (gone.length > present.size / 4) this.hosts.delete(host.host);
      else this.hosts.set(host.host, { ...host, drained: false, cells: [] });
    }
  }

  // Returns whether other primaries are suspect than before.
  #takeSuspects(listed, at) {
    const addresses = () => this.suspects.map((one) => address(one.primary)).join();
    const before = addresses();
    this.suspects = listed.map((one) => ({ ...one, downAt: at + one['down-in-ms'] }));
    this.#suspected = new Map(this.suspects.map((one) => [labelOf({ name: one.name, links: one }), one]));
    return addresses() !== before;
  }

  /** The state to draw. A replica that has lost the link to a suspect primary is not at fault. @param {Cell} cell */
  stateOf(cell) {
    const suspect = this.#suspected.size > 0 && this.#suspected.get(labelOf(cell));
    if (!suspect) return cell.state;
    if (address(cell) === address(suspect.primary)) return 'suspect';
    return cell.state === 'behind' ? 'waiting' : cell.state;
  }

  // Returns whether a trace has ended.
  #takeMoves(listed = this.#listed) {
    const [before, at] = [this.#traces.length, performance.now()];
    const key = (move) => `${move.kind} ${move.name} ${address(move.to)}`;
    const present = new Set(listed.map(key));
    const ended = this.#listed.filter((move) => ['split', 'slots'].includes(move.kind));
    const traces = [...this.#traces, ...ended.map((move) => ({ ...move, running: false, until: at + TRACE }))];
    this.#traces = traces.filter((move) => move.until > at && !present.has(key(move)));
    [this.#listed, this.moves] = [listed, [...listed, ...this.#traces]];
    return this.#traces.length !== before;
  }

  /** @returns {Cell | undefined} */
  cellAt({ ip, port }) {
    return this.hosts.get(ip)?.cells.find((cell) => cell.port === port);
  }

  /** @returns {Cell[]} */
  cellsOf(names) {
    const found = [];
    for (const host of this.hosts.values()) for (const cell of host.cells) if (names.has(cell.name)) found.push(cell);
    return found;
  }

  regionOf(zone) {
    return this.zones.get(zone) ?? '';
  }
}

// The rule of `SnapshotOrigin::is_current`.
export const hasLeader = ({ leader, 'contact-ms': ms }) => leader !== null && ms !== null && ms <= 2_000;

export const leads = (cell) => ['primary', 'refusing', 'lost'].includes(cell.state);

// `orders-s1`, or `carts/2` for a shard of a Redis Cluster.
export const labelOf = (cell) => (cell.links.shard === undefined ? cell.name : `${cell.name}/${cell.links.shard}`);

export const STATE_WORDS = {
  primary: 'primary',
  new: 'new primary',
  suspect: 'primary, not replying',
  replica: 'replica',
  waiting: 'replica, waiting for its primary',
  bridge: 'bridge',
  behind: 'not in sync',
  down: 'down',
  lost: 'down, not replaced',
  refusing: 'refuses writes',
  spare: 'spare',
  unknown: 'not seen',
};
