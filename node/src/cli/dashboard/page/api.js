// HTTP client for `updraft dashboard`, which forwards requests to the node.

// A failure that the page shows.
class Problem extends Error {
  constructor(message, isUnknown = false) {
    super(message);
    this.isUnknown = isUnknown;
  }
}

// Name of the access key in local storage, which is scoped to one port. Browsers would send a cookie to all ports of a host.
const KEY = 'updraft-key';
const TIMEOUT_MS = 20_000;

async function send(path, options) {
  let response;
  try {
    const headers = { 'x-updraft-key': localStorage.getItem(KEY) ?? '' };
    // Browsers of 2021 have no timeouts.
    response = await fetch(path, { headers, signal: AbortSignal.timeout?.(TIMEOUT_MS), ...options });
  } catch ({ name }) {
    throw new Problem(name === 'TimeoutError'
      ? `The request timed out after ${TIMEOUT_MS / 1000} s. The node is busy, or the connection to its machine is lost.`
      : 'The program updraft dashboard does not respond. Start it again. Behind a sign-on proxy, reload the page.');
  }
  const answer = await response.json().catch(() => ({ error: `The response cannot be read (${response.status}).` }));
  if (!response.ok) throw new Problem(answer.error, response.status === 401);
  return answer;
}

export function get(path) {
  return send(path);
}

export function post(path, body) {
  return send(path, { method: 'POST', body: JSON.stringify(body) });
}

// Exchanges the one-time code in the URL, if any, for a key. A URL that was opened before still works in the same browser.
export async function login() {
  const code = new URLSearchParams(location.hash.slice(1)).get('code');
  if (!code) return;
  history.replaceState(null, '', location.pathname + location.search);
  try {
    localStorage.setItem(KEY, (await post('/login', { code })).key);
  } catch (problem) {
    if (!problem.isUnknown) throw problem;
  }
}
