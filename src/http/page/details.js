// Details of a transition, loaded when the user opens them.

import { nameOf, phases } from './model.js';
import { count, el, setText } from './text.js';

const TIMEOUT_MS = 3000;

/** Fills `host` with the details. `run` is the current incarnation of the sidecar. */
export async function showDetails(host, transition, run) {
  setText(host, 'asking …');
  try {
    const full = await load(transition, run);
    const parts = [
      list('Took', phases(full)),
      list('Offered', (full.offers ?? []).map(offerWords)),
      list('Votes', (full.votes ?? []).map(voteWords)),
    ];
    const known = parts.filter((part) => part !== null);
    const nothing = el('p', {}, 'This node neither led nor voted. The page of the leader has more.');
    host.replaceChildren(...(known.length > 0 ? known : [nothing]));
  } catch (error) {
    setText(host, `Not available: ${error instanceof Error ? error.message : error}`);
  }
}

async function load(transition, run) {
  if (transition.run !== run) throw new Error('this node has restarted since then');
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch(`transitions?since=${transition.seq - 1}`, { cache: 'no-store', signal });
  const full = (await response.json()).find((it) => it.seq === transition.seq);
  if (!full) throw new Error('this node keeps only newer transitions');
  return full;
}

function offerWords(offer) {
  return `${nameOf(offer.node)}: ${offer.state ?? 'no Redis'}, offset ${offer.offset}, ${count(offer.keys, 'key')}`;
}

function voteWords(vote) {
  const answer = vote.granted ? 'voted for' : `refused (${vote.why}) to vote for`;
  return `${nameOf(vote.by)} ${answer} ${nameOf(vote.to)}, epoch ${vote.epoch}`;
}

function list(title, lines) {
  if (lines.length === 0) return null;
  return el('div', {}, el('h3', {}, title), el('ul', {}, ...lines.map((line) => el('li', {}, line))));
}
