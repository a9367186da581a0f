// Writes, traffic and lag over the last minutes, as lines.

import { bytes, duration, el, setText, svg } from './text.js';

const WINDOW_MS = 5 * 60_000;
/** Rates are averaged over this time, because offsets arrive unevenly, with heartbeats. */
const RATE_SPAN_MS = 2500;
/** Samples that are further apart leave a gap in the line. */
const GAP_MS = 6000;
/** With more replicas only the largest lag is drawn. */
const MAX_LINES = 5;
const SIZE = { height: 110, left: 58, right: 8, top: 8, bottom: 18 };

const samples = [];

/** Takes a sample of the status at the time `at`, in milliseconds. */
export function addSample(status, nodes, at) {
  const behind = nodes.filter((it) => !it.master && it.lag !== null);
  samples.push({
    at,
    run: status.incarnation,
    master: status.master,
    offset: masterOffset(status, nodes),
    up: status.proxy.bytes_up,
    down: status.proxy.bytes_down,
    lags: new Map(behind.map((it) => [it.ip, it.lag])),
  });
  while (samples[0].at < at - WINDOW_MS - GAP_MS) samples.shift();
}

/** Inserts the data from before the page was opened (`/page/history`). */
export function addHistory(history, now) {
  const first = samples[0]?.at ?? now;
  const newest = history.rows.at(-1)?.[1];
  const old = history.rows.map(([ago, generation, offset, up, down, lags, most]) => {
    const named = history.replicas.map((name, at) => [name, lags[at]]);
    return {
      at: now - ago,
      run: history.run,
      master: generation === newest ? history.master : generation,
      offset,
      up,
      down,
      lags: new Map([...named, ['the last one', most]].filter(([, lag]) => lag !== null)),
    };
  });
  samples.unshift(...old.filter((it) => it.at < first));
}

/** Local offset plus lag is the master's offset, even if its sidecar is silent. */
function masterOffset(status, nodes) {
  const { offset, lag_bytes: lag } = status.redis;
  if (lag !== null) return offset + lag;
  return nodes.find((it) => it.master)?.redis.offset ?? null;
}

/** Draws all charts into `host`; the right edge is `now`. */
export function drawCharts(host, now) {
  const rate = (value) => `${bytes(value)}/s`;
  const writes = [{ name: 'writes', points: rates('offset', 'master') }];
  const traffic = [
    { name: 'from clients', points: rates('up', 'run') },
    { name: 'to clients', points: rates('down', 'run') },
  ];
  const charts = [
    { key: 'writes', title: 'Writes (the master’s stream)', format: rate, lines: writes },
    { key: 'traffic', title: 'Clients of this node', format: rate, lines: traffic },
    { key: 'lag', title: 'Replication lag', format: bytes, lines: lagLines() },
  ];
  for (const chart of charts) {
    let figure = [...host.children].find((it) => it.dataset.key === chart.key);
    if (!figure) {
      figure = el('figure', { 'data-key': chart.key }, el('figcaption'), el('div', { class: 'plot' }));
      host.append(figure);
    }
    fill(figure, chart, now);
  }
}

/** Growth of the counter `name` per second, with gaps where the field `same` changes. */
function rates(name, same) {
  const points = [];
  let back = 0;
  samples.forEach((sample, at) => {
    while (samples[back].at < sample.at - RATE_SPAN_MS && back < at - 1) back += 1;
    const before = samples[back];
    const comparable = before[same] === sample[same] && sample.at - before.at < GAP_MS && before !== sample;
    const grown = comparable && sample[name] !== null && before[name] !== null && sample[name] >= before[name];
    points.push([sample.at, grown ? ((sample[name] - before[name]) * 1000) / (sample.at - before.at) : null]);
  });
  return points;
}

function lagLines() {
  const names = [...new Set(samples.flatMap((sample) => [...sample.lags.keys()]))].sort();
  if (names.length <= MAX_LINES) {
    return names.map((name) => ({ name, points: samples.map((it) => [it.at, it.lags.get(name) ?? null]) }));
  }
  const most = (it) => (it.lags.size > 0 ? Math.max(...it.lags.values()) : null);
  return [{ name: 'largest lag', points: samples.map((it) => [it.at, most(it)]) }];
}

function fill(figure, { title, format, lines }, now) {
  const [caption, plotted] = figure.children;
  const values = lines.flatMap((it) => it.points.map(([, value]) => value)).filter((value) => value !== null);
  const top = roundUp(Math.max(0, ...values));
  const latest = (it) => it.points.at(-1)?.[1] ?? null;
  const current = lines.map((it) => [it.name, latest(it) === null ? '–' : format(latest(it))]);
  if (caption.children.length === 0) caption.append(el('strong'), el('span', { class: 'legend' }));
  setText(caption.children[0], title);
  legend(caption.children[1], current);
  const width = Math.max(220, plotted.clientWidth);
  const x = (at) => SIZE.left + (1 - (now - at) / WINDOW_MS) * (width - SIZE.left - SIZE.right);
  const y = (value) => SIZE.height - SIZE.bottom - (value / top) * (SIZE.height - SIZE.top - SIZE.bottom);
  const most = values.length > 0 ? `; at most ${format(Math.max(...values))} in the last ${duration(WINDOW_MS)}` : '';
  const label = `${title}: now ${current.map((it) => it.join(' ')).join(', ') || 'nothing'}${most}`;
  const { height } = SIZE;
  const attributes = { role: 'img', 'aria-label': label, viewBox: `0 0 ${width} ${height}`, width, height };
  const drawn = lines.flatMap((it, at) => line(it.points, at, x, y));
  plotted.replaceChildren(svg('svg', attributes, ...frame(width, y, top, format), ...drawn));
}

function legend(host, entries) {
  while (host.children.length > entries.length) host.lastChild.remove();
  entries.forEach(([name, value], at) => {
    if (!host.children[at]) host.append(el('span', { class: `key line-${at}` }, el('i'), el('span')));
    setText(host.children[at].lastChild, entries.length === 1 ? value : `${name} ${value}`);
  });
}

function frame(width, y, top, format) {
  const grid = (value) => svg('path', { class: 'grid', d: `M${SIZE.left} ${y(value)}H${width - SIZE.right}` });
  const label = (x, y, kind, words) => svg('text', { class: `axis ${kind}`, x, y }, words);
  const mark = (value) => label(SIZE.left - 5, y(value) + 4, 'end', format(value));
  const below = (x, kind, words) => label(x, SIZE.height - 4, kind, words);
  const times = [below(SIZE.left, 'start', '5 min ago'), below(width - SIZE.right, 'end', 'now')];
  return [grid(0), grid(top / 2), grid(top), mark(0), mark(top), ...times];
}

/** A line with gaps where values are missing. A single point is a dot. */
function line(points, at, x, y) {
  let path = '';
  let before = null;
  for (const [when, value] of points) {
    if (value === null || x(when) < SIZE.left) {
      before = null;
      continue;
    }
    const joined = before !== null && when - before < GAP_MS;
    path += `${joined ? 'L' : 'M'}${x(when).toFixed(1)} ${y(value).toFixed(1)}${joined ? '' : 'h.1'}`;
    before = when;
  }
  return path ? [svg('path', { class: `line line-${at}`, d: path })] : [];
}

/** Rounds up to 1, 2, 5, 10, 20 and so on. */
function roundUp(most) {
  if (most <= 0) return 100;
  const power = 10 ** Math.floor(Math.log10(most));
  return [1, 2, 5].map((it) => it * power).find((it) => it >= most) ?? 10 * power;
}
