// Receives server-sent events from the node, and polls it when events fail.

/** Poll after this time without an event. Events come every second; a reconnect takes two. */
const QUIET_MS = 3500;
/** How often the stream is checked. */
const CHECK_MS = 500;
const POLL_MS = 2000;
const TIMEOUT_MS = 2000;
/** A stream that failed, or that is open and silent, is reopened after this time. */
const REOPEN_MS = 5000;

/**
 * Calls the handlers `status(status)`, `transition(run, transition)` and `link(state, since)`.
 * `state` is `live`, `polling` (no events) or `lost`; `since` is the time of the last answer.
 */
export function listen(handlers) {
  /** @type {EventSource | undefined} */
  let stream;
  let openedAt = 0;
  /** The id of the last event. @type {string | null} */
  let last = null;
  let receivedAt = Date.now();
  let polledAt = 0;
  let polling = false;

  function received(state, status) {
    receivedAt = Date.now();
    handlers.link(state, receivedAt);
    handlers.status(status);
  }

  function open() {
    stream?.close();
    openedAt = Date.now();
    stream = new EventSource(last === null ? 'events?brief' : `events?brief&last=${encodeURIComponent(last)}`);
    stream.addEventListener('status', (event) => received('live', JSON.parse(event.data)));
    stream.addEventListener('transition', (event) => {
      last = event.lastEventId;
      handlers.transition(last.split('-')[0], JSON.parse(event.data));
    });
  }

  async function poll() {
    polling = true;
    polledAt = Date.now();
    try {
      const response = await fetch('status', { cache: 'no-store', signal: AbortSignal.timeout(TIMEOUT_MS) });
      if (!response.ok) throw new Error(`status ${response.status}`);
      const status = await response.json();
      for (const transition of status.transitions) handlers.transition(status.incarnation, transition);
      received('polling', status);
    } catch {
      handlers.link('lost', receivedAt);
    }
    polling = false;
  }

  function check() {
    const now = Date.now();
    const quiet = now - receivedAt > QUIET_MS;
    const polls = polledAt > 0 && receivedAt >= polledAt && stream?.readyState !== EventSource.OPEN;
    if ((quiet || polls) && !polling && now - polledAt >= POLL_MS) poll();
    const dead = stream?.readyState === EventSource.CLOSED || quiet;
    if (dead && now - openedAt >= REOPEN_MS) open();
  }

  open();
  setInterval(check, CHECK_MS);
}
