// The JSON of the API, and the interface of a view. Only the type checker reads this file.

export type Level = 'ok' | 'info' | 'warn' | 'error';
export type Flow = 'idle' | 'flowing' | 'waiting' | 'no_groups' | 'throttled' | 'paused' | 'behind' | 'failing' | 'stalled' | 'no_consumers' | 'stranded';
export type Kind = 'topic' | 'channel' | 'queue';

export interface Status {
  version: string;
  allow_changes: boolean;
  has_token: boolean;
  now_ms: number;
  taken_ms: number;
  took_ms: number;
  age_ms: number;
  interval_ms: number;
  level: Level;
  brokers: number;
  unread_brokers: number;
  topics: number;
  dead: number;
  scheduled: number;
}

export type Counts = Record<
  'length' | 'lag' | 'pending' | 'retrying' | 'scheduled' | 'overdue' | 'dead' | 'unprocessed',
  number
>;

export interface History {
  at_ms: number[];
  sent: (number | null)[];
  consumed: (number | null)[];
  lag: number[];
  pending: number[];
}

export interface Finding {
  level: Level;
  code: string;
  broker: string | null;
  topic: string | null;
  kind: Kind | null;
  group: string | null;
  message: string;
  hint: string;
}

export interface Broker {
  address: string;
  state: 'ready' | 'draining' | 'full' | 'unavailable' | 'vanished';
  cause: string | null;
  read_ms: number | null;
  server: string | null;
  latency_ms: number | null;
  used_memory: number | null;
  max_memory: number | null;
  counts: Counts;
  send_rate: number | null;
  share: number | null;
  history: History;
}

/** The figures of the fleet or of one topic. */
export interface Traffic {
  counts: Counts;
  oldest_ms: number | null;
  send_rate: number | null;
  consume_rate: number | null;
  lag_is_lower_bound: boolean;
  history: History;
}

export interface Topic extends Traffic {
  name: string;
  kind: Kind;
  flow: Flow;
  level: Level;
  stranded: number;
  groups_total: number;
}

export interface Group {
  topic: string;
  kind: Kind;
  name: string;
  flow: Flow;
  level: Level;
  is_registered: boolean;
  lag: number;
  lag_is_lower_bound: boolean;
  pending: number;
  retrying: number;
  backlog: number;
  throttled: number;
  oldest_ms: number | null;
  consume_rate: number | null;
  consumers_running: number;
  consumers_total: number;
}

export interface Tenant {
  name: string;
  waiting: number;
  is_throttled: boolean;
  oldest_ms: number | null;
}

export interface Consumer {
  name: string;
  is_running: boolean;
  connected: number;
  pending: number;
  idle_ms: number | null;
}

export interface Partition {
  broker: string;
  partition: number;
  length: number;
  lag: number | null;
  lag_is_lower_bound: boolean;
  pending: number | null;
  oldest_ms: number | null;
  owner: string | null;
}

export interface Payload {
  size: number;
  truncated: boolean;
  text?: string;
  hex?: string;
}

export interface Contents {
  body: Payload;
  key: Payload | null;
  headers: { name: string; value: Payload }[];
  headers_total: number;
}

export interface LetterKey {
  broker: string;
  entry: string;
}

export interface Letter extends LetterKey {
  id: string;
  task: string | null;
  partition: number;
  group: string;
  reason: string;
  attempts: number;
  first_ms: number;
  dead_ms: number;
  body: Payload;
}

export interface Scheduled extends Contents {
  id: string;
  task: string | null;
  broker: string;
  partition: number;
  due_ms: number;
  overdue: boolean;
}

export type JobState = 'waiting' | 'running' | 'retrying';

export interface Job {
  id: string;
  task: string | null;
  group: string | null;
  broker: string;
  partition: number;
  attempt: number;
  worker: string | null;
  last_error: string | null;
  stored_ms: number;
  active_ms: number | null;
  due_ms: number | null;
  key: Payload | null;
  body: Payload;
}

export interface JobList extends Paged {
  state: JobState;
  counts: Record<JobState, number>;
  waiting_is_lower_bound: boolean;
  groups: string[];
  tasks: string[];
  listed: number;
  has_more: boolean;
  /** The brokers stopped reading before the list was full. */
  is_cut_short: boolean;
  missed: string[];
  jobs: Job[];
  opened: Job | null;
  tracked: Tracked | null;
}

export type TrackedState = 'unknown' | 'scheduled' | 'waiting' | 'running' | 'stalled' | 'retrying' | 'done' | 'dead' | 'cancelled' | 'expired' | 'replaced';

export interface TrackedGroup {
  group: string;
  state: TrackedState;
  attempt: number | null;
  progress: number | null;
  result: Payload | null;
  error: string | null;
}

export interface Tracked {
  id: string;
  groups: TrackedGroup[];
}

export interface Paged {
  page: number;
  pages: number;
}

export interface Overview extends Traffic {
  verdict: { level: Level; headline: string; problems: string[] };
  findings: Finding[];
  findings_total: number;
  waiting: Group[];
  waiting_total: number;
  brokers: Broker[];
  topics: Topic[];
}

export interface TopicList extends Paged {
  topics: Topic[];
  matches: number;
}

export interface TopicPage extends Topic {
  retention: string | null;
  groups: (Group & { consumers: Consumer[]; tenants: Tenant[] })[];
  partitions_group: string | null;
  partitions: Partition[];
  partitions_total: number;
  findings: Finding[];
}

export interface LetterList extends Paged {
  total: number;
  searched: number;
  older: string | null;
  matches: number;
  groups: { text: string; count: number }[];
  tasks: string[];
  reasons: { text: string; count: number }[];
  letters: Letter[];
  keys?: LetterKey[];
}

export interface ScheduledList extends Paged {
  total: number;
  overdue: number;
  listed: number;
  messages: Scheduled[];
}

export interface Schedule {
  topic: string;
  has_topic: boolean;
  name: string;
  schedule: string | null;
  state: 'running' | 'overdue' | 'stopped';
  next_ms: number | null;
  last_ms: number | null;
}

export interface ScheduleList extends Paged {
  matches: number;
  missed: string[];
  schedules: Schedule[];
}

/** The address in the URL's fragment: `#/SECTION/NAME?PARAMS`. */
export interface Route {
  section: string;
  name: string;
  params: Record<string, string | undefined>;
}

export interface View<Data> {
  title(route: Route): string;
  /** The API path that the page polls while the view is open. */
  request(route: Route): string;
  render(data: Data, route: Route, status: Status): import('./dom.js').Child;
}
