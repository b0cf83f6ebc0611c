// What to do about each kind of problem. The node generates kinds.js from its table in status/kinds.rs.

import { h } from './elements.js';
import { KINDS } from './kinds.js';

// Stands for the name of the only thing that a problem is about.
const NAME = '{}';
// Behind a load balancer, the status can come from a node of another release.
const UNLISTED = { severity: 'degraded', subject: 'cluster', remedy: KINDS['refuses-writes'].remedy };

export const rowOf = ({ kind }) => KINDS[kind] ?? UNLISTED;
export const isSuffered = (problem) => rowOf(problem).severity === 'failing';
export const isDoubtful = (finding) => ['doubtful', 'doubtful-note'].includes(rowOf(finding).severity);
export const hasAdvice = ({ kind }) => KINDS[kind]?.remedy.length > 0;

/**
 * `name`: that of the only thing that the finding is about, if there is one.
 * @returns {{ words: string, line?: string, command?: string[], names?: string[] }[]}
 */
export function advice(finding, name) {
  return rowOf(finding).remedy.map(({ words: texts, commands, isOnHost }) => {
    const [ofOne, ofSeveral] = commands.map((command) => command.split(' '));
    const at = ofOne.indexOf(NAME);
    // The words for one thing may introduce a command that needs its name.
    const isOne = at >= 0 ? name !== undefined : finding.count <= 1;
    const words = texts[isOne ? 0 : 1];
    if (isOnHost) return { words, line: commands[0] };
    if (at < 0 || !isOne) return { words, command: ofSeveral.filter((word) => word !== NAME), names: [] };
    return { words, command: ofOne.slice(0, at), names: [name, ...ofOne.slice(at + 1)] };
  });
}

export const manual = (kind) => h('a', { href: `manual/trouble#${kind}`, 'aria-label': `Manual for ${kind}` }, 'Manual');
