// Connects with each certificate of a folder that is named (none for an empty name), and prints who was served.

import fs from "node:fs";
import Redis from "ioredis";

const [port, folder, ...names] = process.argv.slice(2);
const read = (file) => fs.readFileSync(`${folder}/${file}`);

async function main() {
  for (const name of names) {
    const own = name ? { cert: read(`${name}.crt`), key: read(`${name}.key`) } : {};
    const tls = { ca: read("ca.crt"), ...own };
    const client = new Redis({ host: "127.0.0.1", port: Number(port), tls, retryStrategy: null, connectTimeout: 60000 });
    client.on("error", () => {});
    const value = "0123456789".repeat(25000);
    try {
      await client.set("node", value);
      console.log((await client.get("node")) === value ? "served" : "garbled");
    } catch {
      console.log("refused");
    }
    client.disconnect();
  }
}

main();
