"use strict";
// Shows what the commands of `shoal` show. All of it is read again and again from the admin API of this node.
// Callers choose much of what appears here, so text reaches the page only as text nodes and attributes of elements that stand in this file.

const $ = (id) => document.getElementById(id);

/** The newest answer of each page, by name. */
const pages = {};
/** Answers of the last minute, to compute rates from. */
const traffic = [];
const limits = [];
const floods = [];
const spikes = [];
/** Since when, or `null`. */
let paused = null;
/** The request whose story is shown. */
let opened = null;
let lastAnswer = Date.now();

// ---- elements ----

const SVG = "http://www.w3.org/2000/svg";

/** Characters that are invisible, or change the order of those around them, are written as their numbers. */
const clean = (text) =>
  String(text).replace(/[\u0000-\u001f\u007f-\u009f\u200b-\u200f\u2028-\u202e\u2066-\u2069\ufeff]/g, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`);

function make(name, attributes, ...children) {
  const made = ["svg", "path", "line"].includes(name) ? document.createElementNS(SVG, name) : document.createElement(name);
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (value !== false && value !== null && value !== undefined) made.setAttribute(key, value === true ? "" : clean(value));
  }
  made.append(...children.flat(3).filter((child) => child !== null && child !== false && child !== undefined).map((child) => (child instanceof Node ? child : clean(child))));
  return made;
}

/** Makes the children of `live` equal to `wanted`, and keeps elements that are there already, so that focus and selection stay. */
function update(live, wanted) {
  const keyed = new Map([...live.children].filter((child) => child.dataset?.key).map((child) => [child.dataset.key, child]));
  let at = live.firstChild;
  for (const child of wanted) {
    const key = child.dataset?.key;
    const same = key ? keyed.get(key) : at && !at.dataset?.key && at.nodeName === child.nodeName ? at : null;
    if (!same) {
      live.insertBefore(child, at);
      continue;
    }
    if (same === at) at = at.nextSibling;
    else live.insertBefore(same, at);
    if (same.nodeType === Node.TEXT_NODE) {
      if (same.data !== child.data) same.data = child.data;
      continue;
    }
    for (const { name } of [...same.attributes]) if (!child.hasAttribute(name)) same.removeAttribute(name);
    for (const { name, value } of child.attributes) if (same.getAttribute(name) !== value) same.setAttribute(name, value);
    update(same, [...child.childNodes]);
  }
  while (at) {
    const next = at.nextSibling;
    at.remove();
    at = next;
  }
}

const show = (id, ...children) => update($(id), [...make("div", null, children).childNodes]);

const number = (value, digits = 1) => (value >= 100 ? Math.round(value).toString() : value.toFixed(digits));
const few = (names) => names.slice(0, 3).join(", ") + (names.length > 3 ? ` and ${names.length - 3} more` : "");
const many = (count, one, more = `${one}s`) => `${count} ${count === 1 ? one : more}`;
const seconds = (milliseconds) => {
  const whole = Math.max(0, Math.round(milliseconds / 1000));
  return whole < 120 ? `${whole} s` : whole < 7200 ? `${Math.round(whole / 60)} min` : `${Math.round(whole / 3600)} h`;
};
const clock = (stamp) => make("time", { datetime: stamp, title: stamp }, (stamp.slice(0, 10) === new Date().toISOString().slice(0, 10) ? "" : `${stamp.slice(0, 10)} `) + stamp.slice(11, 19));

/** A sentence of a node, whose parts between backticks are lines of a configuration. */
const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? make("code", null, part) : part));

/** `heads` are texts; those that begin with `#` are above numbers. */
function table(label, heads, rows, kind) {
  const cells = heads.map((head) => make("th", { scope: "col", class: head.startsWith("#") && "number" }, head.replace("#", "")));
  const body = make("table", { class: kind }, make("caption", { class: "hidden" }, label), make("thead", null, make("tr", null, cells)), make("tbody", null, rows));
  return make("div", { class: "scroll", tabindex: "0", role: "region", "aria-label": label }, body);
}
const row = (key, ...cells) =>
  make("tr", { "data-key": key }, cells.map((cell, at) => (cell instanceof Element && cell.tagName === "TD" ? cell : make(at === 0 ? "th" : "td", at === 0 ? { scope: "row" } : null, cell))));
const numeric = (text) => make("td", { class: "number" }, text);

/** A curve of rates, with a dashed line at the bound if there is one. */
function chart(kind, values, bound) {
  const top = Math.max(1, bound ?? 0, ...values) * 1.15;
  const steps = values.map((value, at) => `${at ? "L" : "M"}${((at + 60 - values.length) / 59) * 600},${100 - (value / top) * 100}`);
  const line = bound && make("line", { class: "bound", x1: 0, x2: 600, y1: 100 - (bound / top) * 100, y2: 100 - (bound / top) * 100 });
  return make("svg", { class: kind, viewBox: "0 -2 600 104", preserveAspectRatio: "none", "aria-hidden": "true" }, line, make("path", { class: "curve", d: steps.join("") }));
}

// ---- what is computed from several answers ----

/** The answer from `span` milliseconds before the newest one, or the oldest there is. */
const answerBefore = (answers, span) => answers.findLast(({ at }) => at <= answers.at(-1).at - span) ?? answers[0];

/** The sums by name between the newest answer and one from `span` milliseconds before, over members that gave both. */
function rates(answers, span, list, name, counts) {
  const now = answers.at(-1);
  const before = answerBefore(answers, span);
  const sums = new Map();
  if (!now || before === now) return sums;
  for (const [member, page] of Object.entries(now.page.members)) {
    const earlier = before.page.members[member];
    if (!earlier) continue;
    const known = new Map(list(earlier).map((item) => [name(item), counts(item)]));
    for (const item of list(page)) {
      const older = known.get(name(item)) ?? [];
      const more = counts(item).map((count, at) => count - (older[at] ?? 0));
      if (more.some((count) => count < 0)) continue;
      const sum = sums.get(name(item)) ?? more.map(() => 0);
      sums.set(name(item), sum.map((count, at) => count + more[at]));
    }
  }
  const taken = (now.at - before.at) / 1000;
  return new Map([...sums].map(([name, sum]) => [name, { sum, taken }]));
}

const limitRates = () =>
  rates(limits, 3000, (page) => page.items, (limit) => limit.name, ({ requests }) => [requests.granted, requests.refused, requests.shadow_refused]);

/** Requests per second, if the limit is one for seconds. */
const perSecond = (limit) => (/^[0-9]+\/s$/.test(limit.rate ?? "") ? parseInt(limit.rate, 10) : null);

const allLimits = () => {
  const found = new Map();
  for (const page of Object.values(pages.limits?.members ?? {})) for (const limit of page.items) found.set(limit.name, limit);
  return [...found.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
};

/** Granted requests a second of one limit, each second of the last minute. */
function grantedCurve(name) {
  const curve = limits.map(({ granted }) => granted?.get(name)).filter((value) => value !== undefined);
  return curve.slice(-60);
}

/** Endpoints that some member does not find healthy: [service, endpoint, members, report]. */
function failingEndpoints() {
  const failing = new Map();
  for (const [member, services] of Object.entries(pages.upstreams?.members ?? {})) {
    for (const service of services) {
      for (const endpoint of service.endpoints) {
        if (endpoint.verdict === "healthy" && !endpoint.connect_error) continue;
        const key = `${service.service} ${endpoint.endpoint}`;
        const known = failing.get(key) ?? { service: service.service, endpoint, members: [] };
        known.members.push(member);
        if (endpoint.verdict !== "healthy") known.endpoint = endpoint;
        failing.set(key, known);
      }
    }
  }
  return [...failing.entries()];
}

/** Members that are gone, or have said nothing for longer than they should. Those that have left were stopped on purpose. */
function silentMembers() {
  const unanswered = new Set((pages.views?.views ?? []).filter(({ sees, why }) => !sees && why).map(({ by }) => by));
  return (pages.members?.items ?? []).filter(({ name, self, seen, state, link }) => !self && seen !== "left" && state !== "left" && (seen !== "alive" || link?.silent_for_ms > 1500 || unanswered.has(name)));
}

/** Services of which no endpoint is healthy, as some member sees it. */
function failingServices() {
  const services = Object.values(pages.upstreams?.members ?? {}).flat();
  const isDown = ({ endpoints }) => endpoints.length > 0 && endpoints.every(({ verdict, connect_error }) => verdict !== "healthy" || connect_error);
  return [...new Set(services.filter(isDown).map(({ service }) => service))];
}

/** Services that are overloaded, then those that lately were. Each has the latest report of any member, and the members that agree with it. */
function overloadedServices() {
  const reports = Object.entries(pages.upstreams?.members ?? {}).flatMap(([member, services]) => services.filter(({ overload }) => overload?.text).map(({ service, overload }) => ({ ...overload, service, member })));
  reports.sort((a, b) => b.overloaded - a.overloaded || a.last.ago_ms - b.last.ago_ms);
  const found = new Map();
  for (const report of reports) {
    if (!found.has(report.service)) found.set(report.service, { ...report, members: [] });
    if (found.get(report.service).overloaded === report.overloaded) found.get(report.service).members.push(report.member);
  }
  return [...found.values()];
}

/** A line of the summary for each of the first services, and one for the others. */
function overloadLines(kind, services, verb) {
  const others = services.slice(2).map(({ service }) => service);
  return [...services.slice(0, 2).map(({ text }) => [kind, withCode(`Service ${text}.`)]), ...(others.length ? [[kind, `${verb}, too: ${few(others)}.`]] : [])];
}

/** What routes have answered in the last ten seconds: responses by the first digit of their status, and durations. */
function recentTraffic() {
  const routes = rates(traffic, 10000, (page) => page.routes, (route) => route.route ?? "(no route)", ({ responses, durations }) => [...responses, ...durations]);
  const shown = [...routes].map(([name, { sum, taken }]) => ({ name, taken, responses: sum.slice(0, 5), durations: sum.slice(5), all: sum.slice(0, 5).reduce((a, b) => a + b, 0) }));
  return shown.filter(({ all }) => all > 0).sort((a, b) => b.all - a.all);
}

// ---- parts of the page ----

function renderSummary() {
  const lines = [];
  const silentFor = Date.now() - lastAnswer;
  if (silentFor > 5000) lines.push(["bad", `This node does not answer. What is shown is older than ${seconds(silentFor - (silentFor % 5000))}.`]);
  const silent = silentMembers();
  const own = pages.members?.items.find(({ self }) => self)?.region;
  const regions = new Map();
  for (const member of pages.members?.items ?? []) regions.set(member.region, [...(regions.get(member.region) ?? []), member]);
  for (const [region, members] of regions) {
    const lost = members.filter((member) => silent.includes(member));
    if (!lost.length) continue;
    const isSilent = lost.every(({ seen }) => seen === "alive");
    const is = isSilent ? `${lost.length === 1 || lost.length === members.length ? "is" : "are"} silent` : "cannot be heard: cut off, or down";
    const what = lost.length === members.length && region !== own ? `Region ${region}` : lost.map(({ name }) => name).join(", ");
    lines.push(["bad", `${what} ${is}.`]);
  }
  const down = failingServices();
  if (down.length) lines.push(["bad", `No endpoint of ${few(down)} works.`]);
  const failing = failingEndpoints().filter(([, { service, endpoint }]) => !down.includes(service) && endpoint.verdict !== "healthy" && endpoint.verdict !== "draining");
  if (failing.length) lines.push(["bad", `Out of service: ${few(failing.map(([, { service, endpoint }]) => `${endpoint.endpoint} of ${service}`))}.`]);
  const overloads = overloadedServices();
  lines.push(...overloadLines("bad", overloads.filter(({ overloaded }) => overloaded), "Overloaded"));
  const erring = recentTraffic().filter(({ all, responses }) => responses[4] >= 5 && responses[4] / all >= 0.05);
  if (erring.length) lines.push(["bad", `Errors: ${few(erring.map(({ name, all, responses }) => `${number((responses[4] * 100) / all)} % of the responses of ${name}`))}.`]);
  const reload = pages.events?.items.find(({ kind, what }) => kind === "config" && ["reloaded", "not_reloaded"].includes(what));
  if (reload?.what === "not_reloaded") lines.push(["warn", `${reload.nodes.join(", ")} has refused the last configuration and serves the one before.`]);
  const different = (pages.members?.items ?? []).filter((member) => member.configuration_differs && member.seen === "alive").map(({ name }) => name);
  if (different.length) lines.push(["warn", `${few(different)} ${different.length === 1 ? "serves" : "serve"} another configuration.`]);
  const refusing = [...limitRates()].filter(([, { sum }]) => sum[1] > 0).map(([name]) => name);
  if (refusing.length) lines.push(["warn", `${refusing.length === 1 ? "Limit" : "Limits"} ${few(refusing)} ${refusing.length === 1 ? "refuses" : "refuse"} requests.`]);
  const total = pages.members?.items.filter(({ seen }) => seen !== "left").length;
  // Nothing is known to be well before all of it was asked.
  if (!lines.length && pages.upstreams && pages.traffic) lines.push(["good", total > 1 ? `All ${total} nodes hear each other, and no endpoint fails.` : "The node works, and no endpoint fails."]);
  lines.push(...overloadLines("warn", overloads.filter(({ overloaded }) => !overloaded), "Overloaded earlier"));
  if (paused) lines.unshift(["warn", `Paused at ${paused} UTC: what is shown does not change.`]);
  show("summary", lines.map(([kind, text]) => make("p", { class: `state ${kind}` }, text)));
}

function renderDemo() {
  const demo = pages.session?.demo;
  $("demo").hidden = !demo;
  if (!demo) return;
  const limit = allLimits().find(({ mode }) => mode === "enforce");
  const [now, before] = [floods.at(-1), floods.findLast(({ at }) => at <= floods.at(-1).at - 3000) ?? floods[0]];
  const regions = Object.keys(demo.admitted).map((region) => [region, ((now.page[region] - before.page[region]) * 1000) / Math.max(1, now.at - before.at)]);
  now.sum = regions.reduce((sum, [, rate]) => sum + rate, 0);
  const button = (command, text, isMain, disabled) => make("button", { type: "button", "data-action": "demo", "data-command": command, class: isMain && "main", "aria-disabled": disabled && "true" }, text);
  show(
    "demo-body",
    make("div", { class: "buttons" }, button("partition", "Cut the regions apart", demo.connected, !demo.connected), button("heal", "Heal", !demo.connected || demo.flooded || demo.spiked), button("flood", "Flood a limit", false, demo.flooded),
      demo.spiked ? button("calm", "End the spike") : button("spike", "Overload a service")),
    make("p", null, `The whole cluster admits ${limit?.rate ?? "10/s"} to /v1/search, whichever node is asked.`,
      !demo.connected ? " As long as the regions cannot hear each other, each admits its share." : demo.flooded ? "" : " Flood it, and see it hold."),
    demo.flooded || floods.some(({ sum }) => sum > 0) ? [
      chart("chart", floods.map(({ sum }) => sum).slice(-60), limit && perSecond(limit)),
      make("p", { class: "legend" }, make("span", null, make("b", null, number(now.sum)), " requests a second admitted by all nodes"), regions.map(([region, rate]) => make("span", null, `${region} `, make("b", null, number(rate))))),
    ] : null,
    demo.spiked && spikeRates(),
  );
}

/** What has become of the requests of the demo's spike in the last three seconds. */
function spikeRates() {
  const [now, before] = [spikes.at(-1), answerBefore(spikes, 3000)];
  const rate = (route, count) => numeric(number(((now.page[route][count] - before.page[route][count]) * 1000) / Math.max(1, now.at - before.at), 0));
  const rows = [["checkout", "critical"], ["browse", "low"]].map(([route, importance]) => row(route, route, importance, rate(route, "served"), rate(route, "refused")));
  return [
    make("p", null, "The service shop can answer 100 requests a second, and is asked for 300. The less important ones are refused at once, so that the others are served in time."),
    table("Requests of the spike", ["route", "importance", "#served/s", "#refused/s"], rows, "narrow"),
  ];
}

function renderRegions() {
  const members = pages.members?.items;
  if (!members) return;
  const silent = silentMembers();
  const regions = Map.groupBy ? Map.groupBy(members, ({ region }) => region) : members.reduce((map, member) => map.set(member.region, [...(map.get(member.region) ?? []), member]), new Map());
  const areas = [...regions].map(([region, inside]) => {
    const lost = inside.filter((member) => silent.includes(member)).length;
    const lines = inside.slice(0, 12).map((member) => {
      const { name, self, link, seen, gone_for_ms, state, configuration_differs } = member;
      const [icon, kind, text] = self ? ["●", "good", "this node"]
        : seen !== "alive" ? ["✕", "bad", `not heard${gone_for_ms === null ? "" : ` for ${seconds(gone_for_ms)}`}`]
        : silent.includes(member) ? ["◐", "warn", `silent for ${seconds(link.silent_for_ms)}`]
        : ["●", "good", link ? `heard, ${number(link.round_trip_ms)} ms away` : "heard by others"];
      return make("li", { "data-key": name }, make("span", { class: kind, "aria-hidden": "true" }, icon), " ", make("b", null, name), ` ${text}`,
        state !== "serving" && `, ${state}`, configuration_differs && ", other configuration");
    });
    if (inside.length > 12) lines.push(make("li", { class: "note" }, `and ${inside.length - 12} more`));
    return make("div", { class: lost ? "area bad" : "area", "data-key": region }, make("h3", null, `${region} `, make("span", { class: "note" }, `${inside.length - lost} of ${inside.length} heard`)), make("ul", null, lines));
  });
  show("regions", make("div", { class: "areas" }, areas), members.length > 1 && hearing());
}

/** Which member hears which; in large clusters, which region hears which. */
function hearing() {
  const views = pages.views;
  if (!views) return null;
  const cell = (hears) => make("td", null, make("span", { class: hears ? "good" : "bad", "aria-hidden": "true" }, hears ? "✓" : "✕"), make("span", { class: "hidden" }, hears ? "hears it" : "does not hear it"));
  const gone = new Set((pages.members?.items ?? []).filter(({ seen }) => seen !== "alive").map(({ name }) => name));
  const unknown = () => make("td", null, make("span", { "aria-hidden": "true" }, "?"), make("span", { class: "hidden" }, "does not answer"));
  if (views.members.length <= 12) {
    const rows = views.views.map(({ by, sees }) => row(by, by, ...views.members.map((member) => (member === by ? make("td", null, "·") : sees && !gone.has(by) ? cell(sees[member] === "alive") : unknown()))));
    return table("Who hears whom", ["hears", ...views.members], rows, "matrix");
  }
  const names = Object.keys(views.regions);
  const rows = names.map((by) => row(by, by, ...names.map((region) => (region === by ? make("td", null, "·") : views.regions[by].reachable ? cell(views.regions[by].sees.includes(region)) : unknown()))));
  return table("Which region hears which", ["hears", ...names], rows, "matrix");
}

/** Names the members that are missing in a table. */
const missing = (page) => page?.silent?.length > 0 && make("p", { class: "note" }, `Without ${[...new Set(page.silent.map(({ name }) => name))].join(", ")}, which cannot be heard.`);

/** Says that a table has only some of what there is, and which command shows more. */
const cut = (isCut, text, command) => isCut && make("p", { class: "note" }, `${text}; `, make("code", null, command), " shows more.");

function renderTraffic() {
  // Nodes tell their totals, so the page knows only what has come since its first answer.
  const counted = traffic.at(-1).at - answerBefore(traffic, 10000).at;
  if (!counted) return show("traffic", make("p", { class: "note" }, "Counting requests…"));
  const span = counted < 10000 ? `in the ${seconds(counted)} since this page began to count` : `in the last ${seconds(counted)}`;
  const routes = recentTraffic();
  const bounds = Object.values(pages.traffic?.members ?? {})[0]?.bounds_ms ?? [];
  const rows = routes.slice(0, 50).map(({ name, taken, responses, durations, all }) => {
    const quantile = (share) => {
      const bucket = durations.findIndex((upTo) => upTo >= share * all);
      return bucket in bounds ? `≤ ${bounds[bucket]} ms` : `> ${bounds.at(-1)} ms`;
    };
    const percent = (of, kind) => make("td", { class: "number" }, make("span", { class: of ? kind : null }, `${number((of * 100) / all)} %`));
    return row(name, name, numeric(number(all / taken)), percent(responses[4], "bad"), percent(responses[3], "warn"), numeric(quantile(0.5)), numeric(quantile(0.99)));
  });
  show("traffic",
    rows.length ? table(`Requests by route, ${span}`, ["route", "#a second", "#5xx", "#4xx", "#p50", "#p99"], rows) : make("p", { class: "note" }, `No requests ${span}.`),
    cut(routes.length > rows.length, `The busiest ${rows.length} of ${routes.length} routes`, "shoal traffic"),
    missing(pages.traffic));
}

function renderLimits() {
  const found = limitRates();
  const all = allLimits();
  const rows = all.slice(0, 100).map((limit) => {
    const { sum, taken } = found.get(limit.name) ?? { sum: [0, 0, 0], taken: 1 };
    const refused = sum[1] + sum[2];
    const state = sum[1] ? ["warn", "refuses"] : sum[2] ? ["warn", "would refuse"] : found.has(limit.name) ? ["good", "quiet"] : ["note", "counting…"];
    return row(limit.name, limit.name, limit.rate ?? limit.quota ?? "by plan", make("td", null, make("span", { class: state[0] }, state[1])), numeric(number(sum[0] / taken)), numeric(number(refused / taken)),
      make("td", null, chart("small", grantedCurve(limit.name), perSecond(limit))));
  });
  show("limits",
    rows.length ? table("Limits, all nodes together", ["limit", "allows", "state", "#admitted/s", "#refused/s", "last minute"], rows) : make("p", { class: "note" }, "No route has a limit."),
    cut(all.length > rows.length, `The first ${rows.length} limits by name`, "shoal limits"),
    missing(pages.limits));
}

/** Why an endpoint is out of service, as far as its last error does not say it. */
const reasons = {
  consecutive_5xx: "errors in a row",
  consecutive_gateway_failure: "errors in a row",
  consecutive_local_origin_failure: "failed connections in a row",
  success_rate: "more errors than others",
  failure_percentage: "too many errors",
  error_ratio: "too many errors",
  probes: "failed probes",
  drain: "drained by the configuration",
  drain_by_hand: "drained by hand",
};

function renderEndpoints() {
  const members = Object.values(pages.upstreams?.members ?? {});
  const all = new Set(members.flatMap((services) => services.flatMap((service) => service.endpoints.map((endpoint) => `${service.service} ${endpoint.endpoint}`))));
  const rows = failingEndpoints().map(([key, { service, endpoint, members: by }]) => {
    const healthy = endpoint.verdict === "healthy";
    const error = endpoint.connect_error ?? (endpoint.why === "probes" ? endpoint.last_probe_error : endpoint.last_error);
    const why = [reasons[endpoint.why], error && `${error.what} ${seconds(error.age_ms)} ago`].filter(Boolean).join("; ");
    return row(key, service, endpoint.endpoint, make("td", null, make("span", { class: healthy ? "warn" : "bad" }, healthy ? "not connected" : endpoint.verdict.replace("_", " "))), make("td", { class: "text" }, why), by.join(", "));
  });
  const overloads = overloadedServices().map(({ service, overloaded, text, members: by }) =>
    row(service, service, make("td", null, make("span", { class: overloaded ? "bad" : "warn" }, overloaded ? "overloaded" : "recovered")), make("td", { class: "text" }, withCode(text)), few(by.sort())));
  show("endpoints",
    overloads.length > 0 && table("Services that are or were overloaded", ["service", "state", "what was seen", "seen by"], overloads),
    rows.length ? table("Endpoints that fail", ["service", "endpoint", "state", "why", "seen by"], rows) : make("p", null, all.size ? all.size === 1 ? "The endpoint is healthy." : `All ${all.size} endpoints are healthy.` : "No service has an endpoint."),
    missing(pages.upstreams));
}

function renderRequests() {
  const items = pages.requests?.items ?? [];
  const rows = items.flatMap((record) => {
    const id = record.request_id;
    const isOpen = opened?.id === id;
    const failed = record.status >= 500;
    const button = make("button", { type: "button", class: "line", "data-action": "story", "data-id": id, "aria-expanded": String(isOpen) }, `${record.method} ${record.path}`);
    const line = row(id, clock(record.ts), make("td", { class: "text" }, button), make("td", null, make("span", { class: failed ? "bad" : record.status >= 400 ? "warn" : null }, `${record.status}`), ` ${record.error_code ?? (record.kind === "sampled" ? "" : record.kind)}`),
      record.route ?? "-", record.node, numeric(`${number(record.dur_ms)} ms`));
    const story = isOpen && make("tr", { class: "story", "data-key": `${id} story` }, make("td", { colspan: 6 }, make("div", null, opened.story
      ? [make("dl", null, opened.story.flatMap(([topic, text]) => [make("dt", null, topic), make("dd", null, text)])), make("p", { class: "command" }, make("code", null, `shoal requests ${id}`))]
      : opened.why ?? "…")));
    return story ? [line, story] : [line];
  });
  show("requests",
    rows.length > 0 && make("p", { class: "note" }, opened ? "The list stands still until you close the request." : "Choose one, and see what became of it."),
    rows.length ? table("Recent requests of all nodes", ["time (UTC)", "request", "answer", "route", "node", "#took"], rows) : make("p", { class: "note" }, "No such request is remembered."),
    cut(pages.requests?.more, `The newest ${items.length}`, "shoal requests -n 500"),
    missing(pages.requests));
}

function renderEvents() {
  const rows = (pages.events?.items ?? []).map((event) => row(event.ids[0], clock(event.ts), make("td", { class: "text" }, event.text, event.refused !== null && `: ${event.refused} refused`), event.kind, event.nodes.join(", ")));
  show("events",
    rows.length ? table("What happened in the cluster", ["time (UTC)", "what happened", "kind", "seen by"], rows) : make("p", { class: "note" }, "Nothing is remembered."),
    cut(pages.events?.more, `The newest ${rows.length}`, "shoal events -n 500"),
    missing(pages.events));
}

// ---- reading ----

const headers = { "content-type": "application/json" };

async function ask(path, options) {
  const answer = await fetch(path, { ...options, signal: AbortSignal.timeout(8000) });
  lastAnswer = Date.now();
  const body = await answer.json().catch(() => ({}));
  if (answer.ok) return body;
  throw Object.assign(new Error(body.detail ?? body.title ?? `status ${answer.status}`), { status: answer.status, body });
}

const remember = (answers, page) => {
  answers.push({ at: Date.now(), page });
  while (answers[0].at < Date.now() - 65000) answers.shift();
};

const requestsPath = () => `/v1/cluster/requests?limit=15${$("kind").value && `&kind=${$("kind").value}`}`;

/** Name, path, pause between two answers, and what is drawn then. */
const feeds = [
  ["session", () => "/v1/session", 1000, () => { if (pages.session.demo) { remember(floods, pages.session.demo.admitted); remember(spikes, pages.session.demo.shop); } renderDemo(); const { operator, node, region, version } = pages.session; $("view").textContent = clean(`${node} in ${region}, version ${version}, as ${operator}`); document.title = `${clean(node)} · shoal`; }],
  ["members", () => "/v1/members?limit=500", 1000, renderRegions],
  ["views", () => "/v1/views", 1500, renderRegions],
  ["limits", () => "/v1/cluster/limits", 1000, () => {
    remember(limits, pages.limits);
    limits.at(-1).granted = new Map([...limitRates()].map(([name, { sum, taken }]) => [name, sum[0] / taken]));
    renderLimits();
  }],
  ["traffic", () => "/v1/cluster/traffic", 2000, () => { remember(traffic, pages.traffic); renderTraffic(); }],
  ["upstreams", () => "/v1/cluster/upstreams", 2000, renderEndpoints],
  ["requests", requestsPath, 2000, renderRequests],
  ["events", () => "/v1/cluster/events?limit=20", 1500, renderEvents],
];

/** Counts sign-ins and sign-outs, so that what an earlier one has started ends. */
let era = 0;

async function follow([name, path, pause, render], mine) {
  while (era === mine) {
    // A list that moves on would take away the request that is being read.
    const standsStill = () => paused || (opened && name === "requests");
    if (!standsStill() && !document.hidden) {
      try {
        const page = await ask(path());
        if (!standsStill()) {
          pages[name] = page;
          render();
        }
      } catch (error) {
        if (era !== mine) return;
        if (error.status === 401) return askToSignIn("Your session has ended.");
        // A node without a cluster has no members, and the operator may lack a role. The rest still works.
        if (error.status === 404 || error.status === 403) {
          pages[name] = null;
          const part = { members: "regions", upstreams: "endpoints" }[name] ?? name;
          const why = name === "members" ? "This node is in no cluster." : `${error.message}.`;
          if ($(part)) show(part, make("p", { class: "note" }, error.status === 403 ? `${error.message}.` : why));
          return;
        }
      }
      renderSummary();
    }
    await new Promise((done) => setTimeout(done, pause));
  }
}

function start() {
  $("sign-in").hidden = true;
  $("overview").hidden = $("tools").hidden = false;
  const mine = ++era;
  feeds.forEach((feed) => follow(feed, mine));
}

function askToSignIn(why) {
  era += 1;
  // The next operator may have other rights.
  Object.keys(pages).forEach((name) => delete pages[name]);
  [traffic, limits, floods, spikes].forEach((answers) => answers.splice(0));
  [opened, paused] = [null, null];
  ["summary", "demo-body", "regions", "traffic", "limits", "endpoints", "requests", "events"].forEach((part) => show(part));
  $("sign-in").hidden = false;
  $("overview").hidden = $("tools").hidden = true;
  $("refusal").textContent = why ?? "";
  $("view").textContent = "";
  $("token").focus();
}

// ---- actions ----

async function beginSession(authorization) {
  try {
    await ask("/v1/session", { method: "POST", headers: { ...headers, authorization }, body: "{}" });
    start();
  } catch (error) {
    askToSignIn(sentence(error.body?.title ?? error.message));
  }
}

const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;
const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

$("token-form").addEventListener("submit", (event) => {
  event.preventDefault();
  beginSession(`Bearer ${$("token").value.trim()}`);
  $("token").value = "";
});
$("password-form").addEventListener("submit", (event) => {
  event.preventDefault();
  beginSession(`Basic ${base64(`${$("name").value}:${$("password").value}`)}`);
  $("password").value = "";
});
$("kind").addEventListener("change", async () => {
  const kind = $("kind").value;
  $("requests-command").textContent = kind && !kind.includes(",") ? `shoal requests --kind ${kind}` : "shoal requests";
  opened = null;
  pages.requests = await ask(requestsPath()).catch(() => pages.requests);
  renderRequests();
});

const actions = {
  pause(button) {
    paused = paused ? null : new Date().toISOString().slice(11, 19);
    button.setAttribute("aria-pressed", String(Boolean(paused)));
    renderSummary();
  },
  async "sign-out"() {
    await ask("/v1/session", { method: "DELETE" }).catch(() => {});
    askToSignIn("You have signed out.");
  },
  async demo(button) {
    if (button.getAttribute("aria-disabled")) return;
    await ask("/v1/demo", { method: "POST", headers, body: JSON.stringify({ command: button.dataset.command }) }).catch(() => {});
  },
  async story(button) {
    const { id } = button.dataset;
    if (opened?.id === id) {
      opened = null;
      return renderRequests();
    }
    const mine = (opened = { id });
    renderRequests();
    try {
      const { items } = await ask(`/v1/cluster/requests?id=${encodeURIComponent(id)}`);
      mine.story = items[0]?.story;
      mine.why = mine.story ? null : "The node that served it no longer remembers it.";
    } catch (error) {
      mine.why = error.message;
    }
    renderRequests();
  },
};

document.addEventListener("click", (event) => {
  const button = event.target.closest("[data-action]");
  if (button) actions[button.dataset.action](button);
});

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape" && opened) {
    opened = null;
    renderRequests();
  }
});

/** Signs in by the one-time code of a link, if there is one, or else by an earlier session. */
async function enter() {
  const code = location.hash.slice(1);
  // The code leaves the address before anything else happens, so that it is in no history.
  if (code) history.replaceState(null, "", location.pathname);
  const redeem = () => ask("/v1/session/redeem", { method: "POST", headers, body: JSON.stringify({ code }) });
  const refused = code ? await redeem().then(() => null, (error) => error) : null;
  try {
    await ask("/v1/session");
    start();
  } catch (error) {
    const why = refused ?? (error.status === 401 ? null : error);
    askToSignIn(why ? sentence(why.body?.title ?? why.message) + (why.body?.detail ? ` ${sentence(why.body.detail)}` : "") : "");
  }
}

// A link that is opened where the page is shown already only changes the part behind `#`.
addEventListener("hashchange", () => location.hash && enter());
enter();
