// Requests to the dashboard's server. Paths are relative, so that a reverse proxy may serve the page under a prefix.

/** A refusal by the server, or with the code `unreachable`, a request that got no answer from it. */
export class ApiError extends Error {
  /**
   * @param {string} code
   * @param {string} message
   */
  constructor(code, message) {
    super(message);
    this.code = code;
  }
}

/**
 * Appends the parameters that have a value to a path.
 * @param {string} path
 * @param {Record<string, string | undefined>} params
 */
export function withQuery(path, params) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(params)) if (value) query.set(name, value);
  return String(query) ? `${path}?${query}` : path;
}

/** @param {string} path */
export function get(path) {
  return request(path, { signal: AbortSignal.timeout(20_000) });
}

/**
 * @param {string} path
 * @param {object} body
 */
export function send(path, body, method = 'POST') {
  const headers = { 'content-type': 'application/json' };
  return request(path, { method, headers, body: JSON.stringify(body), signal: AbortSignal.timeout(60_000) });
}

/** @param {unknown} error */
export function asApiError(error) {
  return error instanceof ApiError ? error : new ApiError('unreachable', 'the dashboard server did not answer');
}

/**
 * @param {string} path
 * @param {RequestInit} options
 * @returns {Promise<any>}
 */
async function request(path, options) {
  try {
    const response = await fetch(path, options);
    const body = await response.json();
    if (response.ok) return body;
    throw new ApiError(body.error.code, body.error.message);
  } catch (error) {
    throw asApiError(error);
  }
}
