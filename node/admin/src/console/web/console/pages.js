// The console's pages: which view an address names, who may see it, and where it stands in the navigation.

import { currentAddress } from "./address.js";
import { note, notice } from "./parts.js";
import { may } from "./session.js";
import { actorsView } from "./views/actors.js";
import { auditView } from "./views/audit.js";
import { bansView } from "./views/bans.js";
import { cacheView } from "./views/cache.js";
import { certificatesView } from "./views/certificates.js";
import { clientView, keyView } from "./views/client.js";
import { clientsView } from "./views/clients.js";
import { documentView } from "./views/document.js";
import { documentsView } from "./views/documents.js";
import { explainView } from "./views/explain.js";
import { pageFindings } from "./views/findings.js";
import { limitView, limitsView } from "./views/limit.js";
import { nodesView } from "./views/nodes.js";
import { listenerView, providerView } from "./views/outcomes.js";
import { overviewView } from "./views/overview.js";
import { queueView, queuesView } from "./views/queues.js";
import { requestView, requestsView } from "./views/requests.js";
import { revisionView } from "./views/revision.js";
import { routeView } from "./views/route.js";
import { routesView } from "./views/routes.js";
import { searchView } from "./views/search.js";
import { serviceView, servicesView } from "./views/services.js";

/** @import { Page, View } from "./types.js" */

/** @typedef {{ name: string, label?: string, group?: string, under?: string, roles: string[], views: (View | null)[] }} Part */

const VIEWER = ["viewer"];
export const CLIENTS = ["viewer", "client-admin"];

/**
 * By the first segment of an address, with a view for each number of further segments. Those with a label are in the navigation.
 * `under` names the entry that the navigation marks for a part without one of its own.
 * @type {Part[]}
 */
const PARTS = [
  { name: "", label: "Overview", roles: VIEWER, views: [overviewView] },
  { name: "requests", label: "Requests", group: "Traffic", roles: VIEWER, views: [requestsView, requestView] },
  { name: "routes", label: "Routes", group: "Traffic", roles: VIEWER, views: [routesView, routeView] },
  { name: "services", label: "Services", group: "Traffic", roles: VIEWER, views: [servicesView, serviceView] },
  { name: "limits", label: "Limits", group: "Traffic", roles: VIEWER, views: [limitsView, limitView] },
  { name: "cache", label: "Cache", group: "Traffic", roles: VIEWER, views: [cacheView] },
  { name: "queues", label: "Queues", group: "Traffic", roles: VIEWER, views: [queuesView, queueView] },
  { name: "clients", label: "Clients", group: "Access", roles: CLIENTS, views: [clientsView, clientView] },
  { name: "certificates", label: "Certificates", group: "Access", roles: VIEWER, views: [certificatesView] },
  { name: "bans", label: "Bans", group: "Access", roles: VIEWER, views: [bansView] },
  { name: "nodes", label: "Nodes", group: "Cluster", roles: VIEWER, views: [nodesView] },
  { name: "actors", label: "Actors", group: "Cluster", roles: VIEWER, views: [actorsView, actorsView, actorsView] },
  { name: "configuration", label: "Configuration", group: "Cluster", roles: VIEWER, views: [documentsView, documentView, revisionView] },
  { name: "audit", label: "Audit log", group: "Cluster", roles: ["admin"], views: [auditView] },
  { name: "listeners", under: "routes", roles: VIEWER, views: [null, listenerView] },
  { name: "providers", under: "routes", roles: VIEWER, views: [null, providerView] },
  { name: "try", under: "routes", roles: VIEWER, views: [explainView] },
  { name: "keys", under: "clients", roles: CLIENTS, views: [null, keyView] },
  { name: "search", roles: CLIENTS, views: [null, searchView] },
];

/** @param {Part} part */
const isAllowed = (part) => part.roles.some(may);

export const menuEntries = () => PARTS.filter((part) => part.label && isAllowed(part));

/**
 * The value of `aria-current` for an entry of the navigation.
 * @param {string} entry
 */
export function currentMark(entry) {
  const [name = ""] = currentAddress().segments;
  if (name === entry) return "page";
  return PARTS.some((part) => part.name === name && part.under === entry) && "true";
}

/** @returns {Page} */
export function currentPage() {
  const { segments, query } = currentAddress();
  const [name = "", ...rest] = segments;
  const part = name ? PARTS.find((known) => known.name === name) : (PARTS.find(isAllowed) ?? PARTS[0]);
  const view = part?.views[rest.length];
  if (!part || !view) return { title: "Page not found", body: note("Choose a page from the menu.") };
  if (!isAllowed(part)) return { title: "Access denied", body: note(`This page requires the role ${part.roles.join(" or ")}.`) };

  try {
    const page = view(rest, query);
    return name && part.roles === VIEWER ? { ...page, body: [pageFindings(segments), page.body] } : page;
  } catch (error) {
    // Otherwise the last figures would stay, and look like new ones.
    reportError(error);
    return { title: "Cannot display this page", body: notice("bad", `This is a bug in the console: ${error}. The shoal command line shows the same information.`) };
  }
}
