// A service that its variables configure needs no file, although it cannot enter HOME.
import { mkdirSync } from "node:fs";
import { TicketBroker } from "ticketing-client";

const { env } = process;
env.HOME = `${process.argv[1]}.home`;
mkdirSync(env.HOME, { mode: 0 });
if (process.getuid() === 0) process.seteuid(65534);
delete env.TICKETING_CONFIG;
delete env.XDG_CONFIG_HOME;
env.TICKETING_ADDRS = env.ADDRESS;
env.TICKETING_TOKEN = env.CLIENT_TOKEN;
for (const tls of ["off", ""]) {
  env.TICKETING_TLS = tls;
  const broker = await TicketBroker.fromConfig();
  await broker.withLock("report", () => {});
  await broker.close();
}
