// Answers with its configuration, and with what the services say that it finds in the catalogue.
const { readFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { env } = process;

async function callService(name) {
  const headers = { authorization: `Bearer ${env.QUORATE_API_TOKEN}` };
  const listing = await fetch(`http://${env.QUORATE_HTTP}/api/v1/catalogue/${name}?near=${env.QUORATE_SLOT}`, { headers });
  const [{ host, port }] = (await listing.json()).endpoints;
  return (await fetch(`http://${host}:${port}/`)).text();
}

createServer(async (_request, response) => {
  const own = `${readFileSync("greeting")} from node ${process.execArgv}`;
  response.end([own, await callService("stock"), await callService("prices")].join(", "));
}).listen(env.SGRID_TARGET_PORT, env.SGRID_TARGET_HOST);
