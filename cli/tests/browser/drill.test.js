// Four faults at once. The overview must name each cause and give its fix.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Lab, becomes, column, launchBrowser, lines } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

test('a frozen broker, full memory, a poison message and an abandoned group each show their cause', async (t) => {
  const lab = new Lab(t);
  const [healthy, frozen, full] = [await lab.broker(), await lab.broker(), await lab.broker()];
  lab.run(['send', 'payments', 'poison', '--broker', healthy.address]);
  await lab.reject('payments', 'charge', 1, 'echo cannot parse the amount >&2; exit 1');
  lab.run(['send', 'orders', 'first']);
  lab.run(['consume', 'orders', '-g', 'old-report', '--max', '1']);
  lab.run(['send', 'orders', '--broker', full.address], lines(2000, () => 'x'.repeat(1000)));
  lab.run(['send', 'orders', '--broker', frozen.address], lines(5));
  lab.run(['consume', 'orders', '-g', 'billing', '--max', '2006']);

  const page = await lab.open(browser, (await lab.dash()).url);
  await becomes(() => column(page, 'Brokers', 'State'), ['Ready', 'Ready', 'Ready']);
  full.cli('CONFIG', 'SET', 'maxmemory', '2mb');
  frozen.child.kill('SIGSTOP');
  await becomes(() => column(page, 'Brokers', 'State'), ['Ready', 'Unavailable', 'Memory full']);

  const causes = {
    broker_unavailable: frozen.address,
    memory_full: full.address,
    dead_letters: 'cannot parse the amount',
    abandoned_group: 'old-report',
  };
  for (const [code, cause] of Object.entries(causes)) {
    const finding = page.locator(`[data-code="${code}"]`, { hasText: cause });
    assert.match(await finding.locator('.fix').first().textContent(), /\w+ \w+ \w+/, code);
  }
  assert.match(await page.locator('.verdict.error').textContent(), /1 broker unavailable · 1 broker out of memory/);

  await page.getByRole('link', { name: 'View dead letters' }).click();
  await becomes(() => column(page, 'Dead letters', 'Body'), ['poison']);
  frozen.child.kill('SIGCONT');
  await page.locator('nav').getByRole('link', { name: 'Brokers' }).click();
  await becomes(() => column(page, 'Brokers', 'State'), ['Ready', 'Ready', 'Memory full']);
});

test('an unread list queue, a failing group and an unserved call are named, and link to what exists', async (t) => {
  const lab = new Lab(t);
  await lab.broker();
  lab.run(['push', 'mail'], lines(3));
  lab.run(['send', 'payments', 'poison']);
  lab.start(['consume', 'payments', '-g', 'charge', '--max-deliveries', '1000', '--exec', 'exit 1']);
  lab.start(['call', 'pricing', 'hello', '--timeout', '80s']);

  const page = await lab.open(browser, (await lab.dash()).url);
  await becomes(() => column(page, 'Topics', 'State'), ['No consumers', 'Failing']);
  await page.getByRole('heading', { name: 'Messages are stuck in 2 queues' }).waitFor();
  const call = page.locator('[data-code="service_unanswered"]');
  assert.match(await call.textContent(), /pricing has 1 unanswered request/);
  assert.equal(await call.getByRole('link').count(), 0);
  await page.locator('[data-code="no_consumers"]').getByRole('link', { name: 'View topic' }).click();
  await page.getByRole('heading', { name: 'mail' }).waitFor();
});
