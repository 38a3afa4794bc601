// For test_revoked_watches.py: watches each key as the user app with npm's client etcd3, and prints
// a line for each event and error. Usage: node revoked.js ENDPOINT PASSWORD KEY...
'use strict';
const { Etcd3 } = require('etcd3');

const [hosts, password, ...keys] = process.argv.slice(2);
const client = new Etcd3({ hosts, auth: { username: 'app', password } });

for (const key of keys) {
  client.watch().key(key).watcher()
    .once('connected', () => console.log(`${key} connected`))
    .on('put', kv => console.log(`${key} ${kv.value}`))
    .on('error', error => console.log(`${key} ${error.constructor.name}`));
}
