// Tests the dashboard in Chromium. Arguments: the scene to run, and the ports of its nodes.
// CHROMIUM overrides the browser found on PATH.

import assert from 'node:assert/strict';
import { execSync } from 'node:child_process';
import { once } from 'node:events';
import { createServer } from 'node:http';
import Redis from 'ioredis';
import { chromium } from 'playwright-core';

const [scene, ...ports] = process.argv.slice(2);
const address = port => `127.0.0.1:${port}`;

const launch = () => chromium.launch({
  executablePath: process.env.CHROMIUM ?? execSync('command -v chromium').toString().trim(),
  // Names under .test resolve to 127.0.0.1, as after DNS rebinding. No other name resolves.
  args: ['--disable-gpu', '--disable-quic', '--no-proxy-server', '--host-resolver-rules=MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1'],
});
// Chromium occasionally crashes at startup, before it has contacted any node.
const browser = await launch().catch(launch);
const client = new Redis(+ports[0], '127.0.0.1');
const faults = [];

async function open(port, options = {}) {
  const page = await browser.newPage({ viewport: { width: 1280, height: 900 }, ...options });
  page.setDefaultTimeout(60_000);
  page.on('pageerror', error => faults.push(error.message));
  page.on('console', message => message.type() === 'error' && faults.push(message.text()));
  page.on('request', request => new URL(request.url()).host === address(port) || faults.push(request.url()));
  await page.goto(`http://${address(port)}/`);
  return page;
}

const shows = (page, selector, hasText) => page.locator(selector, { hasText }).first().waitFor();

async function picture(page, name) {
  const folder = process.env.RINGFORT_SCREENSHOTS;
  if (folder) await page.screenshot({ path: `${folder}/${name}.png`, fullPage: true });
}

const scenes = {
  async load() {
    let isLoaded = true;
    const load = Promise.all([0, 1, 2, 3].map(() => client.duplicate()).map(async writer => {
      while (isLoaded) {
        const keys = Array.from({ length: 500 }, () => `key:${Math.floor(Math.random() * 20_000)}`);
        await writer.pipeline(keys.flatMap(key => [['set', key, 'x'.repeat(100)], ['get', key]])).exec();
      }
      writer.disconnect();
    }));
    const page = await open(ports[0]);
    await shows(page, '#about', 'primary');
    await shows(page, '#about', process.env.RINGFORT_IO_BACKEND ?? 'io_uring');
    await shows(page, '#figures div', /^commands per second[1-9]/);
    await shows(page, '#cores tr', /^0[1-9]\d* %/);
    await shows(page, '#cores tr', /^1[1-9]\d* %/);
    await shows(page, '#latency tr', /^set[\d,.]+ [µm]s[\d,.]+ [µm]s/);
    await shows(page, '#memory tr', /^keys[\d.]+ [KM]iB/);
    await shows(page, '#replication tr', `${address(ports[1])}online`);
    await client.call('debug', 'sleep', '0.02');
    await client.save();
    await shows(page, '#snapshot', /RDB save.*done.*worker 1 scan/);
    await shows(page, '#slow code', /debug sleep 0.02|set key/);

    await page.fill('#seconds', '3');
    await page.click('#sample');
    const frames = page.locator('#flames button');
    await frames.and(page.locator('[title*="reactor::run"]')).first().waitFor();
    await picture(page, 'load');
    await frames.getByText('worker 1', { exact: true }).click();
    assert.equal(await frames.getByText('worker 0', { exact: true }).count(), 0);
    isLoaded = false;
    await load;

    const replica = await open(ports[1], { viewport: { width: 420, height: 800 }, colorScheme: 'dark' });
    await shows(replica, '#replication', `Replica of ${address(ports[0])}, link up`);
    assert.equal(await replica.evaluate(() => document.documentElement.scrollWidth), 420);
    await picture(replica, 'replica');
  },

  async roles() {
    const [member, itsReplica, node, sentinel, proxy] = ports;
    for (const [name, port, selector, text] of [
      ['cluster', member, '#slots tr', new RegExp(`${address(member)} \\(myself\\)5,46.0-546.${address(itsReplica)}`)],
      ['sentinel', sentinel, '#watched tr', `group${address(node)}ok`],
      ['sentinel', sentinel, '#problems li', "cannot fail 'group' over: it knows no working replica"],
      ['proxy', proxy, '#backends tr', `${address(node)}ok`],
    ]) {
      const page = await open(port);
      await shows(page, selector, text);
      assert.doesNotMatch(await page.innerText('body'), /undefined|NaN/);
      await picture(page, name);
    }
  },

  async quorum() {
    const [page, replica] = [await open(ports[0]), await open(ports[1])];
    await shows(page, '#figures div', /^quorumok$/);
    await shows(page, '#quorum tr', new RegExp(`^${address(ports[1])}[0-9a-f]{16}connected$`));
    await shows(replica, '#quorum', 'Status: replica.');
    for (const healthy of [page, replica]) {
      assert(await healthy.locator('#problems').isHidden());
      assert.doesNotMatch(await healthy.innerText('body'), /undefined|NaN/);
    }
  },

  async noQuorum() {
    const page = await open(ports[0]);
    await shows(page, '#problems li', new RegExp(`^OUTAGE: this process refuses writes: .*${address(ports[1])}`));
    await shows(page, '#quorum .bad', 'disconnected');
    await picture(page, 'quorum');
    await client.call('QUORUM', 'FORCE');
    await shows(page, '#problems', 'can lose acknowledged writes');
  },

  async past() {
    await client.config('SET', 'maxmemory-policy', 'allkeys-lru');
    await client.set('key', 'value');
    await client.config('SET', 'maxmemory', '1');
    await assert.rejects(client.set('key', 'value'), /OOM/);
    await client.config('SET', 'maxmemory-policy', 'noeviction');
    const page = await open(ports[0]);
    await shows(page, '#problems li', /^OUTAGE: this process refuses writes \(OOM\).*raise maxmemory/);
    await shows(page, '#events tr', /configCONFIG SET maxmemory 1, by the client/);
    for (const title of ['Commands per second', 'Mean latency with waits', 'Memory', 'Evictions per second', 'Errors per second']) {
      await shows(page, '#hour .note', new RegExp(`^${title}: up to [0.]*[1-9]`));
    }
    await picture(page, 'past');
    await client.config('SET', 'maxmemory', '0');
    await page.locator('#problems').waitFor({ state: 'hidden' });
  },

  async indexes() {
    for (const name of ['cars', 'secrets']) await client.call('FT.CREATE', name, 'PREFIX', 1, `${name}:`, 'SCHEMA', 'year', 'NUMERIC');
    for (const year of [1999, 2000, 'unknown']) await client.hset(`cars:${year}`, 'year', year);
    await client.acl('SETUSER', 'ann', 'on', '>secret', '~cars:*', '+info', '+ft._list');
    await client.config('SET', 'requirepass', 'other', 'http-enabled', 'yes');
    const page = await open(ports[0], { httpCredentials: { username: 'ann', password: 'secret' } });
    await shows(page, '#indexes', /may not run FT._LIST or FT.INFO.*Indexes on this node: 2. Documents: 2./);
    await client.acl('SETUSER', 'ann', '+ft.info');
    await shows(page, '#indexes tr', /^cars2[\d.]+ (Ki)?B100 %1$/);
    assert.doesNotMatch(await page.innerText('body'), /secrets|undefined|NaN/);
    await client.acl('SETUSER', 'ann', '%R~secrets:*');
    await shows(page, '#indexes tr', /^secrets0/);
    await picture(page, 'indexes');
  },

  async markup() {
    const markup = '</script><img/src=x/onerror=alert(1)><b>bold</b>';
    await client.config('SET', 'slowlog-log-slower-than', '0');
    await client.client('SETNAME', markup);
    await client.flushall();
    await client.call('HOTKEYS', 'START', 'METRICS', '2', 'CPU', 'NET');
    await client.set(markup, Buffer.from([0xff, 0x1b, 0x0a]));
    await client.call('FT.CREATE', markup, 'SCHEMA', 'name', 'TAG');
    const replica = client.duplicate();
    await replica.replconf('ip-address', '<b>replica</b>', 'listening-port', '1');
    replica.stream.removeAllListeners('data').write('PSYNC ? -1\r\n');
    const page = await open(ports[0]);
    await shows(page, '#slow code', `set ${markup} \\xff\\x1b\\n`);
    await shows(page, '#slow td', new RegExp(`:\\d+ </script>`));
    await shows(page, '#events code', `name=${markup}`);
    await shows(page, '#hot code', markup);
    await shows(page, '#indexes code', markup);
    await shows(page, '#replication td', '<b>replica</b>');
    assert.equal(await page.locator('img, b').count(), 0);
    await picture(page, 'markup');
    replica.disconnect();
  },

  async login() {
    await client.acl('SETUSER', 'ann', 'on', '>secret', '+info');
    await client.config('SET', 'requirepass', 'other', 'http-enabled', 'yes');
    const page = await open(ports[0], { httpCredentials: { username: 'ann', password: 'secret' } });
    await shows(page, '#slow', 'may not run SLOWLOG GET');
    await shows(page, '#events', 'may not run EVENTLOG');
    await shows(page, '#waits', 'may not run COMMANDLOG GET');
    await shows(page, '#hot', 'may not run HOTKEYS GET');
    await page.click('#sample');
    await shows(page, '#sampled', 'permission to run MONITOR');
    await client.acl('SETUSER', 'ann', '-info');
    await shows(page, '#trouble', 'permission to run INFO');
    assert(faults.splice(0).every(fault => fault.includes('403')));
  },

  async stranger() {
    const site = createServer((_, response) => response.setHeader('Content-Type', 'text/html').end('<p>Another site'));
    await once(site.listen(0, '127.0.0.1'), 'listening');
    const page = await browser.newPage();
    for (const host of ['other.test', '127.0.0.1']) {
      await page.goto(`http://${host}:${site.address().port}/`);
      const got = await page.evaluate(async node => {
        const tried = [];
        const attempt = async (path, options) => tried.push(await fetch(node + path, options).then(() => path, () => null));
        for (const path of ['', 'state', 'metrics', 'profile?seconds=60']) {
          await attempt(path);
          await attempt(path, { mode: 'no-cors', referrerPolicy: 'no-referrer' });
          await attempt(path, { headers: { 'X-Ringfort': '1' } });
        }
        await attempt('', { method: 'POST', mode: 'no-cors', body: '\r\nFLUSHALL\r\nSET taken 1\r\n' });
        const frame = Object.assign(document.createElement('iframe'), { src: node });
        await new Promise(onload => document.body.append(Object.assign(frame, { onload })));
        return tried.filter(path => path !== null);
      }, `http://${address(ports[0])}/`);
      assert.deepEqual(got, []);
      assert.equal(await page.frames()[1].locator('#cores').count(), 0);
    }
    for (const path of ['', 'state', 'metrics']) {
      assert.equal((await page.goto(`http://rebound.test:${ports[0]}/${path}`)).status(), 403);
    }
    site.close().closeAllConnections();
  },
};

try {
  await scenes[scene]();
  assert.deepEqual(faults, []);
  console.log('all held');
} finally {
  client.disconnect();
  await browser.close();
}
