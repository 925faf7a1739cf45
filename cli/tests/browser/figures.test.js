// What the page shows: figures equal to the brokers', other programs' text as text, and missing data as missing.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Lab, becomes, column, eventually, freePort, launchBrowser, lines, rows, stop } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

const formatted = (value) => value.toLocaleString('en-US');
const tile = (page, label) => page.locator(`.tile[data-label="${label}"] b`).textContent();

test('the figures equal what redis-cli counts', async (t) => {
  const lab = new Lab(t);
  const [first, second] = [await lab.broker(), await lab.broker()];
  const stream = 'stream:topic:orders:p:0';
  lab.run(['send', 'orders'], lines(7));
  await lab.reject('orders', 'billing', 7);
  lab.run(['send', 'orders'], lines(1500));
  lab.run(['send', 'orders', '--delay', '1d'], lines(4));
  const holder = [first, second].find((broker) => Number(broker.cli('XLEN', stream)) > 100);
  holder.cli('XREADGROUP', 'GROUP', 'billing', 'outsider', 'COUNT', '11', 'STREAMS', stream, '>');

  const lagOn = (broker) => {
    const last = broker.cli('XINFO', 'GROUPS', stream).match(/last-delivered-id\n(.*)/)[1];
    return broker.cli('XRANGE', stream, `(${last}`, '+').match(/^\d+-\d+$/gm)?.length ?? 0;
  };
  const scheduledOn = (broker) => broker.cli('KEYS', '*orders*').split('\n')
    .filter((key) => broker.cli('TYPE', key) === 'hash' && key.includes(':delay'))
    .reduce((sum, key) => sum + Number(broker.cli('HLEN', key)), 0);
  const counted = {
    Lag: lagOn(first) + lagOn(second),
    Pending: lab.total('XPENDING', stream, 'billing'),
    Scheduled: scheduledOn(first) + scheduledOn(second),
    'Dead letters': lab.total('XLEN', 'stream:topic:orders:dlq'),
  };
  assert.deepEqual(counted, { Lag: 1489, Pending: 11, Scheduled: 4, 'Dead letters': 7 });

  const page = await lab.open(browser, (await lab.dash()).url);
  for (const [label, value] of Object.entries(counted)) await becomes(() => tile(page, label), formatted(value));
  const stored = [first, second].map((broker) => formatted(Number(broker.cli('XLEN', stream))));
  await page.getByRole('link', { name: 'All brokers' }).click();
  await becomes(() => column(page, 'Brokers', 'Stored'), stored);

  await page.locator('nav').getByRole('link', { name: 'Topics' }).click();
  await becomes(() => column(page, 'Topics', 'Stored'), [formatted(lab.total('XLEN', stream))]);
  const [topic] = await rows(page, 'Topics');
  for (const [label, value] of Object.entries(counted)) assert.equal(topic[label], formatted(value), label);

  await page.getByRole('link', { name: 'orders' }).click();
  await becomes(() => column(page, 'Groups', 'Lag'), ['1,489']);
  assert.equal((await rows(page, 'Consumers')).find((row) => row.Consumer === 'outsider').Pending, '11');
  assert.deepEqual((await column(page, 'Partitions', 'Stored')).sort(), stored.sort());
});

test('partition owners, rates and history are shown, also to a new viewer', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['send', 'orders', 'first', '--partitions', '3']);
  lab.start(['consume', 'orders', '-g', 'billing', '--partitioned']);
  const { url } = await lab.dash();
  const producer = lab.start(['send', 'orders']);
  const sending = setInterval(() => producer.stdin.write(lines(5)), 50);
  producer.stdin.on('error', () => clearInterval(sending));
  t.after(() => clearInterval(sending));
  await eventually(async () => assert((await (await fetch(`${url}api/overview`)).json()).history.sent.filter(Boolean).length > 3));

  const page = await lab.open(browser, `${url}#/topics/orders`);
  assert((await page.locator('.chart path.stroke.blue').getAttribute('d')).split('L').length > 3);
  await eventually(async () => {
    const [consumer] = await column(page, 'Consumers', 'Consumer');
    assert.deepEqual(await column(page, 'Partitions', 'Owner'), [consumer, consumer, consumer]);
  });
  await page.goto(url);
  await page.getByRole('heading', { name: 'Messages are flowing' }).waitFor();
  await becomes(() => column(page, 'Brokers', 'Traffic share'), ['100%']);
});

test('markup in names, reasons, headers and bodies stays text', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker();
  const markup = '<img src=x onerror=alert(1)><u>bold</u>';
  lab.run(['send', 't', '-', '--key', markup, '--header', `note=${markup}`], markup);
  lab.run(['send', 't', '-'], Buffer.from([0xff, 0, 0x41]));
  lab.run(['send', 't', '{"id":12345678901234567890,"text":"a\u202eb"}']);
  await lab.reject('t', 'g', 3, `echo '${markup}' >&2; exit 1`);
  lab.run(['send', 't', markup, '--delay', '1d']);
  broker.cli('XGROUP', 'CREATE', 'stream:topic:t:p:0', markup, '0');
  broker.cli('XREADGROUP', 'GROUP', markup, markup, 'COUNT', '1', 'STREAMS', 'stream:topic:t:p:0', '>');

  const { url } = await lab.dash();
  const page = await lab.open(browser, url);
  const showsText = async (hash, selector) => {
    await page.goto(url + hash);
    await page.locator(selector).filter({ hasText: markup }).first().waitFor();
    assert.equal(await page.locator('main img, main u').count(), 0, hash);
  };
  await showsText('#/', '.problem');
  await showsText('#/topics/t', 'td[data-label="Group"]');
  await showsText('#/topics/t', 'td[data-label="Consumer"]');
  await showsText(`#/topics/${encodeURIComponent(markup)}`, '.empty');
  await showsText('#/scheduled/t', 'td[data-label="Body"]');
  await showsText('#/dead-letters/t', 'td[data-label="Reason"]');

  const bodyOf = async (preview) => {
    await page.locator('tr', { has: page.locator('[data-label="Body"]', { hasText: preview }) }).getByRole('link').click();
    const body = await page.locator('pre.body').textContent();
    if (preview === markup) assert.equal(await page.locator('dt:text-is("note") + dd').textContent(), markup);
    assert.equal(await page.locator('main img, main u').count(), 0);
    await page.keyboard.press('Escape');
    await page.locator('dialog').waitFor({ state: 'detached' });
    return body;
  };
  assert.equal(await bodyOf(markup), markup);
  assert.match(await bodyOf('binary'), /^0000 {2}ff 00 41 +\.\.A$/);
  assert.equal(await bodyOf('"id"'), '{\n  "id": 12345678901234567890,\n  "text": "a\\u{202e}b"\n}');
});

test('a broker that vanished with messages stays visible until it is dismissed', async (t) => {
  const lab = new Lab(t);
  const [kept, lost] = [await lab.broker(), await lab.broker()];
  lab.run(['send', 'orders', '--broker', lost.address], lines(23));
  const discovery = `127.255.255.255:${await freePort()}`;
  const announce = ({ address }) => lab.start(['announce', '--redis', address, '--advertise', address, '--to', discovery]);
  const [, announcer] = [announce(kept), announce(lost)];
  const { url } = await lab.dash(`--discover=${discovery}`, '--allow-changes');
  const page = await lab.open(browser, `${url}#/brokers`);
  const lostRow = async () => {
    const row = (await rows(page, 'Brokers')).find(({ Broker }) => Broker.startsWith(lost.address));
    return row && [row.State, row.Unprocessed];
  };
  await becomes(lostRow, ['Ready', '23']);

  await Promise.all([stop(announcer, 'SIGKILL'), stop(lost.child, 'SIGKILL')]);
  await becomes(lostRow, ['Vanished', '23']);
  const latecomer = await lab.open(browser, url);
  await latecomer.getByRole('heading', { name: '23 unprocessed messages on unreachable brokers' }).waitFor();
  await latecomer.locator('[data-code="broker_vanished"]', { hasText: lost.address }).waitFor();

  await page.getByRole('button', { name: 'Dismiss' }).click();
  await page.getByRole('button', { name: 'Dismiss broker' }).click();
  await becomes(() => column(page, 'Brokers', 'State'), ['Ready']);
});

test('the page says when its server hangs or is gone, and recovers', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['send', 'orders'], lines(3));
  const { url, child } = await lab.dash('--listen', `127.0.0.1:${await freePort()}`);
  const page = await lab.open(browser, `${url}#/topics`);
  await becomes(() => column(page, 'Topics', 'Stored'), ['3']);

  child.kill('SIGSTOP');
  await page.getByRole('alert').getByText('The figures below are from').waitFor();
  await stop(child, 'SIGKILL');
  await page.getByRole('alert').getByText('Cannot reach').waitFor();
  assert.deepEqual(await column(page, 'Topics', 'Stored'), ['3']);

  lab.run(['send', 'orders', 'one more']);
  await lab.dash('--listen', new URL(url).host);
  await becomes(() => column(page, 'Topics', 'Stored'), ['4']);
  assert.equal(await page.locator('.state').textContent(), 'Live');
});
