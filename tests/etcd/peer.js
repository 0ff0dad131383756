// npm's `etcd3` for tests with several clients. Reads a command from each line, and answers it.
// The arguments are the files for TLS, if any: authority, certificate and key.
'use strict';
const fs = require('node:fs');
const readline = require('node:readline');
const { ConstantBackoff } = require('cockatiel');
const { Etcd3 } = require('etcd3');
const { ConnectionPool } = require('etcd3/lib/connection-pool');

// Begin at the first endpoint instead of a random one. This setting takes the hosts backwards.
ConnectionPool.deterministicOrder = true;

const [rootCertificate, certChain, privateKey] =
  process.argv.slice(2).map(file => fs.readFileSync(file));
const client = new Etcd3({
  hosts: process.env.ENDPOINTS.split(',').reverse(),
  credentials: rootCertificate && { rootCertificate, certChain, privateKey },
  faultHandling: { watchBackoff: new ConstantBackoff(200) },
  // Node refuses an IP address as the name of a TLS server.
  grpcOptions: { 'grpc.ssl_target_name_override': 'localhost' },
});

let campaign;
const commands = {
  get: key => client.get(key).string(),
  lock: key => client.lock(key).acquire().then(() => 'locked'),
  resign: () => campaign.resign().then(() => 'resigned'),
  async campaign(name, value) {
    campaign = await client.election(name).campaign(value).wait();
    return `${await client.election(name).leader()} leads`;
  },
  async watch(key) {
    const watcher = await client.watch().key(key).create();
    watcher.on('put', entry => console.log(`${entry.value}`));
    ConnectionPool.deterministicOrder = false;
    return 'watching';
  },
};

readline.createInterface({ input: process.stdin }).on('close', process.exit).on('line', line => {
  const [name, ...words] = line.split(' ');
  commands[name](...words).catch(error => error.message).then(console.log);
});
