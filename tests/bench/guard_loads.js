// Runs a load of guard_loads.py with grpc-js. Reads it from stdin and prints its errors, as JSON.
'use strict';
const fs = require('fs');
const grpc = require('@grpc/grpc-js');

const { target, ca, load, seconds, short_s, timeout_s } = JSON.parse(fs.readFileSync(0, 'utf8'));
const client = ca
  ? new grpc.Client(target, grpc.credentials.createSsl(fs.readFileSync(ca)), {
    'grpc.ssl_target_name_override': 'localhost', // node refuses an IP address as server name
  })
  : new grpc.Client(target, grpc.credentials.createInsecure());
const raw = bytes => bytes;
const expected = { cancel: grpc.status.CANCELLED, deadline: grpc.status.DEADLINE_EXCEEDED };
const end = Date.now() + seconds * 1000;
const errors = {};

function call(path, request, mode, done) {
  const shortMs = Math.random() * short_s * 1000;
  const options = { deadline: Date.now() + (mode === 'deadline' ? shortMs : timeout_s * 1000) };
  if (mode === 'stream') {
    const stream = client.makeBidiStreamRequest(path, raw, raw, options);
    stream.on('error', done).once('data', () => { done(null); stream.cancel(); }).write(request);
    return;
  }
  const unary = client.makeUnaryRequest(path, raw, raw, request, options, done);
  if (mode === 'cancel') setTimeout(() => unary.cancel(), shortMs);
}

async function repeat({ path, hex, mode }) {
  const request = Buffer.from(hex, 'hex');
  while (Date.now() < end) {
    const error = await new Promise(done => call(path, request, mode, done));
    if (error && error.code !== expected[mode]) {
      const text = `${path}: ${error.details}`;
      errors[text] = (errors[text] || 0) + 1;
    }
  }
}

const loops = load.flatMap(workers => Array.from({ length: workers.count }, () => repeat(workers)));
Promise.all(loops).then(() => {
  console.log(JSON.stringify(errors));
  client.close();
});
