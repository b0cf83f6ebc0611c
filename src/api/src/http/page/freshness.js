// Whether what the page shows is current, and how old it is otherwise.

import { SILENT, answers, contact, hasOutdated, map, waitedFor } from './node.js';
import { hasLeader } from './map_model.js';

/** @typedef {{ node: number, leader: number | null, 'time-ms': number, 'contact-ms': number | null, 'stored-at-ms'?: number }} Origin */

/**
 * The time up to which a reply has the cluster's changes; undefined if the node has never had any.
 * @param {Origin} origin
 */
export function dataTime(origin) {
  if (hasLeader(origin)) return origin['time-ms'];
  return origin['contact-ms'] === null ? origin['stored-at-ms'] : origin['time-ms'] - origin['contact-ms'];
}

/**
 * The map is ahead of the status when the leader is lost, and also when it is back.
 * @returns {Origin | undefined}
 */
export const leaderlessOrigin = () => [map.source, answers.get('v1/status')?.value].find((origin) => origin && !hasLeader(origin));

/**
 * Why the page shows old data; null if it does not.
 * @returns {'login' | 'trouble' | 'late' | 'outdated' | 'leaderless' | null}
 */
export function staleness() {
  if (contact.needsLogin) return 'login';
  if (contact.trouble || answers.get('v1/status')?.error) return 'trouble';
  const isMapLate = contact.askedAt !== null && performance.now() - contact.askedAt > SILENT;
  if (isMapLate || waitedFor('v1/status') > SILENT) return 'late';
  if (hasOutdated()) return 'outdated';
  return leaderlessOrigin() ? 'leaderless' : null;
}
