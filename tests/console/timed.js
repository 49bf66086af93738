// For bench/console.py: loads one page of the console anew, prints the milliseconds until it has all that it asks for, and keeps it open
// until standard input ends:
//   node timed.js LINK ADDRESS
const { once } = require('node:events');
const { visit } = require('./visit.js');

const [link, address] = process.argv.slice(2);

visit(link, async (page) => {
  await page.getByRole('navigation', { name: 'Pages' }).waitFor();
  await page.waitForFunction(() => !document.querySelector('.loading'));
  await page.goto('about:blank');
  await page.goto(new URL(address, link).href, { waitUntil: 'commit' });
  const done = await page.waitForFunction(() => document.querySelector('h1') && !document.querySelector('.loading') && performance.now());
  console.log(Math.round(await done.jsonValue()));
  await once(process.stdin.resume(), 'end');
});
