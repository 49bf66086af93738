// Types for the type checker: the console's own, and the parts of the admin API's answers that it reads. Browsers do not load this file.

/**
 * @typedef {Node | string | number | false | null | undefined | readonly unknown[]} Child
 * @typedef {Record<string, string>} Fields
 * @typedef {Record<string, string | number | boolean | null | undefined>} Query
 * @typedef {{ title: string, state?: Child, actions?: Child, place?: string, body: Child }} Page addresses with one `place` keep the focus and the scrolling
 * @typedef {(segments: string[], query: Fields) => Page} View
 * @typedef {"good" | "warn" | "bad" | "note"} Tone
 */

/**
 * The newest answer of a page, or why there is none. `recent` has earlier answers, if they were asked for.
 * @template T
 * @typedef {{ value?: T, error?: import("./api.js").ApiError, recent: { at: number, value: T }[] }} Answer
 */

/**
 * @template T
 * @typedef {{ items: T[], next?: string | null, count?: number, more?: boolean, silent?: Silent[] }} List
 */

/**
 * @template T
 * @typedef {{ members: Record<string, T>, silent: Silent[] }} ByMember
 */

/**
 * @typedef {{ name: string, why: string | null }} Silent
 * @typedef {{ file: string, line: number }} Place
 * @typedef {{ connected: boolean, flooded: boolean, spiked: boolean, admitted: Record<string, number>,
 *   shop: Record<string, { served: number, refused: number }> }} Demo
 * @typedef {{ operator: string, may: string[], documents: string[] | null, drills: boolean, source: string, in_cluster: boolean, routes?: number,
 *   now_ms: number, node: string, region: string, version: string, demo: Demo | null }} Session
 */

/**
 * @typedef {{ name: string, region: string, self: boolean, seen: string, state: string, gone_for_ms: number | null,
 *   configuration_differs: boolean, link: { silent_for_ms: number, round_trip_ms: number | null } | null }} Member
 * @typedef {{ members: string[], views: { by: string, sees: Record<string, string> | null, why?: string }[],
 *   regions: Record<string, { reachable: boolean, sees: string[] }> }} Views
 * @typedef {{ ids: string[], ts: string, ts_ms: number, kind: string, what: string, text: string, nodes: string[], refused: number | null }} ClusterEvent
 */

/**
 * @typedef {{ what: string, age_ms: number }} LastError
 * @typedef {{ endpoint: string, verdict: string, why?: string, checked?: boolean, connections: number, active_requests: number, latency_ms: number,
 *   connect_error: LastError | null, last_error?: LastError, last_probe_error?: LastError }} Endpoint
 * @typedef {{ service: string, endpoints: Endpoint[], overload: { overloaded: boolean, text: string | null, last: { ago_ms: number } | null } }} Upstream
 * @typedef {{ route: string | null, responses: number[], durations: number[], refused: number, failed: number }} RouteCounts
 * @typedef {{ name: string, allows: string, mode: string, granted: number, refused: number, shadow_refused: number }} LimitCounts
 * @typedef {{ traffic: { for_ms: number, bounds_ms: number[], items: RouteCounts[], count: number, total: Omit<RouteCounts, "route"> },
 *   limits: { for_ms: number, items: LimitCounts[], count: number },
 *   services: { count: number, endpoints: number, untried: number, troubled: Upstream[], troubled_count: number } }} Overview
 */

/**
 * @typedef {{ request_id: string, ts: string, method: string, path: string, status: number, kind: string, node: string, route?: string | null,
 *   error_code?: string | null, client?: string, client_ip?: string, cause?: string, dur_ms?: number, story?: [string, string][] }} RequestRecord
 * @typedef {{ count: number, since: string, nodes: string[], newest: RequestRecord }} Failures
 * @typedef {{ time?: string, client?: string | null, route?: string | null, others?: boolean, requests: number, refused: number, errors: number,
 *   bytes_out: number, cost: number, latency_ms?: { p50: number | null, p99: number | null } }} UsageRow
 * @typedef {List<UsageRow> & { since: string, until: string, missing: { kind: string, node: string | null, time: string, text: string }[] }} Usage
 */

/**
 * @typedef {string[] | { any: string[] } | { all: (string[] | { any: string[] })[] }} Needed
 * @typedef {{ id: string, match: string, matches?: string[], headers: Record<string, unknown>, query: Record<string, unknown>, path_regex: string | null,
 *   priority: number | null, listen: string[], auth: string[], auth_rule?: unknown, scopes: Needed, roles?: Needed, claims?: unknown, allow: string[], deny: string[],
 *   require?: string[], deadlines: unknown, retry: unknown, limits: Limit[], methods: string[], host: string, path: string,
 *   cache?: { ttl: string | null, per: string, tags: string[] } | null, service?: string, split?: { service: string, weight: number }[],
 *   versions?: { id: string, name: string, service?: string, deprecated: string | null, sunset: string | null }[], enqueue?: { queue: string },
 *   account?: { keys: number },
 *   redirect?: { status: number }, respond?: { status: number }, files?: unknown, mirror?: unknown[], place: Place }} Route
 * @typedef {{ name: string, place: Place, endpoints: number, failing: number, untried: number }} ServiceRow
 * @typedef {{ name: string, place: Place, balance: unknown, protocol: string, health: unknown, deadlines: Record<string, string> }} Service
 * @typedef {{ name: string, place: Place, key: unknown[], plan: string | null, mode: string, scope: string, rate: string,
 *   quota: string | null, concurrent?: number, when?: string }} Limit
 */

/**
 * @typedef {{ by: string, when: string }} Changed
 * @typedef {{ name: string, type: string, state: string, plan: string | null, note: string, ref: string | null,
 *   attributes: Record<string, string> | null, changed: Changed }} Client
 * @typedef {{ nodes: number, of: number, missing: string[] }} HeldBy
 * @typedef {{ id: string, type: string, client: string, name: string, state: string, scopes: string[], plan: string | null, made: string,
 *   expires: string | null, last_used: string | null, key?: string, warning?: string, held_by?: HeldBy }} Key
 * @typedef {{ limit: string, allows: string, plan: string | null, mode: string, counts_by: string[], key: string[] | null }} ClientLimit
 * @typedef {{ remaining: number, burst: number, reset_s?: number, cluster: { owner: string, unknown?: string } | null }} LimitStatus
 */

/**
 * @typedef {{ document: string, revision: string, when?: string, by?: string, message?: string, removed?: boolean, state?: string,
 *   routes?: number | null, services?: number | null, conflicts?: number, why?: string }} Revision
 * @typedef {Record<string, string | { base64: string }>} Files
 * @typedef {Revision & { main?: string, files?: Files }} Content
 * @typedef {{ severity: string, code: string, message: string, help: string | null, document: string | null, file: string | null, line: number,
 *   column: number }} Problem
 * @typedef {{ name: string, source: string, revision: string, hold: string | null, trials: string[] }} Follower
 * @typedef {List<Revision> & { members: Follower[] }} Conflicts
 * @typedef {{ added: string[], changed: string[], removed: string[] }} Names
 * @typedef {{ same: boolean, exists: boolean, stored: boolean, revision: string | null, previous: string | null, summary: string, problems: Problem[], stages?: string[], text_diff?: string | null,
 *   diff: { opened: string[], weakened?: string[], routes: Names, services: Names, limits: Names, auth: Names },
 *   impact?: { text: string, missing: Silent[], report: { findings: { kind: string, requests: { sampled: number } }[] } } | null,
 *   trial?: { stage: string, members: string[], requests: number, judged: boolean }[], served_by?: string[], serving_files?: string[],
 *   missing?: Silent[], conflict?: Revision | null }} ChangeReport
 */

/**
 * @typedef {{ text: string }} Exit
 * @typedef {{ actors: number, not_running: number, restarts: number, waiting: number }} ActorSums
 * @typedef {{ id: string, kind: string, depth: number, state: string, again_in_ms: number | null, restarts: number, busy: { with: string, for_ms: number } | null,
 *   mailbox: { depth: number, bound: number, handled: number, refused: number, dropped: number }, below?: ActorSums, inside?: unknown }} Actor
 * @typedef {{ incarnation: number, started_ms_ago: number, lasted_ms: number, exit: Exit | null }} Life
 * @typedef {{ route: string, responses: number, bytes: number, requests: Record<string, number>, not_stored: Record<string, number> }} RouteCache
 * @typedef {{ routes: RouteCache[], nodes: { name: string, used: number, memory: number }[], silent: Silent[] }} Cache
 * @typedef {{ queue: string, node: string, state: string, is_in_broker: boolean, waiting: number | null, in_flight: number, dead: number | null,
 *   oldest_ms: number | null, last_error: string | null, books?: { lost: number } | null, has_lost?: boolean }} Queue
 * @typedef {{ id: string, stored_ms: number, method: string, path: string, failure: string }} DeadLetter
 * @typedef {{ nodes: { name: string, count?: number, dead?: DeadLetter[], error?: string }[], silent: Silent[] }} QueueReply
 * @typedef {{ when: string, who: string, what: string, status: number, node: string, number: number, made?: string | null, changed: unknown }} AuditEntry
 */

/**
 * @typedef {{ served: number, refused: number, failed: number }} Outcomes
 * @typedef {{ minutes: Outcomes[], per_second: Outcomes }} RecentOutcomes
 * @typedef {{ current_minute: number, items: Record<string, RecentOutcomes>, silent: Silent[] }} OutcomesByName
 * @typedef {{ kind: string, severity: string, title: string, subject: string, cause: string, nodes: string[], for_s: number, next: string, page: string[],
 *   incident?: string }} ProblemItem
 * @typedef {{ id: string, title: string, since: string, for_s: number, reason: { status: number | null, code: string | null, text: string }, details: string[],
 *   change: { before_s: number, document: string | null, revision: string | null, text: string, removed: string[] } | null,
 *   affects: { kind: string, name: string, page: string[], unserved_percent: number | null }[], affects_count: number, effects: string[],
 *   advice: string, next: string, page: string[], regions: string[], nodes: string[], kinds: string[],
 *   acknowledged: { by: string, until: string, note: string } | null }} Incident
 * @typedef {Incident & { number: number }} NumberedIncident
 * @typedef {{ is_well: boolean, items: ProblemItem[], incidents: Incident[], incident_count: number, silent: Silent[] }} Problems
 */

export {};
