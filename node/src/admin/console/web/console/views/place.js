// Where in the configuration something is written.

import { link } from "../parts.js";

/** @import { Place } from "../types.js" */

/** @param {Place} place */
function parse({ file }) {
  const [, document, inside] = /^document\[(.+?)\]\/(.+)$/.exec(file) ?? [];
  return { document, inside };
}

/**
 * A link to the line of a document, or the name of one of the node's own files.
 * @param {Place} place
 */
export function placeLink(place) {
  const { document, inside } = parse(place);
  return document ? link(["configuration", document], `${document}: ${inside}:${place.line}`, { file: inside, line: place.line }) : `${place.file}:${place.line}`;
}

/**
 * The command that prints it.
 * @param {Place | undefined} place
 */
export function placeCommand(place) {
  const document = place && parse(place).document;
  return document ? `shoal config get ${document}` : "shoal config show";
}
