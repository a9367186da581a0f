// The page of a Redis Cluster: polls the status of this node, and shows it.

import { byCause, dataSetWords, isLoss, listProblems } from './problems.js';
import { clockTime, count, el, setText, svg, syncList } from './text.js';

const SLOTS = 16384;
const COLOURS = 5;
const POLL_MS = 1000;
/** The node itself waits 2 s for a silent sidecar. */
const TIMEOUT_MS = 5000;
/** The element with this id, which `cluster.html` always has. */
const find = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const number = (value) => value.toLocaleString('en');
const colour = (shard) => `shard-${shard % COLOURS}`;
const inService = (node) => node.state === 'master' || node.state === 'replica';

/** The last answer of `/status`. @type {any} */
let status = null;
let answeredAt = Date.now();

async function poll() {
  let next = /** @type {any} */ (null);
  try {
    const response = await fetch('status', { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
    if (response.ok) next = await response.json();
  } catch {
    // The page shows that the node does not answer.
  }
  setTimeout(poll, POLL_MS);
  showLink(next === null);
  if (next === null) return;
  // A sidecar without DNS knows nothing about the shards.
  next.unknown = next.diagnosis.some((it) => it.code === 'cluster-dns-fails');
  if (next.unknown) next.shards = [];
  for (const { nodes, missing } of next.shards) {
    nodes.push(...missing.map(({ member, machine }) => ({ name: member, machine, state: 'missing', address: '' })));
    nodes.sort((a, b) => a.name.localeCompare(b.name));
  }
  [status, answeredAt] = [next, Date.now()];
  setText(find('name'), status.name);
  setText(find('where'), `Redis Cluster of ${count(status.wanted_shards, 'shard')}`);
  showProblems();
  showResize();
  showShards();
  showMachines();
}

function nodes() {
  return (status?.shards ?? []).flatMap(({ shard, nodes }) => nodes.map((node) => ({ ...node, shard })));
}

/** Replaces the children of `host`, unless they are the same: a selection of their text then stays. */
function setChildren(host, ...children) {
  const next = host.cloneNode();
  next.append(...children);
  if (!next.isEqualNode(host)) host.replaceChildren(...next.childNodes);
}

function showLink(lost) {
  find('live').dataset.state = lost ? 'lost' : 'live';
  setText(find('live'), lost ? 'no answer' : 'live');
  document.body.classList.toggle('stale', lost);
  find('lost').hidden = !lost;
  find('problems').hidden = lost;
  if (!lost) return;
  document.title = '✕ no answer';
  setText(find('lost-since'), `The last answer came at ${clockTime(answeredAt)}. The page keeps trying.`);
  const link = ({ name, address }) => {
    const host = address.includes(':') ? `[${address}]` : address;
    return el('li', {}, el('a', { href: `http://${host}:${location.port || 6391}/` }, name));
  };
  setChildren(find('lost-links'), ...nodes().filter((node) => node.address && node.address !== location.hostname).map(link));
}

function showProblems() {
  const { warnings } = status;
  const causes = byCause(status.diagnosis);
  const waits = causes.filter((it) => it.inProgress);
  const problems = status.problems.filter((text) => !waits.some((it) => it.text === text || it.effects.includes(text)));
  const down = SLOTS - status.writable_slots;
  const loss = causes.some(isLoss) ? 'Data was lost · ' : '';
  const state = down > 0 || loss ? 'bad' : problems.length + warnings.length > 0 ? 'warn' : 'good';
  const mark = { good: '✓', warn: '▲', bad: '✕' }[state];
  const writes = down > 0 ? `${number(down)} of ${number(SLOTS)} slots take no writes` : 'All slots take writes';
  const words = [`${mark} ${loss}${status.unknown ? 'The state of the cluster is not known here' : writes}`, problems.length > 0 ? count(problems.length, 'problem') : 'no problems'];
  if (warnings.length > 0) words.push(count(warnings.length, 'warning'));
  find('problems').dataset.state = state;
  setText(find('summary'), words.join(' · '));
  document.title = `${words.join(' · ')} · ${status.name}`;
  const progress = waits.map((it) => ({ text: `In progress: ${it.text}`, outage: false, means: '', steps: [], effects: [], codes: [] }));
  listProblems(find('problem-list'), [...causes.filter((it) => !it.inProgress), ...progress]);
}

function showResize() {
  const left = status.misplaced_slots;
  find('resize').hidden = left === 0;
  find('resize-bar').setAttribute('value', String(SLOTS - left));
  setText(find('resize-title'), `Resize to ${count(status.wanted_shards, 'shard')}`);
  setText(find('resize-text'), `${number(SLOTS - left)} slots are in their place, and ${number(left)} still have to move.`);
}

function showShards() {
  setText(find('data'), `Data set: ${dataSetWords(status.data_set)}`);
  const outline = ([first, last]) => `M${first} 0H${last + 1}V1H${first}Z`;
  const area = (it) => {
    const attributes = { class: it.writable_slots > 0 ? colour(it.shard) : 'down', d: it.ranges.map(outline).join('') };
    return svg('path', attributes, svg('title', {}, `shard ${it.shard}`));
  };
  setChildren(find('slots'), ...status.shards.map(area));
  const columns = [...find('columns').children];
  const cell = (column, at) => {
    const attributes = { role: at ? 'cell' : 'rowheader', class: column.className, 'data-label': column.textContent };
    return el(at ? 'td' : 'th', attributes);
  };
  const shards = status.shards.map((it) => ({ ...it, key: String(it.shard) }));
  const newRow = (it) => el('tr', { role: 'row', class: colour(it.shard) }, ...columns.map(cell));
  syncList(find('shards'), shards, newRow, (row, it) => {
    shardCells(it).forEach((content, at) => {
      setChildren(row.children[at], content);
    });
  });
}

function shardCells({ shard, slots, writable_slots: writable, master_change: change, nodes }) {
  const master = nodes.find((node) => node.state === 'master');
  const describe = (node) => {
    const details = [node === master ? '' : node.state, node.address].filter(Boolean).join(', ');
    return el('div', { 'data-state': inService(node) ? null : 'warn' }, node.name, el('small', {}, details));
  };
  return [
    String(shard),
    slots === 0 ? 'no slots' : writable > 0 ? 'yes' : el('span', { 'data-state': 'bad' }, '✕ no'),
    number(slots),
    master ? number(master.keys) : 'unknown',
    master ? describe(master) : 'none answers',
    el('div', {}, ...nodes.filter((node) => node !== master).map(describe)),
    change ? el('div', {}, clockTime(change.at), el('small', {}, change.reason)) : 'unknown',
  ];
}

function showMachines() {
  const all = nodes();
  const box = (machine) => {
    const there = all.filter((node) => node.machine === machine);
    const masters = count(there.filter((node) => node.state === 'master').length, 'master');
    const line = (node) => {
      const attributes = { class: colour(node.shard), 'data-state': inService(node) ? node.state : 'warn' };
      return el('p', attributes, `${node.name}: ${node.state}`);
    };
    return el('section', {}, el('h3', {}, `${machine || 'Unknown machine'} · ${masters}`), ...there.map(line));
  };
  setChildren(find('machines'), ...[...new Set(all.map((node) => node.machine))].sort().map(box));
}

poll();
