// Writes a report while it leads an election of npm's etcd3. Run it with --copies 3.
const { Etcd3 } = require('etcd3');

const TTL_S = 4;
const name = `copy-${process.env.KVSTORE_COPY}`;
const client = new Etcd3({ hosts: process.env.ETCDCTL_ENDPOINTS.split(',') });
const election = client.election('reporter', TTL_S);
let work;

function startWork() {
  console.log('elected');
  work ??= setInterval(() => {
    client.put('report').value(`${name} at ${Date.now()}`).exec().catch(report);
  }, 300);
}

function stopWork(error) {
  report(error);
  clearInterval(work);
  work = undefined;
}

function runCampaign() {
  election
    .campaign(name)
    .on('elected', startWork)
    .on('error', stopWork)
    .once('error', () => setTimeout(runCampaign, 1000)); // One campaign can fail twice.
}

function report(error) {
  console.log(`failed: ${error.message}`);
}

process.on('uncaughtException', report); // The library also throws from its own callbacks.
setInterval(() => {}, 60_000); // Node would exit if the library left nothing pending.
runCampaign();
