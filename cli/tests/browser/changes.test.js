// Changes made through the page, read-only mode, and the sign-in.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer, request } from 'node:http';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { Lab, becomes, column, freePort, launchBrowser, lines, rows } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

/** The topic `orders`, with a scheduled message and three messages that both of its groups have rejected. */
async function failedOrders(t) {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['send', 'orders'], lines(3, (index) => `order-${index}`));
  await lab.reject('orders', 'billing', 3);
  await lab.reject('orders', 'audit', 6, 'echo disk full >&2; exit 1');
  lab.run(['send', 'orders', 'reminder', '--delay', '1d']);
  return lab;
}

const confirm = (page, name) => page.getByRole('alertdialog').getByRole('button', { name }).click();

test('replay, drop, pause, resume and cancel change exactly what was chosen', async (t) => {
  const lab = await failedOrders(t);
  const stored = () => lab.run(['dlq', 'list', 'orders', '--json']).trim().split('\n')
    .map((line) => JSON.parse(line)).map(({ group, body }) => `${group} ${body}`).sort();
  const { url } = await lab.dash('--allow-changes');
  const page = await lab.open(browser, `${url}#/dead-letters/orders`);

  await page.getByRole('searchbox').fill('ORDER-1');
  await becomes(() => column(page, 'Dead letters', 'Group'), ['audit', 'billing']);
  await page.getByRole('checkbox', { name: 'of group billing' }).check();
  await page.getByRole('button', { name: 'Replay', exact: true }).click();
  await confirm(page, 'Replay');
  await page.getByText('Replayed 1 dead letter.').waitFor();
  assert.equal(lab.run(['consume', 'orders', '-g', 'billing', '--max', '1']), 'order-1\n');
  assert.deepEqual(stored(), ['audit order-0', 'audit order-1', 'audit order-2', 'billing order-0', 'billing order-2']);

  await page.getByRole('checkbox', { name: 'of group audit' }).check();
  await page.getByRole('searchbox').fill('declined');
  await becomes(() => column(page, 'Dead letters', 'Group'), ['billing', 'billing']);
  await page.getByText('0 selected').waitFor();
  await page.getByRole('button', { name: 'Select all 2' }).click();
  await page.getByText('2 selected').waitFor();
  await page.getByRole('button', { name: 'Drop' }).click();
  await confirm(page, 'Go back');
  assert.equal(stored().length, 5);
  await page.getByRole('button', { name: 'Drop' }).click();
  await confirm(page, 'Drop');
  await page.getByText('Dropped 2 dead letters.').waitFor();
  assert.deepEqual(stored(), ['audit order-0', 'audit order-1', 'audit order-2']);

  await page.goto(`${url}#/topics/orders`);
  await page.getByRole('button', { name: 'Pause audit' }).click();
  await confirm(page, 'Pause group');
  await page.getByText('Paused audit.').waitFor();
  assert.match(lab.run(['groups', 'orders']), /audit +paused/);
  await page.getByRole('button', { name: 'Resume audit' }).click();
  await page.getByText('Resumed audit.').waitFor();
  assert.doesNotMatch(lab.run(['groups', 'orders']), /paused/);

  await page.goto(`${url}#/scheduled/orders`);
  await page.getByRole('button', { name: 'Cancel' }).click();
  await confirm(page, 'Cancel message');
  await page.getByText('No scheduled messages').waitFor();
  assert.equal(JSON.parse(lab.run(['topics', 'orders', '--json'])).scheduled, 0);
});

test('a dead letter can be found, read and replayed with the keyboard alone', async (t) => {
  const lab = await failedOrders(t);
  const page = await lab.open(browser, (await lab.dash('--allow-changes')).url);
  const focused = () => page.evaluate(() => document.activeElement.textContent);
  const activate = async (locator) => {
    await locator.waitFor();
    for (let presses = 0; !(await locator.evaluate((element) => element === document.activeElement)); presses++) {
      assert(presses < 40, `the Tab key does not reach ${locator}`);
      await page.keyboard.press('Tab');
    }
    assert.equal(await locator.evaluate((element) => getComputedStyle(element).outlineStyle), 'solid');
    await page.keyboard.press('Enter');
  };
  await activate(page.locator('nav').getByRole('link', { name: 'Dead letters' }));
  await page.getByRole('heading', { name: 'Dead letters' }).waitFor();
  await activate(page.getByRole('link', { name: 'orders' }));
  await page.getByRole('table', { name: 'Dead letters' }).waitFor();
  await page.keyboard.type('/disk order-2');
  await becomes(() => column(page, 'Dead letters', 'Body'), ['order-2']);

  await activate(page.locator('td a'));
  assert.equal(await page.locator('pre.body').textContent(), 'order-2');
  await page.keyboard.press('Escape');
  await becomes(focused, 'exit status 1: disk full');
  await page.locator('dialog').waitFor({ state: 'detached' });
  await page.keyboard.press('Enter');
  await activate(page.getByRole('dialog').getByRole('button', { name: 'Replay' }));
  await becomes(focused, 'Go back');
  await activate(page.getByRole('alertdialog').getByRole('button', { name: 'Replay' }));
  await page.getByText('Replayed 1 dead letter.').waitFor();
  assert.equal(lab.run(['consume', 'orders', '-g', 'audit', '--max', '1']), 'order-2\n');
});

test('a read-only page offers no changes', async (t) => {
  const lab = await failedOrders(t);
  const { url } = await lab.dash();
  const page = await lab.open(browser, url);
  for (const [view, table] of [['topics', 'Groups'], ['scheduled', 'Scheduled messages'], ['dead-letters', 'Dead letters']]) {
    await page.goto(`${url}#/${view}/orders`);
    await page.getByRole('table', { name: table }).waitFor();
    assert.equal(await page.locator('main button, main [type="checkbox"]').count(), 0, view);
  }
  await page.locator('td a').first().click();
  await page.locator('pre.body').waitFor();
  // The address of an open dead letter is a link to it.
  const other = await lab.open(browser, page.url());
  assert.equal(await other.locator('pre.body').textContent(), await page.locator('pre.body').textContent());
  assert.deepEqual(await other.locator('main button').allTextContents(), ['Close']);
});

test('the token signs a browser in, behind a proxy that changes the host and the path', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['send', 'orders', 'secret']);
  const [token, file, port] = ['a-token-of-some-length', join(lab.folder, 'token'), await freePort()];
  writeFileSync(file, `${token}\n`);
  const upstream = new URL((await lab.dash('--token-file', file, '--allow-host', `localhost:${port}`)).url);
  const proxy = createServer((incoming, outgoing) => {
    const options = { method: incoming.method, headers: { ...incoming.headers, host: upstream.host } };
    const forwarded = request(upstream.origin + incoming.url.replace('/flota', ''), options, (answer) =>
      answer.pipe(outgoing.writeHead(answer.statusCode, answer.headers)));
    incoming.pipe(forwarded).on('error', () => outgoing.destroy());
  }).listen(port, '127.0.0.1');
  t.after(() => proxy.close().closeAllConnections());
  await once(proxy, 'listening');

  const page = await lab.open(browser, `http://localhost:${port}/flota/#/topics`);
  await page.getByLabel('Token').fill('wrong');
  await page.keyboard.press('Enter');
  await page.getByText('The token is wrong.').waitFor();
  assert.deepEqual(await rows(page, 'Topics'), []);
  await page.getByLabel('Token').fill(token);
  await page.keyboard.press('Enter');
  await becomes(() => column(page, 'Topics', 'Topic'), ['orders']);
  await page.reload();
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByLabel('Token').waitFor();
  await page.reload();
  await page.getByLabel('Token').waitFor();
});
