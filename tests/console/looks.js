// Checks how a page looks: by axe, and whether all of it can be reached on a phone and on a laptop.
const { readFileSync } = require('node:fs');

const axe = readFileSync(require.resolve('axe-core/axe.min.js'), 'utf8');

const SCREEN = { width: 1280, height: 900 };
const PHONE = { width: 390, height: 800 };
const LAPTOPS = [1024, 1360];

/** Each look takes about a second, so the two that add least are taken only with ALL_LOOKS=1. */
const LOOKS = [['light', SCREEN], ['dark', PHONE], ...(process.env.ALL_LOOKS ? [['dark', SCREEN], ['light', PHONE]] : [])];

/** The texts that lie beside the window, and in nothing that can be scrolled to them. */
function outOfReach() {
  const width = document.documentElement.clientWidth;
  const isBeside = (element) => element.getBoundingClientRect().right > width + 1 || element.getBoundingClientRect().left < -1;
  const shown = [...document.querySelectorAll('body *')].filter((element) => element.checkVisibility() && !element.closest('.hidden, .skip, .brief'));
  const lost = shown.filter((element) => isBeside(element) && !element.parentElement.closest('.scroll[tabindex="0"]'));
  return lost.map((element) => `${element.tagName} ${element.textContent.slice(0, 60)}`);
}

/** What is hard to press on a phone: controls that are small or need scrolling sideways, and a header that leaves little room. */
function hardToPress() {
  const shown = [...document.querySelectorAll('button:not(.skip), .button, select, input, summary, nav a')].filter((element) => element.checkVisibility());
  const hard = shown.filter((element) => {
    const { right, width, height } = (element.closest('.check') ?? element).getBoundingClientRect();
    return right > document.documentElement.clientWidth + 1 || Math.min(width, height) < 43.5;
  });
  const [header, isOpen] = [document.querySelector('header'), document.querySelector('#menu[aria-expanded=true]')];
  if (header.offsetHeight > innerHeight * (isOpen ? 0.55 : 0.15)) hard.push(header);
  return hard.map((element) => element.outerHTML.slice(0, 120));
}

/** The controls that are not whole in the window, or in the table that they belong to, without scrolling sideways. */
function cutOff() {
  const shown = [...document.querySelectorAll('button:not(.skip), .button, select, input, summary, nav a')].filter((element) => element.checkVisibility());
  const rightOf = (element) => element.getBoundingClientRect().right;
  const isCut = (element) => rightOf(element) > rightOf(element.closest('.scroll, section, dialog, body')) + 1 || (element.matches('button') && element.scrollWidth > element.clientWidth + 1);
  return shown.filter(isCut).map((element) => element.outerHTML.slice(0, 120));
}

/** Fails where something is found. With PICTURES, each look is saved in that folder. */
exports.checkAccessibility = async (page, when) => {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(axe);
  for (const [colorScheme, viewport] of LOOKS) {
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize(viewport);
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
    const found = violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html, failureSummary }) => `${html} ${failureSummary}`).join('\n')}`);
    found.push(...(await page.evaluate(outOfReach)).map((what) => `out of reach: ${what}`));
    if (viewport === PHONE) found.push(...(await page.evaluate(hardToPress)).map((what) => `hard to press: ${what}`));
    const name = `${when.replace(/\W+/g, '-')}-${colorScheme}-${viewport.width}`;
    if (process.env.PICTURES) await page.screenshot({ path: `${process.env.PICTURES}/${name}.png`, fullPage: true });
    if (found.length) throw new Error(`${name}: ${found.join('\n')}`);
  }
  await page.emulateMedia({ colorScheme: 'light' });
  for (const width of LAPTOPS) {
    await page.setViewportSize({ width, height: 768 });
    for (const colorScheme of process.env.PICTURES ? ['dark', 'light'] : []) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${process.env.PICTURES}/${when.replace(/\W+/g, '-')}-${colorScheme}-${width}.png`, fullPage: true });
    }
    const cut = await page.evaluate(cutOff);
    if (cut.length) throw new Error(`${when}, cut off at ${width} px: ${cut.join('\n')}`);
  }
  await page.setViewportSize(SCREEN);
};

exports.PHONE = PHONE;

/** Saves the page from its top down to the end of a card, for the manual. */
exports.pictureDownTo = async (page, card, path) => {
  await page.mouse.move(0, 0);
  const before = page.viewportSize();
  await page.setViewportSize({ width: 1360, height: 900 });
  await page.evaluate(() => scrollTo(0, 0));
  const { y, height } = await card.boundingBox();
  await page.setViewportSize({ width: 1360, height: Math.ceil(y + height) + 14 });
  // What has just come into view is painted a frame later.
  await page.evaluate(() => new Promise((painted) => requestAnimationFrame(() => requestAnimationFrame(painted))));
  await page.screenshot({ path });
  await page.setViewportSize(before);
};

/** Waits until the page has its heading and all that it has asked for. */
exports.settled = async (page, heading) => {
  await page.getByRole('heading', { level: 1, name: heading }).waitFor();
  await page.waitForFunction(() => !document.querySelector('.loading'));
};
