// The table of clients. It asks the node only while the table is open.

import { bytes, count, duration, el, setText, shorten, syncList } from './text.js';

const POLL_MS = 3000;
const TIMEOUT_MS = 3000;
const LIMIT = 100;
const COLUMNS = ['Client', 'User', 'State', 'Age', 'Idle', 'Received', 'Sent', 'Library', 'Name'];
const NUMBERS = ['Age', 'Idle', 'Received', 'Sent'];

/** Shows the clients in `host`, a `details` element with a form, a note and a table, while it is open. */
export function watchClients(host) {
  const find = (selector) => host.querySelector(selector);
  const [form, field, note, table] = ['form', 'input', 'p', 'table'].map(find);
  /** The secret that the user has entered. It is never stored. */
  let secret = '';
  let loading = false;

  async function load() {
    if (!host.open || loading || !form.hidden) return;
    loading = true;
    try {
      const headers = new Headers();
      if (secret !== '') headers.set('authorization', `Bearer ${secret}`);
      const signal = AbortSignal.timeout(TIMEOUT_MS);
      const response = await fetch(`clients?limit=${LIMIT}`, { cache: 'no-store', headers, signal });
      if (response.ok) show(await response.json());
      else refuse(response.status);
    } catch {
      setText(note, 'This node does not answer.');
    }
    loading = false;
  }

  function show(all) {
    table.hidden = all.clients.length === 0;
    const users = all.users.map((it) => `${it.user} ${it.clients}`).join(', ');
    const more = all.left_out > 0 ? `. ${all.left_out} are not listed: redis-hive clients has more` : '';
    setText(note, all.total === 0 ? 'None.' : `${count(all.total, 'client')}: ${users}${more}.`);
    const rows = all.clients.map((it) => ({ ...it, key: it.addr }));
    syncList(table.tBodies[0], rows, row, (line, it) => {
      const library = `${it.library} ${it.version}`.trim();
      const ages = [it.age_s, it.idle_s].map((seconds) => duration(seconds * 1000));
      const state = it.endpoint === 'read' ? `${it.state}, read port` : it.state;
      const cells = [it.addr, it.user, state, ...ages, bytes(it.bytes_up), bytes(it.bytes_down), library, it.name];
      for (const [at, text] of cells.entries()) setText(line.children[at], shorten(text, 47) || '–');
    });
  }

  function refuse(code) {
    secret = '';
    table.hidden = true;
    form.hidden = code !== 401;
    const local = 'Open this page through kubectl port-forward to see them, or run redis-hive clients in the pod.';
    const busy = 'This node cannot list its clients now.';
    setText(note, code === 401 ? 'To see them, enter the secret of the hive or a view secret, or run redis-hive clients in the pod.'
      : code === 403 ? local : busy);
  }

  form.addEventListener('submit', (event) => {
    event.preventDefault();
    secret = field.value.trim();
    field.value = '';
    form.hidden = true;
    load();
  });
  host.addEventListener('toggle', load);
  setInterval(load, POLL_MS);
}

function row() {
  const cell = (name, at) => el(at === 0 ? 'th' : 'td', {
    role: at === 0 ? 'rowheader' : 'cell',
    scope: at === 0 ? 'row' : null,
    class: NUMBERS.includes(name) ? 'number' : null,
    'data-label': name,
  });
  return el('tr', { role: 'row' }, ...COLUMNS.map(cell));
}
