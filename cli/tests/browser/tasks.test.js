// The column and the filter of tasks, and the view of recurring jobs.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Lab, becomes, column, launchBrowser, rows, stop } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

const MARKUP = '<img src=x onerror=alert(1)>';
const send = (lab, task, ...flags) => lab.run(['send', 'shop', '{}', '--header', `flota-task=${task}`, ...flags]);

test('jobs are filtered by a click on a task or by its name, and a search that stops early says so', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker();
  lab.run(['send', 'shop', 'plain']);
  const { url } = await lab.dash();
  const page = await lab.open(browser, `${url}#/jobs/shop`);
  const [tasks, filter] = [() => column(page, 'Jobs', 'Task'), page.getByLabel('Task', { exact: true })];
  await becomes(tasks, [undefined]);
  assert.equal(await filter.count(), 0);

  for (const task of ['mail', MARKUP, 'mail']) send(lab, task);
  await becomes(tasks, ['–', 'mail', MARKUP, 'mail']);
  await page.getByRole('link', { name: MARKUP }).click();
  await becomes(tasks, [MARKUP]);
  assert.equal(await page.locator('main img').count(), 0);
  await filter.fill(' mail ');
  await filter.press('Enter');
  await becomes(tasks, ['mail', 'mail']);
  await filter.fill('');
  await becomes(async () => (await tasks()).length, 4);

  await filter.fill('absent');
  await filter.press('Enter');
  await page.getByText('No waiting jobs of task absent').waitFor();
  broker.cli('EVAL', "for n = 1, 71000 do redis.call('XADD', KEYS[1], '*', 'payload', n) end", '1', 'stream:topic:shop:p:0');
  await page.getByText('The search stopped before the end of the waiting jobs').waitFor();

  send(lab, 'remind', '--delay', '1d');
  await page.goto(`${url}#/scheduled/shop`);
  await becomes(() => column(page, 'Scheduled messages', 'Task'), ['remind']);
});

test('"Select all" and "Replay all matching" cover only the dead letters of the chosen task', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker();
  for (const task of ['mail', 'mailing', 'mail', 'charge']) send(lab, task);
  await lab.reject('shop', 'tasks', 4);
  const page = await lab.open(browser, `${(await lab.dash('--allow-changes')).url}#/dead-letters/shop`);
  await page.getByRole('link', { name: 'charge', exact: true }).click();
  await page.getByRole('button', { name: 'Select all 1' }).click();
  await page.getByText('1 selected').waitFor();

  await page.getByLabel('Task', { exact: true }).fill('mail');
  await page.keyboard.press('Enter');
  await becomes(() => column(page, 'Dead letters', 'Task'), ['mail', 'mail']);
  await page.getByText('0 selected').waitFor();
  await page.getByRole('button', { name: 'Replay all matching' }).click();
  const question = page.getByRole('alertdialog', { name: 'Replay 2 dead letters?' });
  await question.getByText('of task mail and of all groups').waitFor();
  await question.getByRole('button', { name: 'Replay all' }).click();
  await page.getByText('Replayed 2 dead letters.').waitFor();
  const left = lab.run(['dlq', 'list', 'shop', '--json']).trim().split('\n').map((line) => JSON.parse(line).task);
  assert.deepEqual([left.sort(), broker.cli('XLEN', 'stream:topic:shop:p:0:retry:tasks')], [['charge', 'mailing'], '2']);
});

test('recurring jobs are listed with their next tick, also after they have stopped', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker();
  const page = await lab.open(browser, (await lab.dash()).url);
  await page.getByRole('link', { name: 'Recurring' }).click();
  await page.getByText('No recurring jobs').waitFor();

  lab.start(['recur', 'feeds', 'x', '--name', 'refresh', '--every', '90m']);
  const scheduler = lab.start(['recur', 'shop', 'x', '--name', 'report', '--cron', '30 3 1 1 *', '--zone', 'Asia/Tokyo']);
  await becomes(() => column(page, 'Schedules', 'Schedule'), ['every 90m', '30 3 1 1 * Asia/Tokyo']);
  await page.getByLabel('Filter by name or topic').fill('SHOP');
  const shown = async () => (await rows(page, 'Schedules')).map((row) => [row.Name, row.State, row['Next tick at'].slice(5)]);
  await becomes(shown, [['report', 'Running', '12-31 18:30:00 UTC']]);

  await stop(scheduler);
  broker.cli('ZINCRBY', 'streaming:mq:schedules', '-60000', 'shop:report');
  await becomes(shown, [['report', 'Stopped', '12-31 18:30:00 UTC']]);
});
