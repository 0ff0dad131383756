// npm's `etcd3` with a password. test_users.py runs this with two URLs of one space, and the
// password of root.
'use strict';
const assert = require('node:assert/strict');
const { once } = require('node:events');
const { test } = require('node:test');
const { Etcd3, EtcdAuthenticationFailedError, EtcdPermissionDeniedError, Range } = require('etcd3');

const [first, second, password] = process.argv.slice(2);

test('a user with a role for a prefix', { timeout: 60_000 }, async context => {
  function connect(hosts, auth) {
    const client = new Etcd3({ hosts, auth });
    context.after(() => client.close());
    return client;
  }
  const root = connect(first, { username: 'root', password });
  const role = await root.role('app').create();
  const right = { permission: 'Readwrite', range: Range.prefix('app/') };
  await role.grant(right);
  const user = await root.user('app').create(password);
  await user.addRole(role);
  assert.deepEqual((await user.roles()).map(it => it.name), ['app']);
  assert.deepEqual((await role.permissions()).map(it => `${it.range.start}`), ['app/']);

  const client = connect(second, { username: 'app', password });
  const watcher = await client.watch().prefix('app/').create();
  const event = once(watcher, 'put');
  await client.put('app/a').value('1');
  assert.equal(`${(await event)[0].value}`, '1');
  await watcher.cancel();
  assert.equal(await client.lock('app/lock').do(() => 'held'), 'held');
  await assert.rejects(client.get('other').string(), EtcdPermissionDeniedError);
  const stranger = connect(second, { username: 'app', password: 'wrong' });
  await assert.rejects(stranger.get('app/a').string(), EtcdAuthenticationFailedError);

  // This ends the token, and the client logs in again by itself.
  await user.setPassword(password);
  assert.equal(await client.get('app/a').string(), '1');
  await role.revoke(right);
  await assert.rejects(client.get('app/a').string(), EtcdPermissionDeniedError);
});
