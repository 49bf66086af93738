// Uses the console like an operator, in headless Chromium, and prints what there was to see:
//   node browser.js demo LINK [PICTURES]     cuts the regions of a demo apart and heals them
//   node browser.js spike LINK [PICTURES]    overloads a service of a demo, and ends that
// PICTURES is a folder for the pictures of the manual.
const { launch } = require('./chromium.js');
const { checkAccessibility: check, settled } = require('./looks.js');

const [scenario, link, argument] = process.argv.slice(2);

async function checkAccessibility(page, when) {
  await check(page, when);
  console.log('nothing to find for axe', when);
}

const MISSING = /No answer from us-1|lack us-1|What us-1 counted/;

const part = (page, title) => page.locator(`section[data-key="${title}"]`);
const summary = (page, text) => page.locator('#summary', { hasText: text }).waitFor();

async function demo(page) {
  const picture = (name, clip) => argument && page.screenshot({ path: `${argument}/${name}.png`, clip, fullPage: true });
  await summary(page, 'All 3 nodes reach each other');
  await checkAccessibility(page, 'at first');

  await page.getByRole('button', { name: 'Flood a limit' }).click();
  await summary(page, 'Limits that refuse requests: search');
  if (argument) await page.waitForTimeout(25_000);
  const cut = Date.now();
  await page.getByRole('button', { name: 'Partition the regions' }).click();
  await summary(page, 'Nodes that are down or cut off: us-1');
  console.error(`the cut was seen after ${Date.now() - cut} ms`);
  await summary(page, 'no node of region us can be reached');
  if (argument) await page.waitForTimeout(9_000);
  console.log(await page.locator('.area.lost h3').innerText());
  await picture('console', { x: 0, y: 0, width: 1280, height: 1240 });

  await summary(page, 'The figures below lack us-1');
  await checkAccessibility(page, 'in the cut');
  await part(page, 'Requests and latency').getByText('incomplete').first().waitFor();
  console.log('us-1 is said to be missing:', await page.getByText(MISSING).count());

  await page.getByRole('link', { name: /^GET \/v1\/search/ }).first().click();
  console.log(await page.locator('dt:text-is("limit") + dd').first().innerText());
  await page.getByRole('link', { name: 'Queues' }).click();
  console.log('waiting:', await page.locator('tr[data-key=orders] .number').first().innerText());
  await page.getByRole('link', { name: 'orders' }).click();
  await settled(page, 'Queue orders');
  console.log('us-1 is said to be missing:', await page.getByText(MISSING).count());
  await page.getByRole('link', { name: 'Overview' }).click();

  await page.getByRole('button', { name: 'Heal' }).click();
  await summary(page, 'All 3 nodes reach each other');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByRole('heading', { name: 'Sign in' }).waitFor();
  await checkAccessibility(page, 'signed out');
}

async function spike(page) {
  await summary(page, 'All 3 nodes reach each other');
  await page.getByRole('button', { name: 'Overload a service' }).click();
  await summary(page, /shop is overloaded: .* shoal refuses \d+ % of requests, none more important than low/);
  await part(page, 'Endpoints').locator('tr', { hasText: /shop is overloaded: responses took/ }).waitFor();
  await page.waitForFunction(() => {
    const rates = (route) => [...document.querySelectorAll(`[data-key="Try it"] [data-key=${route}] .number`)].map(({ textContent }) => Number(textContent));
    const [checkout, browse] = [rates('checkout'), rates('browse')];
    return checkout[0] > 0 && checkout[1] === 0 && browse[1] > browse[0];
  });
  console.log('checkout is served, and browse mostly refused');
  if (argument) await page.screenshot({ path: `${argument}/console-spike.png`, fullPage: true });
  // The page keeps what it shows while it is checked, however long that takes.
  await page.getByRole('button', { name: 'Pause' }).click();
  await page.getByRole('button', { name: 'End the spike' }).click();
  await checkAccessibility(page, 'in a spike');
  await page.getByRole('button', { name: 'Pause' }).click();

  await summary(page, 'shop was overloaded for');
  await page.getByRole('button', { name: 'Overload a service' }).waitFor();
  console.log('shop has', await part(page, 'Endpoints').locator('tr', { hasText: 'shop was overloaded for' }).locator('.warn').innerText());
  if (argument) await page.screenshot({ path: `${argument}/console-spike-over.png`, fullPage: true });
}

(async () => {
  const browser = await launch();
  try {
    const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
    page.setDefaultTimeout(60_000);
    const errors = [];
    page.on('pageerror', (error) => errors.push(error.message));
    await page.goto(link);
    await { demo, spike }[scenario](page);
    if (errors.length) throw new Error(errors.join('\n'));
    console.log('address:', page.url().includes(new URL(link).hash) ? 'with the code' : 'without the code');
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error(error.message);
  process.exitCode = 1;
});
