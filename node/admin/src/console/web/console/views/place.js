// Where in the configuration something is written.

import { link } from "../parts.js";

/** @import { Place } from "../types.js" */

/** @param {Place} place */
function parse({ file }) {
  const [, document, inside] = /^document\[(.+?)\]\/(.+)$/.exec(file) ?? [];
  const [, namespace, kind, name] = inside === ":object" ? (document ?? "").split("/") : [];
  return { document, inside, object: name && { namespace, kind, name } };
}

/** @type {Record<string, string>} */
const KINDS = { httproute: "HTTPRoute", grpcroute: "GRPCRoute", tlsroute: "TLSRoute", tcproute: "TCPRoute", ingress: "Ingress", gateway: "Gateway", service: "Service" };

/**
 * A link to the line of a document, or the name of one of the node's own files or of an object of Kubernetes.
 * @param {Place} place
 */
export function placeLink(place) {
  const { document, inside, object } = parse(place);
  if (object) return `${KINDS[object.kind ?? ""] ?? object.kind} ${object.namespace}/${object.name}`;
  return document ? link(["configuration", document], `${document}: ${inside}:${place.line}`, { file: inside, line: place.line }) : `${place.file}:${place.line}`;
}

/**
 * The command that prints it.
 * @param {Place | undefined} place
 */
export function placeCommand(place) {
  const { document, object } = place ? parse(place) : {};
  if (object) return `kubectl describe ${object.kind} --namespace ${object.namespace} ${object.name}`;
  return document ? `shoal config get ${document}` : "shoal config show";
}
