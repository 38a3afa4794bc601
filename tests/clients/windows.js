// Puts of the sizes around a member's windows, for test_node_windows.py. Node's HTTP/2 is nghttp2,
// which ends a stream only into an open window. Usage: node windows.js URL
'use strict';
const http2 = require('http2');
const { once } = require('events');

const [url] = process.argv.slice(2);
const NARROW = 1024, WIDE = 65535, HANGS_MS = 30000;
const HEADERS = {
  ':method': 'POST', ':path': '/etcdserverpb.KV/Put', 'content-type': 'application/grpc',
  te: 'trailers',
};

// A framed PutRequest of exactly `size` bytes. The value's length is padded to three bytes.
function request(size) {
  const body = Buffer.alloc(size, 'x'), length = size - 12;
  body.set([0x0a, 1, 0x6b, 0x12, length & 127 | 128, length >> 7 & 127 | 128, length >> 14], 5);
  body.writeUInt8(0, 0);
  body.writeUInt32BE(size - 5, 1);
  return body;
}

// Like grpc-js 1.13, end the stream once the message is written.
function put(session, size) {
  return new Promise(resolve => {
    const stream = session.request(HEADERS);
    stream.on('trailers', trailers => resolve(trailers['grpc-status'] === '0'));
    stream.on('close', () => resolve(false)).setTimeout(HANGS_MS, () => resolve(false));
    stream.resume().write(request(size), () => setImmediate(() => stream.end()));
  });
}

(async () => {
  const session = http2.connect(url);
  await once(session, 'remoteSettings');
  await put(session, 2 * NARROW);  // after which a crowded member narrows its windows
  const edges = [NARROW, 16384, 32768, WIDE, WIDE + NARROW, 2 * WIDE, 2 * WIDE + 1, 1 << 20];
  const sizes = edges.flatMap(edge => [edge - 1, edge, edge + 1]), unanswered = [];
  for (const size of sizes) if (!await put(session, size)) unanswered.push(size);
  const window = session.remoteSettings.initialWindowSize;
  process.stdout.write(JSON.stringify({ window, unanswered }), () => process.exit(0));
})();
