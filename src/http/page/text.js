// Formats numbers and times, and creates elements whose text is never interpreted as HTML.

/** Bytes, with at most three digits before the unit. */
export function bytes(count) {
  if (count === null || count === undefined) return 'unknown';
  if (count < 1000) return `${Math.round(count)} B`;
  const units = ['kB', 'MB', 'GB', 'TB', 'PB'];
  let value = count;
  let unit = -1;
  do {
    value /= 1000;
    unit += 1;
  } while (value >= 999.5 && unit < units.length - 1);
  return `${value < 9.95 ? value.toFixed(1) : Math.round(value)} ${units[unit]}`;
}

/** Milliseconds in a suitable unit. */
export function duration(ms) {
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  if (ms < 120_000) return `${Math.round(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  if (ms < 172_800_000) return `${Math.round(ms / 3_600_000)} h`;
  return `${Math.round(ms / 86_400_000)} days`;
}

/** How long ago, without a number that changes every second. */
export function ago(ms) {
  return ms < 5000 ? 'just now' : `${duration(Math.round(ms / 1000) * 1000)} ago`;
}

/** A time in the browser's time zone, with the date unless it is today. */
export function clockTime(at) {
  const time = new Date(at);
  if (Number.isNaN(time.getTime())) return 'at an unknown time';
  const pad = (number) => String(number).padStart(2, '0');
  const clock = `${pad(time.getHours())}:${pad(time.getMinutes())}:${pad(time.getSeconds())}`;
  if (time.toDateString() === new Date().toDateString()) return clock;
  return `${time.getFullYear()}-${pad(time.getMonth() + 1)}-${pad(time.getDate())} ${clock}`;
}

/** Shortens a long word by leaving out its middle, such as an IPv6 address in a box. */
export function shorten(word, max) {
  if (word.length <= max) return word;
  const half = Math.floor((max - 1) / 2);
  return `${word.slice(0, half)}…${word.slice(-half)}`;
}

/** `1 node`, `2 nodes`. */
export function count(number, noun) {
  return `${number} ${noun}${number === 1 ? '' : 's'}`;
}

/** Creates an HTML element. Strings among the children become text and are never parsed. */
export function el(tag, attributes = {}, ...children) {
  return populate(document.createElement(tag), attributes, children);
}

/** Creates an SVG element. */
export function svg(tag, attributes = {}, ...children) {
  return populate(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

function populate(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) node.setAttribute(name, value);
  }
  node.append(...children.filter((child) => child !== null && child !== undefined));
  return node;
}

/** Sets a text only if it differs, so that screen readers do not repeat it. */
export function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
  return node;
}

/** Updates the children of `host` to match `items`, and keeps the elements whose `key` stays. */
export function syncList(host, items, make, fill) {
  const known = new Map([...host.children].map((child) => [child.dataset.key, child]));
  items.forEach((item, at) => {
    const child = known.get(item.key) ?? make(item);
    child.dataset.key = item.key;
    known.delete(item.key);
    fill(child, item);
    if (host.children[at] !== child) host.insertBefore(child, host.children[at] ?? null);
  });
  for (const child of known.values()) child.remove();
}
