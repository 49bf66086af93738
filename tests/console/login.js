// Signs in and out with Chromium, and prints what it sees: `node login.js ORIGIN`. The origin spreads requests over three nodes.
const { setTimeout: pause } = require('node:timers/promises');
const { launch } = require('./chromium.js');

const [origin] = process.argv.slice(2);
const text = (page) => page.locator('body').innerText();

async function signIn(page, name) {
  await page.fill('[name=login]', name);
  await page.fill('[name=password]', 'any');
  await page.click('[type=submit]');
  await page.waitForURL(`${origin}/**`);
}

async function visit(browser, name, path) {
  const page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
  await page.goto(origin + path);
  await signIn(page, name);
  return page;
}

async function sessionCookies(page) {
  return (await page.context().cookies(origin)).filter(({ name }) => !name.includes('+start'));
}

async function tenTabs(browser) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true });
  const tabs = await Promise.all(Array.from({ length: 10 }, () => context.newPage()));
  const address = (number) => `${origin}/tabs/${number}?next=%2Fa%20b`;
  const atTheirPages = async () => {
    const seen = await Promise.all(tabs.map(async (tab) => `${tab.url()}: ${await text(tab)}`));
    const astray = seen.filter((it, number) => it !== `${address(number)}: ann`);
    return [tabs.length - astray.length, ...astray].join('\n');
  };
  await Promise.all(tabs.map((tab, number) => tab.goto(address(number))));
  for (const tab of tabs) await signIn(tab, 'ann');
  console.log(`tabs that have waited at the issuer and are at their pages: ${await atTheirPages()}`);
  await context.clearCookies({ domain: new URL(origin).hostname });
  await Promise.all(tabs.map((tab) => tab.reload()));
  console.log(`tabs that have signed in at once and are at their pages: ${await atTheirPages()}`);
  await context.close();
}

async function fiftyRequests(browser) {
  const page = await visit(browser, 'brief', '/');
  // The life of its token.
  await pause(5000);
  const ask = () => page.evaluate(() => Promise.all(Array.from({ length: 50 }, (_, number) => fetch(`/api/${number}`).then((it) => it.status))));
  console.log(`at the token's end: ${[...new Set(await ask())]}, afterwards: ${[...new Set(await ask())]}`);
}

async function logout(browser, page) {
  const cookie = (await sessionCookies(page)).map(({ name, value }) => `${name}=${value}`).join('; ');
  const thief = (await browser.newContext({ ignoreHTTPSErrors: true })).request;
  const statuses = async () => Promise.all(['a', 'b', 'c'].map(async (node) => (await thief.get(`${origin}/${node}/x`, { headers: { cookie } })).status()));
  console.log(`a copy of the cookie: ${await statuses()}`);
  const begun = Date.now();
  await page.evaluate(() => location.assign('/login/logout'));
  let seen = await statuses();
  while (seen.includes(200) && Date.now() - begun < 20_000) seen = await statuses();
  console.error(`the logout holds on all nodes after ${Date.now() - begun} ms`);
  console.log(`after the logout: ${seen}`);
  await page.click('[name=logout]');
  await page.waitForURL(`${origin}/login/done`);
  console.log(await page.locator('h1').innerText());
}

async function main() {
  const browser = await launch();
  try {
    const page = await visit(browser, 'ann', '/a/cart?id=1');
    console.log(`${page.url().replace(origin, '')}: ${await text(page)}`);
    const [{ name, secure, httpOnly, sameSite }] = await sessionCookies(page);
    console.log(`${name} secure=${secure} httpOnly=${httpOnly} ${sameSite}`);
    await tenTabs(browser);
    for (const path of ['/group', '/all-groups']) {
      const many = await visit(browser, 'many', path);
      console.log(`${path}: ${await text(many)}, in ${(await sessionCookies(many)).length} cookies`);
    }
    await fiftyRequests(browser);
    await logout(browser, page);
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exitCode = 1;
});
