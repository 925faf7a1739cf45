// The view of jobs, "Run now" and "Replay all matching".

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Lab, becomes, column, launchBrowser, lines, rows, stop } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

const confirm = (page, name) => page.getByRole('alertdialog').getByRole('button', { name }).click();

test('jobs are listed by state, group and page, and their text stays text', async (t) => {
  const lab = new Lab(t);
  const [broker, other] = [await lab.broker(), await lab.broker()];
  const [stream, markup] = ['stream:topic:orders:p:0', '<img src=x onerror=alert(1)>\x1b[2J'];
  lab.run(['send', 'orders', '--broker', broker.address], `${markup}\n${lines(60, (index) => `order-${index}`)}`);
  for (const group of ['billing', 'audit']) broker.cli('XGROUP', 'CREATE', stream, group, '0');
  broker.cli('XREADGROUP', 'GROUP', 'billing', markup, 'COUNT', '1', 'STREAMS', stream, '>');
  const page = await lab.open(browser, `${(await lab.dash()).url}#/topics/orders`);

  await page.getByTitle('List the waiting jobs of billing').click();
  await page.getByText('Page 1 of 2').waitFor();
  await page.getByRole('button', { name: 'Next' }).click();
  await becomes(() => column(page, 'Jobs', 'Body'), Array.from({ length: 10 }, (_, index) => `order-${50 + index}`));
  await page.getByLabel('Group').selectOption('');
  await page.getByText('121 jobs').waitFor();

  await page.getByRole('link', { name: 'Running 1' }).click();
  const shown = markup.replace('\x1b', '\\u{1b}');
  await becomes(async () => (await rows(page, 'Jobs')).map((row) => [row.Body, row.Worker, row.Attempt]), [[shown, shown, '1']]);
  await page.locator('td a').click();
  assert.equal(await page.locator('pre.body').textContent(), shown);
  assert.equal(await page.locator('main img').count(), 0);

  await stop(other.child, 'SIGKILL');
  await page.getByText(`This list is partial: ${other.address} could not be read.`).waitFor();
});

test('a retry and a scheduled message run now, unless the page is read-only', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['send', 'orders', 'order']);
  lab.run(['send', 'orders', 'reminder', '--delay', '1d']);
  const script = 'mkdir 1 2>/dev/null && { echo "<b>declined</b>" >&2; exit 1; }; mkdir 2 2>/dev/null && exit 75; cat; echo " done"';
  const worker = lab.start(['consume', 'orders', '-g', 'billing', '--snooze-exit', '75', '--snooze-for', '3h', '--exec', script]);
  const page = await lab.open(browser, `${(await lab.dash()).url}#/jobs/orders?state=retrying`);
  const retries = async () => (await rows(page, 'Jobs')).map((row) => [row['Last error'], row['Next attempt'], row.Due.slice(0, 5)]);
  await becomes(retries, [['exit status 1: <b>declined</b>', '2', 'in 2h']]);
  assert.equal(await page.locator('main button').count(), 0);

  const { url } = await lab.dash('--allow-changes');
  for (const [view, body, none] of [['jobs', 'order', 'No retrying jobs'], ['scheduled', 'reminder', 'No scheduled messages']]) {
    await page.goto(`${url}#/${view}/orders?state=retrying`);
    await page.getByRole('row', { name: body }).getByRole('button', { name: 'Run now' }).click();
    await confirm(page, 'Run now');
    await page.getByText(none).waitFor();
    await becomes(() => worker.output.split(`${body} done`).length - 1, 1);
  }
});

test('all matching dead letters are replayed after a confirmation with their count', async (t) => {
  const lab = new Lab(t);
  const [broker, other] = [await lab.broker(), await lab.broker()];
  const add = `for n = 1, 2400 do redis.call('XADD', KEYS[1], '*', 'payload', n, 'dead-group', n % 2 == 0 and 'billing' or 'audit',
    'dead-partition', 0, 'dead-reason', n % 3 == 0 and 'Timeout' or 'declined') end`;
  broker.cli('EVAL', add, '1', 'stream:topic:orders:dlq');
  const page = await lab.open(browser, `${(await lab.dash('--allow-changes')).url}#/dead-letters/orders?q=timeout&group=audit`);
  await page.getByRole('button', { name: 'Replay all matching' }).click();
  await page.getByRole('alertdialog', { name: 'Replay 400 dead letters?' }).waitFor();
  await confirm(page, 'Go back');
  assert.equal(broker.cli('XLEN', 'stream:topic:orders:dlq'), '2400');

  await stop(other.child, 'SIGKILL');
  await page.getByRole('button', { name: 'Replay all matching' }).click();
  await page.getByText(`Dead letters on ${other.address} could not be read`).waitFor();
  await confirm(page, 'Replay all');
  await page.getByText(`Replayed 400 dead letters. Not reached: ${other.address}.`).waitFor();
  assert.deepEqual(['dlq', 'p:0:retry:audit'].map((key) => broker.cli('XLEN', `stream:topic:orders:${key}`)), ['2000', '400']);
});

test('a tracked job is found by its id and cancelled, and its result stays text', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  const script = '[ "$(cat)" = slow ] && sleep 999; echo "<img src=x>"';
  lab.start(['consume', 'exports', '-g', 'render', '--track', '1h', '--handler-timeout', '1h', '--exec', script]);
  const send = (body) => lab.run(['send', 'exports', body, '--print-ids']).trim();
  const done = send('quick');
  lab.run(['job', 'wait', 'exports', done]);
  const slow = send('slow');
  const page = await lab.open(browser, `${(await lab.dash('--allow-changes')).url}#/jobs/exports`);
  const states = async () => (await rows(page, 'Status')).map((row) => [row.Group, row.State, row['Result or error']]);

  await page.getByLabel('Find a job by its id').fill('7');
  await page.getByText('Not a message id').waitFor();
  await page.getByLabel('Find a job by its id').fill(done);
  await becomes(states, [['render', 'Done', '<img src=x>']]);
  assert.equal(await page.locator('main img').count(), 0);

  await page.getByLabel('Find a job by its id').fill(slow);
  await becomes(async () => (await states()).map((row) => row[1]), ['Running']);
  await page.getByRole('button', { name: `Cancel ${slow}` }).click();
  await confirm(page, 'Cancel job');
  await becomes(async () => (await states()).map((row) => row[1]), ['Cancelled']);
});
