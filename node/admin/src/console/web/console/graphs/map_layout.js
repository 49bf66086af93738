// Where regions, their nodes and their links stand on the map. It draws nothing.

/** @import { Region } from "../views/regions.js" */

/**
 * @typedef {{ x: number, y: number }} Point
 * @typedef {Point & { region: Region, column: number, row: number }} Box
 * @typedef {{ boxes: Box[], height: number, boxHeight: number, showsNodes: boolean, isSplit: boolean }} Layout
 */

export const [MAP_WIDTH, BOX_WIDTH, HEAD_HEIGHT] = [542, 212, 32];
const [MARGIN, HEIGHT_MIN, BOX_HEIGHT] = [16, 250, 134];

/** Room above and below the unreachable regions for their captions. */
const CAPTION_HEIGHT = 28;

/** A tall map scrolls, and its unreachable regions have to be seen without that. */
const LOST_TOP_MAX = 200;

/** A region with more nodes shows them as a grid. */
export const RING_MAX = 6;
const [GRID_COLUMNS, GRID_ROWS] = [12, 6];

/** Above these, the map shows regions without their nodes. */
const [NODES_MAX, REGIONS_WITH_NODES_MAX] = [150, 6];

/**
 * Unreachable regions have the right column to themselves. Without any, the others use both.
 * @param {Region[]} regions
 */
function columnsOf(regions) {
  const lost = regions.filter(({ isLost }) => isLost);
  if (lost.length > 0) return [regions.filter(({ isLost }) => !isLost), lost];
  const half = Math.ceil(regions.length / 2);
  return [regions.slice(0, half), regions.slice(half)];
}

/**
 * @param {Region[]} regions
 * @returns {Layout}
 */
export function layOut(regions) {
  const sizes = regions.map(({ nodes }) => nodes.length);
  const fitsGrid = sizes.every((size) => size <= GRID_COLUMNS * GRID_ROWS);
  const showsNodes = fitsGrid && regions.length <= REGIONS_WITH_NODES_MAX && regions.flatMap(({ nodes }) => nodes).length <= NODES_MAX;
  const [boxHeight, gap] = showsNodes ? [BOX_HEIGHT, 40] : [HEAD_HEIGHT + 8, 18];
  const isSplit = regions.some(({ isLost }) => isLost);
  const columns = columnsOf(regions);
  const [left = 0, right = 0] = columns.map(({ length }) => length * (boxHeight + gap) - gap);
  const height = Math.max(HEIGHT_MIN, Math.max(left, right + (isSplit ? 2 * CAPTION_HEIGHT : 0)) + 2 * MARGIN);

  const boxes = columns.flatMap((inside, column) => {
    const beside = column === 0 ? MARGIN : MAP_WIDTH - MARGIN - BOX_WIDTH;
    const x = regions.length === 1 ? (MAP_WIDTH - BOX_WIDTH) / 2 : beside;
    const centred = (height - (column === 0 ? left : right)) / 2;
    const top = isSplit && column === 1 ? Math.min(centred, LOST_TOP_MAX) : centred;
    return inside.map((region, row) => ({ region, column, row, x, y: top + row * (boxHeight + gap) }));
  });
  return { boxes, height, boxHeight, showsNodes, isSplit };
}

/**
 * The place of a node in its region's box.
 * @param {number} at
 * @param {number} count
 * @returns {Point}
 */
export function nodePoint(at, count) {
  const centre = { x: BOX_WIDTH / 2, y: (HEAD_HEIGHT + BOX_HEIGHT) / 2 };
  if (count === 1) return { x: centre.x - 16, y: centre.y };
  if (count > RING_MAX) {
    const [columns, rows] = [Math.min(count, GRID_COLUMNS), Math.ceil(count / GRID_COLUMNS)];
    return { x: centre.x + ((at % columns) - (columns - 1) / 2) * 15, y: centre.y + (Math.floor(at / columns) - (rows - 1) / 2) * 15 };
  }

  // An even number has no node at the top, so that all labels have a side.
  const angle = ((at - (count % 2 ? 0 : 0.5)) * 2 * Math.PI) / count;
  const shift = count === 3 ? 8 : 0;
  return { x: centre.x + 30 * Math.sin(angle), y: centre.y + shift - 34 * Math.cos(angle) };
}

/**
 * The path of a link, and its middle. It stays between the columns, unless it joins neighbours in one.
 * @param {Box} a
 * @param {Box} b comes after `a` in the layout
 * @param {number} boxHeight
 * @returns {{ d: string, middle: Point, isUpright: boolean }}
 */
export function linkPath(a, b, boxHeight) {
  if (a.column === b.column && b.row - a.row === 1) {
    const [x, top] = [a.x + BOX_WIDTH / 2, a.y + boxHeight];
    return { d: `M${x},${top}V${b.y}`, middle: { x, y: (top + b.y) / 2 }, isUpright: true };
  }

  /** @param {Box} box */
  const port = (box) => ({ x: box.column === 0 ? box.x + BOX_WIDTH : box.x, y: box.y + boxHeight / 2 });
  const [from, to, bend] = [port(a), port(b), MAP_WIDTH / 2];
  const middle = { x: (from.x + to.x + 6 * bend) / 8, y: (from.y + to.y) / 2 };
  return { d: `M${from.x},${from.y}C${bend},${from.y} ${bend},${to.y} ${to.x},${to.y}`, middle, isUpright: false };
}
