// Adds tasks, and follows them with a watcher of npm's etcd3.
const { setTimeout: sleep } = require('node:timers/promises');
const { Etcd3 } = require('etcd3');

const client = new Etcd3({ hosts: process.env.ETCDCTL_ENDPOINTS.split(',') });

// The watcher reconnects by itself. This ends only when it gives up, as after a compaction.
async function listAndWatch() {
  const { header, kvs } = await client.getAll().prefix('tasks/').exec();
  console.log(`listed ${kvs.length} tasks at revision ${header.revision}`);
  const watcher = client.watch().prefix('tasks/').startRevision(Number(header.revision) + 1).watcher();
  watcher.on('put', task => console.log(`saw ${task.key} at revision ${task.mod_revision}`));
  watcher.on('disconnected', error => console.log(`reconnecting: ${error.message}`));
  await new Promise((_, reject) => watcher.on('error', reject));
}

async function forever(step, pauseMs) {
  for (let number = 0; ; number++) {
    await step(number).catch(report);
    await sleep(pauseMs);
  }
}

function report(error) {
  console.log(`failed: ${error.message}`);
}

process.on('uncaughtException', report); // The library also throws from its own callbacks.
forever(listAndWatch, 500);
forever(number => client.put(`tasks/${number}`).value('open').exec(), 200);
