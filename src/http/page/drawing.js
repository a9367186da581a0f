// The drawing of the hive: the master on top, the other nodes below, an arrow to each replica.

import { MARKS, nameOf, roleWords } from './model.js';
import { bytes, shorten, svg } from './text.js';

const BOX = { width: 164, height: 82 };
const GAP = { x: 22, y: 40 };
const EDGE = 6;
/** Maximum number of characters in a box. */
const NAME_MAX = 18;
const ROLE_MAX = 24;

/** Draws the nodes into `host`, using its full width. */
export function drawHive(host, nodes) {
  const width = Math.max(host.clientWidth, BOX.width + 2 * EDGE);
  const master = nodes.find((it) => it.master);
  const others = nodes.filter((it) => it !== master);
  const key = JSON.stringify([width, nodes.map(appearance)]);
  if (host.dataset.drawn === key) return;
  host.dataset.drawn = key;
  const fit = Math.floor((width - 2 * EDGE + GAP.x) / (BOX.width + GAP.x));
  const columns = Math.max(1, Math.min(others.length, fit));
  const rows = Math.ceil(others.length / columns);
  const top = master ? BOX.height + GAP.y : 0;
  const height = top + rows * (BOX.height + GAP.y) - (rows > 0 ? GAP.y : 0) + 2 * EDGE;
  // The last row is aligned with the others, so that lines fit between the columns.
  const start = (width - columns * (BOX.width + GAP.x) + GAP.x) / 2;
  const places = others.map((it, at) => {
    const row = Math.floor(at / columns);
    const x = start + (at % columns) * (BOX.width + GAP.x);
    return { it, row, x, y: EDGE + top + row * (BOX.height + GAP.y) };
  });
  const from = { x: (width - BOX.width) / 2, y: EDGE };
  const picture = svg('svg', {
    role: 'img',
    'aria-label': altText(master, others),
    viewBox: `0 0 ${width} ${height}`,
    width,
    height,
  }, arrowHeads());
  // Arrows of replicas with problems are drawn on top.
  const order = { none: 2, copying: 1, good: 0 };
  const replicas = [...places].sort((a, b) => order[a.it.feed] - order[b.it.feed]);
  if (master) picture.append(...replicas.map((place) => arrow(from, place, columns > 1 || rows === 1)));
  if (master) picture.append(box(master, from));
  picture.append(...places.map((place) => box(place.it, place)));
  host.replaceChildren(picture);
}

function appearance(it) {
  return [it.key, nameOf(it.ip), roleWords(it), it.words, it.state, it.feed, it.own, it.master, lagLine(it)];
}

/** Text alternative for screen readers. The table has the details. */
function altText(master, others) {
  const replicas = others.filter((it) => it.feed === 'good').length;
  const head = master ? `Master ${nameOf(master.ip)}` : 'No master';
  return `${head}; ${replicas} of ${others.length} other nodes have a replica in sync. Details are in the table.`;
}

function arrowHeads() {
  const head = (name) => svg('marker', {
    id: `head-${name}`, viewBox: '0 0 10 10', refX: 9, refY: 5, markerWidth: 7, markerHeight: 7, orient: 'auto',
  }, svg('path', { d: 'M0 0L10 5L0 10z', class: `head ${name}` }));
  return svg('defs', {}, head('good'), head('copying'));
}

/** A line from the master along the rows and between the columns, so that it crosses no box. */
function arrow(from, { it, row, x, y }, between) {
  const start = { x: from.x + BOX.width / 2, y: from.y + BOX.height };
  const target = x + BOX.width / 2;
  const gutter = start.y + GAP.y / 2;
  let path = `M${start.x} ${start.y}V${gutter}`;
  if (row > 0) path += `H${between ? x - GAP.x / 2 : Math.max(2, x - 8)}V${y - GAP.y / 2}`;
  path += `H${target}V${y - 3}`;
  const head = it.feed === 'none' ? null : `url(#head-${it.feed})`;
  return svg('path', { d: path, class: `feed ${it.feed}`, 'marker-end': head });
}

function box(it, { x, y }) {
  const middle = x + BOX.width / 2;
  const label = (dy, kind, words) => svg('text', { x: middle, y: y + dy, class: kind }, words);
  const kinds = `node ${it.state}${it.master ? ' master' : ''}${it.noSidecar ? ' ghost' : ''}`;
  return svg('g', { class: kinds },
    svg('title', {}, `${it.ip}: ${roleWords(it)}; Redis: ${it.words}`),
    svg('rect', { x, y, width: BOX.width, height: BOX.height, rx: 9 }),
    label(21, 'name', `${MARKS[it.state]} ${shorten(nameOf(it.ip), NAME_MAX)}`),
    label(40, 'role', shorten(it.own ? `${roleWords(it)} · this node` : roleWords(it), ROLE_MAX)),
    label(57, 'redis', it.words),
    label(73, 'lag', lagLine(it)));
}

function lagLine(it) {
  if (it.master) return it.state === 'bad' ? '' : 'accepts writes';
  if (it.lag === null) return '';
  return `${bytes(it.lag)} behind`;
}
