// npm's `etcd3`. test_node.py runs this with two URLs of one space in ENDPOINTS.
'use strict';
const assert = require('node:assert/strict');
const { on, once } = require('node:events');
const { test } = require('node:test');
const { Etcd3, EtcdLeaseInvalidError, EtcdLockFailedError } = require('etcd3');

/** Declares a test that gets a client for each endpoint, both under a prefix of its own. */
function check(name, body) {
  test(name, { timeout: 60_000 }, async context => {
    const clients = process.env.ENDPOINTS.split(',').map(hosts => new Etcd3({ hosts }));
    context.after(() => clients.forEach(client => client.close()));
    await body(...clients.map(client => client.namespace(`${name}/`)));
  });
}

/** Returns a function that waits for the arguments of the next event. */
function events(emitter, name) {
  const all = on(emitter, name);
  return async () => (await all.next()).value;
}

check('ranges', async (client, other) => {
  await client.put('c').value('1');
  const { revision } = (await client.put('a').value('2')).header;
  await client.put('b').value('3');
  await client.put('c').touch();
  assert.deepEqual(await other.getAll().strings(), { a: '2', b: '3', c: '1' });
  assert.equal(await other.getAll().serializable(true).count(), 3);
  assert.deepEqual(await other.getAll().revision(revision).keys(), ['a', 'c']);
  assert.deepEqual(await other.getAll().maxModRevision(revision).keys(), ['a']);
  const page =
    await other.getAll().maxCreateRevision(revision).sort('Create', 'Descend').limit(1).exec();
  assert.deepEqual([`${page.kvs[0].key}`, page.count, page.more], ['a', '3', true]);
  const deleted = await client.delete().all().getPrevious();
  assert.deepEqual(deleted.map(entry => `${entry.value}`), ['2', '3', '1']);
});

check('transactional memory', async (client, other) => {
  await client.put('from').value(10);
  await client.put('to').value(0);
  const isolation = 2; // Repeatable reads.
  const move = one => one.stm({ retries: 20, isolation }).transact(async memory => {
    const [from, to] = [await memory.get('from').number(), await memory.get('to').number()];
    await memory.put('from').value(from - 1);
    await memory.put('to').value(to + 1);
  });
  await Promise.all([client, other, client, other].map(move));
  assert.deepEqual(await client.getAll().numbers(), { from: 6, to: 4 });
});

check('watches', async (client, other) => {
  const watchers = await Promise.all([
    other.watch().prefix('').only('put').create(),
    other.watch().key('a').only('delete').withPreviousKV().create(),
  ]);
  const [put, deleted] = [events(watchers[0], 'put'), events(watchers[1], 'delete')];
  watchers[0].on('delete', () => assert.fail('a delete has passed the filter'));
  watchers[1].on('put', () => assert.fail('a put has passed the filter'));
  await client.put('a').value('1');
  await client.delete().key('a');
  assert.equal(`${(await deleted())[1].value}`, '1');
  await watchers[1].cancel();
  await client.put('b').value('2');
  assert.deepEqual([`${(await put())[0].key}`, `${(await put())[0].key}`], ['a', 'b']);
  await watchers[0].cancel();
});

check('a lost lease', async (client, other) => {
  const lease = client.lease(600, { autoKeepAlive: false });
  await lease.put('a').value('1');
  assert.equal((await lease.keepaliveOnce()).TTL, '600');
  const ID = await lease.grant();
  await other.leaseClient.leaseRevoke({ ID });
  assert.equal(await client.get('a'), null);
  const lost = once(lease, 'lost');
  await assert.rejects(lease.keepaliveOnce(), EtcdLeaseInvalidError);
  await lost;
  await assert.rejects(client.put('a').value('2').lease(ID).exec(), EtcdLeaseInvalidError);
});

check('locks', async (client, other) => {
  await client.lock('a').do(() => assert.rejects(other.lock('a').acquire(), EtcdLockFailedError));
  assert.equal(await other.lock('a').do(() => 'held'), 'held');
});

check('elections', async (client, other) => {
  const first = await client.election('vote').campaign('a').wait();
  const observer = await other.election('vote').observe();
  assert.equal(observer.leader(), 'a');
  const [change, second] = [events(observer, 'change'), other.election('vote').campaign('c')];
  const elected = second.wait();
  await once(second, '_isWaiting');
  await first.proclaim('b');
  assert.deepEqual(await change(), ['b']);
  await first.resign();
  await elected;
  assert.deepEqual(await change(), ['c']);
  await observer.cancel();
  await second.resign();
});
