// The list of problems, on the page of a hive and of a cluster.

import { el, setText, syncList } from './text.js';

/**
 * The causes, the most severe first: `{ outage, text, means, advice, effects, codes }`.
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
      found.push({ outage, text: it.text, means: it.means, advice: it.advice, effects: [], codes: [it.code] });
    }
  }
  return found;
}

/** Shows each cause with its meaning, its consequences, advice and a link to the manual. */
export function listProblems(list, found) {
  const items = found.map((it) => ({ ...it, key: it.text.replace(/\d+ s$/, '') }));
  const create = () => el('li', {}, el('span'), el('p'), el('ul'), el('p', {}, el('span'), el('a')));
  syncList(list, [...new Map(items.map((it) => [it.key, it])).values()], create, (item, it) => {
    const [text, means, effects, advice] = item.children;
    setText(text, it.text);
    text.classList.toggle('grave', it.outage);
    syncList(effects, it.effects.map((words) => ({ key: words, words })), () => el('li'), (line, { words }) => setText(line, words));
    setText(means, it.means);
    setText(advice.firstChild, it.advice ? `→ ${it.advice.replaceAll('`', '')} ` : '');
    const more = advice.lastChild;
    more.hidden = !it.codes[0];
    if (!more.hidden) setText(more, `Help on ${it.codes[0]}`).setAttribute('href', `help?problem=${it.codes[0]}`);
  });
}
