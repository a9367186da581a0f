// The list of problems, on the page of a hive and of a cluster.

import { el, setText, syncList } from './text.js';

/**
 * The causes, the most severe first: `{ outage, inProgress, text, means, steps, effects, codes }`.
 * `effects` has the texts of a problem's consequences, and `codes` also has their codes.
 */
export function byCause(diagnosis) {
  const found = [];
  for (const it of diagnosis) {
    const outage = it.level === 'outage';
    const group = it.cause === null ? undefined : found.at(-1);
    if (group) {
      group.effects.push(it.text);
      group.codes.push(it.code);
      group.outage ||= outage;
    } else {
      found.push({ outage, inProgress: it.in_progress, text: it.text, means: it.means, steps: it.steps, effects: [], codes: [it.code] });
    }
  }
  return found;
}

/** Since when the data exists, and how it began. */
export function dataSetWords({ since = '', origin = 'unknown' } = {}) {
  const began = { empty: 'empty', adopted: 'with the keys that a Redis had', backup: 'from a backup', import: 'from an import' };
  return since ? `since ${since.slice(0, 16).replace('T', ' ')} UTC, began ${began[origin]}` : 'of unknown age and origin';
}

export function isLoss(problem) {
  return ['data-lost', 'cluster-data-lost'].includes(problem.codes[0]);
}

/** Shows each cause with its consequences, its meaning, and a link to the manual. A loss comes first, and only the first has its steps unfolded. */
export function listProblems(list, found) {
  const sorted = [...found.filter(isLoss), ...found.filter((it) => !isLoss(it))];
  const items = sorted.map((it, at) => ({ ...it, first: at === 0, key: `${at === 0} ${it.text.replace(/\d+ s\b/g, '')}` }));
  const create = ({ first }) => {
    const advice = el('details', { open: first ? '' : null }, el('summary', {}, 'What to do'), el('ol'));
    return el('li', {}, el('span'), el('ul'), el('p'), advice, el('a'));
  };
  const newStep = ({ text, commands }) => el('li', {}, plain(text), ...commands.map((it) => el('pre', {}, it)));
  syncList(list, [...new Map(items.map((it) => [it.key, it])).values()], create, (item, it) => {
    const [text, effects, means, advice, more] = item.children;
    setText(text, it.text);
    text.classList.toggle('grave', it.outage);
    syncList(effects, it.effects.map((words) => ({ key: words, words })), () => el('li'), (line, { words }) => setText(line, words));
    setText(means, plain(it.means));
    advice.hidden = it.steps.length === 0;
    syncList(advice.lastChild, it.steps.map((step) => ({ ...step, key: JSON.stringify(step) })), newStep, () => {});
    more.hidden = !it.codes[0];
    if (!more.hidden) setText(more, `Help on ${it.codes[0]}`).setAttribute('href', `help?problem=${it.codes[0]}`);
  });
}

function plain(markdown) {
  return markdown.replaceAll('`', '');
}
