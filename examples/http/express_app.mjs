// A handler in Express. README.md has the commands.

import express from 'express';

const app = express();
// Express refuses bodies over 100 kB by default.
app.use(express.json({ limit: '16mb' }));

app.post('/orders', (request, response) => {
  /** @type {unknown} Express leaves the body undefined unless its type is JSON. */
  const order = request.body?.order;
  if (!Number.isInteger(order)) {
    response.status(422).send('expected an order number');
    return;
  }
  response.json({ order, tenant: decodeURIComponent(request.get('Flota-Header-tenant_id') ?? '') });
});

app.listen(Number(process.env.PORT ?? 3000), '127.0.0.1');
