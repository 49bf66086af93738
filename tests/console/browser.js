// Uses the console like an operator, in headless Chromium, and prints what there was to see:
//   node browser.js demo LINK [PICTURES]     cuts the regions of a demo apart and heals them
//   node browser.js spike LINK [PICTURES]    overloads a service of a demo, and ends that
//   node browser.js text LINK TEXT           looks for a text that would be markup if it were not escaped
// PICTURES is a folder for the pictures of the manual.
const { readFileSync } = require('node:fs');
const { launch } = require('./chromium.js');

const [scenario, link, argument] = process.argv.slice(2);
const axe = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');

/** Fails where axe finds something. Each look takes place in light and dark, on a screen and on a phone. */
async function checkAccessibility(page, when) {
  await page.evaluate(axe);
  for (const colorScheme of ['light', 'dark']) {
    for (const viewport of [{ width: 1280, height: 900 }, { width: 360, height: 740 }]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize(viewport);
      const { violations } = await page.evaluate(() => window.axe.run());
      const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html, failureSummary }) => `${html} ${failureSummary}`).join('\n')}`);
      if (found.length) throw new Error(`${when}, ${colorScheme}, ${viewport.width} px wide: ${found.join('\n')}`);
      const overflow = await page.evaluate(() => document.documentElement.scrollWidth - document.documentElement.clientWidth);
      if (overflow > 0) throw new Error(`${when}: the page is ${overflow} px too wide for ${viewport.width} px`);
    }
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize({ width: 1280, height: 900 });
  console.log('nothing to find for axe', when);
}

const summary = (page, text) => page.locator('#summary', { hasText: text }).waitFor();

async function demo(page) {
  const picture = (name, clip) => argument && page.screenshot({ path: `${argument}/${name}.png`, clip, fullPage: true });
  await summary(page, 'All 3 nodes hear each other');
  await checkAccessibility(page, 'at first');

  await page.getByRole('button', { name: 'Flood a limit' }).click();
  await summary(page, 'Limit search refuses requests');
  if (argument) await page.waitForTimeout(25_000);
  const cut = Date.now();
  await page.getByRole('button', { name: 'Cut the regions apart' }).click();
  await summary(page, 'Region us');
  console.error(`the cut was seen after ${Date.now() - cut} ms`);
  await summary(page, 'Region us cannot be heard: cut off, or down');
  if (argument) await page.waitForTimeout(9_000);
  console.log(await page.locator('#regions .area.bad h3').innerText());
  await picture('console', { x: 0, y: 0, width: 1280, height: 900 });

  await page.getByRole('button', { name: /^GET \/v1\/search/ }).first().click();
  await page.locator('.story dt', { hasText: 'limit' }).waitFor();
  console.log(await page.locator('.story dt:text("limit") + dd').first().innerText());
  await checkAccessibility(page, 'with the story of a request');
  const list = await page.locator('section', { has: page.locator('#requests') }).boundingBox();
  await picture('console-request', { ...list, y: list.y + (await page.evaluate(() => scrollY)), height: 440 });

  await page.getByRole('button', { name: 'Heal' }).click();
  await summary(page, 'All 3 nodes hear each other');
  await page.getByRole('button', { name: 'Sign out' }).click();
  await page.getByRole('heading', { name: 'Sign in' }).waitFor();
  await checkAccessibility(page, 'signed out');
}

async function spike(page) {
  await summary(page, 'All 3 nodes hear each other');
  await page.getByRole('button', { name: 'Overload a service' }).click();
  await summary(page, /Service shop is overloaded: .* shoal refuses \d+ % of requests, none more important than low/);
  await page.locator('#endpoints tr', { hasText: /shop is overloaded: responses took/ }).waitFor();
  await page.waitForFunction(() => {
    const rates = (route) => [...document.querySelectorAll(`#demo [data-key=${route}] .number`)].map(({ textContent }) => Number(textContent));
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

  await summary(page, 'Service shop was overloaded for');
  await page.getByRole('button', { name: 'Overload a service' }).waitFor();
  console.log('shop has', await page.locator('#endpoints tr', { hasText: 'shop was overloaded for' }).locator('.warn').innerText());
  if (argument) await page.screenshot({ path: `${argument}/console-spike-over.png`, fullPage: true });
}

/** Shows the page a sentence about overload that would be markup if it were not escaped. */
async function findTextOfOverload(page) {
  const overload = { overloaded: true, last: { ago_ms: 0 }, text: `${argument} is overloaded; \`${argument}\`` };
  await page.route('**/v1/cluster/upstreams', (route) => route.fulfill({ json: { members: { a: [{ service: argument, endpoints: [], overload }] } } }));
  for (const part of ['#summary', '#endpoints']) await page.locator(`${part} code`, { hasText: argument }).waitFor();
}

async function findText(page) {
  await page.locator('#requests').getByRole('button').first().click();
  await page.locator('.story dd', { hasText: `client ${argument}` }).waitFor();
  await findTextOfOverload(page);
  console.log(await page.evaluate(() => [...document.querySelectorAll('script, img, iframe')].map((element) => element.outerHTML).join('\n')));
  console.log('marked:', await page.evaluate(() => window.marked ?? 'no'));
}

(async () => {
  const browser = await launch();
  try {
    const page = await browser.newPage({ viewport: { width: 1280, height: 900 } });
    page.setDefaultTimeout(60_000);
    const errors = [];
    page.on('pageerror', (error) => errors.push(error.message));
    await page.goto(link);
    await { demo, spike, text: findText }[scenario](page);
    if (errors.length) throw new Error(errors.join('\n'));
    console.log('address:', new URL(page.url()).hash || 'without the code');
  } finally {
    await browser.close();
  }
})().catch((error) => {
  console.error(error.message);
  process.exitCode = 1;
});
