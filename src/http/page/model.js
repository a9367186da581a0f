// Texts and states for the page, from the status of a node. This module does not change the page.

import { byCause } from './problems.js';
import { bytes, clockTime, count, duration } from './text.js';

/** A node without a message for this long is shown as silent. */
const SILENT_MS = 5000;
/** Warning before one of the last two copies is drained. */
const LAST_COPY = '; then only one copy is left';
/** The kinds of transitions that begin an epoch. */
export const LEADERSHIPS = ['failover', 'switchover', 'leads', 'follows'];
/** States are shown by shape and by colour. */
export const MARKS = { good: '●', warn: '▲', bad: '✕' };
/** Labels for the phases of a transition. */
const PHASES = {
  prepare: 'preparing',
  hold: 'holding clients',
  handover: 'handing over',
  ask: 'asking other nodes',
  consent: 'collecting votes',
  freeze: 'detaching replicas',
  promote: 'promoting Redis',
  open: 'connecting clients',
};

/** The names of nodes by address, also of nodes that are gone. @type {Map<string, string>} */
const names = new Map();

/** The name of the node at this address, with or without a port; otherwise the address. */
export function nameOf(addr) {
  return names.get(addr) ?? names.get(splitAddr(addr ?? '').ip) ?? addr;
}

/** Nodes that share a name are shown by address. */
function rememberNames(all) {
  for (const it of all) {
    const same = all.filter((other) => other.names?.member === it.names?.member);
    if (same.length === 1 && it.names?.member) names.set(it.ip, it.names.member);
    else names.delete(it.ip);
  }
}

/** All nodes by name, and the master if it has no sidecar. */
export function nodes(status) {
  const own = node(status, {
    ip: status.node,
    names: status.names,
    own: true,
    role: status.role,
    priority: status.priority,
    stop: status.stop,
    redis: status.role === 'witness' || !status.redis.addr ? null : status.redis,
    silentMs: 0,
    reachable: true,
  });
  // A missing member has no address, so its name stands in for one.
  const missing = status.missing.map((names) => node(status, { ip: names.member, names, role: 'missing', redis: null, silentMs: Infinity }));
  const peers = status.peers.filter((peer) => !missing.some((it) => it.ip === peer.names?.member)).map((peer) => {
    const { ip } = splitAddr(peer.addr);
    const role = peer.role ?? 'unknown';
    const silentMs = peer.last_heard_ms ?? Infinity;
    return node(status, { ...peer, ip, own: false, role, silentMs });
  });
  const all = [own, ...peers, ...missing];
  rememberNames(all);
  all.sort((a, b) => compare(nameOf(a.ip), nameOf(b.ip)));
  if (status.master && !all.some((it) => it.master)) {
    const redis = { addr: status.master, up: true, role: 'master', current: true, state: 'complete' };
    const { ip } = splitAddr(status.master);
    const master = node(status, { ip, own: false, role: 'gone', redis, silentMs: 0, reachable: true });
    all.push({ ...master, key: `redis ${status.master}`, noSidecar: true });
  }
  return all;
}

function node(status, from) {
  const { ip, own, role, redis } = from;
  const silent = !own && (from.silentMs > SILENT_MS || from.reachable === false);
  // The node announced its stop, or its pod was replaced.
  const gone = silent && (role === 'draining' || from.listed === false);
  const master = redis !== null && redis.addr === status.master;
  const it = {
    key: own ? ip : (from.addr ?? ip),
    ip,
    names: from.names,
    own,
    role,
    redis,
    silent,
    gone,
    missing: role === 'missing',
    silentMs: from.silentMs,
    stop: from.stop,
    master,
    leads: status.leader === ip,
    lowPriority: from.priority === 0,
    standbySite: Boolean(status.standby),
    current: !silent && redis !== null && redis.up && (redis.current || (master && redis.role === 'master')),
    lag: redis === null || silent ? null : (redis.lag_bytes ?? null),
  };
  return { ...it, ...redisWords(it) };
}

/**
 * `state`: `good`, `warn` or `bad`. `words`: a short text that fits a box of the drawing. `problem`: what is wrong, as a
 * sentence. `feed`: its replication, `good`, `copying` or `none`.
 */
function redisWords(it) {
  const { redis } = it;
  const good = (words, feed = 'none') => ({ state: 'good', words, problem: '', feed });
  const warn = (words, problem, feed = 'none') => ({ state: 'warn', words, problem: `its Redis ${problem}`, feed });
  // An acting leader keeps using this Redis.
  if (it.silent && it.master) {
    return warn('master, no sidecar', 'is the master, and its sidecar does not answer');
  }
  if (it.gone) return good('stopped');
  if (it.silent) return { state: 'bad', words: 'no answer', problem: 'it does not answer', feed: 'none' };
  if (redis === null && it.role === 'witness') return good('no Redis');
  if (redis === null) return warn('unknown', 'is unknown');
  if (!redis.up) return { ...warn('does not answer', 'does not answer'), state: 'bad' };
  if (it.master) return good('master');
  if (redis.imports && it.standbySite && redis.link_up) return good('copies first site');
  if (redis.imports) return warn('importing', 'receives data from outside of the hive');
  if (redis.stored) return warn('loaded from disk', 'has only the data of its disk');
  if (redis.state === 'coming') return warn('copying', 'is receiving a full copy', 'copying');
  if (redis.state !== 'complete' && redis.keys > 0) return warn('unranked', 'has keys of unknown age');
  if (redis.state !== 'complete') return warn('empty', 'is empty and waits for a copy');
  if (redis.role === 'master') return warn('unused master', 'is a master without replicas');
  if (redis.current) return good('replica, in sync', 'good');
  if (redis.link_up) return warn('replica, catching up', 'is catching up', 'copying');
  return warn('replica, no link', 'has no connection to the master');
}

export function roleWords(it) {
  if (it.role === 'gone') return 'no sidecar';
  if (it.missing) return 'missing';
  if (it.gone) return 'stopped';
  if (it.silent) return `was ${it.role}`;
  const words = it.leads && it.role !== 'leader' ? `${it.role}, leads` : it.role;
  return it.lowPriority ? `${words}, standby` : words;
}

/** The node's answer to whether `it` may be drained now, in words: `{ safe: true | false, why }`. */
export function canDrain(it, all) {
  if (it.noSidecar) return { safe: false, why: 'it has no sidecar that could move the master' };
  if (it.missing) return { safe: false, why: 'it is missing' };
  if (it.gone) return { safe: false, why: 'it has already stopped' };
  if (!it.stop?.safe) return { safe: false, why: it.stop?.why ?? 'unknown' };
  if (it.role === 'witness') return { safe: true, why: 'a witness holds no data' };
  const copies = all.filter((other) => other !== it && other.current && !other.noSidecar).length;
  const last = copies === 1 && it.current ? LAST_COPY : '';
  const first = it.leads ? 'its leadership moves first' : 'it is not the master';
  return { safe: true, why: `${it.master ? 'the master moves first' : first}${last}` };
}

/** Which nodes may be drained, in one sentence. */
export function drainWords(all) {
  const results = all.filter((it) => !it.noSidecar && !it.gone && !it.missing).map((it) => [it, canDrain(it, all)]);
  const no = results.filter(([, advice]) => !advice.safe);
  if (no.length === 0) {
    const last = results.some(([, advice]) => advice.why.endsWith(LAST_COPY));
    return `yes, any one node at a time${last ? LAST_COPY : ''}`;
  }
  const reasons = new Set(no.map(([, advice]) => advice.why));
  if (no.length === results.length && reasons.size === 1) return `no: ${no[0][1].why}`;
  const some = no.slice(0, 3).map(([it, advice]) => `${nameOf(it.ip)} (${advice.why})`).join(', ');
  const more = no.length > 3 ? ` and ${no.length - 3} more` : '';
  return no.length === results.length ? `no: ${some}${more}` : `yes, except ${some}${more}`;
}

/** The problems, the most severe first, in the form of `byCause`. */
export function problems(status, all) {
  const found = byCause(status.diagnosis);
  // Very new problems are not in the diagnosis yet.
  for (const it of all) {
    const reported = status.diagnosis.some((problem) => problem.nodes.includes(it.ip));
    if (it.own || it.missing || it.state === 'good' || reported) continue;
    found.push({ outage: false, inProgress: false, text: `${nameOf(it.ip)}: ${it.problem}`, means: '', steps: [], effects: [], codes: [] });
  }
  return found;
}

/** Whether clients can write, in the words of `redis-hive status`. */
export function writesWords(status, outage) {
  if (status.standby) return 'Writes are refused: standby site';
  const isFull = status.diagnosis.some((it) => it.code === 'redis-full' && it.nodes.length === 0);
  if (!outage && status.route === 'forward') return isFull ? 'New clients are refused' : 'Writes work';
  const last = status.last_outage;
  return `Writes ${last && !last.until ? `have been down for ${duration(last.ms)}` : 'are down'} at ${nameOf(status.node)}`;
}

/** Why there is no master: the cause, if the node knows it. */
export function whyNoMaster(status) {
  const cause = problems(status, []).find((it) => it.codes.includes('no-leader'));
  return cause && cause.codes[0] !== 'no-leader' ? cause.text : 'an election is in progress';
}

/** The transition that made the current master, or else the oldest known one with this master. */
export function masterChange(status, transitions) {
  /** @type {any} */
  let found = null;
  for (const it of transitions.filter((entry) => LEADERSHIPS.includes(entry.kind)).reverse()) {
    if (status.master === null || it.to !== status.master) break;
    found = it;
    if (it.from !== it.to) break;
  }
  return found;
}

/** The reason for the transition from `masterChange`. */
export function whyWords(it) {
  if (it === null) return 'unknown: this node has seen no change';
  const took = it.took_ms === null ? '' : `, within ${duration(it.took_ms)}`;
  if (it.kind === 'switchover') return `switchover from ${nameOf(it.from)}`;
  if (it.kind === 'failover') return `failover from ${nameOf(it.from)}${took}${it.why ? `: ${it.why}` : ''}`;
  return it.from === null ? 'the first master that this node knew' : `same master as before: ${it.why || it.reason}`;
}

/** The data loss of a change: `{ state, words }` */
export function loss(it) {
  const lost = it?.bytes_given_up;
  const moved = ['failover', 'switchover'].includes(it?.kind);
  const good = (words) => ({ state: 'good', words });
  if (!moved && lost > 0) return { state: 'bad', words: `${lost} bytes that only another leader had` };
  if (!moved) return good(it?.from ? 'none: same master as before' : 'none that this node knows of');
  if (lost > 0) {
    return { state: 'bad', words: `${lost} bytes that the old master had reported and the new one lacks` };
  }
  if (it.kind === 'switchover') return good('none');
  if (lost === 0) return good('none that the old master had reported');
  return { state: 'warn', words: 'unknown to this node: see the page of the leader' };
}

/** What `--sync-replicas` does for writes now, and when it last made them wait: `{ state, words }` */
export function copies(sync) {
  const enough = sync.confirming >= sync.needed;
  if (enough && !sync.in_force) return { state: 'warn', words: `${count(sync.needed, 'replica')} needed; not yet confirmed by all members` };
  const took = enough && sync.confirm_us ? ` in ${(sync.confirm_us / 1000).toFixed(1)} ms` : '';
  const now = `${count(sync.needed, 'replica')} needed, ${sync.confirming} can confirm${took}`;
  const last = sync.last_wait;
  if (!last) return { state: enough ? 'good' : 'bad', words: now };
  const time = last.until ? `waited from ${clockTime(last.since)} to ${clockTime(last.until)}` : `have waited since ${clockTime(last.since)}`;
  return { state: enough ? 'good' : 'bad', words: `${now}. Writes ${time}` };
}

/** The memory of a Redis against the limit that it reaches first: `{ state, words }` */
export function memory(memory) {
  if (!memory) return { state: 'good', words: 'unknown' };
  const { used, max, limit, system } = memory;
  const [most, what] = max > 0 ? [max, 'maxmemory'] : [limit || system, 'memory'];
  const part = most > 0 ? ` of ${bytes(most)} ${what}, ${Math.round((100 * used) / most)} %` : '';
  return { state: most > 0 && used > 0.9 * most ? 'warn' : 'good', words: `${bytes(used)}${part}` };
}

/** The newest backup that this node knows of, or null if no node writes any. */
export function backup(status) {
  const own = status.backup;
  const has = (it, word) => it.backups?.includes(word);
  const fresh = status.peers.find((it) => has(it, 'fresh')) ?? status.peers.find((it) => has(it, 'kept'));
  if (!own && !fresh && !status.peers.some((it) => has(it, 'able'))) return null;
  if (own?.running) return 'one is being written';
  if (own?.file) return `${duration(own.age_seconds * 1000)} ago, ${bytes(own.bytes)}`;
  return fresh ? `at ${nameOf(splitAddr(fresh.addr).ip)}` : 'none yet';
}

/** A transition in one line. */
export function headline(it) {
  if (it.kind === 'resigned') return `stepped down as leader${it.from ? `, master was ${nameOf(it.from)}` : ''}`;
  if (it.kind === 'requested') return 'answered a request';
  if (it.kind === 'paused') return 'no failover until resumed';
  if (it.kind === 'resumed') return 'failovers are possible again';
  if (it.kind === 'restored' || it.kind === 'imported') return it.reason;
  if (it.from !== null && it.from !== it.to) return `${nameOf(it.from)} → ${nameOf(it.to)}`;
  return it.from === it.to ? `same master, ${nameOf(it.to)}` : `master is ${nameOf(it.to)}`;
}

/** Epoch, durations and loss of a transition. */
export function costs(it) {
  const parts = [`epoch ${it.epoch}`];
  if (it.took_ms !== null) parts.push(`took ${duration(it.took_ms)}`);
  if (it.held_us) parts.push(`clients of this node waited ${duration(it.held_us / 1000)}`);
  if (['failover', 'switchover'].includes(it.kind) || it.bytes_given_up > 0) {
    const lost = it.bytes_given_up;
    parts.push(lost === null ? 'loss unknown' : `lost ${bytes(lost)}`);
  }
  return parts;
}

/** The phases of a transition, in words. */
export function phases(it) {
  return (it.phases ?? []).map((phase) => `${PHASES[phase.name] ?? phase.name} ${duration(phase.us / 1000)}`);
}

/** URL of another node's page, on the same port as this page. */
export function pageUrl(ip, port) {
  return `http://${ip.includes(':') ? `[${ip}]` : ip}${port ? `:${port}` : ''}/`;
}

/** IP and port of `10.0.0.1:6390` or `[fd00::1]:6390`. */
export function splitAddr(addr) {
  const at = addr.lastIndexOf(':');
  return { ip: addr.slice(0, at).replace(/^\[|\]$/g, ''), port: addr.slice(at + 1) };
}

/** Orders names and addresses numerically: 10.0.0.9 before 10.0.0.10. */
function compare(a, b) {
  return a.localeCompare(b, 'en', { numeric: true });
}
