// Two people manage their keys with Chromium: `node account.js ORIGIN`. Prints what they see, and last the key that each is left with.
const { launch } = require('./chromium.js');

const [origin] = process.argv.slice(2);

async function press(page, name) {
  await Promise.all([page.waitForEvent('load'), page.getByRole('button', { name }).click()]);
}

async function withKey(browser, name) {
  const page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
  await page.goto(`${origin}/account`);
  await page.fill('[name=login]', name);
  await page.fill('[name=password]', 'any');
  await page.click('[type=submit]');
  await page.getByLabel('Name').fill(`of ${name}`);
  await press(page, 'Create a key');
  const key = await page.locator('#key').innerText();
  return { name, page, key, id: key.split('_')[2] };
}

// With `otherId`, the form is changed to name that key.
async function change({ page, id }, verb, otherId) {
  const details = page.locator('article', { hasText: id }).locator('details', { hasText: `${verb} this key` });
  await details.locator('summary').click();
  await details.locator('form').evaluate((form, ids) => (form.action = form.action.replace(...ids)), [id, otherId ?? id]);
  await press(page, `${verb} this key`);
}

async function main() {
  const browser = await launch();
  try {
    const people = [await withKey(browser, 'ann'), await withKey(browser, 'bob')];
    const left = [];
    for (const [own, other] of [people, [...people].reverse()]) {
      const status = (key) => own.page.request.get(origin, { headers: { 'x-api-key': key } }).then((response) => response.status());
      for (const verb of ['Rotate', 'Revoke']) {
        await change(own, verb, other.id);
        console.log(await own.page.getByRole('alert').innerText());
      }
      await change(own, 'Rotate');
      left.push(await own.page.locator('#key').innerText());
      const rotated = await status(own.key);
      await change(own, 'Revoke');
      console.log(`rotated ${rotated}, revoked ${await status(own.key)}, new ${await status(left.at(-1))}`);
    }
    console.log(left.join(' '));
  } finally {
    await browser.close();
  }
}

main().catch((error) => {
  console.error(error);
  process.exitCode = 1;
});
