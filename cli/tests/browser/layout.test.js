// Colour schemes, contrast, phone width, and updates that leave the user's place on the page alone.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { Lab, becomes, column, freePort, launchBrowser, lines } from './support.js';

const browser = await launchBrowser();
after(() => browser.close());

/** Runs in the page. Returns the page's luminance, the elements that overflow it, and the text with too little contrast. */
function inspect() {
  const luminance = (colour) => {
    const linear = (value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
    const [red, green, blue] = colour.match(/[\d.]+/g).map((value) => linear(value / 255));
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
  };
  const background = (element) => {
    const colour = getComputedStyle(element).backgroundColor;
    return colour.startsWith('rgba') ? background(element.parentElement) : luminance(colour);
  };
  const contrast = (element) => {
    const [darker, lighter] = [luminance(getComputedStyle(element).color), background(element)].sort((a, b) => a - b);
    return (lighter + 0.05) / (darker + 0.05);
  };
  const hasText = (element) => [...element.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && node.data.trim());
  const texts = [...document.querySelectorAll('#app *')].filter((element) => hasText(element) && element.checkVisibility());
  const boxes = [...document.querySelectorAll('html, .table, .content')];
  return {
    isDark: background(document.body) < 0.5,
    overflowing: boxes.filter((box) => box.scrollWidth > box.clientWidth).map((box) => box.className || box.tagName),
    faint: texts.filter((element) => contrast(element) < 4.5).map((element) => element.textContent),
  };
}

test('every view is readable and fits, in light and dark, on a desktop and a phone', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker('--maxmemory', '64mb');
  const [topic, group, name] = ['t'.repeat(100), 'g'.repeat(100), 'k'.repeat(100)];
  const task = ['--header', `flota-task=${name}`];
  lab.run(['send', topic, '--header', `note=${'h'.repeat(300)}`, ...task], lines(2, () => 'b'.repeat(3000)));
  await lab.reject(topic, group, 2, `echo ${'r'.repeat(300)} >&2; exit 1`);
  lab.run(['send', topic, 'waiting', ...task]);
  lab.run(['send', topic, 's'.repeat(500), '--delay', '1d', ...task]);
  lab.start(['recur', topic, 'x', '--name', 'n'.repeat(100), '--cron', '0 3 29 2 *', '--zone', 'America/Sao_Paulo']);
  broker.cli('XREADGROUP', 'GROUP', group, 'w'.repeat(300), 'STREAMS', `stream:topic:${topic}:p:0`, '>');
  lab.run(['send', topic, 'b'.repeat(3000)]);
  const retry = `redis.call('ZADD', KEYS[1], 4e12, 0); redis.call('ZADD', KEYS[2], 4e12, '0:1-0')
    redis.call('HSET', KEYS[2] .. ':body', '0:1-0', cmsgpack.pack(ARGV))`;
  const [index, failure] = [`streaming:mq:retry:${topic}:${group}`, `2 ${'w'.repeat(60)} ${'r'.repeat(256)}`];
  const fields = ['payload', 'b'.repeat(3000), 'dead-last-error', failure, 'attempt', '2', 'origin', '1-0', 'h:flota-task', name];
  broker.cli('EVAL', retry, '2', index, `${index}:0`, ...fields);
  const { url } = await lab.dash('--allow-changes', '--broker', `${broker.address},127.0.0.1:${await freePort()}`);
  const views = [
    '', 'brokers', 'topics', `topics/${topic}`, 'recurring', 'scheduled', `scheduled/${topic}`, 'dead-letters', `dead-letters/${topic}`,
  ];
  const page = await lab.open(browser, url);
  const check = async (view) => {
    for (const [colorScheme, width] of [['light', 1360], ['dark', 1360], ['light', 360], ['dark', 360]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 800 });
      const expected = { isDark: colorScheme === 'dark', overflowing: [], faint: [] };
      const found = await page.evaluate(inspect);
      assert.deepEqual(found, expected, `${view.slice(0, 20)}, ${colorScheme}, ${width}px: ${JSON.stringify(found)}`);
    }
  };
  for (const view of [...['waiting', 'running', 'retrying'].map((state) => `jobs/${topic}?state=${state}`), ...views]) {
    await page.goto(`${url}#/${view}`);
    await page.reload();
    await page.locator('td').first().waitFor();
    await check(view);
  }
  await page.locator('td a').first().click();
  await page.locator('pre.body').waitFor();
  await check('an open dead letter');
});

test('updates keep the focus, the text selection and the scroll position', async (t) => {
  const lab = new Lab(t);
  const broker = await lab.broker();
  const add = (topic) => broker.cli('XADD', `stream:topic:${topic}:p:0`, '*', 'payload', 'x');
  for (let index = 10; index < 50; index++) add(`topic-${index}`);
  const page = await lab.open(browser, `${(await lab.dash()).url}#/topics?sort=length`);
  const first = async () => (await column(page, 'Topics', 'Topic'))[0];
  await becomes(first, 'topic-10');

  // The focused row moves to the top of the table.
  await page.getByRole('link', { name: 'topic-30' }).focus();
  await page.evaluate(() => scrollTo(0, 0));
  add('topic-30');
  await becomes(first, 'topic-30');
  assert.equal(await page.evaluate(() => document.activeElement.textContent), 'topic-30');

  await page.getByRole('link', { name: 'topic-30' }).blur();
  await page.getByRole('link', { name: 'topic-31' }).evaluate((link) => {
    getSelection().selectAllChildren(link);
    scrollTo(0, 500);
  });
  ['topic-31', 'topic-31'].forEach(add);
  await becomes(first, 'topic-31');
  assert.deepEqual(await page.evaluate(() => [String(getSelection()), scrollY]), ['topic-31', 500]);

  await page.getByRole('searchbox').fill('topic-4');
  await page.keyboard.press('ArrowLeft');
  add('topic-45');
  await becomes(first, 'topic-45');
  assert.deepEqual(await page.evaluate(() => [document.activeElement.value, document.activeElement.selectionStart]), ['topic-4', 6]);
  await page.getByRole('button', { name: 'Stored' }).click();
  await becomes(first, 'topic-49');
});
