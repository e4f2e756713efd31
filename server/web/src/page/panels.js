// The dashboard panels. Each takes the node's state and returns the content of its section, or
// nothing if the panel does not apply to this role.

const SLOTS = 16384;
const HISTORY_SECONDS = 60;
const HOUR_PERIODS = 120;
const rates = [];

const sum = numbers => numbers.reduce((all, one) => all + +one, 0);
const pairs = (text, pattern) => Object.fromEntries([...text.matchAll(pattern)].map(([, name, value]) => [name, value]));

// Parses the numbered INFO fields of one kind, such as `slave0:ip=…,port=…`.
const records = (info, kind) => Object.keys(info)
  .filter(name => name.replace(/\d+$/, '') === kind)
  .map(name => pairs(info[name], /(\w+)=(.*?)(?=,\w+=|$)/g));

const withheld = command => [note(`Not shown: this user may not run ${command}.`)];

// Quotes a key or an argument if it is empty, or has spaces or control characters.
const word = text => /^[^\s\p{C}]+$/u.test(text) ? text : JSON.stringify(text);

// A replica has a reason only while it cannot follow its primary.
const quorumVerdict = info => verdict(info.quorum_status, ['ok', 'replica'].includes(info.quorum_status) && !info.quorum_reason);

// Draws `values` as the last of `length` bars.
function chart(values, length, format) {
  const peak = Math.max(0, ...values);
  const bar = value => element('i', { title: format(value), style: { width: share(1, length), height: share(value, peak) } });
  return element('div', { className: 'chart' }, ...values.map(bar));
}

// The last period has only begun, and the workers add to it once per second.
const perSecond = (amount, period) => 1000 * amount / Math.max(period.ms, 1000);
const fraction = number => number < 10 ? `${+number.toFixed(2)}` : count(number);

// The title, the value in a period, and the format of each chart of the last hour.
const HOUR_CHARTS = [
  ['Commands per second', it => perSecond(it.commands, it), fraction],
  ['Mean latency with waits', it => it.command_ns / 1000 / (it.commands || 1), duration],
  ['Memory', it => it.memory_bytes, bytes],
  ['Evictions per second', it => perSecond(it.evicted_keys, it), fraction],
  ['Errors per second', it => perSecond(it.errors, it), fraction],
];

const panels = {
  events({ events }) {
    if (!events) return withheld('EVENTLOG');
    return [table(['time', 'kind', 'event'], events.map(it => [moment(it.at_us / 1000), it.kind, element('code', {}, it.text)]))];
  },

  hour({ history }) {
    return HOUR_CHARTS.map(([title, valueIn, format]) => {
      const values = history.map(valueIn);
      return element('div', {}, chart(values, HOUR_PERIODS, format), note(`${title}: up to ${format(Math.max(...values))}`));
    });
  },

  rate() {
    return [chart(rates, HISTORY_SECONDS, count), note(`One bar per second. Peak: ${count(Math.max(...rates))}.`)];
  },

  cores({ info, cores }) {
    const shards = records(info, 'core');
    return [table(['worker', 'busy', '#', '#commands/s', '#per iteration', '#connections', '#lock waits'], cores.map((core, at) => [
      at, track(stretch(0, core.busy, 1)), `${count(core.busy * 100)} %`, count(core.commands_per_second),
      core.commands_per_round.toFixed(1), count(core.connections), shards[at] ? count(shards[at].claim_waits) : '–',
    ]))];
  },

  locks({ info }) {
    if (!info.whole_node_locks) return;
    const locks = records(info, 'whole_node_lock').sort((a, b) => b.count - a.count);
    if (!locks.length) return [note('None.')];
    return [
      table(['command', '#locks'], locks.map(it => [it.command, count(it.count)])),
      note('Each stops all workers. Counted since startup or CONFIG RESETSTAT.'),
    ];
  },

  latency({ commands }) {
    if (!commands.length) return [note('No commands yet.')];
    const rows = commands.sort((a, b) => b.ns - a.ns).map(it =>
      [it.name, count(it.calls), ...[...it.percentiles_ns, it.ns].map(ns => ns ? duration(ns / 1000) : '–')]);
    return [
      table(['command', '#calls', '#p50', '#p99', '#p99.9', '#total'], rows),
      note('Server-side time since startup or CONFIG RESETSTAT.'),
    ];
  },

  memory({ info }) {
    if (!info.used_memory_dataset) return;
    const rows = records(info, 'mem_account').filter(account => +account.bytes).map(account => [
      account.name.replace('_', ' '), track(stretch(0, account.bytes, info.used_memory)), bytes(account.bytes), +account.counted ? 'yes' : 'no',
    ]);
    const limit = +info.maxmemory ? `limit ${bytes(info.maxmemory)} (${info.maxmemory_policy})` : 'no limit';
    // The limit refers to the counted memory. Resident memory also has code, stacks and free pages.
    const total = `Used ${bytes(info.used_memory)}, peak ${bytes(info.used_memory_peak)}, counted ${bytes(info.mem_counted_for_evict)}, ${limit}.`;
    const panel = [table(['account', '', '#used', 'counts'], rows), note(`${total} The whole process has ${bytes(info.used_memory_rss)} resident.`)];
    if (+info.tier_enabled) {
      const cold = `${count(info.tier_keys)} values take ${bytes(info.tier_live_bytes)} of ${bytes(info.tier_size_bytes)}`;
      panel.push(note(`Tier (${info.tier_status}): ${cold}. Read errors: ${count(info.tier_read_errors)}.`));
    }
    return panel;
  },

  replication({ info }) {
    if (!info.master_replid) return;
    const link = +info.master_sync_in_progress ? `full sync in progress, ${bytes(info.master_sync_read_bytes)} so far` : info.master_link_status;
    const role = link ? [`Replica of ${info.master_host}:${info.master_port}, link `, verdict(link, link === 'up')] : ['Primary'];
    const rows = records(info, 'slave').map(it => [
      `${it.ip}:${it.port}`, verdict(it.state, it.state === 'online'), bytes(Math.max(0, info.master_repl_offset - it.offset)), `${it.lag} s`,
    ]);
    const pace = +info.full_syncs_suspended ? 'suspended' : `${bytes(info.full_sync_bytes_per_second)}/s`;
    const sync = +info.full_syncs_in_progress ? [
      track(stretch(0, info.full_sync_percent, 100)),
      note(`Full sync: ${info.full_sync_percent} %, ${pace}. Resumes since startup: ${count(info.full_sync_resumes)}.`),
    ] : [];
    return [
      element('p', {}, ...role, `, at offset ${count(info.master_repl_offset)}.`),
      ...sync,
      rows.length ? table(['replica', 'state', '#unacknowledged', '#lag'], rows) : note('No replicas.'),
    ];
  },

  quorum({ info }) {
    if (!info.quorum_status) return;
    const rows = records(info, 'quorum_member').map(it =>
      [`${it.ip}:${it.port}`, it.id, verdict(it.state, it.state !== 'disconnected')]);
    const facts = [`Term ${info.quorum_term}.`, `Replicas that must have a write: ${info.quorum_sync_replicas}.`,
      info.quorum_commit_offset && `Uncommitted: ${bytes(Math.max(0, info.master_repl_offset - info.quorum_commit_offset))}.`,
      `UNCOMMITTED replies: ${count(info.quorum_uncommitted_replies)}.`,
      !+info.quorum_log_complete && 'This node cannot vote until it has caught up.'];
    return [
      element('p', {}, 'Status: ', quorumVerdict(info), info.quorum_reason ? ` (${info.quorum_reason}).` : '.'),
      rows.length ? table(['member', 'ID', 'state'], rows) : note('No members.'),
      note(facts.filter(Boolean).join(' ')),
    ];
  },

  snapshot({ info }) {
    if (!info.snapshot_cuts) return;
    if (!info.snapshot_last_purpose) return [note('No snapshot since startup.')];
    const [cut, whole, state] = [+info.snapshot_last_cut_usec, +info.snapshot_last_usec, info.snapshot_last_state];
    const step = (name, from, to, made = '') => [name, track(stretch(from, to, whole)), duration(to - from), made];
    const cores = records(info, 'snapshot_core');
    const swept = Math.max(...cores.map(core => core.usec));
    const purpose = { save: 'RDB save', sync: 'Full sync', rewrite: 'AOF rewrite' }[info.snapshot_last_purpose];
    return [
      element('p', {}, `${purpose}, started ${moment(info.snapshot_last_start_time * 1000)}: `,
        verdict(state, state !== 'failed'), ` after ${duration(whole)}.`),
      table(['step', '', '#duration', '#written'], [
        step('snapshot point (commands paused)', 0, cut),
        ...cores.map((core, at) => step(`worker ${at} scan`, cut, core.usec, `${count(core.keys)} keys, ${bytes(core.bytes)}`)),
        step('finalization', swept, whole),
      ]),
    ];
  },

  watched({ info }) {
    if (!info.sentinel_masters) return;
    const watches = records(info, 'watch');
    // Only a user that may run SENTINEL MASTERS learns how many are up.
    const up = (working, known) => working === undefined ? known : verdict(`${working} of ${known} up`, working === known);
    return [table(['name', 'address', 'state', '#replicas', '#sentinels'], records(info, 'master').map((it, at) => [
      it.name, it.address, verdict(it.status, it.status === 'ok'),
      up(watches[at]?.ok_slaves, it.slaves), up(watches[at]?.ok_sentinels, it.sentinels),
    ]))];
  },

  backends({ info }) {
    return info.ringfort_role === 'proxy' && [table(['address', 'state', '#connections', '#waiting'], records(info, 'proxy_node_').map(it =>
      [it.address, verdict(it.state, it.state === 'ok'), it.connections, it.waiting]))];
  },

  slots({ info, cluster_nodes }) {
    if (info.cluster_enabled !== '1') return;
    if (!cluster_nodes) return withheld('CLUSTER NODES');
    const nodes = cluster_nodes.map(line => {
      const [id, address, flags, primary, , , , , ...slots] = line.split(' ');
      const ranges = slots.filter(it => it[0] !== '[').map(it => it.split('-')).map(([from, to = from]) => [+from, +to + 1]);
      const remarks = flags.split(',').filter(flag => flag !== 'master' && flag !== 'slave').map(flag => ` (${flag})`).join('');
      return { id, primary, slots, ranges, name: verdict(address.split('@')[0] + remarks, !/fail\b/.test(flags)) };
    });
    const first = node => node.ranges[0]?.[0] ?? SLOTS;
    const primaries = nodes.filter(node => node.primary === '-').sort((a, b) => first(a) - first(b));
    const colour = at => `hsl(${150 + at * 137.5} 45% 55%)`;
    return [
      track(...primaries.flatMap((node, at) => node.ranges.map(([from, to]) => stretch(from, to, SLOTS, colour(at))))),
      table(['owner', '#slots', 'ranges', 'replicas'], primaries.map((node, at) => [
        element('span', {}, element('i', { className: 'swatch', style: { background: colour(at) } }), node.name),
        count(sum(node.ranges.map(([from, to]) => to - from))),
        element('code', {}, node.slots.join(' ')),
        element('span', {}, ...nodes.filter(other => other.primary === node.id).flatMap(other => [other.name, ' '])),
      ])),
    ];
  },

  indexes({ info, indexes }) {
    if (!+info.search_number_of_indexes) return;
    const totals = note(`Indexes on this node: ${count(info.search_number_of_indexes)}. ` +
      `Documents: ${count(info.search_total_num_docs_in_indexes)}. Memory: ${bytes(info.search_used_memory_indexes)}.`);
    if (!indexes) return [...withheld('FT._LIST or FT.INFO'), totals];
    const rows = indexes.map(it => [
      element('code', {}, word(it.name)), count(it.documents), bytes(it.memory_bytes),
      `${Math.floor(100 * (it.scanned ?? 1))} %`, verdict(count(it.failures), !it.failures),
    ]);
    return [table(['index', '#documents', '#memory', '#indexed', '#failures'], rows), totals];
  },

  hot({ info, hot_keys }) {
    if (!info.master_replid) return;
    if (!hot_keys) return withheld('HOTKEYS GET');
    if (!hot_keys.length) return [note('Not tracked. Start with HOTKEYS START METRICS 2 CPU NET.')];
    const metrics = { cpu: ['#CPU time', duration], net: ['#traffic', bytes] };
    return [
      ...hot_keys.map(({ metric, total, keys }) => {
        const [heading, format] = metrics[metric];
        return table(['key', 'share', heading], keys.map(([key, amount]) =>
          [element('code', {}, word(key)), track(stretch(0, amount, total)), format(amount)]));
      }),
      note(hot_keys[0].active ? 'Tracking since HOTKEYS START.' : 'Tracking has stopped.'),
    ];
  },

  slow({ info, slow }) {
    if (info.sentinel_masters) return;
    if (!slow) return withheld('SLOWLOG GET');
    if (!slow.length) return [note('Empty.')];
    return [table(['time', '#duration', 'command', 'client'], slow.map(it =>
      [moment(it.at_us / 1000), duration(it.took_us), element('code', {}, it.args.map(word).join(' ')), `${it.peer} ${it.name}`]))];
  },

  waits({ info, waits }) {
    if (info.sentinel_masters) return;
    if (!waits) return withheld('COMMANDLOG GET');
    if (!waits.length) return [note('None.')];
    return [table(['time', '#duration', 'cause', 'command', 'client'], waits.map(it =>
      [moment(it.at_us / 1000), duration(it.took_us), ...it.args, `${it.peer} ${it.name}`]))];
  },
};

function showProblems(problems) {
  const items = problems.map(({ severity, text, remedy }) =>
    element('li', {}, verdict(`${severity.toUpperCase()}: this process ${text}. `, false), remedy));
  const list = byId('problems');
  list.hidden = !items.length;
  // A screen reader announces an alert again whenever its text is replaced.
  if (list.textContent !== items.map(item => item.textContent).join('')) list.replaceChildren(...items);
}

function showHeadline(info) {
  const role = info.ringfort_role ?? { master: 'primary', slave: 'replica' }[info.role] ?? info.redis_mode;
  const facts = [location.host, role, `version ${info.ringfort_version}`, info.multiplexing_api,
    `up ${duration(Math.max(1, info.uptime_in_seconds) * 1e6)}`];
  document.title = `${location.host} · Ringfort`;
  byId('about').textContent = facts.join(' · ');
  const reads = sum([info.keyspace_hits, info.keyspace_misses]);
  const figures = {
    'commands per second': count(info.instantaneous_ops_per_sec),
    'clients': count(info.connected_clients),
    'keys': info.keyspace_hits && count(sum(records(info, 'db').map(it => it.keys))),
    'memory': info.used_memory && bytes(info.used_memory),
    'hit rate': reads && `${(100 * info.keyspace_hits / reads).toFixed(1)} %`,
    'loading': info.loading_loaded_perc && `${info.loading_loaded_perc} %`,
    'cluster': info.cluster_state && verdict(info.cluster_state, info.cluster_state === 'ok'),
    'quorum': info.quorum_status && quorumVerdict(info),
  };
  byId('figures').replaceChildren(...Object.entries(figures).filter(([, value]) => value).map(([name, value]) =>
    element('div', {}, element('dt', {}, name), element('dd', {}, value))));
}

function show(state) {
  rates.push(+state.info.instantaneous_ops_per_sec);
  rates.splice(0, rates.length - HISTORY_SECONDS);
  showHeadline(state.info);
  showProblems(state.problems);
  for (const [id, panel] of Object.entries(panels)) {
    const content = panel(state);
    byId(id).hidden = !content;
    byId(id).lastElementChild.replaceChildren(...content || []);
  }
}

async function refresh() {
  let trouble = '';
  try {
    const state = JSON.parse(await ask('state', 5));
    show({ ...state, info: pairs(state.info.join('\n'), /^(\w+):(.*)$/gm) });
  } catch (error) {
    trouble = `Update failed: ${error.message}`;
  }
  Object.assign(byId('trouble'), { textContent: trouble, hidden: !trouble });
  document.body.classList.toggle('stale', !!trouble);
}

for (;;) {
  // Do not poll while the tab is hidden or paused.
  if (!document.hidden && !byId('paused').checked) await refresh();
  await new Promise(resolve => setTimeout(resolve, 1000));
}
