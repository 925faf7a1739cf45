// A worker with no dependency: it handles each order, and sends an invoice through the gateway.
//
//   flota gateway &
//   flota consume orders --group billing --post http://127.0.0.1:3000/orders --content-type auto --concurrency 8 &
//   node worker.mjs

import { createServer } from 'node:http';
import { text } from 'node:stream/consumers';

const PORT = Number(process.env.PORT ?? 3000);
const GATEWAY = process.env.GATEWAY_URL ?? 'http://127.0.0.1:8640';

/**
 * Returns the verdict: 204 acknowledges the message, 422 dead-letters it, and 503 postpones it.
 * @param {string} id the message id, which is the same in every attempt, or empty for an entry of another program
 * @param {string} body
 * @returns {Promise<number>}
 */
async function bill(id, body) {
  let order;
  try {
    order = JSON.parse(body).order;
  } catch {
    return 422;
  }
  if (order === undefined) return 422;
  try {
    const response = await fetch(`${GATEWAY}/topics/invoices`, {
      method: 'POST',
      // A repeated order yields an invoice with the same id, which consumers with --dedupe skip.
      headers: { 'Content-Type': 'application/json', ...(id && { 'Flota-Unique': id }) },
      body: JSON.stringify({ order }),
      signal: AbortSignal.timeout(20_000),
    });
    await response.arrayBuffer();
    if (response.ok) return 204;
    return response.status >= 500 ? 503 : 500;
  } catch {
    return 503;
  }
}

const server = createServer(async (request, response) => {
  const id = String(request.headers['flota-id'] ?? '');
  const status = await text(request).then((body) => bill(id, body), () => 500);
  response.writeHead(status, status === 503 ? { 'Retry-After': '1' } : {}).end();
});
server.listen(PORT, '127.0.0.1');
process.once('SIGTERM', () => server.close());
