// The main script of the page: shows the status and the transitions of the node.

import { addHistory, addSample, drawCharts } from './charts.js';
import { watchClients } from './clients.js';
import { showDetails } from './details.js';
import { drawHive } from './drawing.js';
import { listen } from './live.js';
import * as model from './model.js';
import { byCause, dataSetWords, isLoss, listProblems } from './problems.js';
import { ago, bytes, clockTime, count, duration, el, setText, shorten, syncList } from './text.js';

const MAX_TRANSITIONS = 256;
/** Older transitions are not announced to screen readers. */
const NEWS_MS = 10_000;
/** Minimum time between two samples for the charts. */
const SAMPLE_MS = 900;
const UNKNOWN = 'unknown now';
/** The element with this id, which `index.html` always has. */
const find = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** The last answer of `/status`. @type {any} */
let status = null;
let link = { state: 'connecting', since: Date.now() };
/** How far the clock of the node is ahead of the browser's, in milliseconds. */
let ahead = 0;
let sampledAt = 0;
/** Requests per second at this node, between the last two samples. @type {number | null} */
let rate = null;
let counted = { at: 0, run: '', requests: 0 };
let drawDue = false;
/** Transitions by `RUN-SEQ`: their numbers restart with the sidecar. */
const transitions = new Map();

function onStatus(next) {
  const before = status;
  status = next;
  const at = Date.parse(next.at);
  ahead = Number.isNaN(at) ? 0 : at - Date.now();
  const now = Date.now();
  if (now - sampledAt >= SAMPLE_MS) {
    sampledAt = now;
    measure(now);
    addSample(status, model.nodes(status), now);
  }
  if (before && before.master !== next.master) {
    announce(next.master ? `The master is ${model.nameOf(next.master)}` : 'There is no master');
  }
  render();
}

function measure(at) {
  const { requests } = status.proxy;
  const known = counted.run === status.incarnation;
  rate = known ? Math.max(0, (1000 * (requests - counted.requests)) / (at - counted.at)) : null;
  counted = { at, run: status.incarnation, requests };
}

/** Loads the data from before the page was opened. Without an answer the charts begin empty. */
async function loadHistory() {
  const response = await fetch('page/history', { cache: 'no-store', signal: AbortSignal.timeout(3000) });
  if (!response.ok) return;
  addHistory(await response.json(), Date.now());
  render();
}

function onTransition(run, transition) {
  const key = `${run}-${transition.seq}`;
  const known = transitions.get(key);
  // An amended transition arrives again in full, and replaces the old one.
  transitions.set(key, { ...transition, key, run });
  const old = [...transitions.keys()].slice(0, Math.max(0, transitions.size - MAX_TRANSITIONS));
  for (const it of old) transitions.delete(it);
  const age = Date.now() + ahead - Date.parse(transition.at);
  if (status !== null && !known && age < NEWS_MS) announce(`${transition.kind}: ${model.headline(transition)}`);
  render();
}

function onLink(state, since) {
  const changed = link.state !== state;
  link = { state, since };
  if (changed) render();
}

/** Announces a text to screen readers. */
function announce(words) {
  find('news').textContent = words;
}

/** Redraws the page, at most once per animation frame. */
function render() {
  if (drawDue) return;
  drawDue = true;
  requestAnimationFrame(() => {
    drawDue = false;
    show();
  });
}

function show() {
  showLink();
  if (status === null) return;
  const all = model.nodes(status);
  const history = ordered();
  setText(find('name'), status.name.replace(/\.$/, ''));
  setText(find('where'), `redis-hive ${status.version}, seen from ${model.nameOf(status.node)}`);
  showProblems(all);
  showAnswers(all, history);
  drawHive(find('drawing'), all);
  showNodes(all);
  drawCharts(find('charts'), link.state === 'lost' ? Math.max(Date.now(), sampledAt) : sampledAt);
  showTimeline(history);
}

/** Sorts by time, and by number if a run has two transitions at the same time. */
function ordered() {
  const byTime = (a, b) => a.at.localeCompare(b.at) || a.seq - b.seq;
  return [...transitions.values()].sort(byTime);
}

function showLink() {
  const lost = link.state === 'lost';
  const words = { connecting: 'connecting', live: 'live', polling: 'updated every 2 s', lost: 'no answer' };
  find('live').dataset.state = link.state;
  setText(find('live'), words[link.state]);
  document.body.classList.toggle('stale', lost);
  find('lost').hidden = !lost;
  find('problems').hidden = lost;
  if (!lost) return;
  const since = Date.now() - link.since;
  const node = status === null ? 'this node' : status.node;
  setText(find('lost-since'), `The last answer of ${node} came at ${clockTime(link.since)}. The page keeps trying.`);
  document.title = `✕ no answer for ${duration(since)}`;
  const others = status === null ? [] : model.nodes(status).filter((it) => !it.own && !it.noSidecar && !it.missing);
  // Nodes that were reachable come first.
  others.sort((a, b) => a.silent - b.silent);
  syncList(find('lost-links'), others, () => el('li', {}, el('a')), (item, it) => {
    const name = model.nameOf(it.ip);
    const words = it.silent ? `${name} (did not answer)` : name;
    setHref(setText(item.firstChild, `page of ${words}`), it);
  });
}

function setHref(anchor, it) {
  const target = model.pageUrl(it.ip, location.port);
  if (anchor.getAttribute('href') !== target) anchor.setAttribute('href', target);
}

function showProblems(all) {
  const found = model.problems(status, all);
  const outage = found.some((it) => it.outage);
  const warnings = byCause(status.warnings ?? []);
  const loss = warnings.some(isLoss) && 'Data was lost';
  const state = outage || loss ? 'bad' : found.length + warnings.length > 0 ? 'warn' : 'good';
  const mark = { good: '✓', warn: '▲', bad: '✕' }[state];
  const counts = [found.length ? count(found.length, 'problem') : 'no problems', warnings.length && count(warnings.length, 'warning')];
  const words = `${mark} ${[loss, model.writesWords(status, outage), ...counts].filter(Boolean).join(' · ')}`;
  find('problems').dataset.state = state;
  setText(find('summary'), words);
  listProblems(find('problem-list'), [...found, ...warnings]);
  if (link.state !== 'lost') document.title = `${words} · ${status.name.replace(/\.$/, '')}`;
}

function showAnswers(all, history) {
  const transition = model.masterChange(status, history);
  const master = all.find((it) => it.master);
  const actingLeader = status.leader === null || master?.leads ? '' : `, led by ${model.nameOf(status.leader)}`;
  const name = model.nameOf(status.master);
  setText(find('master'), status.master === null ? 'none' : name === status.master ? name : `${name} (${status.master})`);
  find('answers').dataset.state = master && master.state === 'good' ? 'good' : 'bad';
  const now = Date.now() + ahead;
  // A node that has only found the master after its own start does not know when that began.
  const earlier = transition?.kind === 'follows' && transition.cause === 'started' ? ' or earlier' : '';
  const since = transition === null ? 'not known' : `${clockTime(transition.at)}, ${ago(now - Date.parse(transition.at))}${earlier}`;
  setText(find('since'), status.master === null ? '–' : `${since}, epoch ${status.epoch}${actingLeader}`);
  const change = status.change ? `${status.change}. ` : '';
  const why = status.master === null ? model.whyNoMaster(status) : model.whyWords(transition);
  setText(find('why'), `${change}${why}`);
  setText(find('data'), dataSetWords(status.data_set));
  const lostAt = status.data_set?.loss?.at;
  const lost = lostAt ? { words: `yes, ${ago(now - Date.parse(lostAt))}`, state: 'bad' } : model.loss(transition);
  setText(find('loss'), status.master === null ? '–' : lost.words).dataset.state = lost.state;
  setText(find('mode'), status.mode ?? 'durable or persistent');
  if (status.sync) {
    const copies = model.copies(status.sync);
    /** @type {HTMLElement} */ (find('copies').parentElement).hidden = false;
    setText(find('copies'), copies.words).dataset.state = copies.state;
  }
  const used = model.memory(status.redis.memory);
  setText(find('memory'), used.words).dataset.state = used.state;
  setText(find('keys'), master?.redis?.keys === undefined ? 'unknown' : master.redis.keys.toLocaleString('en'));
  const backup = model.backup(status);
  setText(find('backup'), backup ?? 'none by the sidecars');
  // The last known state does not show what is safe now.
  setText(find('drain'), link.state === 'lost' ? UNKNOWN : model.drainWords(all));
  const { proxy } = status;
  const routes = { forward: '', hold: '; all wait for a master', refuse: '; all are refused' };
  const readers = proxy.read ? `, ${count(proxy.read.clients, 'reader')} of the ${proxy.read.local ? 'local copy' : 'master'}` : '';
  const load = rate === null ? '' : `, ${count(Math.round(rate), 'request')} a second`;
  setText(find('clients'), `${count(proxy.clients, 'writer')}${readers}${load}${routes[status.route]}`);
}

const COLUMNS = ['Node', 'Role', 'Redis', 'Lag', 'Last message', 'Safe to drain'];

function nodeRow(it) {
  const cell = (name, at) => el(at === 0 ? 'th' : 'td', {
    role: at === 0 ? 'rowheader' : 'cell',
    scope: at === 0 ? 'row' : null,
    class: at === 3 || at === 4 ? 'number' : null,
    'data-label': name,
  });
  const row = el('tr', { role: 'row' }, ...COLUMNS.map(cell));
  row.firstChild.append(it.own || it.noSidecar || it.missing ? el('span') : el('a'), el('small', { class: 'quiet' }));
  return row;
}

function showNodes(all) {
  syncList(find('nodes'), all, nodeRow, (row, it) => {
    const [name, role, redis, lag, heard, safe] = row.children;
    row.dataset.state = it.state;
    const known = model.nameOf(it.ip);
    setText(name.firstChild, shorten(known, 39));
    const machine = it.names?.machine ? ` on ${it.names.machine}` : '';
    setText(name.lastChild, known === it.ip ? machine : ` ${it.ip}${machine}`);
    if (name.firstChild.tagName === 'A') setHref(name.firstChild, it);
    setText(role, it.own ? `${model.roleWords(it)} (this node)` : model.roleWords(it));
    setText(redis, `${model.MARKS[it.state]} ${it.words}`);
    setText(lag, it.master || it.redis === null ? '–' : bytes(it.lag));
    const silent = Number.isFinite(it.silentMs) ? ago(it.silentMs) : 'never';
    setText(heard, it.own || it.noSidecar || it.missing ? '–' : silent);
    const advice = link.state === 'lost' ? null : model.canDrain(it, all);
    setText(safe, advice === null ? UNKNOWN : `${advice.safe ? 'yes' : 'no'}: ${advice.why}`);
    safe.dataset.state = advice?.safe ? 'good' : 'warn';
  });
}

function showTimeline(history) {
  find('timeline-note').hidden = history.length > 0;
  syncList(find('timeline'), [...history].reverse(), entry, (item, it) => {
    const [head, what, cost, why] = item.firstChild.children;
    item.className = it.kind;
    head.firstChild.setAttribute('datetime', it.at);
    setText(head.firstChild, clockTime(it.at));
    setText(head.children[1], it.kind);
    setText(what, model.headline(it));
    setText(cost, model.costs(it).join(' · '));
    const words = it.why && it.kind !== 'resigned' ? `${it.why} – ${it.reason}` : it.reason;
    setText(why, words);
    cost.classList.toggle('lossy', it.bytes_given_up > 0);
    item.querySelector('details').hidden = !model.LEADERSHIPS.includes(it.kind);
  });
}

function entry(it) {
  const more = el('details', {}, el('summary', {}, 'Details'), el('div', { class: 'more' }));
  more.addEventListener('toggle', () => {
    if (more.open) showDetails(more.lastChild, it, status?.incarnation);
  });
  return el('li', {}, el('div', { class: 'entry' },
    el('p', { class: 'when' }, el('time'), el('span', { class: 'kind' })),
    el('p', { class: 'what' }), el('p', { class: 'cost' }), el('p', { class: 'quiet' }), more));
}

loadHistory().catch(() => {});
watchClients(find('client-list'));
listen({ status: onStatus, transition: onTransition, link: onLink });
// Redraws ages and charts although no event has arrived.
setInterval(render, 1000);
addEventListener('resize', render);
